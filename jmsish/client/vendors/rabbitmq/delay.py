"""Delays a worker's retries on RabbitMQ, which cannot delay a message before 4.4, and then only on a quorum queue.

A copy waits in a *delay queue*, which has no consumer, and dead-letters it to the listener's queue when the queue's
time to live ends. Only the head of a queue expires, so each delay has a queue of its own.

A copy is a new message to the broker, whatever its annotations say. It therefore expires only once, and RabbitMQ's
detection of dead-letter cycles never applies.
"""

from __future__ import annotations

import re
from math import ceil
from typing import Any

from jmsish.codec.message import ReceivedMessage
from jmsish.destination import Queue
from jmsish.message.fields import TO

RETURN_COUNTS = ("x-delivery-count", "x-acquired-count")
"""The annotations by which a quorum queue marks a redelivery: the first up to RabbitMQ 4.2, the second from 4.3."""

_NAME = re.compile(r".+\.delay\.\d+")


class DelayQueue(Queue):
    """The queue in which messages wait for `seconds` before they go to the queue named `target`."""

    __slots__ = ("arguments",)

    arguments: dict[str, Any]

    def __init__(self, target: str, seconds: float) -> None:
        milliseconds = ceil(round(seconds * 1000, 6))
        super().__init__(f"{target}.delay.{milliseconds}")
        arguments = {
            "x-message-ttl": milliseconds,
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": target,
            # Without both of these, the queue forgets a message before its target has confirmed it.
            "x-dead-letter-strategy": "at-least-once",
            "x-overflow": "reject-publish",
        }
        object.__setattr__(self, "arguments", arguments)


def is_delay_queue(name_or_address: str) -> bool:
    return _NAME.fullmatch(name_or_address) is not None


def has_just_waited(message: ReceivedMessage) -> bool:
    """Return whether a message has come from a delay queue, and has not been returned to a quorum queue since.

    RabbitMQ clears first-acquirer on every message that it has dead-lettered, which otherwise means a redelivery.
    """
    annotations = message.prefix.annotations
    if annotations.get("x-last-death-reason") != "expired" or any(name in annotations for name in RETURN_COUNTS):
        return False
    return is_delay_queue(str(message.property(TO)))
