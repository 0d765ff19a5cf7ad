"""Correct a received message that a broker's conversion has damaged.

Each function takes a validated message, and returns it or a corrected one. The encoding is corrected, and not only the
value that the application reads, so that a forwarded copy is valid on any broker.
"""

from __future__ import annotations

import re

from jmsish.codec.decoder import DecodeError, decode, decode_lenient, decode_modified_utf8
from jmsish.codec.encoder import encode
from jmsish.codec.message.data_body import without_message_type
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.message.sections import PROPERTIES, offset_after, section_at, skip
from jmsish.message import MapMessage, Message, StreamMessage, TextMessage
from jmsish.message.content_types import charset_of, decode_text, is_compressed
from jmsish.message.fields import CONTENT_ENCODING, CONTENT_TYPE, DATA, MESSAGE_TYPE
from jmsish.message.headers import to_string

# NUL or a surrogate in Java's modified UTF-8. Neither is valid UTF-8.
_MODIFIED = re.compile(rb"\xc0\x80|\xed[\xa0-\xbf]")
# The same characters in standard UTF-8, which show that Java has not written the text.
_STANDARD = re.compile(rb"[\x00\xf0-\xf4]")
_CLASSES_WITHOUT_DATA = (Message.type_code, MapMessage.type_code, StreamMessage.type_code)


def repair_modified_utf8(message: ReceivedMessage) -> ReceivedMessage:
    """Convert the application properties and the body from Java's modified UTF-8.

    With ``transformer=jms``, ActiveMQ Classic writes that in a map, in persistent data with a text content type, and in
    properties that it has read from its store.
    """
    payload = message.payload
    if not _MODIFIED.search(payload, message.bare):
        return message
    is_text = charset_of(*_read_labels(message)) == "utf-8"
    start = offset_after(payload, PROPERTIES, message.bare)
    parts = [payload[:start]]
    while start < len(payload):
        code, value_offset = section_at(payload, start)
        end = skip(payload, value_offset)
        value = _convert_value(payload[value_offset:end], is_text=is_text and code == DATA)
        parts += (payload[start:value_offset], value)
        start = end
    return _read(b"".join(parts))


def _convert_value(encoded: bytes, is_text: bool) -> bytes:
    """Return a section's value in standard UTF-8. ``is_text`` says that a binary value holds text."""
    try:
        if not is_text:
            return encoded if _is_readable(encoded) else encode(decode_lenient(encoded)[0])
        data = decode(encoded)[0]
        if not isinstance(data, bytes) or _STANDARD.search(data):
            return encoded
        return encode(decode_modified_utf8(data).encode())
    except ValueError:  # The value has another fault, and is treated as on any broker.
        return encoded


def _is_readable(encoded: bytes) -> bool:
    try:
        decode(encoded)
    except DecodeError:
        return False
    return True


def remove_copied_type(message: ReceivedMessage) -> ReceivedMessage:
    """Remove a JMS message type that cannot hold the body, so that the class is inferred.

    RabbitMQ shows that annotation to AMQP 0-9-1 programs as a header. A reply with the request's headers therefore has
    the request's type.
    """
    type_code = message.prefix.annotations.get(MESSAGE_TYPE)
    is_text = type_code == TextMessage.type_code
    if not (is_text or type_code in _CLASSES_WITHOUT_DATA) or message.body_section() != DATA:
        return message
    data = message.body()[1]
    if is_text and _holds_text(message, data):
        return message
    if type_code == Message.type_code and not data:  # This is how a message without a body is sent to RabbitMQ.
        return message
    return _read(without_message_type(message.payload[: message.bare]) + message.payload[message.bare :])


def _read(payload: bytes) -> ReceivedMessage:
    message = ReceivedMessage(payload)
    message.check()
    return message


def _read_labels(message: ReceivedMessage) -> tuple[str | None, str | None]:
    return to_string(message.property(CONTENT_TYPE)), to_string(message.property(CONTENT_ENCODING))


def _holds_text(message: ReceivedMessage, data: bytes) -> bool:
    """Return whether a declared TextMessage can be delivered. A compressed one is delivered as bytes."""
    content_type, encoding = _read_labels(message)
    try:
        decode_text(data, charset_of(content_type, encoding) or "utf-8")
    except ValueError:
        return is_compressed(encoding)
    return True
