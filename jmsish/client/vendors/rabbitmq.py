"""Adaptations for RabbitMQ: virtual host names and message bodies."""

from __future__ import annotations

from collections.abc import Sequence

from jmsish.codec import NULL, encode, encode_described
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.message.sections import (
    PROPERTIES,
    bare_offset,
    offset_after,
)
from jmsish.message.fields import AMQP_VALUE, CONTENT_TYPE, DATA, MESSAGE_TYPE
from jmsish.types import Symbol

VHOST_PREFIX = "vhost:"

_TEXT_MESSAGE = 5
_UTF8_TEXT = Symbol("text/plain; charset=utf-8")


def is_rabbitmq(profile_name: str) -> bool:
    """Return whether a profile is for any version of RabbitMQ."""
    return profile_name in ("rabbitmq", "rabbitmq-3")


def offers_rabbitmq_mechanisms(mechanisms: Sequence[str]) -> bool:
    """Guess from the SASL mechanisms whether the peer is RabbitMQ, which names itself only after our open frame.

    RabbitMQ offers AMQPLAIN. Broker-J can offer it too, but alongside CRAM or SCRAM mechanisms.
    """
    return "AMQPLAIN" in mechanisms and not any("CRAM-" in name for name in mechanisms)


def convert_body(payload: bytes) -> bytes:
    """Re-encode a message that RabbitMQ would reject or pass on unreadably.

    RabbitMQ detaches a producer that sends no body section. It gives AMQP 0-9-1 consumers an amqp-value section with
    its AMQP 1.0 framing intact, so text is sent as a data section instead.
    """
    message = ReceivedMessage(payload)
    section = message.body_section()
    if not section:
        return payload + encode_described(AMQP_VALUE, NULL)
    if section != AMQP_VALUE or message.prefix.annotations.get(MESSAGE_TYPE) != _TEXT_MESSAGE:
        return payload
    text = message.body()[1]
    if not isinstance(text, str):
        return payload
    properties = message.properties()
    content_type = properties[CONTENT_TYPE] = properties[CONTENT_TYPE] or _UTF8_TEXT
    charset = content_type.lower().partition("charset=")[2]
    if charset and "utf-8" not in charset:
        return payload  # Receivers would decode a data section with the wrong character set.
    start = bare_offset(payload)
    return (
        payload[:start]
        + encode_described(PROPERTIES, encode(properties))
        + payload[offset_after(payload, PROPERTIES, start) : message.body_offset()]
        + encode_described(DATA, encode(text.encode()))
    )
