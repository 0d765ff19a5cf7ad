"""The in-memory transport behind ``vm://`` URLs."""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable

from jmsish._util.time import monotonic
from jmsish.drivers.threads import log_exception, release
from jmsish.drivers.transports.base import LOW_WATER, ReadTimeout
from jmsish.errors import ConnectionLostError

_log = logging.getLogger("jmsish.drivers")


class PipeEnd:
    """A pipe to an embedded broker: a ``Transport`` for the client and an ``Outlet`` for the broker.

    ``send`` runs the broker in the calling thread unless another thread is running it, so the response is usually ready
    on return. Waking a thread costs about 20 µs, so the reader is signalled only when it is actually waiting.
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
        self._feed = feed  # passes input to the broker: b"" ends the input, and None resumes paused output
        self._chunks: deque[bytes] = deque()
        self._ended = False  # by the broker
        self._closed = False  # by the client
        self._interrupted = False
        self._reader: Callable[[], None] | None = None
        # A lock used as a signal: acquire waits and release wakes. A spare signal only costs one more loop in recv.
        self._signal = threading.Lock()
        self._signal.acquire()
        self._waiting = False

    def connect(self, feed: Callable[[bytes | None], None]) -> None:
        """Set the function that passes sent data to the broker."""
        self._feed = feed

    @property
    def closed(self) -> bool:
        return self._closed

    # Transport interface.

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
            # Tell the driver to resume output that it paused because too much was unread. This thread writes `consumed`
            # and then reads `paused`; the driver does the reverse, so one of them sees the other's change.
            if self.paused and self.delivered - self.consumed <= LOW_WATER and self._feed is not None:
                self._feed(None)
            return data
        # Check the chunks again: the final data may have arrived just before the end.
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
                raise ReadTimeout("interrupted")
            self._wait(deadline)

    def _wait(self, deadline: float | None) -> None:
        self._waiting = True
        # `wake` signals only while `_waiting` is set, so check for anything that arrived before that.
        if self._chunks or self._ended or self._closed or self._interrupted:
            self._waiting = False
            return
        if deadline is None:
            woken = self._signal.acquire()
        else:
            woken = self._signal.acquire(timeout=min(max(deadline - monotonic(), 0.0), threading.TIMEOUT_MAX))
        self._waiting = False
        if not woken and not (self._chunks or self._ended or self._closed):
            raise ReadTimeout(f"timed out waiting for data from {self.peer}")

    def set_reader(self, callback: Callable[[], None] | None) -> None:
        """Set a callback for the arrival of data or end of input. It runs at once if either is pending.

        The callback may run in any thread, with no lock held, and must only signal the reader. It also runs during
        this pipe's own ``send``; a sender that calls ``recv_nowait`` afterwards can ignore those calls.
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

    # Outlet interface.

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
        return f"<PipeEnd to {self.peer}, {state}, {self.delivered - self.consumed} bytes unread>"
