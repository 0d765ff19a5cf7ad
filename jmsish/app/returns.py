"""Keeps the order of messages that go back to a RabbitMQ quorum queue.

Such a queue puts a returned message behind those that were returned earlier, although they may be its successors. The
order therefore survives a stop or a loss only if the consumer holds all returned messages, or none.

Looking for them also fetches a message that has never been returned, and exposes it to the same risk. So a message that
goes back alone gets a mark, and nobody looks behind it.
"""

from __future__ import annotations

import math
from contextlib import suppress

from jmsish.app.history import UNLIMITED, Evidence, judge
from jmsish.app.policy import RetryPolicy
from jmsish.client.consumer import ClientConsumer
from jmsish.client.operations import Procedure
from jmsish.client.vendors.rabbitmq.returns import count_clean_returns, counted_release
from jmsish.codec import DecodeError
from jmsish.codec.message import ReceivedMessage, delivery_count_of
from jmsish.codec.states import RELEASED, Modified
from jmsish.engine.delivery import Delivery
from jmsish.errors import JMSError
from jmsish.types import Int, Symbol

_ALONE = Symbol("x-opt-jmsish-alone")  # its value is the number of the return to which it applies
_FETCH_SECONDS = 5.0
_MAX_CREDIT = 16  # the last request can fetch this many messages that have never been returned


def count_returns(delivery: Delivery) -> tuple[int, int]:
    """Return how often a message has gone back to a quorum queue: after a failure, and in all."""
    try:
        failures = delivery_count_of(delivery.payload)
    except DecodeError:
        return 0, 0
    return failures, failures + count_clean_returns(delivery.payload)


def mark_if_alone(consumer: ClientConsumer) -> None:
    """Release the only message of a closing consumer, with the mark."""
    is_alone = len(consumer.buffer) == 1 and consumer.link is not None and not consumer.link.credit
    if is_alone and consumer.session.connection.profile.counts_releases and not consumer.reads_stream:
        delivery = consumer.buffer.pop()
        annotations = dict(counted_release(delivery.payload).message_annotations or {})
        annotations[_ALONE] = Int(min(count_returns(delivery)[1] + 1, Int.MAX))
        outcome = Modified(delivery_failed=False, message_annotations=annotations)
        consumer.session.deliveries.send_outcome(delivery, outcome)


def _may_have_followers(delivery: Delivery) -> bool:
    """Return whether further returned messages may come after this one."""
    _, returns = count_returns(delivery)
    try:
        return returns > 0 and ReceivedMessage(delivery.payload).prefix.annotations.get(_ALONE) != returns
    except DecodeError:
        return True


def fetch_returned(consumer: ClientConsumer, policy: RetryPolicy, *in_hand: Delivery) -> Procedure[None]:
    """Fetch the remaining returned messages into the consumer's buffer, unless a limit on deliveries is near."""

    def is_near_limit(delivery: Delivery) -> bool:
        return judge(Evidence(*count_returns(delivery)), None, policy).max_held != UNLIMITED

    connection = consumer.session.connection
    latest = [*in_hand, *consumer.buffer]
    if not connection.profile.counts_releases or any(map(is_near_limit, latest)):
        return
    deadline = connection.request_deadline(_FETCH_SECONDS)
    room = connection.options.prefetch_bytes or math.inf
    credit = 0
    with suppress(JMSError):  # the caller's next step meets a lasting failure too
        while latest and all(map(_may_have_followers, latest)) and room > 0 and consumer.link is not None:
            earlier = set(consumer.buffer)
            credit = min(credit + 1, _MAX_CREDIT)
            consumer.link.flow(max(credit, consumer.link.credit))
            yield from consumer.drain_once(deadline)
            latest = [each for each in consumer.buffer if each not in earlier]
            room -= sum(len(each.payload) for each in latest)
            if endangered := list(filter(is_near_limit, latest)):
                for each in endangered:  # these go ahead, or each return would bring them nearer to deletion unseen
                    consumer.buffer.remove(each)
                    consumer.session.deliveries.send_outcome(each, RELEASED)
                return
