"""Encode a message as it is now, without assigning the headers that a send would."""

from __future__ import annotations

from typing import Any

from jmsish.codec import encode_described, encode_string
from jmsish.codec.composites import encode_fields
from jmsish.codec.encoder import Encoded
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.message.encoder import encode_message
from jmsish.codec.message.sections import DELIVERY_ANNOTATIONS, MESSAGE_ANNOTATIONS, Header, encode_header
from jmsish.destination import wire_name
from jmsish.message import Message, fields
from jmsish.message.factory import message_from
from jmsish.message.ids import id_from_text
from jmsish.modes import DeliveryMode
from jmsish.types import Byte, Long, Timestamp, UInt


def encode_snapshot(message: Message) -> bytes:
    """Encode every section of a message except the footer, joining its body sections into one."""
    header, annotations, properties = _header(message), _annotations(message), _properties(message)
    source, delivery_annotations = message._source, {}
    if isinstance(source, ReceivedMessage):
        # A Message loses detail, such as a priority above 9. So build a second one from the received bytes, compare the
        # two, and keep the received AMQP value of every field that has not been changed since.
        original = message_from(source, message._default_destination, message._prefixes)
        header = Header(*_keep_unchanged(list(header), list(_header(original)), list(source.header())))
        properties = _keep_unchanged(properties, _properties(original), source.properties())
        before = _annotations(original)
        changed = {key: value for key, value in annotations.items() if before.get(key) != value}
        annotations = {**source.raw_annotations(MESSAGE_ANNOTATIONS), **changed}
        delivery_annotations = source.delivery_annotations()
    for index in (fields.CONTENT_TYPE, fields.CONTENT_ENCODING):
        if isinstance(properties[index], str):  # Encode as a symbol even if it is not ASCII, as Proton does.
            string = encode_string(properties[index])
            properties[index] = Encoded(bytes([string[0] + 2]) + string[1:])
    body = source.body() if source is not None and message._locked_body else message._outgoing_body()
    parts = [encode_header(header)]
    for code, section in ((DELIVERY_ANNOTATIONS, delivery_annotations), (MESSAGE_ANNOTATIONS, annotations)):
        if section:
            parts.append(encode_described(code, encode_fields(section)))
    parts.append(encode_message(properties=properties, application_properties=message._properties, body=body))
    return b"".join(parts)


def _keep_unchanged(current: list[Any], original: list[Any], received: list[Any]) -> list[Any]:
    """Return each field's ``received`` value if the field is unchanged, otherwise its ``current`` value.

    ``received`` holds the AMQP values as they arrived. ``original`` holds the same fields as a Message reported them on
    arrival, and ``current`` as the Message reports them now.
    """
    return [raw if now == before else now for now, before, raw in zip(current, original, received, strict=True)]


def _header(message: Message) -> Header:
    durable = message.jms_delivery_mode == DeliveryMode.PERSISTENT
    return Header(durable, message.jms_priority, message._ttl, False, max(message._delivery_count - 1, 0))


def _annotations(message: Message) -> dict[str, Any]:
    annotations: dict[str, Any] = {fields.MESSAGE_TYPE: Byte(message.type_code)}
    if message.jms_destination is not None:
        annotations[fields.DESTINATION_TYPE] = Byte(message.jms_destination.kind_byte)
    if message.jms_reply_to is not None:
        annotations[fields.REPLY_TO_TYPE] = Byte(message.jms_reply_to.kind_byte)
    if message._delivery_time > message._timestamp:
        annotations[fields.DELIVERY_TIME] = Long(message._delivery_time)
    return annotations


def _properties(message: Message) -> list[Any]:
    """Return the fields of the properties section (AMQP 3.2.4)."""
    prefixes = ("", "") if message._source is None else message._prefixes
    return [
        None if message.jms_message_id is None else id_from_text(message.jms_message_id),
        None if message._user_id is None else message._user_id.encode(),
        None if message.jms_destination is None else wire_name(message.jms_destination, prefixes),
        message._type,
        None if message.jms_reply_to is None else wire_name(message.jms_reply_to, prefixes),
        message._correlation_id,
        message._content_type,
        message._content_encoding,
        Timestamp(message._expiration) if message._expiration else None,
        Timestamp(message._timestamp) if message._timestamp else None,
        message._group_id,
        None if message._group_sequence is None else UInt(message._group_sequence & UInt.MAX),
        message._reply_to_group_id,
    ]
