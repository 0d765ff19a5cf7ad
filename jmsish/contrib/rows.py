"""Converts a send to an outbox row and back.

A row holds the message in its AMQP 1.0 encoding, with absolute expiry and delivery times. A time to live or a
delay therefore counts from the application's call, however long the row waits.
"""

from __future__ import annotations

import uuid
from functools import lru_cache
from typing import Any, NamedTuple

from jmsish._api.arguments import (
    AbsoluteExpiry,
    Body,
    check_priority,
    compose_message,
    to_destination,
    to_message_id,
    to_milliseconds,
    to_seconds,
)
from jmsish._api.listeners import CompletionListener
from jmsish._api.producer import DEFAULT_PRIORITY, set_properties
from jmsish.app.context import SendOptions, check_send_options
from jmsish.codec import decode
from jmsish.codec.message import ReceivedMessage, encode_for_send
from jmsish.codec.message.forwarding import copy_for_forwarding
from jmsish.contrib.storage import Row, now_milliseconds
from jmsish.destination import Destination
from jmsish.message import Message, TextMessage, fields, message_from
from jmsish.message.fields import CONTENT_TYPE, JMS_ANNOTATIONS, SUBJECT
from jmsish.message.headers import jms_annotations, to_string
from jmsish.modes import DeliveryMode
from jmsish.sync.producer import MessageProducer

_MAX_CACHED_HEAD = 2048
_DESCRIPTOR_SIZE = 3
_TEXT_BODIES = ((b"\x00Sw", None), (b"\x00Su", "application/json"))  # amqp-value and data, with their content types
_UNUSUAL_FIELDS = (
    fields.REPLY_TO, fields.CORRELATION_ID, fields.CONTENT_ENCODING, fields.GROUP_ID, fields.GROUP_SEQUENCE,
    fields.REPLY_TO_GROUP_ID,
)  # fmt: skip


def create_row(
    destination: Destination | str, body: Body, json: object, options: SendOptions, validate_names: bool = True
) -> dict[str, Any]:
    """Validate a send as a producer would, and return the values of its row by column name."""
    check_send_options(options)
    target = to_destination(destination)
    if target.is_temporary:
        raise ValueError(f"the outbox cannot send to {target}, which may be gone by then: use a JMSTemplate")
    message = _compose(body, json, options, validate_names)
    chosen_id, mode, priority = options.get("message_id"), options.get("delivery_mode"), options.get("priority")
    message_id = f"ID:{uuid.uuid4()}" if chosen_id is None else to_message_id(chosen_id)
    ttl, delay = (_read_milliseconds(options, name) for name in ("time_to_live", "delivery_delay"))
    now = now_milliseconds()
    encoded = encode_for_send(
        message,
        message_id=None,  # it has a column
        timestamp=0,
        now=now,
        destination=target,
        delivery_mode=DeliveryMode.PERSISTENT if mode is None else DeliveryMode(mode),
        priority=DEFAULT_PRIORITY if priority is None else check_priority(priority),
        ttl=ttl,
        delivery_time=now + delay if delay else 0,
    )
    return {"message_id": message_id, "destination": str(target), "message": encoded, "created_at": now}


def _compose(body: Body, json: object, options: SendOptions, validate_names: bool) -> Message:
    message = compose_message(copy_for_forwarding(body) if isinstance(body, Message) else body, json, validate_names)
    message.validate_property_names &= validate_names
    if (correlation_id := options.get("correlation_id")) is not None:
        message.jms_correlation_id = correlation_id
    if (reply_to := options.get("reply_to")) is not None:
        message.jms_reply_to = to_destination(reply_to)
    if (jms_type := options.get("type")) is not None:
        message.jms_type = jms_type
    if (properties := options.get("properties")) is not None:
        set_properties(message, properties)
    return message


def _read_milliseconds(options: Any, name: str) -> int:
    duration = options.get(name)
    return 0 if duration is None else to_milliseconds(to_seconds(duration, name))


def send_row(producer: MessageProducer, row: Row, on_completion: CompletionListener | None = None) -> None:
    """Send a row. One that has expired is sent too, so that the broker treats it as any other expired message.

    Raises:
        ValueError: The row does not hold a message.
    """
    payload = bytes(row.message)
    source = ReceivedMessage(payload)
    offset = source.body_offset()
    read_head = _read_head if offset > _MAX_CACHED_HEAD else _read_cached_head
    head = read_head(payload[:offset], payload[offset : offset + _DESCRIPTOR_SIZE])
    body, end = decode(payload, offset + _DESCRIPTOR_SIZE) if head.text else (None, 0)
    message: Message
    if head.text is None or end != len(payload) or type(body) not in (str, bytes):
        source.check()
        message = message_from(source)
    else:
        message = TextMessage(body.decode() if type(body) is bytes else body)
        message._content_type, jms_type, properties = head.text  # validated when the row was created
        message._properties.update(properties)
        if jms_type is not None:
            message.jms_type = jms_type
    delay = head.delivery_time and head.delivery_time - now_milliseconds()
    producer.send(
        message,
        message_id=row.message_id,
        delivery_mode=head.delivery_mode,
        priority=head.priority,
        time_to_live=head.expiry,
        delivery_delay=delay / 1000 if delay > 0 else None,
        on_completion=on_completion,
    )


class _Head(NamedTuple):
    """What precedes a row's body. Rows usually share it, and decoding it would take longer than sending."""

    delivery_mode: DeliveryMode | None
    priority: int | None
    expiry: AbsoluteExpiry | None
    delivery_time: int
    text: tuple[str | None, str | None, dict[str, Any]] | None
    """The content type, JMS type and properties of ordinary text or JSON, which is faster to send as a new message."""


def _read_head(data: bytes, body_descriptor: bytes) -> _Head:
    source = ReceivedMessage(data)
    header, annotations, values = source.prefix.header, jms_annotations(source), source.properties()
    is_ordinary = (
        annotations.type_code == TextMessage.type_code
        and (body_descriptor, values[CONTENT_TYPE]) in _TEXT_BODIES
        and source.prefix.annotations.keys() <= JMS_ANNOTATIONS
        and all(values[index] is None for index in _UNUSUAL_FIELDS)
    )
    return _Head(
        None if header.durable else DeliveryMode.NON_PERSISTENT,
        None if header.priority == DEFAULT_PRIORITY else header.priority,
        AbsoluteExpiry(expiry) if (expiry := values[fields.ABSOLUTE_EXPIRY_TIME]) else None,
        annotations.delivery_time or 0,
        (to_string(values[CONTENT_TYPE]), values[SUBJECT], source.application_properties()) if is_ordinary else None,
    )


_read_cached_head = lru_cache(maxsize=256)(_read_head)
