"""Prepare a message for RabbitMQ's consumers, and warn of a property that would disconnect those of AMQP 0-9-1.

RabbitMQ 4.2.5 has no conversion for a UUID or a character in a property, and closes the connection of a 0-9-1 consumer
at each delivery. The value is sent nevertheless, because AMQP 1.0 consumers rely on its type.
"""

from __future__ import annotations

import logging
import re
from contextlib import suppress
from uuid import UUID
from weakref import WeakSet

from jmsish.client.connection import ClientConnection
from jmsish.codec import DecodeError
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.message.data_body import with_data_body, without_annotations
from jmsish.codec.message.sections import APPLICATION_PROPERTIES, PROPERTIES, offset_after
from jmsish.types import Char

_log = logging.getLogger("jmsish.client")

# The format code of a UUID, or that of a character and the start of a code point. Other values can contain these bytes.
_SUSPECT_BYTES = re.compile(rb"\x98|\x73\x00[\x00-\x10]")

_warned: WeakSet[ClientConnection] = WeakSet()


def convert_message(connection: ClientConnection, payload: bytes) -> bytes:
    """Return the message with a body that 0-9-1 consumers can read, and without null annotations."""
    with suppress(DecodeError):  # An unreadable message is being moved as it is.
        message = ReceivedMessage(payload)
        if None in message.prefix.annotations.values():
            message = _without_null_annotations(message)
            payload = message.payload
        start = offset_after(payload, PROPERTIES, message.bare)
        end = offset_after(payload, APPLICATION_PROPERTIES, start)
        if _SUSPECT_BYTES.search(payload, start, end) and connection not in _warned:
            _check_properties(connection, message)
    return with_data_body(payload)


def _without_null_annotations(message: ReceivedMessage) -> ReceivedMessage:
    """Remove the null annotations, which a copy inherits from the null ``x-`` headers of a 0-9-1 publisher.

    RabbitMQ 4.2.5 accepts one from an AMQP 1.0 sender, and then disconnects each AMQP 1.0 consumer of the message.
    """
    names = {name for name, value in message.prefix.annotations.items() if value is None}
    head = without_annotations(message.payload[: message.bare], names)
    return ReceivedMessage(head + message.payload[message.bare :])


def _check_properties(connection: ClientConnection, message: ReceivedMessage) -> None:
    for name, value in message.application_properties().items():
        if type(value) in (UUID, Char):
            _warned.add(connection)
            text = (
                "the property %r is a %s, which makes RabbitMQ disconnect each AMQP 0-9-1 consumer that gets the "
                "message: send str(value), unless all consumers use AMQP 1.0"
            )
            _log.warning(text, name, type(value).__name__)
            return
