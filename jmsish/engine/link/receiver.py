"""The receiving half of a link: it grants credit, drains, and assembles deliveries from their frames.

A delivery that fits one frame takes the *fast path* in ``connection.py``, and never comes here.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar, Literal, NamedTuple

from jmsish.codec.conditions import RESOURCE_LIMIT_EXCEEDED, EngineStateError, ProtocolError
from jmsish.codec.frames import serial_difference
from jmsish.codec.performatives import Attach
from jmsish.codec.states import AmqpError
from jmsish.engine.delivery import Delivery
from jmsish.engine.events import ABORTED, ARRIVED, DELIVERED, OVERSIZE_ENDED, PARTIAL
from jmsish.engine.link.base import MASK, BaseLink
lazy from jmsish.engine.session import EngineSession


class EmptyDrain(NamedTuple):
    """A drain in which the sender ran out of messages. Each advances the delivery-count, so no two are equal."""

    delivery_count: int
    unused_credit: int


class ReceiverLink(BaseLink):
    """A link on which this end receives."""

    is_sender: ClassVar[Literal[False]] = False

    __slots__ = ("current", "discarded", "empty_drain", "granted", "payload_limit", "remote_credit", "stream_threshold")

    def __init__(self, session: EngineSession, name: str, context: Any = None) -> None:
        super().__init__(session, name, context)
        self.granted = 0
        """The highest value that `flow` has given `limit`.

        Transfers up to it are accepted, because the sender may have used credit before it learned of its revocation.
        """
        self.remote_credit: int | None = None
        """The credit that the sender's latest flow stated."""
        self.empty_drain: EmptyDrain | None = None
        """The last drain that left credit unused."""
        self.current: Delivery | None = None
        """The delivery that is still arriving."""
        self.discarded = 0
        """The bytes that were dropped, because they arrived after our detach or belonged to an oversized message."""
        self.stream_threshold = 0
        """PARTIAL is reported when an incomplete delivery exceeds this many bytes. 0 disables that."""
        self.payload_limit = -1
        """The largest payload on the fast path, or -1 while that path is disabled."""

    @property
    def delivery_count(self) -> int:
        """The delivery-count as sent in flow frames."""
        return (self.limit - self.credit) & MASK

    @property
    def announced_message_size(self) -> int:
        announced = self.session.engine.announced_message_size
        return self.max_message_size if announced is None else announced

    def on_attach(self, attach: Attach) -> None:
        super().on_attach(attach)
        # Rebase credit that was granted before the initial delivery-count was known.
        start = attach.initial_delivery_count or 0
        self.limit = (start + self.credit) & MASK
        self.granted = (start + self.granted) & MASK

    def enable_fast_path(self) -> None:
        is_between_deliveries = self.current is None and not self.discarding
        if self._can_transfer and is_between_deliveries and self.session.has_received:
            self.payload_limit = self.max_message_size or self.session.engine.max_frame_size

    def disable_fast_path(self) -> None:
        self.payload_limit = -1

    def dispose(self) -> None:
        super().dispose()
        self._end_current()

    def fail(self, error: AmqpError) -> None:
        self._end_current()
        super().fail(error)

    # Credit

    def flow(
        self, credit: int, *, drain: bool = False, echo: bool = False, properties: Mapping[Any, Any] | None = None
    ) -> None:
        """Set a receiver's credit to the absolute value ``credit``."""
        if not self.attached and not (self.writing_stopped or self.session.output_closed):
            raise EngineStateError(f"the link {self.name!r} is not attached")
        self.limit = (self.delivery_count + credit) & MASK
        if serial_difference(self.limit, self.granted) > 0:
            self.granted = self.limit
        self.credit = credit
        self.drain = drain
        self.session.write_link_flow(self, echo=True if echo else None, properties=properties)

    def on_sender_flow(self, count: int | None) -> None:
        """Apply a sender's flow to this receiver. A drain advances the delivery-count; a lower count is ignored."""
        if count is None:
            return
        advance = serial_difference(count, self.delivery_count)
        if advance <= 0:
            return
        if advance > self.credit:
            self.limit = count  # The sender's count is authoritative, even beyond the credit granted.
        self.credit = max(self.credit - advance, 0)
        self.empty_drain = EmptyDrain(count, advance)

    def skip_delivery(self) -> None:
        """Advance a receiver's delivery-count by one and keep its credit, for a sender that has counted too many."""
        self.limit = (self.limit + 1) & MASK

    def forget_empty_drain(self) -> None:
        """Record that no transfer can still arrive for the credit that a drain has left unused."""
        self.empty_drain = None

    @property
    def drained_credit(self) -> int:
        """The credit that a receiver's last drain left unused, less the transfers that have followed it."""
        drain = self.empty_drain
        if drain is None:
            return 0
        transfers = (self.delivery_count - drain.delivery_count) & MASK
        return max(drain.unused_credit - transfers, 0)

    # Receiving

    def _begin_current(self, delivery: Delivery) -> None:
        self.current = self.session.engine.arriving[self] = delivery
        self.disable_fast_path()

    def _end_current(self) -> None:
        if self.current is not None:
            self.current = None
            del self.session.engine.arriving[self]

    def forget_current(self) -> None:
        """Stop waiting for the rest of the delivery that is arriving."""
        if self.current is not None:
            self.session.forget(self.current)
            self._end_current()

    def on_payload(self, delivery: Delivery, payload: bytes, more: bool, aborted: bool) -> None:
        """Add one frame's payload to an incoming delivery, and report the delivery if it is complete."""
        report = self.session.engine.report
        if aborted:
            # An aborted delivery is implicitly settled and its data is discarded (Part 2, 2.6.14).
            delivery.aborted = delivery.complete = True
            delivery.settled = delivery.remote_settled = True
            delivery.parts = delivery.buffer = None
            self.session.forget(delivery)
            self._end_current()
            self.enable_fast_path()
            report((ABORTED, self, delivery))
            return
        delivery.size += len(payload)
        if self.max_message_size and delivery.size > self.max_message_size:
            self._discard_oversize(delivery, len(payload), more)
            return
        if delivery.stream is not None:
            delivery.stream.add(payload)
            if not more:
                self._end_current()
                self.enable_fast_path()
                delivery.complete = True
                report((ARRIVED, self, delivery))
            return
        delivery.add_part(payload)
        if more:
            self.session.engine.count_unfinished(len(payload))
            if self.current is None:
                self._begin_current(delivery)
            if self.stream_threshold and delivery.size > self.stream_threshold and not delivery.partial_reported:
                delivery.partial_reported = True
                report((PARTIAL, self, delivery))
            return
        self._end_current()
        self.enable_fast_path()
        delivery.payload = delivery.join_parts()
        delivery.complete = True
        report((DELIVERED, self, delivery))

    def _discard_oversize(self, delivery: Delivery, size: int, more: bool) -> None:
        """Discard a frame of a delivery whose payload exceeds max-message-size (Part 2, 2.7.3).

        The first such frame is reported as OVERSIZE. If more frames follow, OVERSIZE_ENDED is reported at the last one,
        and also when the discarded bytes pass the connection's ``discard_limit``.
        """
        if not more:
            self._end_current()
            self.enable_fast_path()
        elif self.current is None:
            self._begin_current(delivery)
        engine = self.session.engine
        if not delivery.oversize:
            delivery.complete = not more
            engine.report(delivery.mark_oversize())
            return
        before = self.discarded
        self.discarded += size
        if not more:
            delivery.complete = True
        elif not before <= engine.discard_limit < self.discarded:
            return
        engine.report((OVERSIZE_ENDED, self, delivery))

    def count_discarded(self, size: int) -> None:
        """Count bytes that arrive after the local detach against the connection's discard limit."""
        self.discarded += size
        limit = self.session.engine.discard_limit
        if self.discarded > limit:
            raise ProtocolError(
                RESOURCE_LIMIT_EXCEEDED,
                f"received more than {limit} bytes on the link {self.name!r} after it was detached",
            )
