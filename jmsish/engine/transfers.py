"""Writes outgoing deliveries as transfer frames when they span several frames or must wait for the session window."""

from __future__ import annotations

from typing import Any

from jmsish.codec.conditions import EngineStateError
from jmsish.engine.backend import transfer_performative
from jmsish.engine.delivery import UNSENT, Delivery
from jmsish.engine.events import SENT
lazy from jmsish.codec.states import DeliveryState
lazy from jmsish.engine.link import SenderLink
lazy from jmsish.engine.session import EngineSession

_MASK = 0xFFFFFFFF

_TRANSFER_OVERHEAD = 64
"""Upper bound on the size of a transfer frame, excluding its payload, state and tag."""

OUTPUT_LIMIT = 1 << 20
"""Splitting a message into frames pauses at this many bytes of pending output, so that it is not in memory twice."""


class OutgoingTransfer:
    """A delivery in a session's backlog (its queue of deliveries still to be written), with its write position."""

    __slots__ = ("_head", "_start", "delivery", "link", "offset", "started")

    def __init__(self, link: SenderLink, delivery: Delivery, head: bytes = b"", start: int = 0) -> None:
        """Prepare to send ``head + delivery.payload[start:]``."""
        self.link = link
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
        return self.started or size + extra + _TRANSFER_OVERHEAD > self.link.session.engine.max_frame_out

    def _write_frame(self, session: EngineSession, size: int) -> bool:
        """Write the next frame and return whether it was the last."""
        if not self.started:
            self._assign_id(session)
        # Measure the performative with `more` set; that flag is one byte whether true or false. The link has checked
        # that the performative leaves room for some payload.
        engine, performative = session.engine, transfer_performative(self.delivery, not self.started, True)
        room = engine.max_frame_out - 8 - len(performative) - engine.backend.size_margin
        remaining = size - self.offset
        last = remaining <= room
        part = self._part(min(room, remaining))
        self.offset += len(part)
        self._emit(session, part, more=not last)
        return last

    def _part(self, size: int) -> bytes:
        """Return the next ``size`` bytes. If they are the whole payload, Python does not copy it."""
        head, payload = self._head, self.delivery.payload
        position = self.offset - len(head)
        if position >= 0:
            position += self._start
            return payload[position : position + size]
        part = head[position:][:size]
        return part + payload[self._start : self._start + size - len(part)]

    def _assign_id(self, session: EngineSession) -> None:
        """Assign the delivery-id. Waiting until the first frame means that an abandoned delivery leaves no gap."""
        delivery = self.delivery
        delivery_id = session.next_delivery_id
        session.next_delivery_id = (delivery_id + 1) & _MASK
        delivery.id = delivery_id
        if not delivery.settled:
            session.outgoing[delivery_id] = delivery
        self.link.queued -= 1

    def _emit(self, session: EngineSession, part: bytes, *, more: bool) -> None:
        if session.batch_state is not None:
            session.flush_dispositions()
        if session.share is not None and (more or self.started):
            session.share.in_flight.append(session.next_outgoing_id)
        first, self.started = not self.started, True
        session.remote_left -= 1
        engine = session.engine
        engine.out_size += engine.backend.write_transfer(self.delivery, part, first, more)


class OutgoingStream(OutgoingTransfer):
    """A delivery whose payload is supplied one frame at a time. Uses one credit.

    Only one part is held: if :meth:`put` returns False, wait for the SENT event before supplying the next.
    """

    __slots__ = ("_pending", "_last", "session", "waiting")

    def __init__(self, link: SenderLink, *, state: DeliveryState | None, settled: bool, context: Any) -> None:
        session = self.session = link.session
        if link.writing_stopped or session.writing_stopped:
            raise EngineStateError(f"the link {link.name!r} is detached")
        if link.credit <= 0:
            raise ValueError(f"no credit on the link {link.name!r}")
        delivery = Delivery(link, UNSENT, None, b"", settled, False, context)
        delivery.state = state
        super().__init__(link, delivery)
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
        self.waiting = self in self.session.backlog or self in self.link.held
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
            session.engine.report((SENT, self.link, self.delivery))
        return True

    def abort(self) -> None:
        """Abort the delivery, unless its last part has been written (Part 2, 2.6.14)."""
        session, delivery = self.session, self.delivery
        link = self.link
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
