"""The lease that lets one relay at a time send.

It only avoids duplicates: two relays that send at once still lose nothing, and the first copies of all rows still
arrive in order. It is not a database lock, because the application's writes must never wait for the broker.
"""

from __future__ import annotations

import logging
import uuid
from collections.abc import Callable
from contextlib import suppress

from jmsish._util.time import monotonic
from jmsish.app.sync.concurrency import Event
from jmsish.contrib.relay.database import Database
from jmsish.contrib.storage import Storage, real_milliseconds

_log = logging.getLogger("jmsish.app")

MAX_LEASE = 600.0


class Lease:
    """One relay's claim to the lease.

    The relay renews it on the connection that reads the rows, which proves that this connection leads to the primary
    database. While the relay waits for something, ``keep`` renews it from another thread.

    Attributes:
        renew_at: The monotonic time at which ``renew`` should next be called.
    """

    def __init__(self, seconds: float) -> None:
        self.renew_at = self._until = float("-inf")
        self._seconds = seconds
        self._owner = uuid.uuid4().hex
        self._is_kept = False  # whether the last renewal was made by `keep`

    @property
    def is_owned(self) -> bool:
        return monotonic() < self._until

    def renew(self, database: Database) -> None:
        """Take or renew the lease, unless another relay has it.

        Raises:
            IllegalStateError: The tables have a newer format.
        """
        was_owned, self._is_kept = self.is_owned, False
        self._renew(database)
        if self.is_owned and not was_owned:
            _log.info("this relay now sends from the outbox")

    def _renew(self, database: Database) -> None:
        start, seconds = monotonic(), self._seconds
        is_owned = database.call(self._take)
        self._until = start + seconds if is_owned else float("-inf")
        self.renew_at = start + (seconds / 4 if is_owned else min(seconds / 4, 0.5))

    def _take(self, storage: Storage) -> bool:
        now = real_milliseconds()
        # A lease that ends later than any could was written with a wrong clock, and must not stop the outbox.
        if storage.take_lease(self._owner, now + int(self._seconds * 1000), now, now + int(2000 * MAX_LEASE)):
            return True
        storage.read_state().check_format()
        return False

    def keep(self, database: Database, can_send: Callable[[], bool], finished: Event) -> None:
        """Until ``finished`` is set, make the renewals that the relay misses. ``database`` is connected only then."""
        margin = self._seconds / 8
        while not finished.wait(margin):
            if self.is_owned and monotonic() > self.renew_at + margin and can_send():
                self._is_kept = True
                with suppress(Exception):  # the lease runs out, and the relay's next call reports the reason
                    self._renew(database)
            elif not (self._is_kept and self.is_owned):
                database.disconnect()

    def forget(self) -> None:
        self._until = float("-inf")

    def release(self, database: Database) -> None:
        self.forget()
        database.call(lambda storage: storage.release_lease(self._owner))
