"""Adaptations for RabbitMQ: virtual host names, message bodies and delivery counts."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from hashlib import blake2b

from jmsish.codec import NULL, DecodeError, decode, encode, encode_described
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.message.sections import (
    PROPERTIES,
    bare_offset,
    delivery_count_of,
    offset_after,
    section_at,
    split_header,
    with_header,
)
from jmsish.message.fields import AMQP_VALUE, CONTENT_TYPE, DATA, MESSAGE_TYPE
from jmsish.types import Symbol

VHOST_PREFIX = "vhost:"
STREAM_OFFSET_FILTER = Symbol("rabbitmq:stream-offset-spec")

MAX_TRACKED_FAILURES = 1024
"""The most messages that a `FailureCounter` tracks.

A limit is needed because a returned message may go to another consumer, and its entry is then never removed by `pop`.
"""

_TEXT_MESSAGE = 5
_UTF8_TEXT = Symbol("text/plain; charset=utf-8")
_FIRST_ACQUIRER = 3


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


def is_from_stream(payload: bytes) -> bool:
    """Return whether a message came from a RabbitMQ stream, which never redelivers."""
    return "x-stream-offset" in ReceivedMessage(payload).prefix.annotations


def with_delivery_count(payload: bytes, count: int) -> bytes:
    """Return the message with `count` failed deliveries in its header."""
    return with_header(payload, *split_header(payload), count)


def was_acquired_before(payload: bytes) -> bool:
    """Return whether the header explicitly sets first-acquirer to false, as RabbitMQ does on redelivery."""
    header, end = split_header(payload)
    return header is not None and not header.first_acquirer and _has_first_acquirer_field(payload[:end])


@lru_cache(maxsize=64)
def _has_first_acquirer_field(header: bytes) -> bool:
    fields = decode(header, section_at(header, 0)[1])[0]
    return len(fields) > _FIRST_ACQUIRER and fields[_FIRST_ACQUIRER] is not None


class FailureCounter:
    """Counts the failures of messages that one consumer has returned, because RabbitMQ classic queues do not."""

    def __init__(self) -> None:
        self._counts: dict[bytes, int] = {}

    def record(self, payload: bytes) -> None:
        """Count a failure of a message that is about to be returned to the broker."""
        if len(self._counts) >= MAX_TRACKED_FAILURES:
            del self._counts[next(iter(self._counts))]
        self._counts[_fingerprint(payload)] = delivery_count_of(payload) + 1

    def pop(self, payload: bytes) -> int:
        """Return the failure count of an arriving message that was recorded earlier, or 0 for any other message."""
        if not self._counts:
            return 0
        try:
            broker_count = delivery_count_of(payload)
            if not broker_count and not was_acquired_before(payload):
                return 0
            count = self._counts.pop(_fingerprint(payload), 0)
        except DecodeError:
            return 0  # The error is reported when the message reaches the front of the buffer.
        return max(count, broker_count) if count else 0


def _fingerprint(payload: bytes) -> bytes:
    """Hash the bare message, which redelivery does not alter (AMQP 1.0 Part 3, 3.2)."""
    return blake2b(payload[bare_offset(payload) :], digest_size=16).digest()
