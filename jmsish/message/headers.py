"""Decode JMS headers from a received message, and validate the values that an application sets."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote

from jmsish._pickling import Discarded
from jmsish.destination import (
    Destination,
    Prefixes,
    Queue,
    TemporaryQueue,
    TemporaryTopic,
    Topic,
    destination_of_kind,
    name_on_wire,
    parse_destination,
    wire_name,
)
from jmsish.errors import MessageFormatError
from jmsish.message import fields
from jmsish.message.fields import MessageSource
from jmsish.message.ids import message_id_text, normalize_id
from jmsish.modes import DeliveryMode
from jmsish.types import Long

Meaning = Discarded  # Pickles from 0.1.0 refer to this name.

_UINT_SIZE = 1 << 32
_INT_MAX = (1 << 31) - 1

_CLASSIC_TEMPORARY = (("temp-queue://", TemporaryQueue), ("temp-topic://", TemporaryTopic))
"""How the address of a dynamic node begins on ActiveMQ Classic."""


class JMSAnnotations(NamedTuple):
    """The message annotations defined by the JMS mapping. Absent ones are None."""

    type_code: int | None
    destination_type: int | None
    reply_to_type: int | None
    delivery_time: Any


_LEGACY_TYPES: Mapping[frozenset[str], int] = {
    frozenset({"queue"}): 0,
    frozenset({"topic"}): 1,
    frozenset({"queue", "temporary"}): 2,
    frozenset({"topic", "temporary"}): 3,
}


def _destination_type(annotations: Mapping[str, Any], key: str, legacy_key: str) -> int | None:
    """Return a destination type code from its annotation, or from the string form that older clients send."""
    type_code = annotations.get(key)
    if isinstance(type_code, int) and not isinstance(type_code, bool) and 0 <= type_code <= 3:
        return int(type_code)
    legacy = annotations.get(legacy_key)
    if isinstance(legacy, str):
        return _LEGACY_TYPES.get(frozenset(word.strip() for word in legacy.split(",")))
    return None


def _parse_annotations(annotations: Mapping[str, Any]) -> JMSAnnotations:
    code = annotations.get(fields.MESSAGE_TYPE)
    if code is not None and (isinstance(code, bool) or not isinstance(code, int) or not 0 <= code <= 5):
        raise MessageFormatError(f"{fields.MESSAGE_TYPE} is {code!r}: expected 0 to 5")
    return JMSAnnotations(
        None if code is None else int(code),
        _destination_type(annotations, fields.DESTINATION_TYPE, fields.LEGACY_DESTINATION_TYPE),
        _destination_type(annotations, fields.REPLY_TO_TYPE, fields.LEGACY_REPLY_TO_TYPE),
        annotations.get(fields.DELIVERY_TIME),
    )


def jms_annotations(source: MessageSource) -> JMSAnnotations:
    """Return the JMS annotations, parsing them once for all messages that have the same header and annotations."""
    parsed: JMSAnnotations | None = source.prefix.jms_annotations
    if parsed is None:
        parsed = source.prefix.jms_annotations = _parse_annotations(source.prefix.annotations)
    return parsed


def check_string(value: object, name: str) -> str | None:
    if value is not None and not isinstance(value, str):
        raise TypeError(f"{name} must be a str or None, not {value!r}")
    return value


def check_milliseconds(value: object, name: str) -> int:
    if isinstance(value, bool) or not isinstance(value, int):
        raise TypeError(f"{name} must be an integer number of milliseconds, not {value!r}")
    return int(Long(value))


def check_destination(value: object, name: str) -> Destination | None:
    if isinstance(value, str):
        return parse_destination(value)
    if value is not None and not isinstance(value, Destination):
        raise TypeError(f"{name} must be a Queue, a Topic, a name or None, not {value!r}")
    return value


# Conversions from AMQP field values. A value of an unexpected type counts as absent.


def to_string(value: object) -> str | None:
    return str(value) if isinstance(value, str) else None


def to_timestamp(value: object) -> int:
    return int(value) if isinstance(value, int) else 0


def to_group_sequence(value: object) -> int | None:
    """Reinterpret AMQP's unsigned 32-bit sequence number as JMS's signed int."""
    if not isinstance(value, int):
        return None
    return int(value) - _UINT_SIZE if value > _INT_MAX else int(value)


def to_user_id(value: object) -> str | None:
    """Decode a binary user ID. Invalid UTF-8 is replaced, so that the message stays readable."""
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else None


def _field_reader(index: int, convert: Callable[[object], Any]) -> Callable[[MessageSource], Any]:
    def read(source: MessageSource) -> Any:
        try:
            return convert(source.property(index))
        except ValueError as error:
            raise MessageFormatError(f"the properties of the message cannot be read: {error}") from error

    return read


_read_to = _field_reader(fields.TO, to_string)
_read_reply_to = _field_reader(fields.REPLY_TO, to_string)
_read_subject = _field_reader(fields.SUBJECT, to_string)
_read_timestamp = _field_reader(fields.CREATION_TIME, to_timestamp)


def _resolve(
    address: str | None, type_code: int | None, default: Destination | None, prefixes: Prefixes
) -> Destination | None:
    """Convert an address to a destination.

    Its type comes from the annotation (``type_code``), the broker's address prefix, or else the consumer's destination
    (``default``).
    """
    if not address:
        return None
    if type_code is None:
        is_queue, is_topic = (bool(prefix) and address.startswith(prefix) for prefix in prefixes[:2])
        if is_queue != is_topic:
            type_code = Topic.kind_byte if is_topic else Queue.kind_byte
        if default is not None and (type_code is None or default.name == address):
            type_code = default.kind_byte
        type_code = type_code or Queue.kind_byte
    name = name_on_wire(address, type_code, prefixes)
    if default is not None and default.name == name and default.kind_byte == type_code:
        return default
    return destination_of_kind(type_code, name)


def read_destination(source: MessageSource, default: Destination | None, prefixes: Prefixes) -> Destination | None:
    """Return the destination in the ``to`` field, or the consumer's destination if the field is absent."""
    address = _read_to(source)
    if not address and default is not None and default.is_topic:
        return _read_published_topic(source.prefix.annotations, default, prefixes)
    return _resolve(address, jms_annotations(source).destination_type, default, prefixes) or default


def _read_published_topic(annotations: Mapping[str, Any], topic: Destination, prefixes: Prefixes) -> Destination:
    """Return the topic of an AMQP 0-9-1 message, which has no address. The consumer's ``topic`` may be a pattern."""
    exchange, key = (to_string(annotations.get(name)) for name in (fields.EXCHANGE, fields.ROUTING_KEY))
    subscribed = wire_name(topic, prefixes)
    if not exchange or not subscribed.startswith("/exchanges/"):
        return topic
    address = "/".join(("/exchanges", *(quote(part, safe="") for part in (exchange, key) if part)))
    return topic if address == subscribed else Topic(name_on_wire(address, Topic.kind_byte, prefixes))


def read_reply_to(source: MessageSource, default: Destination | None, prefixes: Prefixes) -> Destination | None:
    address = _read_reply_to(source)
    if address == prefixes[0]:  # RabbitMQ adds its prefix even to the empty name that some 0-9-1 clients send.
        return None
    reply_to = _resolve(address, jms_annotations(source).reply_to_type, default, prefixes)
    if reply_to is None:
        return None
    # Only a JMS requester marks its temporary destination as one. With a prefix, the reply would go to a new queue.
    for start, temporary_class in _CLASSIC_TEMPORARY:
        if address.startswith(start) and wire_name(reply_to, prefixes) != address:
            return temporary_class(address)
    return reply_to._as_existing()


def _read_type(source: MessageSource) -> str | None:
    subject: str | None = _read_subject(source)
    if subject is not None:
        return subject
    basic_type = to_string(source.prefix.annotations.get(fields.BASIC_TYPE))
    return None if basic_type in ("", fields.ENCODED_BODY_TYPE) else basic_type


def _read_delivery_mode(source: MessageSource) -> DeliveryMode:
    return DeliveryMode.PERSISTENT if source.prefix.header.durable else DeliveryMode.NON_PERSISTENT


def _read_delivery_time(source: MessageSource) -> int:
    value = jms_annotations(source).delivery_time
    if value is None:
        return int(_read_timestamp(source))
    if isinstance(value, bool) or not isinstance(value, int):
        raise MessageFormatError(f"{fields.DELIVERY_TIME} is {value!r}: expected an integer or a timestamp")
    return int(value)


def read_properties(source: MessageSource) -> dict[str, Any]:
    try:
        return source.application_properties()
    except ValueError as error:
        raise MessageFormatError(f"the application properties cannot be read: {error}") from error


LAZY_SLOTS: Mapping[str, tuple[Any, Callable[[MessageSource], Any] | None]] = {
    "_ack_type": (None, None),
    "_content_encoding": (None, _field_reader(fields.CONTENT_ENCODING, to_string)),
    "_content_type": (None, _field_reader(fields.CONTENT_TYPE, to_string)),
    "_correlation_id": (None, _field_reader(fields.CORRELATION_ID, normalize_id)),
    # AMQP counts previous failed deliveries; JMS includes this one.
    "_delivery_count": (0, lambda source: min(source.prefix.header.delivery_count + 1, _INT_MAX)),
    "_delivery_mode": (DeliveryMode.PERSISTENT, _read_delivery_mode),
    "_delivery_time": (0, _read_delivery_time),
    "_expiration": (0, _field_reader(fields.ABSOLUTE_EXPIRY_TIME, to_timestamp)),
    "_group_id": (None, _field_reader(fields.GROUP_ID, to_string)),
    "_group_sequence": (None, _field_reader(fields.GROUP_SEQUENCE, to_group_sequence)),
    "_item_offset": (-1, None),
    "_message_id": (None, _field_reader(fields.MESSAGE_ID, message_id_text)),
    "_position": (0, None),
    "_priority": (4, lambda source: min(source.prefix.header.priority, 9)),
    "_redelivered": (False, lambda source: source.prefix.header.delivery_count > 0),
    "_reply_to_group_id": (None, _field_reader(fields.REPLY_TO_GROUP_ID, to_string)),
    "_timestamp": (0, _read_timestamp),
    "_ttl": (None, None),
    "_type": (None, _read_type),
    "_user_id": (None, _field_reader(fields.USER_ID, to_user_id)),
    "_writing": (False, None),
    "validate_property_names": (True, None),
}
"""For each lazily filled Message slot: its default, and the function, if any, that reads it from a received message."""
