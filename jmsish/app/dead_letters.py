"""Builds what a worker sends for a failed message: a dead letter, a delayed copy, or an error for the requester."""

from __future__ import annotations

import traceback
from typing import NamedTuple

from jmsish._api.arguments import AbsoluteExpiry
from jmsish.app.context import OutgoingMessage, SendOptions
from jmsish.app.handlers import create_reply
from jmsish.app.policy import Decision, error_text, error_type
from jmsish.codec.message.forwarding import copy_for_forwarding
from jmsish.destination import Destination, Queue
from jmsish.message import Message, TextMessage
from jmsish.message.fields import REMOTE_ERROR
from jmsish.types import Long

ORIGINAL_DESTINATION = "jmsish_original_destination"
MAX_ERROR_LENGTH = 1000

_RETRY_PREFIX = "jmsish_retry_"

# Instructions that would route, schedule, expire or de-duplicate a copy. They occur as properties or as annotations.
_INSTRUCTIONS = (
    # RabbitMQ
    "CC", "BCC", "x-cc", "x-delay", "x-stream-offset",
    # Artemis
    "_AMQ_DUPL_ID", "_AMQ_ROUTING_TYPE", "_AMQ_SCHED_DELIVERY", "x-opt-delivery-delay", "x-opt-routing-type",
    # ActiveMQ Classic, which also has the prefixes below
    "scheduledJobId",
    # Service Bus
    "x-opt-scheduled-enqueue-time",
    "JMSXDeliveryCount", "JMS_AMQP_TTL",
)  # fmt: skip
_INSTRUCTION_PREFIXES = ("AMQ_SCHEDULED_", "_AMQ_ROUTE_TO", "x-opt-delivery-", _RETRY_PREFIX)


class Retry(NamedTuple):
    """What a delayed copy carries in its properties. Times are in milliseconds since the epoch."""

    attempts: int
    due: int
    expiration: int


def default_dead_letter_queue(source: Destination, subscription: str | None) -> Queue:
    # On Artemis, ADDRESS::QUEUE.dead would compete with the source queue for the address's messages. On Service Bus,
    # TOPIC/Subscriptions/NAME.dead would be a subscription, which takes no sends.
    name = subscription or source.name.rpartition("::")[2].rpartition("/Subscriptions/")[2]
    if set(name) & set("*#>,?"):
        raise ValueError(f"cannot derive a dead-letter queue from the pattern {name!r}: pass dead_letter=")
    return Queue(f"{name}.dead")


def create_dead_letter(
    message: Message, source: Destination, target: Destination, decision: Decision, attempts: int
) -> OutgoingMessage:
    """Return a persistent copy of the message that never expires, with properties that describe the failure."""
    letter = _copy_data(message)
    properties = letter.properties
    note = decision.note and f" ({decision.note})"
    properties["jmsish_error"] = _shorten(_describe(decision.error), MAX_ERROR_LENGTH - len(note)) + note
    properties["jmsish_error_type"] = error_type(decision.error)
    properties["jmsish_attempts"] = attempts
    properties[ORIGINAL_DESTINATION] = str(source)
    if message.jms_message_id is not None:
        properties.setdefault("jmsish_original_message_id", message.jms_message_id)
    return OutgoingMessage(target, letter, {"priority": message.jms_priority})


def create_retry(message: Message, queue: Destination, attempts: int, delay: float, now: int) -> OutgoingMessage:
    """Return a copy that is due ``delay`` seconds after ``now``, which is in milliseconds since the epoch."""
    retry = _copy_data(message)
    for name, value in Retry(attempts, now + int(delay * 1000) + 1, message.jms_expiration)._asdict().items():
        retry.properties[_RETRY_PREFIX + name] = Long(value)
    retry.properties[_RETRY_PREFIX + "queue"] = str(queue)
    options: SendOptions = {
        "message_id": message.jms_message_id or None,
        "priority": message.jms_priority,
        "time_to_live": AbsoluteExpiry(message.jms_expiration),
        "delivery_delay": delay,
    }
    return OutgoingMessage(queue, retry, options)


def read_retry(message: Message, queue: Destination) -> Retry | None:
    """Return what ``create_retry`` recorded for this queue, if anything."""
    # A handler may have forwarded the properties to another queue, where the count starts again.
    if message.properties.get(_RETRY_PREFIX + "queue") != str(queue):
        return None
    values = [message.properties.get(_RETRY_PREFIX + name) for name in Retry._fields]
    numbers = [int(value) for value in values if isinstance(value, int) and 0 <= value <= Long.MAX]
    return Retry(*numbers) if len(numbers) == len(values) else None


def create_error_reply(request: Message, error: Exception) -> OutgoingMessage | None:
    """Return the reply for which ``JMSTemplate.request`` raises ``RemoteError``, or None if there is no reply-to."""
    reply = TextMessage(_shorten(error_text(error), MAX_ERROR_LENGTH))
    reply.properties[REMOTE_ERROR] = error_type(error)
    return create_reply(request, reply)


def _copy_data(message: Message) -> Message:
    copy = copy_for_forwarding(message, set(filter(_is_instruction, message.annotations)))
    for name in filter(_is_instruction, message.properties):
        copy.properties.pop(name, None)
    return copy


def _is_instruction(name: object) -> bool:
    return isinstance(name, str) and (name in _INSTRUCTIONS or name.startswith(_INSTRUCTION_PREFIXES))


def _describe(error: Exception) -> str:
    text = "".join(traceback.format_exception_only(error)).strip()
    cls = type(error)
    if cls.__module__.startswith("jmsish.") and (cls.__name__ == "DeadLetter" or cls.__name__ != error_type(error)):
        return error_type(error) + text.removeprefix(f"{cls.__module__}.{cls.__qualname__}")
    return text


def _shorten(text: str, length: int) -> str:
    return text[:length].encode(errors="backslashreplace").decode()[:length]
