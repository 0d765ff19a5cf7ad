"""Keeps the order of a group whose messages go back to a RabbitMQ quorum queue.

Such a queue puts a returned message behind those that were returned earlier, although they may be its successors. So a
consumer that gets one fetches them all, and they go back together. Each return brings them nearer to the queue's
delivery limit, at which it deletes them. Nothing is therefore fetched:

    for a message without a group
    for one without spare returns (see ``history``)
    for the queue's sole returned message, since looking behind it would make its successor another one

After two returns, the consumer takes such messages one at a time instead. A clean stop finishes the one that it has
asked for and leaves the others untouched, whatever limit a policy has set.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress

from jmsish.app.history import History, count_returns_together, count_spare_returns
from jmsish.app.routing import Dispatcher
from jmsish.client.consumer import ClientConsumer
from jmsish.client.held import read_group
from jmsish.client.operations import Procedure
from jmsish.client.vendors.rabbitmq.returns import count_clean_returns, counted_release
from jmsish.codec import DecodeError
from jmsish.codec.message import ReceivedMessage, delivery_count_of
from jmsish.codec.message.sections import bare_offset
from jmsish.codec.states import RELEASED, Modified
from jmsish.engine.delivery import Delivery
from jmsish.errors import JMSError, OperationTimeoutError
from jmsish.types import Int, Symbol

_SOLE_RETURN = Symbol("x-opt-jmsish-alone")  # its value is the number of the return to which it applies
_FETCH_SECONDS = 5.0
_MAX_CREDIT = 16  # the last request can fetch this many messages that have never been returned


def count_returns(delivery: Delivery) -> tuple[int, int]:
    """Return how often a message has gone back to a quorum queue: after a failure, and in all."""
    try:
        failures = delivery_count_of(delivery.payload)
    except DecodeError:
        return 0, 0
    return failures, failures + count_clean_returns(delivery.payload)


def hash_bare_message(delivery: Delivery) -> int:
    """Hash the part of a message that a redelivery leaves unchanged (AMQP 1.0 Part 3, 3.2)."""
    try:
        return hash(delivery.payload[bare_offset(delivery.payload) :])
    except DecodeError:
        return hash(delivery.payload)


def is_grouped(consumer: ClientConsumer, delivery: Delivery) -> bool:
    """Return whether an unread message has a group."""
    return read_group(consumer, delivery) is not None


class ReturnedMessages:
    """Applies these rules to one consumer. On other queues, it does nothing."""

    def __init__(self, consumer: ClientConsumer, dispatcher: Dispatcher) -> None:
        self.applies = consumer.session.connection.profile.counts_releases and not consumer.redelivery.reads_stream
        self.are_held = False
        """Whether they have been fetched, and not released since."""
        self.has_timed_out = False
        """Whether the broker has used up the ``close_timeout`` already."""
        self._consumer = consumer
        self._connection = consumer.session.connection
        self._dispatcher = dispatcher
        self._state = dispatcher.state
        self._policies = [listener.policy for listener in dispatcher.listeners.values()]
        self._returns_together = min(map(count_returns_together, self._policies))
        self._has_looked = False
        self._had_unread = False

    def must_fetch_before(self, delivery: Delivery, history: History) -> bool:
        """Return whether a received message must be put back for ``fetch``. That happens once for each consumer."""
        may_fetch = not self._has_looked and self._dispatcher.flow.prefetch != 0
        return may_fetch and 0 < history.returns < self._returns_together and self._needs_fetch(delivery)

    def must_keep(self, suspect: Delivery) -> bool:
        """Return whether giving a suspect back could reorder a group, and it can afford another's crash."""
        has_place = (
            self.applies and count_returns(suspect)[1] > 0 and (self.are_held or is_grouped(self._consumer, suspect))
        )
        return has_place and self._count_spare(suspect) >= 0

    def must_finish(self, delivery: Delivery) -> bool:
        """Return whether a message must be handled even at a stop, because it would go back behind its successors."""
        return (
            self.applies
            and count_returns(delivery)[1] >= self._returns_together
            and is_grouped(self._consumer, delivery)
        )

    def receive_last(self) -> Procedure[Delivery | None]:
        """Await what the closing consumer has asked for, and deliver the next message if ``must_finish`` holds."""
        consumer = self._consumer
        if consumer.drain.future is not None:  # another unit is waiting for messages, and comes here afterwards
            return None
        # A returned message may be on its way. The session's close would release it alone, behind its successors.
        if not consumer.unsettled:
            yield from self.withdraw_credit()
        # It must not pass a message that another unit has not finished.
        if consumer.unsettled or self.has_timed_out or not consumer.buffer or not self.must_finish(consumer.buffer[0]):
            return None
        if (delivery := consumer.take()) is not None:
            consumer.session.deliveries.on_delivered(consumer, delivery)
        return delivery

    def withdraw_credit(self) -> Procedure[None]:
        """Wait for what the closing consumer has asked for. The wait counts toward the ``close_timeout``."""
        consumer = self._consumer
        if consumer.link is not None and consumer.link.credit and not self.has_timed_out:
            try:
                yield from consumer.drain_once(self._connection.close_deadline())
            except OperationTimeoutError:
                self.has_timed_out = True

    def fetch(self) -> Procedure[None]:
        """Fetch the remaining returned messages into the consumer's buffer, and restore their order."""
        consumer = self._consumer
        self._has_looked = True
        if any(map(self._needs_fetch, consumer.buffer)) and not any(map(self._is_near_limit, consumer.buffer)):
            self.are_held = True
            with suppress(JMSError):  # the caller's next step meets a lasting failure too
                yield from self._fill_buffer()
            # A loss during a fetch moves the first messages to the end, where they have one failure more than the rest.
            consumer.buffer.extend(sorted(consumer.take_unread(), key=lambda each: -count_returns(each)[0]))

    def on_loss(self) -> None:
        self._had_unread |= self._consumer.may_hold_unread
        self._state.record_loss(self._connection.wall_milliseconds())

    def prepare_close(self, unfinished: Sequence[Delivery]) -> Procedure[None]:
        """Have the returned messages go back together. The ``unfinished`` ones are in the buffer, unless it is lost."""
        consumer = self._consumer
        if not self.applies:
            return
        if not self.are_held and any(map(self._needs_fetch, consumer.buffer)):
            yield from self.fetch()
        if len(unfinished) == 1 and not self._had_unread and not self._may_have_followers(unfinished[0]):
            self._state.sole_returns[consumer.destination] = hash_bare_message(unfinished[0])
            for delivery in consumer.take_unread():  # a mark tells other processes, but a lost consumer cannot set it
                consumer.session.deliveries.send_outcome(delivery, _mark_sole_return(delivery))
        elif unfinished:
            self._state.sole_returns.pop(consumer.destination, None)

    def _needs_fetch(self, delivery: Delivery) -> bool:
        has_followers = self.applies and self._may_have_followers(delivery)
        return has_followers and is_grouped(self._consumer, delivery) and self._count_spare(delivery) > 0

    def _may_have_followers(self, delivery: Delivery) -> bool:
        """Return whether further returned messages may come after this one."""
        _, returns = count_returns(delivery)
        if hash_bare_message(delivery) == self._state.sole_returns.get(self._consumer.destination):
            return False
        try:
            return returns > 0 and ReceivedMessage(delivery.payload).prefix.annotations.get(_SOLE_RETURN) != returns
        except DecodeError:
            return True

    def _count_spare(self, delivery: Delivery) -> int:
        counts = count_returns(delivery)
        return min(count_spare_returns(*counts, policy) for policy in self._policies)

    def _is_near_limit(self, delivery: Delivery) -> bool:
        return self._count_spare(delivery) < 0

    def _fill_buffer(self) -> Procedure[None]:
        consumer = self._consumer
        deadline = self._connection.request_deadline(_FETCH_SECONDS)
        room = self._connection.options.prefetch_bytes or math.inf
        credit = 0
        latest = list(consumer.buffer)
        while latest and all(count_returns(each)[1] for each in latest) and room > 0 and consumer.link is not None:
            earlier = set(consumer.buffer)
            credit = min(credit + 1, _MAX_CREDIT)
            consumer.link.flow(max(credit, consumer.link.credit))
            yield from consumer.drain_once(deadline)
            latest = [each for each in consumer.buffer if each not in earlier]
            room -= sum(len(each.payload) for each in latest)
            if endangered := list(filter(self._is_near_limit, latest)):
                for each in endangered:  # these go ahead, or each return would bring them nearer to deletion unseen
                    consumer.buffer.remove(each)
                    consumer.session.deliveries.send_outcome(each, RELEASED)
                return


def _mark_sole_return(delivery: Delivery) -> Modified:
    annotations = dict(counted_release(delivery.payload).message_annotations or {})
    annotations[_SOLE_RETURN] = Int(min(count_returns(delivery)[1] + 1, Int.MAX))
    return Modified(delivery_failed=False, message_annotations=annotations)
