"""The relay, which moves committed rows from the outbox to the broker.

Every pass reads the waiting rows with the lowest IDs, and a row is deleted only after the broker has confirmed it.
There is no cursor, so a row whose transaction commits late is found by the next pass.

One relay at a time holds a lease. The lease only avoids duplicates: two relays that send at once still lose nothing,
and the first copies of all rows still arrive in order. It is not a database lock, because the application's writes
must never wait for the broker.
"""

from __future__ import annotations

import asyncio
import logging
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from typing_extensions import Self, Unpack

from jmsish._api.arguments import Duration, check_integer, to_positive_seconds
from jmsish.app.settings import ConnectionSettings, ConnectKeywords
from jmsish.app.signals import StopSignals
from jmsish.contrib.sender import Progress, RowSender
from jmsish.contrib.storage import Backlog, Storage, describe_error, now_milliseconds
from jmsish.errors import ConnectionLostError, IllegalStateError, JMSError, JMSSecurityError
from jmsish.sync.concurrency import Event, Task

_log = logging.getLogger("jmsish.app")

_MAX_BATCH_BYTES = 4 << 20
_MAX_LEASE = 600.0
_MIN_RETRY_DELAY, _MAX_RETRY_DELAY = 0.05, 1.0
_SIGNAL_POLL_SECONDS = 0.1
_EXPIRY_INTERVAL, _EXPIRY_BATCH = 60.0, 500


class RelayOptions(ConnectKeywords, total=False):
    """The settings of a :class:`Relay`, with the credentials and options that ``connect`` accepts.

    Attributes:
        batch_size: The most rows that are sent together. The default is 500.
        poll_interval: Seconds between queries while the outbox is empty. The default is 0.1.
        lease: Seconds after which another relay takes over from one that was killed. The default is 5.
        max_pause: Seconds for which a target may keep refusing one message before that message is set aside. The
            default is one hour; None has no limit.
        timeout: Seconds allowed for connecting, sending, committing and closing. The default is 10.
    """

    batch_size: int
    poll_interval: Duration
    lease: Duration
    max_pause: Duration | None
    timeout: Duration


@dataclass(frozen=True)
class RelayHealth:
    """A snapshot of a relay's state. It is true if the relay is healthy.

    The outbox is counted twice a second, or less often if it is very large.

    Attributes:
        healthy: Whether the relay is running without a ``problem``.
        active: Whether this relay holds the lease. Otherwise it stands by.
        sent: The number of rows that this relay has sent.
        backlog: The number of rows that wait to be sent.
        oldest_age: Seconds since the oldest waiting row was stored, or None if none waits.
        set_aside: The number of rows in the outbox that cannot be sent.
        problem: What the relay is waiting for, or None.
    """

    healthy: bool
    active: bool
    sent: int
    backlog: int
    oldest_age: float | None
    set_aside: int
    problem: str | None

    def __bool__(self) -> bool:
        return self.healthy


@dataclass(frozen=True)
class _Settings:
    connection: ConnectionSettings
    batch_size: int
    poll_interval: float
    lease: float
    max_pause: float | None


class Relay:
    """Sends the committed rows of an outbox, in a thread of its own. Create one with the outbox's ``relay`` method.

    Call ``run``, or use the relay in ``with`` or ``async with`` to run it in the background. It waits for a broker or
    database that is down. Several relays may run for one outbox; one of them sends, and the others stand by.
    """

    def __init__(self, open_storage: Callable[[], Storage], url: str, **options: Unpack[RelayOptions]) -> None:
        batch_size = check_integer(options.pop("batch_size", 500), "batch_size", 1, 10_000)
        poll_interval = to_positive_seconds(options.pop("poll_interval", 0.1), "poll_interval")
        lease = to_positive_seconds(options.pop("lease", 5.0), "lease")
        if lease > _MAX_LEASE:
            raise ValueError(f"lease must be at most {_MAX_LEASE:g} seconds, not {lease:g}")
        pause = options.pop("max_pause", 3600.0)
        max_pause = None if pause is None else to_positive_seconds(pause, "max_pause")
        connection = ConnectionSettings(url, to_positive_seconds(options.pop("timeout", 10.0), "timeout"), options)
        self._settings = _Settings(connection, batch_size, poll_interval, lease, max_pause)
        self._open_storage = open_storage
        self._loop: _RelayLoop | None = None

    @property
    def health(self) -> RelayHealth:
        """The relay's current state and counters. Reading it never blocks, and is safe from any thread."""
        loop = self._loop
        if loop is None:
            return RelayHealth(False, False, 0, 0, None, 0, "not running")
        problem = "not running" if loop.stopping.is_set() else loop.problem
        rows, set_aside, oldest = loop.backlog
        age = None if oldest is None else max(now_milliseconds() - oldest, 0) / 1000
        return RelayHealth(problem is None, loop.is_active, loop.sent, rows - set_aside, age, set_aside, problem)

    def run(self) -> None:
        """Run until SIGTERM, SIGINT or ``stop``. Signals are handled only if this is called in the main thread.

        Raises:
            JMSError: The relay cannot start; see ``start``.
        """
        with StopSignals() as signals:
            loop = self._launch()
            try:
                while not signals.received and not loop.stopping.is_set():
                    time.sleep(_SIGNAL_POLL_SECONDS)
            finally:
                self.stop()

    def start(self) -> None:
        """Start in the background. Return after the first attempt to reach the database and the broker.

        Raises:
            IllegalStateError: The relay is already running, or the tables are missing or have a newer format.
            JMSSecurityError: The broker refused the credentials.
        """
        loop = self._launch()
        try:
            loop.started.wait()
        except BaseException:
            loop.stopping.set()
            raise
        if loop.stopping.is_set():
            self.stop()

    def stop(self) -> None:
        """Finish the current batch, hand over the lease and disconnect. Rows that still wait stay in the outbox.

        If an error has already stopped the relay, it is raised here.
        """
        if (loop := self._loop) is None:
            return
        loop.stopping.set()
        loop.task.join()
        error, loop.error = loop.error, None
        if error is not None:
            raise error

    def _launch(self) -> _RelayLoop:
        if self._loop is not None and not self._loop.task.done():
            raise IllegalStateError("the relay is already running")
        self._loop = _RelayLoop(self._open_storage(), self._settings)
        return self._loop

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        await asyncio.to_thread(self.start)
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await asyncio.to_thread(self.stop)

    def __repr__(self) -> str:
        return f"<Relay to {self._settings.connection.target.url}>"


class _RelayLoop:
    """One run of a relay, from start to stop."""

    def __init__(self, storage: Storage, settings: _Settings) -> None:
        self.started, self.stopping = Event(), Event()
        self.error: BaseException | None = None
        self.problem: str | None = "starting"
        self.backlog = Backlog()
        self.sent = 0
        self._storage = storage
        self._settings = settings
        self._sender = RowSender(settings.connection, settings.max_pause, self.stopping, self._on_stalled)
        self._progress = Progress()
        self._owner = uuid.uuid4().hex
        self._lease_until = self._renew_at = self._count_at = self._expire_at = float("-inf")  # monotonic seconds
        self.task = Task(self._run, "jmsish relay")

    @property
    def is_active(self) -> bool:
        return time.monotonic() < self._lease_until

    def _run(self) -> None:
        try:
            self._check_configuration()
            self._relay_until_stopped()
        except BaseException as error:
            self.error = error
        finally:
            self.stopping.set()
            self._lease_until = float("-inf")
            self._sender.close()
            with suppress(Exception):  # otherwise the lease runs out, and the next relay repeats these rows
                self._record_progress()
                self._storage.release_lease(self._owner)
            with suppress(Exception):
                self._storage.disconnect()
            self.started.set()

    def _check_configuration(self) -> None:
        """Raise for mistakes that waiting would not cure. Outages are left to the main loop, which reports them."""
        try:
            if not self._storage.has_tables():
                raise IllegalStateError("the outbox tables are missing: call create_tables() or run the migrations")
            self._storage.read_state().check_format()
        except IllegalStateError:
            raise
        except Exception:
            return
        try:
            self._sender.connection.get()
        except JMSSecurityError:
            raise
        except JMSError:
            return

    def _relay_until_stopped(self) -> None:
        delay = _MIN_RETRY_DELAY
        while not self.stopping.is_set():
            try:
                is_busy = self._run_pass()
            except Exception as error:
                self._report(error)
                self.stopping.wait(delay)
                delay = min(2 * delay, _MAX_RETRY_DELAY)
            else:
                delay = _MIN_RETRY_DELAY
                if not is_busy:
                    self.stopping.wait(self._settings.poll_interval)

    def _run_pass(self) -> bool:
        """Do whatever is due, and return whether there may be more to do."""
        self._record_progress()  # left over if the database failed after a send
        self._count_backlog()
        # Connect before renewing the lease, so that a relay without a broker leaves it to the others.
        self._sender.connection.get()
        if not self._sender.connection.is_connected:  # a failover URL reconnects in the background
            raise ConnectionLostError("reconnecting to the broker")
        self._renew_lease()
        if not self.started.is_set():
            self.problem = None
            self.started.set()
        is_busy = self.is_active and (self._expire_inbox() | self._send_rows())
        if self.problem is not None:
            _log.info("the outbox relay has resumed")
            self.problem = None
        return is_busy

    def _report(self, error: Exception) -> None:
        if isinstance(error, JMSError):
            problem = f"cannot send from the outbox: {error}"
        else:
            problem = f"cannot use the outbox's database: {describe_error(error)}"
            with suppress(Exception):
                self._storage.disconnect()
        if problem != self.problem and not self.stopping.is_set():
            _log.warning("%s; retrying", problem)
        self.problem = problem
        self.started.set()

    def _on_stalled(self, problem: str | None) -> None:
        """Keep the lease and the figures current while the sender waits for the broker's confirmation."""
        if problem is not None and problem != self.problem:
            _log.warning("%s; waiting", problem)
            self.problem = problem
        try:
            self._record_progress()
            self._count_backlog()
            if self._sender.connection.is_connected:
                self._renew_lease()
        except Exception:  # giving up the wait would send a second copy
            with suppress(Exception):
                self._storage.disconnect()

    def _renew_lease(self) -> None:
        start, lease = time.monotonic(), self._settings.lease
        if start < self._renew_at:
            return
        self._storage.read_state().check_format()
        now, was_active = now_milliseconds(), self.is_active
        # A lease that ends later than any could was written with a wrong clock, and must not stop the outbox.
        has_lease = self._storage.take_lease(self._owner, now + int(lease * 1000), now, now + int(2000 * _MAX_LEASE))
        self._lease_until = start + lease if has_lease else float("-inf")
        self._renew_at = start + (lease / 4 if has_lease else min(lease / 4, 0.5))
        if has_lease and not was_active:
            _log.info("this relay now sends from the outbox")

    def _send_rows(self) -> bool:
        limit = self._settings.batch_size
        while (size := self._storage.read_size(limit)) and size > _MAX_BATCH_BYTES and limit > 1:
            limit = max(min(limit // 2, limit * _MAX_BATCH_BYTES // size), 1)
        if size is None:
            return False
        rows = self._storage.read_rows(limit)
        try:
            self._sender.send(rows, self._progress, self._settings.lease / 4)
        finally:
            self._record_progress()
        return True

    def _record_progress(self) -> None:
        progress = self._progress
        if progress.sent:
            self._storage.delete_rows(progress.sent)
            self.sent += len(progress.sent)
            progress.sent = []
        while progress.unsendable:
            row, reason = progress.unsendable[0]
            self._storage.set_aside(row.id, reason)
            del progress.unsendable[0]
            _log.error("set aside outbox row %d, message %s to %s: %s", row.id, row.message_id, row.destination, reason)

    def _count_backlog(self) -> None:
        start = time.monotonic()
        if start >= self._count_at:
            self.backlog = self._storage.read_backlog()
            # Counting reads the whole table, so it gets a fixed share of the time.
            self._count_at = start + min(max(30 * (time.monotonic() - start), 0.5), 30.0)

    def _expire_inbox(self) -> bool:
        if time.monotonic() < self._expire_at:
            return False
        has_more = self._storage.expire_inbox(now_milliseconds(), _EXPIRY_BATCH) == _EXPIRY_BATCH
        if not has_more:
            self._expire_at = time.monotonic() + _EXPIRY_INTERVAL
        return has_more
