"""The relay's periodic work on the tables. It has a connection of its own, so that it delays no send."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from jmsish._util.time import monotonic
from jmsish.app.sync.concurrency import Event
from jmsish.contrib.relay.database import Database
from jmsish.contrib.relay.delays import Delayer
from jmsish.contrib.storage import Backlog, describe_error, real_milliseconds

_log = logging.getLogger("jmsish.app")

_QUICK_COUNT = 10_000
_MIN_COUNT_INTERVAL, _MAX_COUNT_INTERVAL = 0.5, 30.0
_EXPIRY_INTERVAL, _EXPIRY_BATCH = 60.0, 500
_EARLIEST_TIME = 1 - 2**63
_MAX_REPAIR_INTERVAL, _REPAIR_BATCH = 60.0, 500


class Housekeeping:
    """The periodic work of one relay.

    Attributes:
        problem: Why the figures are out of date, or None.
        counted: Set after the first attempt to count.
    """

    def __init__(self, database: Database, poll_interval: float, is_active: Callable[[], bool]) -> None:
        self.problem: str | None = None
        self.counted = Event()
        self._database = database
        self._interval = max(poll_interval, _MIN_COUNT_INTERVAL)
        self._is_active = is_active
        self._last_count = float("-inf"), Backlog()  # when it began, and its result
        self._emptied_at = self._count_at = self._expire_at = self._repair_at = float("-inf")
        self._has_warned_of_count = self._has_checked_engines = False
        self._expired_until = _EARLIEST_TIME
        self._delayer = Delayer()

    @property
    def backlog(self) -> Backlog:
        counted_at, backlog = self._last_count
        return Backlog(backlog.set_aside, backlog.set_aside) if self._emptied_at > counted_at else backlog

    def record_empty(self, read_at: float) -> None:
        """Record that no row was waiting at a monotonic time, which may be later than the last count."""
        self._emptied_at = read_at

    def run(self, stopping: Event) -> None:
        while not stopping.is_set():
            if monotonic() >= self._count_at:
                self.count(self._database)
                if self.problem is None and not self._has_checked_engines:
                    self._check_engines()
                self.counted.set()
            has_more = self._is_active() and monotonic() >= self._expire_at and self._expire_inbox()
            has_more |= self._is_active() and monotonic() >= self._repair_at and self._repair_delayed_rows()
            if not has_more:
                due_at = min(self._count_at, self._repair_at) if self._is_active() else self._count_at
                stopping.wait(min(max(due_at - monotonic(), 0), _MAX_COUNT_INTERVAL))

    def _check_engines(self) -> None:
        with suppress(Exception):  # it is tried again after the next count
            if (problem := self._database.call(lambda storage: storage.find_table_without_transactions())) is not None:
                _log.warning("%s. Until then, a rollback does not undo what was written to it", problem)
            self._has_checked_engines = True

    def count(self, database: Database) -> None:
        """Update ``backlog``, through a connection that belongs to the calling thread."""
        start = monotonic()
        try:
            backlog = database.call(lambda storage: storage.read_backlog(_QUICK_COUNT))
        except Exception as error:
            self.problem = f"cannot count the outbox: {describe_error(error)}"
            self._count_at = monotonic() + _MIN_COUNT_INTERVAL
            return
        if backlog.rows >= _QUICK_COUNT:
            try:
                backlog = database.call(lambda storage: storage.read_backlog(None))
            except Exception as error:
                if not self._has_warned_of_count:
                    _log.warning(
                        "the backlog is too large to count, and larger than reported: %s", describe_error(error)
                    )
                self._has_warned_of_count = True
        else:
            self._has_warned_of_count = False
        if start >= self._last_count[0]:  # under a test harness, the relay counts too
            self._last_count = start, backlog
        self.problem = None
        # Counting reads the whole table, so it takes at most a thirtieth of the time.
        self._count_at = start + max(min(30 * (monotonic() - start), _MAX_COUNT_INTERVAL), self._interval)

    def _expire_inbox(self) -> bool:
        """Delete a batch of records, and return whether there may be more."""
        since, now = self._expired_until, real_milliseconds()
        try:
            expired = self._database.call(lambda storage: storage.expire_inbox(since, now, _EXPIRY_BATCH))
        except Exception as error:
            _log.warning("cannot delete expired inbox records: %s", describe_error(error))
        else:
            if expired.records >= _EXPIRY_BATCH:
                # Deleted records stay in the index while an older snapshot exists, so the next batch starts after them.
                self._expired_until = expired.until
                return True
        # Each round starts at the beginning, to find a record that has committed late.
        self._expired_until = _EARLIEST_TIME
        self._expire_at = monotonic() + _EXPIRY_INTERVAL
        return False

    def _repair_delayed_rows(self) -> bool:
        """Correct a batch of the delayed rows that someone has edited, and return whether there may be more."""
        start = monotonic()
        try:
            if self._database.call(partial(self._delayer.repair, _REPAIR_BATCH)) == _REPAIR_BATCH:
                return True
        except Exception as error:
            _log.warning("cannot check the outbox's delayed rows: %s", describe_error(error))
        # This reads the whole table and is seldom needed, so it takes about a thousandth of the time.
        self._repair_at = start + min(1000 * (monotonic() - start), _MAX_REPAIR_INTERVAL)
        return False
