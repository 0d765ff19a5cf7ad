"""The annotations and properties by which a sender tells a broker to route, delay, de-duplicate or decode a message.

They were meant for one send, so a forwarded message does not inherit them, whether it is forwarded by a producer, the
outbox, a worker's retry or dead letter, or `jmsish move`. The list is the same for every broker, because the outbox
does not know its broker, and a message can cross several.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from jmsish.message import Message
from jmsish.types import Array

SCHEDULED_JOB_ID = "scheduledJobId"

_NAMES = frozenset({
    # RabbitMQ. It lets an x-basic- annotation stand in for a header, without checking its value. The second line
    # describes the message's stay in its previous queue.
    "x-basic-delivery-mode", "x-basic-expiration", "x-basic-priority", "x-cc", "x-delay",
    "x-acquired-count", "x-delivery-count", "x-opt-jmsish-alone", "x-opt-jmsish-returns", "x-stream-offset",
    # Artemis. It expands a compressed body for an AMQP consumer, but leaves the flag and the size.
    "_AMQ_DUPL_ID", "_AMQ_ROUTING_TYPE", "_AMQ_SCHED_DELIVERY", "x-opt-routing-type",
    "_AMQ_LARGE_COMPRESSED", "_AMQ_LARGE_SIZE",
    # Broker-J
    "x-qpid-not-valid-before",
    # Service Bus
    "x-opt-scheduled-enqueue-time",
})  # fmt: skip
_PREFIXES = ("AMQ_SCHEDULED_", "_AMQ_ROUTE_TO", "x-opt-delivery-")


def is_forwarded(message: Message) -> bool:
    """Return whether a message came from a broker. One from an outbox row or from Proton is the application's own."""
    return message._source is not None and getattr(message, "_default_destination", None) is not None


def is_instruction(name: object, value: object) -> bool:
    """Return whether an annotation or a property is meant for the broker."""
    # An application may use the first three names for its own data, which only the value tells apart.
    if name in ("CC", "BCC"):
        return isinstance(value, (list, Array))  # RabbitMQ's routing keys
    if name == SCHEDULED_JOB_ID:
        return str(value).startswith("ID:")  # ActiveMQ Classic uses a message ID.
    return isinstance(name, str) and (name in _NAMES or name.startswith(_PREFIXES))


def without_instructions(section: Mapping[Any, Any]) -> dict[Any, Any]:
    return {name: value for name, value in section.items() if not is_instruction(name, value)}
