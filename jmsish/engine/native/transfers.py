"""Deliveries that span several frames or have to wait: segmentation, streaming and window sharing."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final

from jmsish.codec.conditions import EngineStateError
from jmsish.codec.frames import serial_difference
from jmsish.engine.events import ARRIVED, SENT
from jmsish.engine.native.backend import transfer_performative
from jmsish.engine.native.delivery import UNSENT, Delivery
from jmsish.types import Symbol

if TYPE_CHECKING:
    from jmsish.codec.states import DeliveryState
    from jmsish.engine.native.link import Link
    from jmsish.engine.native.session import EngineSession

_MASK = 0xFFFFFFFF

_TRANSFER_OVERHEAD = 64
"""Upper bound on the size of a transfer frame, excluding its payload, state and tag."""

OUTPUT_LIMIT = 1 << 20
"""Segmentation pauses at this many bytes of pending output, so that a large message is not held in memory twice."""


class OutgoingTransfer:
    """A delivery in a session's backlog, with its write position."""

    __slots__ = ("_head", "_start", "delivery", "offset", "started")

    def __init__(self, delivery: Delivery, head: bytes = b"", start: int = 0) -> None:
        """Prepare to send ``head + delivery.payload[start:]``."""
        self.delivery = delivery
        self.offset = 0
        self.started = False
        self._head = head
        self._start = start

    def write(self, session: EngineSession) -> bool:
        """Write as many frames as the window allows, and return whether the delivery is finished."""
        engine = session.engine
        size = len(self._head) + len(self.delivery.payload) - self._start
        while session.remote_left > 0:
            if engine.out_size >= OUTPUT_LIMIT:
                if session not in engine.throttled:
                    engine.throttled.append(session)
                return False
            if self.delivery.aborted:
                self._emit(session, b"", more=False)
                return True
            if session.share is not None and session.share.is_exhausted and self._is_large(size):
                return False
            if self._write_frame(session, size):
                return True
        return False

    def _is_large(self, size: int) -> bool:
        """Return whether the delivery may need more than one frame."""
        state = self.delivery.state
        extra = len(self.delivery.tag) + (0 if state is None else len(state.encoded))
        return self.started or size + extra + _TRANSFER_OVERHEAD > self.delivery.link.session.engine.max_frame_out

    def _write_frame(self, session: EngineSession, size: int) -> bool:
        """Write the next frame and return whether it was the last."""
        if not self.started:
            self._assign_id(session)
        # `more` is one byte whether true or false. Link.send has checked that some payload fits.
        engine, performative = session.engine, transfer_performative(self.delivery, not self.started, True)
        room = engine.max_frame_out - 8 - len(performative) - engine.backend.size_margin
        remaining = size - self.offset
        last = remaining <= room
        part = self._part(min(room, remaining))
        self.offset += len(part)
        self._emit(session, part, more=not last)
        return last

    def _part(self, size: int) -> bytes:
        """Return the next ``size`` bytes. A slice that covers the whole payload is not a copy."""
        head, payload = self._head, self.delivery.payload
        position = self.offset - len(head)
        if position >= 0:
            position += self._start
            return payload[position : position + size]
        part = head[position:][:size]
        return part + payload[self._start : self._start + size - len(part)]

    def _assign_id(self, session: EngineSession) -> None:
        """Assign the delivery-id. Doing so at the first frame ensures that no id is skipped."""
        delivery = self.delivery
        delivery_id = session.next_delivery_id
        session.next_delivery_id = (delivery_id + 1) & _MASK
        delivery.id = delivery_id
        if not delivery.settled:
            session.outgoing[delivery_id] = delivery
        delivery.link.queued -= 1

    def _emit(self, session: EngineSession, part: bytes, *, more: bool) -> None:
        if session.batch_state is not None:
            session.flush_dispositions()
        if session.share is not None and (more or self.started):
            session.share.in_flight.append(session.next_outgoing_id)
        first, self.started = not self.started, True
        session.remote_left -= 1
        engine = session.engine
        engine.out_size += engine.backend.write_transfer(self.delivery, part, first, more)


SHARED_WINDOWS: Final = Symbol("shared-windows")
"""The connection property that requests window sharing."""

MAX_LARGE_FRAMES: Final = 24
"""Most large-message frames in flight per session. At a router's frame size this is 384 KiB, which keeps its input
and output buffers together under 1 MB.
"""


class WindowShare:
    """Keeps large messages from filling a session window that small messages also need.

    A window counts frames of any size. A narrow one slows small messages, a wide one buffers too much of an unread
    stream, and pausing it stalls the whole session. Peers that both set :data:`SHARED_WINDOWS` therefore follow two
    rules, which are compatible with Part 2, 2.5.6:

    - The sender has at most :data:`MAX_LARGE_FRAMES` frames of multi-frame deliveries that the peer's last flow has
      not counted. Messages on other links overtake a delivery that waits for this reason.
    - The receiver sends a flow after half that many frames. To pause large messages only, it advertises at most half
      of its widest window.
    """

    __slots__ = ("received", "is_narrow", "skipped", "sent_narrow", "in_flight", "widest")

    def __init__(self, window: int = 0) -> None:
        self.in_flight: deque[int] = deque()  # Transfer-ids that the peer has not counted yet.
        self.widest = window
        self.is_narrow = False
        self.skipped: list[Link] = []
        """The links of the skipped transfers at the front of the backlog."""
        # Large-message frames received since our last flow, and whether that flow paused them.
        self.received = 0
        self.sent_narrow = False

    @property
    def is_exhausted(self) -> bool:
        """Whether another frame of a large message has to wait."""
        return self.is_narrow or len(self.in_flight) >= MAX_LARGE_FRAMES

    @property
    def needs_flow(self) -> bool:
        """Whether the peer needs a flow to continue sending large messages."""
        return self.sent_narrow or self.received >= MAX_LARGE_FRAMES // 2

    def on_flow_received(self, next_id: int, window: int) -> None:
        """Record the next-incoming-id and incoming-window of the peer's flow."""
        in_flight = self.in_flight
        while in_flight and serial_difference(next_id, in_flight[0]) > 0:
            in_flight.popleft()
        self.widest = max(self.widest, window)
        self.is_narrow = 2 * window <= self.widest

    def on_flow_sent(self, narrow: bool) -> None:
        self.received = 0
        self.sent_narrow = narrow


UNREAD_LIMIT = 1 << 20
"""A session stops reopening its window when its streams hold this many unread bytes."""

STREAM_FRAME = 1 << 15
STREAM_WINDOW = 128
"""Frame size and session window for streaming. At most their product, 4 MiB, arrives after the window is paused."""


class OutgoingStream(OutgoingTransfer):
    """A delivery whose payload is supplied one frame at a time. Uses one credit.

    Only one part is held: if :meth:`put` returns False, wait for SENT before supplying the next.
    """

    __slots__ = ("_pending", "_last", "session", "waiting")

    def __init__(self, link: Link, *, state: DeliveryState | None, settled: bool, context: Any) -> None:
        session = self.session = link.session
        if link.writing_stopped or session.writing_stopped:
            raise EngineStateError(f"the link {link.name!r} is detached")
        if link.credit <= 0:
            raise ValueError(f"no credit on the link {link.name!r}")
        delivery = Delivery(link, UNSENT, None, b"", settled, False, context)
        delivery.state = state
        super().__init__(delivery)
        link.credit -= 1
        link.queued += 1
        self._pending = b""
        self._last = False
        self.waiting = False
        """Whether the latest part is still queued."""

    @property
    def max_part_size(self) -> int:
        """The largest part that fits one frame, in bytes."""
        state = self.delivery.state
        extra = 0 if state is None else len(state.encoded)
        return max(self.session.engine.max_frame_out - extra - _TRANSFER_OVERHEAD, 1)

    def put(self, part: bytes, last: bool) -> bool:
        """Supply the next part and return whether it was written immediately."""
        self._pending = part
        self._last = last
        self.session.backlog.append(self)
        self.session.write_backlog()
        self.waiting = self in self.session.backlog or self in self.delivery.link.held
        return not self.waiting

    def write(self, session: EngineSession) -> bool:
        if session.remote_left <= 0:
            return False
        aborted = self.delivery.aborted
        more = not (self._last or aborted)
        if session.share is not None and session.share.is_exhausted and not aborted and (more or self.started):
            return False
        if not self.started:
            self._assign_id(session)
        self._emit(session, self._pending, more=more)
        self._pending = b""
        if self.waiting:
            self.waiting = False
            session.engine.report((SENT, self.delivery.link, self.delivery))
        return True

    def abort(self) -> None:
        """Abort the delivery, unless its last part has been written (Part 2, 2.6.14)."""
        session, delivery = self.session, self.delivery
        link = delivery.link
        if delivery.aborted or link.writing_stopped or session.writing_stopped or (self._last and not self.waiting):
            return
        delivery.aborted = True
        delivery.context = None
        self._pending = b""
        queued = self in session.backlog
        if self.started:
            session.forget(delivery)
            if not queued:
                session.backlog.append(self)
            session.write_backlog()
            return
        if queued:
            session.backlog.remove(self)
        elif self in link.held:
            link.held.remove(self)
        link.queued -= 1
        link.credit += 1


class IncomingStream:
    """Buffers a delivery that is read while it arrives.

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
        """Return whether data is available. If not, the next part is reported as ARRIVED."""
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
