"""Keeps the order of messages that go back to a RabbitMQ quorum queue.

Such a queue puts a returned message behind those that were returned earlier, although they may be its successors. The
order therefore survives a stop or a loss only if the consumer holds all returned messages, or none.
"""

from __future__ import annotations

import math
from contextlib import suppress

from jmsish.app.history import UNLIMITED, Evidence, judge
from jmsish.app.policy import RetryPolicy
from jmsish.client.consumer import ClientConsumer
from jmsish.client.operations import Procedure
from jmsish.client.vendors.rabbitmq.returns import count_clean_returns
from jmsish.codec import DecodeError
from jmsish.codec.message import delivery_count_of
from jmsish.codec.states import RELEASED
from jmsish.engine.delivery import Delivery
from jmsish.errors import JMSError

_FETCH_SECONDS = 5.0
_MAX_CREDIT = 16  # the last request can fetch this many messages that have never been returned


def count_returns(delivery: Delivery) -> tuple[int, int]:
    """Return how often a message has gone back to a quorum queue: after a failure, and in all."""
    try:
        failures = delivery_count_of(delivery.payload)
    except DecodeError:
        return 0, 0
    return failures, failures + count_clean_returns(delivery.payload)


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
        # A message that has never been returned shows that no other is left.
        while latest and all(count_returns(each)[1] for each in latest) and room > 0 and consumer.link is not None:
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
