"""Build a dead letter: the original message, annotated with where, why, when and how often it failed.

The bare message (properties and body) is unchanged, except that its expiry time is removed. Otherwise, consumers would
discard the dead letter as expired.
"""

from __future__ import annotations

from typing import Any, Final

from jmsish.broker.common.annotations import MAX_DELIVERY_COUNT, annotated, reset_header, rewrite_head
from jmsish.broker.queues.entries import Arrival, History
from jmsish.broker.queues.message_parser import to_group
from jmsish.codec.message import bare_offset, message_annotations_at, split_header
from jmsish.codec.message.sections import read_expiry_and_group, without_expiry
from jmsish.codec.states import AmqpError
from jmsish.types import Symbol, Timestamp, UInt

EXPIRED: Final = "expired"

FROM: Final = "x-opt-dead-letter-from"
"""The queue that the message came from."""
KIND: Final = "x-opt-dead-letter-kind"
"""The kind of that queue: ``queue``, ``temporary-queue`` or ``subscription``."""
TOPIC: Final = "x-opt-dead-letter-topic"
"""For a subscription, the subscribed topic. The topic that the message was sent to remains in ``to``."""
EXCHANGE: Final = "x-opt-dead-letter-exchange"
"""For a message from a subscription, the exchange that the subscription is bound to."""
REASON: Final = "x-opt-dead-letter-reason"
"""``rejected``, ``max-delivery-attempts``, ``truncated`` or ``expired``."""
ERROR: Final = "x-opt-dead-letter-error"
"""The error with which the receiver rejected the message."""
MAX_ERROR_CHARS: Final = 1024
"""The most characters of the receiver's error that are kept in the ``ERROR`` annotation.

One disposition can reject every unsettled message of a session, and each of them gets a copy of the error.
"""
TIME: Final = "x-opt-dead-letter-time"
COUNT: Final = "x-opt-dead-letter-delivery-count"
"""The number of failed deliveries."""
EXPIRY: Final = "x-opt-dead-letter-expiry"
"""When the message expired, or would have expired."""
TIMES: Final = "x-opt-dead-letter-times"
"""How often the message has been dead-lettered, including this time."""
FIRST: Final = "x-opt-dead-letter-first-from"
"""The queue from which the message was first dead-lettered."""


def dead_letter(
    queue_name: str,
    message: Arrival,
    reason: str,
    error: AmqpError | str | None,
    now: float,
    kind: str,
    topic: tuple[str, str] | None,
) -> Arrival:
    """Return the annotated message for a dead-letter queue or expiry address.

    If the message comes from a subscription's queue, ``topic`` holds the names of the topic and its exchange.
    """
    history = message.history or History()
    payload = message.payload
    previous, _ = message_annotations_at(payload, split_header(payload)[1])
    times, first = previous.get(TIMES), previous.get(FIRST)
    annotations: dict[Any, Any] = {
        Symbol(FROM): queue_name,
        Symbol(KIND): kind,
        Symbol(REASON): reason,
        Symbol(TIME): Timestamp(round(now * 1000)),
        Symbol(COUNT): UInt(min(history.count, MAX_DELIVERY_COUNT)),
        Symbol(TIMES): UInt(times + 1 if isinstance(times, int) and 0 < times < 0xFFFFFFFF else 1),
        Symbol(FIRST): first if isinstance(first, str) else queue_name,
    }
    if topic is not None:
        annotations[Symbol(TOPIC)], annotations[Symbol(EXCHANGE)] = topic
    if error is not None:
        annotations[Symbol(ERROR)] = str(error)[:MAX_ERROR_CHARS]
    stated_expiry, group_id, sequence = read_expiry_and_group(payload, bare_offset(payload)) or (None, None, None)
    expiry = _expiry_of(stated_expiry, history)
    if expiry is not None:
        annotations[Symbol(EXPIRY)] = Timestamp(expiry)
    encoded = rewrite_head(payload, lambda head: annotated(without_expiry(reset_header(head)), annotations))
    return Arrival(encoded, message.priority, group=to_group(group_id, sequence))


def _expiry_of(expiry: object, history: History) -> int | None:
    """Return the expiry in epoch milliseconds: the sender's absolute time, or else the one derived from the ttl."""
    if isinstance(expiry, int) and expiry > 0:
        return int(expiry)
    return round(history.expires * 1000) if history.expires else None
