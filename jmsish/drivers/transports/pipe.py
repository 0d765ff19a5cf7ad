"""The in-memory transport behind ``vm://`` URLs."""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable
from time import monotonic

from jmsish.drivers.threads import log_exception, release
from jmsish.drivers.transports.base import LOW_WATER
from jmsish.errors import ConnectionLostError

_log = logging.getLogger("jmsish.drivers")


class PipeEnd:
    """The client's end of a pipe into an embedded broker.

    ``send`` runs the broker in the calling thread when nobody else is running it, so an answer that needs nobody else
    is there when ``send`` returns: no thread switch. Threads cost 20 µs to wake, so a reader is woken only when it
    really waits.
    """

    __slots__ = (
        "_chunks",
        "_closed",
        "_ended",
        "_feed",
        "_interrupted",
        "_reader",
        "_signal",
        "_waiting",
        "consumed",
        "delivered",
        "paused",
        "peer",
        "read_data",
    )

    def __init__(self, peer: str, feed: Callable[[bytes | None], None] | None = None) -> None:
        self.peer = peer
        self.delivered = 0
        self.consumed = 0
        self.paused = False
        self.read_data = False
        self._feed = feed  # b"" is the end, None says that there is room again
        self._chunks: deque[bytes] = deque()
        self._ended = False  # by the broker
        self._closed = False  # by us
        self._interrupted = False
        self._reader: Callable[[], None] | None = None
        # A lock used as a signal: the one that waits takes it, the one that wakes releases it. A signal too many makes
        # one turn of the loop in recv, never a lost wake-up.
        self._signal = threading.Lock()
        self._signal.acquire()
        self._waiting = False

    def connect(self, feed: Callable[[bytes | None], None]) -> None:
        """Join the pipe to the driver that takes what is sent."""
        self._feed = feed

    @property
    def closed(self) -> bool:
        return self._closed

    # The client's face.

    def send(self, data: bytes, deadline: float | None = None, yield_to_input: bool = False) -> None:
        if self._closed:
            raise ConnectionLostError(f"the connection to {self.peer} is closed")
        if self._ended:
            raise ConnectionLostError(f"the connection to {self.peer} was ended by the broker")
        if data and self._feed is not None:
            self._feed(data)

    def recv_nowait(self) -> bytes | None:
        chunks = self._chunks
        self.read_data = False
        if chunks and not self._closed:
            self.read_data = True
            data = chunks.popleft()
            if chunks:
                data = self._join_chunks(data)
            self.consumed += len(data)
            # Looked at after consumed is written, as the driver looks at consumed after it has written held.
            if self.paused and self.delivered - self.consumed <= LOW_WATER and self._feed is not None:
                self._feed(None)
            return data
        # Once more: the last octets are always there before the end is said.
        return b"" if self._closed or (self._ended and not chunks) else None

    def _join_chunks(self, first: bytes) -> bytes:
        chunks = self._chunks
        parts = [first]
        for _ in range(len(chunks)):
            parts.append(chunks.popleft())
        return b"".join(parts)

    def recv(self, timeout: float | None = None) -> bytes:
        deadline = None if timeout is None else monotonic() + timeout
        while True:
            data = self.recv_nowait()
            if data is not None:
                return data
            if self._interrupted:
                self._interrupted = False
                raise TimeoutError("interrupted")
            self._wait(deadline)

    def _wait(self, deadline: float | None) -> None:
        """Until somebody wakes us, or the deadline."""
        self._waiting = True
        # Whoever put something in before it could see the flag did not wake us: look again.
        if self._chunks or self._ended or self._closed or self._interrupted:
            self._waiting = False
            return
        if deadline is None:
            woken = self._signal.acquire()
        else:
            woken = self._signal.acquire(timeout=min(max(deadline - monotonic(), 0.0), threading.TIMEOUT_MAX))
        self._waiting = False
        if not woken and not (self._chunks or self._ended or self._closed):
            raise TimeoutError(f"nothing from {self.peer} in time")

    def set_reader(self, callback: Callable[[], None] | None) -> None:
        """Call ``callback`` whenever octets, or the end, have arrived: in any thread, with no lock held.

        It must only signal (set a flag, ``call_soon_threadsafe``): the thread that calls it has other connections to
        see to. It is called also in a ``send`` of this very end, which the callback may tell by a flag of its own and
        skip, if the sender looks with ``recv_nowait`` after each ``send``. Called at once if something is there.
        """
        self._reader = callback
        if callback is not None and (self._chunks or self._ended):
            callback()

    def interrupt(self) -> None:
        self._interrupted = True
        release(self._signal)

    def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        if not self._ended and self._feed is not None:
            self._feed(b"")
        release(self._signal)

    # The broker's face (Outlet).

    def deliver(self, data: bytes) -> None:
        self.delivered += len(data)
        self._chunks.append(data)

    def end(self) -> None:
        self._ended = True

    def wake(self) -> None:
        if self._waiting:
            release(self._signal)
        reader = self._reader
        if reader is not None:
            try:
                reader()
            except Exception:
                log_exception(_log, "the reader of %s failed", self.peer)

    def __repr__(self) -> str:
        state = "closed" if self._closed else "ended" if self._ended else "open"
        return f"<PipeEnd to {self.peer}, {state}, {self.delivered - self.consumed} octets unread>"
