"""Send templates: pre-encoded header, annotations and properties sections, filled in with the bytes ``%`` operator.

A producer's messages usually differ only in ID, times and body, so everything else is encoded once.
"""

from __future__ import annotations

from functools import lru_cache
from struct import Struct
from typing import NamedTuple

from jmsish.codec.encoder import (
    NULL,
    encode_binary,
    encode_described,
    encode_list,
    encode_map,
    encode_string,
    encode_symbol,
)
from jmsish.codec.message.sections import MESSAGE_ANNOTATIONS, PROPERTIES, Header, encode_header
from jmsish.destination import Destination, Prefixes, wire_name
from jmsish.message import BytesMessage
from jmsish.message.fields import DESTINATION_TYPE, MESSAGE_TYPE, OCTET_STREAM, REPLY_TO_TYPE
from jmsish.modes import DeliveryMode
from jmsish.types import UInt

pack_time = Struct(">q").pack


@lru_cache(maxsize=256)
def encode_send_header(delivery_mode: int, priority: int | None, ttl: int) -> bytes:
    """Encode the header section.

    A time to live beyond the field's 32 bits (49.7 days) is omitted, as by Qpid JMS, because brokers prefer the field
    to the absolute expiry time.
    """
    is_durable = delivery_mode == DeliveryMode.PERSISTENT
    header = Header(is_durable, ttl=ttl if 0 < ttl <= UInt.MAX else None)
    return encode_header(header.with_priority(priority))


def jms_annotations(type_code: int | None, destination_type: int, reply_to_type: int | None = None) -> list[bytes]:
    """Return the encoded JMS annotations as alternating keys and values."""
    parts = [] if type_code is None else [_MESSAGE_TYPE, bytes((0x51, type_code))]
    parts += (_DESTINATION_TYPE, bytes((0x51, destination_type)))
    if reply_to_type is not None:
        parts += (_REPLY_TO_TYPE, bytes((0x51, reply_to_type)))
    return parts


@lru_cache
def annotations_section(type_code: int | None, destination_type: int, reply_to_type: int | None = None) -> bytes:
    """Encode a message-annotations section that has only the JMS annotations."""
    parts = jms_annotations(type_code, destination_type, reply_to_type)
    return encode_described(MESSAGE_ANNOTATIONS, encode_map(parts))


_MESSAGE_TYPE = encode_symbol(MESSAGE_TYPE)
_DESTINATION_TYPE = encode_symbol(DESTINATION_TYPE)
_REPLY_TO_TYPE = encode_symbol(REPLY_TO_TYPE)


def escape_format(data: bytes) -> bytes:
    """Escape bytes for use in a %-format."""
    return data.replace(b"%", b"%%")


class SendSettings(NamedTuple):
    """The producer settings and message headers that are encoded in the fixed part of a :class:`SendTemplate`."""

    destination: Destination
    prefixes: Prefixes
    delivery_mode: int
    priority: int | None
    ttl: int
    user_id: str | None
    content_type: str | None = None
    reply_to: Destination | None = None
    annotated: bool = True
    """Whether the message has the annotations of the JMS mapping."""


class SendTemplate:
    """A %-format for the header, annotations and properties, with placeholders for the ID and times."""

    __slots__ = ("_has_id", "_stamped", "_ttl", "format")

    def __init__(
        self, type_code: int, settings: SendSettings, id_size: int, stamped: bool, id_format: bytes = b"%b"
    ) -> None:
        """Build the format for messages whose JMS type annotation is ``type_code``.

        ``id_size`` is the message ID's length in bytes, or -1 for no ID, and ``id_format`` is its placeholder.
        ``stamped`` selects whether the messages have a timestamp.
        """
        self._has_id = id_size >= 0
        self._stamped = stamped
        self._ttl = settings.ttl
        parts = _property_fields(type_code, settings, id_size, stamped, id_format)
        size = sum(part.size for part in parts)
        list_head = encode_list([bytes(part.size) for part in parts])[:-size]
        reply_to_type = None if settings.reply_to is None else settings.reply_to.kind_byte
        annotations = annotations_section(type_code, settings.destination.kind_byte, reply_to_type)
        head = (
            encode_send_header(settings.delivery_mode, settings.priority, settings.ttl)
            + (annotations if settings.annotated else b"")
            + encode_described(PROPERTIES, list_head)
        )
        self.format = escape_format(head) + b"".join([part.format for part in parts])

    def fill(self, message_id: bytes, timestamp: int, expiration: int) -> bytes:
        """Return one message's header, annotations and properties. An ID or time that the template lacks is ignored."""
        if self._has_id and self._stamped and not self._ttl:
            return self.format % (message_id, pack_time(timestamp))
        times: tuple[bytes, ...] = (pack_time(expiration),) if self._ttl else ()
        if self._stamped:
            times += (pack_time(timestamp),)
        return self.format % ((message_id, *times) if self._has_id else times)


class _Field(NamedTuple):
    """One field of the properties section: its %-format, and its size in bytes once the format is filled in."""

    format: bytes
    size: int

    @classmethod
    def fixed(cls, data: bytes) -> _Field:
        return cls(escape_format(data), len(data))

    @classmethod
    def time(cls) -> _Field:
        return cls(b"\x83%b", 9)

    @classmethod
    def message_id(cls, size: int, format: bytes) -> _Field:
        head = encode_binary(bytes(size))[: -size or None]
        # A string is encoded like binary, with a format code that is one higher.
        return cls(escape_format(bytes((head[0] + 1,)) + head[1:]) + format, len(head) + size)


_NULL_FIELD = _Field.fixed(NULL)


def _property_fields(
    type_code: int, settings: SendSettings, id_size: int, stamped: bool, id_format: bytes
) -> list[_Field]:
    """Return the fields of the properties section, omitting trailing nulls."""
    reply_to = settings.reply_to
    content_type = settings.content_type or (OCTET_STREAM if type_code == BytesMessage.type_code else None)
    parts = [
        _Field.message_id(id_size, id_format) if id_size >= 0 else _NULL_FIELD,
        _NULL_FIELD if settings.user_id is None else _Field.fixed(encode_binary(settings.user_id.encode())),
        _Field.fixed(encode_string(wire_name(settings.destination, settings.prefixes))),
        _NULL_FIELD,
        _NULL_FIELD if reply_to is None else _Field.fixed(encode_string(wire_name(reply_to, settings.prefixes))),
        _NULL_FIELD,
        _NULL_FIELD if content_type is None else _Field.fixed(encode_symbol(content_type)),
        _NULL_FIELD,
        _Field.time() if settings.ttl else _NULL_FIELD,
        _Field.time() if stamped else _NULL_FIELD,
    ]
    while parts[-1] == _NULL_FIELD:
        parts.pop()
    return parts
