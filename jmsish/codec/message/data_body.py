"""Re-encode a message for a broker whose own clients read only data sections."""

from __future__ import annotations

from jmsish.codec.encoder import NULL, encode, encode_described
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.message.encoder import encode_body
from jmsish.codec.message.sections import PROPERTIES, offset_after, section_at
from jmsish.message import Message, TextMessage
from jmsish.message.fields import AMQP_VALUE, CONTENT_TYPE, DATA, MESSAGE_TYPE
from jmsish.types import Symbol

_UTF8_TEXT = Symbol("text/plain; charset=utf-8")
_BINARY_CODES = {0xA1: b"\xa0", 0xB1: b"\xb0"}
"""The format codes of a string, and of the binary value that is otherwise encoded with the same bytes."""


def with_data_body(payload: bytes) -> bytes:
    """Return the message with its text in a data section, and with a body section if it has none.

    RabbitMQ gives AMQP 0-9-1 consumers an amqp-value section with its framing intact, and detaches a producer that
    sends no body section. The Java and .NET SDKs of Service Bus raise when they read an amqp-value as the body.
    """
    message = ReceivedMessage(payload)
    section, type_code = message.body_section(), message.prefix.annotations.get(MESSAGE_TYPE)
    if not section:
        is_bare = type_code in (Message.type_code, None)
        return payload + (encode_body(DATA, b"") if is_bare else encode_described(AMQP_VALUE, NULL))
    if section != AMQP_VALUE or type_code not in (TextMessage.type_code, None):
        return payload
    value = section_at(payload, message.body_offset())[1]
    if payload[value] not in _BINARY_CODES:
        return payload
    properties = message.properties()
    content_type = properties[CONTENT_TYPE] = properties[CONTENT_TYPE] or _UTF8_TEXT
    charset = content_type.lower().partition("charset=")[2]
    if charset and "utf-8" not in charset:
        return payload  # Receivers would decode a data section with the wrong character set.
    return b"".join(
        (
            payload[: message.bare],
            encode_described(PROPERTIES, encode(properties)),
            payload[offset_after(payload, PROPERTIES, message.bare) : message.body_offset()],
            encode_described(DATA, _BINARY_CODES[payload[value]]),
            memoryview(payload)[value + 1 :],
        )
    )
