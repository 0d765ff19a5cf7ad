"""Copy a received message in order to send it on with changes, as a dead letter or a retry does."""

from __future__ import annotations

import copy
from collections.abc import Collection, Mapping
from typing import Any

from jmsish.codec.encoder import encode, encode_described, encode_map
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.message.encoder import encode_message
from jmsish.codec.message.instructions import is_forwarded, without_instructions
from jmsish.codec.message.sections import MESSAGE_ANNOTATIONS, Header, encode_symbolic, split_header
from jmsish.message import BytesMessage, Message, TextMessage, fields
from jmsish.message.content_types import charset_of, check_content_header


class EncodedMessage(BytesMessage):
    """Holds a whole message in its AMQP encoding, which a worker sends as it is."""

    __slots__ = ()


def copy_for_forwarding(message: Message, omit_annotations: Collection[str] = ()) -> Message:
    """Return a copy whose properties are kept, with their names and types, and are writable.

    The copy lacks the message annotations named in ``omit_annotations``, and the properties that were instructions to
    the broker. Once they are writable, the encoder could not tell those from the application's own.
    """
    clone = copy.copy(message)
    if clone._locked_properties and is_forwarded(clone):
        clone._properties = without_instructions(clone._properties)
    clone._locked_properties = False
    annotations = {} if clone._source is None else clone._source.prefix.annotations
    if any(name in annotations for name in omit_annotations):
        _replace_annotations(clone, {name: annotations[name] for name in annotations if name not in omit_annotations})
    return clone


def with_content_type(message: Message, content_type: str) -> Message:
    """Set the content type of a message, or of a copy if its body is read-only. Return the message to send."""
    if not message._locked_body:
        message.content_type = content_type
        return message
    clone = copy.copy(message)
    clone._content_type = check_content_header(content_type, "content_type")
    if isinstance(message, TextMessage) and _read_charset(clone) != _read_charset(message):
        # Receivers would misread the original bytes, so have the text encoded anew.
        clone._body = message.text
        clone._locked_body = False
    return clone


def _read_charset(message: Message) -> str:
    return charset_of(message.content_type, message.content_encoding) or "utf-8"


def read_stated_priority(message: Message) -> int | None:
    """Return the priority with which to send a copy of a received message: None if its sender has stated none."""
    source = message._source
    if isinstance(source, ReceivedMessage) and source.prefix.header.stated_priority is not None:
        return message.jms_priority
    return None


def set_annotation(message: Message, name: str, value: object) -> None:
    """Set a message annotation of a copy of a received message."""
    assert message._source is not None
    _replace_annotations(message, {**message._source.prefix.annotations, name: value})


def _replace_annotations(message: Message, annotations: Mapping[Any, Any]) -> None:
    source = message._source
    assert isinstance(source, ReceivedMessage)
    parts: list[bytes] = []
    for name, value in annotations.items():
        parts += (encode_symbolic(name), encode(value))
    payload = memoryview(source.payload)
    header = payload[: split_header(source.payload)[1]]
    section = encode_described(MESSAGE_ANNOTATIONS, encode_map(parts))
    if type(source) is not ReceivedMessage and message._locked_body:
        source.encoded_body()  # This raises for a streamed body, which the new source would lack.
    message._source = ReceivedMessage(b"".join((header, section, payload[source.bare :])))


def encode_smallest_copy(message: Message) -> bytes:
    """Encode a persistent copy of a received message that never expires, and adds nothing to its size.

    The copy keeps the ID, and has no address. A message that could not be decoded becomes the body of the copy.
    """
    source = message._source
    header = Header(durable=True).with_priority(read_stated_priority(message))
    if not isinstance(source, ReceivedMessage):
        return encode_message(header=header, body=(fields.DATA, message.body))
    values = source.properties()
    values[fields.USER_ID] = values[fields.TO] = values[fields.ABSOLUTE_EXPIRY_TIME] = None
    while values and values[-1] is None:
        values.pop()
    kept = (fields.MESSAGE_TYPE, fields.REPLY_TO_TYPE, fields.BASIC_TYPE)
    annotations = {name: value for name, value in source.prefix.annotations.items() if name in kept}
    head = encode_message(
        header=header, annotations=annotations, properties=values, application_properties=message._properties
    )
    return head + source.encoded_body()
