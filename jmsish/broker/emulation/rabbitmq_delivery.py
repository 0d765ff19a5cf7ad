"""Counts and marks redeliveries as RabbitMQ 4 does."""

from __future__ import annotations

from jmsish.broker.common.annotations import annotated
from jmsish.broker.emulation.rabbitmq_messages import as_delivered
from jmsish.broker.emulation.rabbitmq_queue import RabbitMQQueue, declaration_of
from jmsish.broker.links.outgoing import FRAME_OVERHEAD, OutgoingLink
from jmsish.broker.persistence.outgoing import StoredOutgoingLink
from jmsish.broker.queues.dispatch import Consumer
from jmsish.broker.queues.entries import Entry, History
from jmsish.broker.queues.settlement import TOO_MANY_ATTEMPTS, Settlement
from jmsish.codec.states import MODIFIED_FAILED, DeliveryState, Modified, Released
from jmsish.types import Long


class RabbitMQLink(OutgoingLink):
    """A consumer's link, which tells it of a message's earlier deliveries."""

    def deliver(self, entry: Entry) -> None:
        payload = self._mark_returns(entry)
        if len(payload) > self._max_size:
            entry.bar(self.id, self.queue.consumers)
            self.queue.requeue(entry)
            return
        self.connection.schedule_output()
        self.connection.output_space -= len(payload) + FRAME_OVERHEAD
        delivery = self.link.send(payload, settled=self.presettled, context=entry)
        if self.presettled:
            self.presettled_sent(delivery, entry)

    def _mark_returns(self, entry: Entry) -> bytes:
        assert isinstance(self.queue, RabbitMQQueue)
        payload = entry.payload
        history = entry.history or History()
        # Until it is first returned to this queue, a dead letter shows the failures that it had in the previous one.
        returns = history.attempts or history.count
        if returns and not self.queue.declaration.is_classic:
            payload = annotated(payload, {"x-delivery-count": Long(returns)})
        return as_delivered(payload, self.queue.read_delivery_count(entry), was_returned=bool(returns))


class StoredRabbitMQLink(StoredOutgoingLink, RabbitMQLink):
    """A consumer's link to a broker that has a message store."""


class RabbitMQSettlement(Settlement):
    """Counts every requeue toward ``max_delivery_attempts``, as a quorum queue does.

    This includes a release, which leaves the delivery count in the message's header unchanged.
    """

    __slots__ = ()

    def apply(self, consumer: Consumer, entry: Entry, outcome: DeliveryState) -> bool:
        # A classic queue does not keep a receiver's annotations.
        if isinstance(outcome, Modified) and declaration_of(consumer.queue).is_classic:
            outcome = Modified(delivery_failed=outcome.delivery_failed)
        if isinstance(outcome, Released) or (isinstance(outcome, Modified) and not outcome.delivery_failed):
            history = entry.ensure_history()
            history.attempts += 1
            if 0 < consumer.queue.settings.max_delivery_attempts <= history.attempts:
                self.mark_dead(consumer.queue, entry, TOO_MANY_ATTEMPTS, None)
                return True
        return super().apply(consumer, entry, outcome)

    def apply_default(self, consumer: Consumer, entry: Entry, default: DeliveryState | None, *, seen: bool) -> None:
        super().apply_default(consumer, entry, MODIFIED_FAILED, seen=True)
