"""Tells whether a message's delivery count comes from another queue. RabbitMQ keeps the count of a dead letter."""

from __future__ import annotations

from jmsish.client.vendors.rabbitmq.delay import RETURN_COUNTS
from jmsish.client.vendors.rabbitmq.queues import queue_name
from jmsish.codec.message import ReceivedMessage
from jmsish.message.fields import TO

_FAILURES = ("rejected", "delivery_limit")


def is_dead_letter(message: ReceivedMessage) -> bool:
    return "x-last-death-queue" in message.prefix.annotations


def is_exempt_dead_letter(message: ReceivedMessage, address: str, limit: int, own_failures: int) -> bool:
    """Return whether a message above `limit` must be delivered from the queue at `address` all the same.

    `own_failures` counts the message's failures in this consumer.
    """
    annotations = message.prefix.annotations
    if not is_dead_letter(message):
        return False
    # A replayed message is back in a queue in which it has died. A forwarded copy is addressed to this queue.
    own_queues = (annotations.get("x-first-death-queue"), annotations["x-last-death-queue"])
    if queue_name(address) in own_queues or message.property(TO) == address:
        return False
    if annotations.get("x-first-death-reason") in _FAILURES or annotations.get("x-last-death-reason") in _FAILURES:
        # The queue's own count would include each program that has merely read the message.
        return own_failures <= limit
    # Expiry is also how a delayed message reaches its work queue, so the failures in this queue count.
    returns = [count for name in RETURN_COUNTS if isinstance(count := annotations.get(name), int)]
    return max(returns, default=own_failures) <= limit
