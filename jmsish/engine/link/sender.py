"""The sending half of a link: it uses the credit that the peer grants, and answers drains.

A delivery that fits one frame takes the *fast path*, on which ``send`` writes it in one fixed byte layout. Any other
waits in the session's backlog. It is then *queued*: it has reserved credit, but is not written yet.
"""

from __future__ import annotations

from collections import deque
from struct import Struct
from typing import Any, ClassVar, Literal

from jmsish.codec.conditions import FRAME_SIZE_TOO_SMALL, EngineStateError
from jmsish.codec.frames import serial_difference
from jmsish.codec.states import DeliveryState
from jmsish.engine.delivery import UNSENT, Delivery
from jmsish.engine.link.base import MASK, BaseLink
from jmsish.engine.transfers import OutgoingTransfer
lazy from jmsish.engine.session import EngineSession

# The fixed transfer layout of the fast path: frame size; 13 bytes that are constant for a link (data offset, type,
# channel, descriptor, list header, handle, format code of the id); delivery-id; a tag equal to the id; message-format
# 0; settled.
_pack_fast = Struct(">I13sIHIH").pack
FAST_LAYOUT_SIZE = 29
_TAG4 = 0xA004
_UNSETTLED, _SETTLED = 0x4342, 0x4341

_STATE_LIMIT = 128
"""Largest encoded delivery state on the fast path. Each frame reserves this many bytes."""


def _build_fast_key(channel: int, handle: int) -> bytes:
    """Return the 13 constant bytes of a link's fast-path transfers. ``handle`` must be below 256."""
    return b"\x02\x00%c%c\x00\x53\x14\xc0\x10\x05\x52%c\x70" % (channel >> 8, channel & 0xFF, handle)


class SenderLink(BaseLink):
    """A link on which this end sends."""

    is_sender: ClassVar[Literal[True]] = True

    __slots__ = (
        "awaiting_drain",
        "fast_key",
        "fast_size",
        "fast_state",
        "fast_state_key",
        "fast_state_tail",
        "held",
        "initial_delivery_count",
        "overtakes_dispositions",
        "queued",
        "reports_written",
        "unsent",
    )

    def __init__(self, session: EngineSession, name: str, context: Any = None) -> None:
        super().__init__(session, name, context)
        self.initial_delivery_count = 0
        self.queued = 0
        self.held: deque[OutgoingTransfer] = deque()
        """The deliveries that were queued when the peer revoked their credit. They wait for new credit."""
        self.unsent: list[Delivery] = []
        """The deliveries that were abandoned when the link closed."""
        self.awaiting_drain = False
        """Whether the response to a drain waits until the queued deliveries are written."""
        self.reports_written = False
        """Whether SENT is reported for every queued delivery once it is written."""
        self.overtakes_dispositions = False
        """Whether a transfer leaves the session's batched dispositions unwritten, so that their ranges can grow."""
        self.fast_size = -1
        """The largest frame on the fast path, or -1 while that path is disabled."""
        self.fast_key = b""
        # These cache the encoding for the delivery state that was used last.
        self.fast_state: DeliveryState | None = None
        self.fast_state_key = b""
        self.fast_state_tail = b""

    @property
    def delivery_count(self) -> int:
        """The delivery-count as sent in flow frames."""
        return (self.limit - self.credit - self.queued) & MASK

    def open_local(self) -> None:
        # Keep any credit from a flow that was pipelined behind the peer's attach.
        self.limit = (self.initial_delivery_count + self.credit) & MASK
        self._write_attach(self.initial_delivery_count)

    def enable_fast_path(self) -> None:
        if self._can_transfer and self.handle < 0x100:
            self.fast_key = _build_fast_key(self.session.channel, self.handle)
            self.fast_size = self.session.engine.max_frame_out - _STATE_LIMIT

    def disable_fast_path(self) -> None:
        self.fast_size = -1

    def stop_writing(self) -> None:
        """Stop writing frames other than the detach, and move queued deliveries to ``unsent``."""
        super().stop_writing()
        session = self.session
        if not (session.backlog or self.held):
            return
        queued = [item for item in (*self.held, *session.backlog) if item.link is self]
        # Keep the order of sending: only a partly written delivery is older than the held ones.
        abandoned = [item.delivery for item in sorted(queued, key=lambda item: not item.started)]
        session.backlog = deque(item for item in session.backlog if item.link is not self)
        self.held.clear()
        self.queued = 0
        for delivery in abandoned:
            session.forget(delivery)
        self.unsent += abandoned

    def dispose(self) -> None:
        super().dispose()
        for delivery in self.unsent:
            delivery.context = None
        self.unsent.clear()

    # Credit

    def on_receiver_flow(self, count: int | None, credit: int | None, drain: bool) -> None:
        """Apply a receiver's flow to this sender, using the link-credit formula of Part 2, 2.6.7."""
        self.drain = drain
        self.awaiting_drain = self.awaiting_drain and drain
        if credit is None:
            return
        sent = self.delivery_count
        # The delivery-count is absent if the peer has not seen our attach yet.
        base = self.initial_delivery_count if count is None else count
        left = serial_difference(base, sent) + credit
        # Negative if the peer revoked credit that queued deliveries had reserved. They then wait for new credit.
        self.credit = left - self.queued
        self.limit = (sent + left) & MASK
        if self.held and left > 0:
            # Return held deliveries to the session's backlog, ahead of this link's later ones, to keep their order.
            backlog = self.session.backlog
            later = (index for index, item in enumerate(backlog) if item.link is self and not item.started)
            position = next(later, len(backlog))
            while self.held:
                backlog.insert(position, self.held.pop())

    def drained(self) -> None:
        """Complete a requested drain: give up the sender's remaining credit and notify the peer."""
        if not self.drain or self.writing_stopped:
            return
        if self.queued > len(self.held):
            self.awaiting_drain = True
            return
        self.awaiting_drain = False
        if self.credit > 0:
            self.credit = 0
        self.session.write_link_flow(self)
        self.drain = False

    # Sending

    # Hot path: the first branch runs once per message.
    def send(
        self,
        payload: bytes,
        *,
        state: DeliveryState | None = None,
        settled: bool = False,
        context: Any = None,
        tag: bytes | None = None,
        message_format: int = 0,
    ) -> Delivery:
        """Send a message, or queue it if the session window is closed. Uses one credit."""
        session = self.session
        size = len(payload) + FAST_LAYOUT_SIZE
        window = session.remote_left
        credit = self.credit
        if (
            size <= self.fast_size
            and window > 0
            and credit > 0
            and tag is None
            and message_format == 0
            and not session.backlog
            and (state is None or state is self.fast_state or self._cache_state(state))
        ):
            delivery_id = session.next_delivery_id
            session.next_delivery_id = (delivery_id + 1) & MASK
            session.remote_left = window - 1
            self.credit = credit - 1
            if session.batch_state is not None and not self.overtakes_dispositions:
                session.flush_dispositions()
            engine = session.engine
            delivery = Delivery(self, delivery_id, None, payload, settled, False, context)
            if not engine.backend.inline:
                delivery.state = state
                size = engine.backend.write_transfer(delivery, payload, True, False)
            elif state is None:
                tail = _SETTLED if settled else _UNSETTLED
                engine.out += (_pack_fast(size, self.fast_key, delivery_id, _TAG4, delivery_id, tail), payload)
            else:
                delivery.state = state
                tail = _SETTLED if settled else _UNSETTLED
                size += len(self.fast_state_tail)
                head = _pack_fast(size, self.fast_state_key, delivery_id, _TAG4, delivery_id, tail)
                engine.out += (head, self.fast_state_tail, payload)
            engine.out_size += size
            if not settled:
                session.outgoing[delivery_id] = delivery
            return delivery
        return self._enqueue(payload, state, settled, context, tag, message_format)

    def send_with_prefix(
        self, head: bytes, payload: bytes, start: int, *, state: DeliveryState | None, settled: bool, context: Any
    ) -> Delivery:
        """Send ``head + payload[start:]`` without copying a large payload to join them."""
        return self._enqueue(payload, state, settled, context, None, 0, head, start)

    def _cache_state(self, state: DeliveryState) -> bool:
        """Prepare the fast-path layout for transfers with this state. Return False if it is too large."""
        tail = b"\x42\x40" + state.encoded
        if len(tail) > _STATE_LIMIT:
            return False
        key = self.fast_key
        self.fast_state_key = b"%b%c%c%b" % (key[:8], key[8] + len(tail), key[9] + 3, key[10:])
        self.fast_state_tail = tail
        self.fast_state = state
        return True

    def _enqueue(
        self,
        payload: bytes,
        state: DeliveryState | None,
        settled: bool,
        context: Any,
        tag: bytes | None,
        message_format: int,
        head: bytes = b"",
        start: int = 0,
    ) -> Delivery:
        delivery = Delivery(self, UNSENT, tag, payload, settled, False, context)
        delivery.state = state
        if message_format:
            delivery.message_format = message_format
        if self.writing_stopped or self.session.output_closed:
            # The owner may not yet know of any other end, so only its own detach makes this send a mistake.
            is_detached_by_owner = self.local_closed and self.error is None and not self.remote_closed
            if is_detached_by_owner and not self.session.output_closed:
                raise EngineStateError(f"the link {self.name!r} is detached")
            self.unsent.append(delivery)
            return delivery
        if (0 if state is None else len(state.encoded)) + len(delivery.tag) + 60 > self.session.engine.max_frame_out:
            raise EngineStateError(f"{FRAME_SIZE_TOO_SMALL}: state and tag do not fit the peer's frames")
        if self.credit <= 0:
            raise ValueError(f"no credit on the link {self.name!r}")
        self.credit -= 1
        self.queued += 1
        self.session.backlog.append(OutgoingTransfer(self, delivery, head, start))
        self.session.write_backlog()
        return delivery

    def abort(self, delivery: Delivery) -> None:
        """Abort a delivery that is not completely sent. Its credit is restored if no frame was written."""
        self.session.abort(delivery)
