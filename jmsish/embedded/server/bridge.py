"""In-memory connections between two brokers in the same process.

Feeding one broker produces output for the other, and so on. To keep this exchange from recursing, each thread queues
the transfers it triggers and runs them in a loop. A *transfer* here passes one broker's buffered output to the other;
it is not an AMQP transfer frame.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable

from jmsish.drivers.interfaces import ServerConnection
from jmsish.drivers.transports.base import LOW_WATER
from jmsish.embedded.server.driver import BrokerDriver
from jmsish.embedded.server.scheduler import ConnectionEntry

# After this many transfers the calling thread leaves further work to the drivers' own threads.
_MAX_INLINE_TRANSFERS = 256


class _Trampoline(threading.local):
    """The current thread's queue of bridge ends with data to transfer."""

    def __init__(self) -> None:
        self.waiting: deque[BridgeEnd] = deque()
        self.running = False


_trampoline = _Trampoline()


class BridgeEnd:
    """One direction of a bridge: it takes the source broker's output, as its `Outlet`, and feeds the target."""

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
        self._transfer_lock = threading.Lock()  # one thread transfers at a time, which keeps the bytes in order

    def join(self, source: tuple[BrokerDriver, ConnectionEntry], entry: ConnectionEntry) -> None:
        """Set the source's driver and connection and the target's connection, ``entry``, and start passing data."""
        self._source, self._target = source, entry
        self.wake()

    # Outlet interface.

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
        """Pass buffered data to the target, and use ``pump`` to have both brokers process it.

        If another thread is already transferring, leave the data to that thread, which checks again when it finishes.
        """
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
        ended = self._ended  # read before taking the chunks, so that the end cannot overtake the final data
        data = b"".join([self._chunks.popleft() for _ in range(len(self._chunks))])
        if data:
            self.consumed += len(data)
            # Tell the source's driver to resume output that it paused because too much was unread. This thread writes
            # `consumed` and then reads `paused`; the driver does the reverse, so one sees the other's change.
            if self.paused and self._source is not None and self.delivered - self.consumed <= LOW_WATER:
                driver, source = self._source
                driver.enqueue(source, None)
            self._driver.enqueue(entry, data)
        if ended:
            self._target = self._source = None
            self._driver.enqueue(entry, b"")
        return True

    def __repr__(self) -> str:
        return f"<BridgeEnd to {self.peer}>"


def connect_drivers(local: BrokerDriver, factory: Callable[[], ServerConnection | None], remote: BrokerDriver) -> None:
    """Bridge an outbound connection of ``local``, created by ``factory``, to a new inbound one of ``remote``.

    Raises:
        ConnectionLostError: A broker is stopped.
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
