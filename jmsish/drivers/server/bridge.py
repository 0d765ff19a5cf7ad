"""Spans: a connection between two brokers of one process, from one driver straight to the other.

Theory of operation.  Each end is an outlet of one driver, whose octets are fed to the other. To feed a driver is to run
its broker, which has something to say to the first one, and so on: on the stack that would grow with the conversation.
So an end that is woken while its thread is moving octets already is put in that thread's line, and moved when its turn
comes. Who moves octets for others does so for a while only; then they are left to the drivers' own threads.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable

from jmsish.drivers.interfaces import ServerConnection
from jmsish.drivers.server.driver import BrokerDriver
from jmsish.drivers.server.scheduler import ConnectionEntry
from jmsish.drivers.transports.base import LOW_WATER

#: Ends are moved so often by one thread before it goes back to what it came from.
_MAX_INLINE_TRANSFERS = 256


class _Trampoline(threading.local):
    """The ends that wait for this thread to move them."""

    def __init__(self) -> None:
        self.waiting: deque[BridgeEnd] = deque()
        self.running = False


_trampoline = _Trampoline()


class BridgeEnd:
    """What one driver writes to, an :class:`~jmsish.drivers.transports.base.Outlet`, and the other is fed from."""

    __slots__ = (
        "_chunks",
        "_driver",
        "_ended",
        "_target",
        "_transfer_lock",
        "_source",
        "consumed",
        "delivered",
        "paused",
        "peer",
    )

    def __init__(self, peer: str, driver: BrokerDriver) -> None:
        self.peer = peer
        self.delivered = 0
        self.consumed = 0
        self.paused = False
        self._driver = driver
        self._target: ConnectionEntry | None = None
        self._source: tuple[BrokerDriver, ConnectionEntry] | None = None
        self._chunks: deque[bytes] = deque()
        self._ended = False
        self._transfer_lock = threading.Lock()  # held while octets are handed over, so that they stay in order

    def join(self, source: tuple[BrokerDriver, ConnectionEntry], entry: ConnectionEntry) -> None:
        """Whose outlet it is, and the lane that it leads to: both are there."""
        self._source, self._target = source, entry
        self.wake()

    # The outlet.

    def deliver(self, data: bytes) -> None:
        self.delivered += len(data)
        self._chunks.append(data)

    def end(self) -> None:
        self._ended = True

    def wake(self) -> None:
        trampoline = _trampoline
        trampoline.waiting.append(self)
        if trampoline.running:
            return
        trampoline.running = True
        transfers = 0
        try:
            while trampoline.waiting:
                transfers += 1
                trampoline.waiting.popleft()._transfer(
                    BrokerDriver.pump if transfers <= _MAX_INLINE_TRANSFERS else BrokerDriver.pump_later
                )
        finally:
            trampoline.running = False

    def _transfer(self, pump: Callable[[BrokerDriver], None]) -> None:
        """Hand over what there is, unless another thread is at it, which then looks again."""
        moved = False
        while (self._chunks or self._ended) and self._target is not None and self._transfer_lock.acquire(False):
            try:
                moved = self._enqueue_chunks() or moved
            finally:
                self._transfer_lock.release()
        if moved:
            pump(self._driver)
            if self._source is not None:
                pump(self._source[0])

    def _enqueue_chunks(self) -> bool:
        entry = self._target
        if entry is None:
            return False
        ended = self._ended  # looked at first: nothing is delivered after it
        data = b"".join([self._chunks.popleft() for _ in range(len(self._chunks))])
        if data:
            self.consumed += len(data)
            # Looked at after consumed is written, as the driver looks at consumed after it has written held.
            if self.paused and self._source is not None and self.delivered - self.consumed <= LOW_WATER:
                driver, source = self._source
                driver.enqueue(source, None)
            self._driver.enqueue(entry, data)
        if ended:
            self._target = self._source = None
            self._driver.enqueue(entry, b"")
        return True

    def __repr__(self) -> str:
        return f"<SpanEnd to {self.peer}>"


def connect_drivers(local: BrokerDriver, factory: Callable[[], ServerConnection | None], remote: BrokerDriver) -> None:
    """Join a connection that ``near`` has dialled, and now makes, with one that ``far`` accepts.

    Raises :class:`~jmsish.errors.ConnectionLostError` where ``far`` is stopped.
    """
    to_local, to_remote = BridgeEnd(f"vm://{local.name}", local), BridgeEnd(f"vm://{remote.name}", remote)
    remote_entry = remote.open(to_local, trusted=True, peer=to_remote.peer if remote is local else f"vm://{local.name}")
    local_entry = local.adopt(to_remote, factory)
    if local_entry is None:
        remote.enqueue(remote_entry, b"")
        remote.pump()
        return
    to_local.join((remote, remote_entry), local_entry)
    to_remote.join((local, local_entry), remote_entry)
