"""Builds the copy of a failed message that a worker sends to the dead-letter destination."""

from __future__ import annotations

import copy
import traceback
from contextlib import suppress

from jmsish.app.context import OutgoingMessage
from jmsish.destination import Destination, Queue
from jmsish.errors import MessageFormatError
from jmsish.message import Message

ORIGINAL_DESTINATION = "jmsish_original_destination"
MAX_ERROR_LENGTH = 1000

# A dead letter must not expire. With its duplicate ID, Artemis would drop it when it is moved back to its queue.
_OMITTED_PROPERTIES = ("JMSXDeliveryCount", "JMS_AMQP_TTL", "_AMQ_DUPL_ID")


def default_dead_letter_queue(source: Destination, subscription: str | None) -> Queue:
    # On Artemis, ADDRESS::QUEUE.dead would compete with the source queue for the address's messages.
    name = subscription or source.name.rpartition("::")[2]
    if set(name) & set("*#>,?"):
        raise ValueError(f"cannot derive a dead-letter queue from the pattern {name!r}: pass dead_letter=")
    return Queue(f"{name}.dead")


def create_dead_letter(
    message: Message, source: Destination, target: Destination, error: Exception, attempts: int
) -> OutgoingMessage:
    """Return a persistent copy of the message, with properties that describe the failure."""
    letter = copy.copy(message)
    letter.clear_properties()
    letter.validate_property_names = False
    properties = letter.properties
    for name, value in message.properties.items():
        if name in _OMITTED_PROPERTIES:
            continue
        with suppress(ValueError, TypeError):  # a name that cannot be sent, such as an empty one
            try:
                properties[name] = value
            except MessageFormatError:  # AMQP allows more property types than JMS
                properties[name] = value.hex() if isinstance(value, bytes) else str(value)
    description = "".join(traceback.format_exception_only(error)).strip()
    properties["jmsish_error"] = description.encode(errors="backslashreplace").decode()[:MAX_ERROR_LENGTH]
    properties["jmsish_attempts"] = attempts
    properties[ORIGINAL_DESTINATION] = str(source)
    if message.jms_message_id is not None:
        properties.setdefault("jmsish_original_message_id", message.jms_message_id)
    return OutgoingMessage(target, letter, {"priority": message.jms_priority})
