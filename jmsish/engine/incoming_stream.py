"""Buffers a large delivery that is read while it arrives, and applies backpressure when the reader is slow."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from jmsish.engine.events import ARRIVED
lazy from jmsish.engine.delivery import Delivery

UNREAD_LIMIT = 1 << 20
"""A session stops reopening its window when its streams hold this many unread bytes."""

STREAM_FRAME = 1 << 15
STREAM_WINDOW = 128
"""A streaming client's largest frame, in bytes, and session window, in frames.

At most their product, 4 MiB, still arrives after the session stops reopening its window.
"""


class IncomingStream:
    """The unread parts (frame payloads) of one delivery.

    Unread bytes count towards :data:`UNREAD_LIMIT`. The limit is ignored while a caller waits for input on the
    session, because that input may be queued behind an unread stream.
    """

    __slots__ = ("_awaited", "_delivery", "_parts", "_session", "_size", "dropped")

    def __init__(self, delivery: Delivery, parts: Iterable[bytes]) -> None:
        self._awaited = False
        self._delivery: Delivery | None = delivery
        self._session = delivery.link.session
        self._parts: deque[bytes] = deque()
        self._size = 0
        self.dropped = False
        for part in parts:
            self.add(part)

    def add(self, part: bytes) -> None:
        if self.dropped or not part:
            return
        self._parts.append(part)
        self._count_unread(len(part))
        if self._awaited and self._delivery is not None:
            self._awaited = False
            self._session.engine.report((ARRIVED, self._delivery.link, self._delivery))

    @property
    def is_empty(self) -> bool:
        return not self._parts

    def await_more(self) -> bool:
        """Return whether data is available. If not, the engine reports an ARRIVED event when the next part arrives."""
        self._awaited = not self._parts
        return not self._awaited

    def take(self) -> bytes:
        """Remove and return the oldest part, or empty bytes if there is none."""
        if not self._parts:
            return b""
        part = self._parts.popleft()
        self._count_unread(-len(part))
        return part

    def drop(self) -> None:
        """Discard the buffered data and all that still arrives."""
        self.dropped = True
        self._delivery = None  # Break the reference cycle.
        self._parts.clear()
        self._count_unread(-self._size)

    def _count_unread(self, size: int) -> None:
        self._size += size
        self._session.unread += size
        self._session.update_backpressure()
