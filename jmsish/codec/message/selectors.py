"""Evaluate selectors on encoded messages, decoding only the values that the selector uses.

An identifier in a selector refers to the header section, a field of the properties section, or an application property.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from struct import Struct
from struct import error as struct_error
from typing import Any

from jmsish.codec.decoder import DecodeError, decode, decode_plain
from jmsish.codec.message.sections import (
    APPLICATION_PROPERTIES,
    WIDTH,
    bare_offset,
    property_at,
    section_at,
    skip,
    split_header,
)
from jmsish.errors import MessageFormatError
from jmsish.message.fields import (
    CORRELATION_ID,
    CREATION_TIME,
    GROUP_ID,
    GROUP_PROPERTIES,
    GROUP_SEQUENCE,
    MESSAGE_ID,
    REPLY_TO_GROUP_ID,
    SUBJECT,
    USER_ID,
)
from jmsish.message.headers import to_group_sequence, to_string, to_timestamp, to_user_id
from jmsish.message.ids import correlation_id_text, message_id_text
from jmsish.selector import Selector
from jmsish.selector.names import delivery_mode_name
from jmsish.types import Decimal32

__all__ = ["Predicate", "predicate", "property_scanner"]

Predicate = Callable[[bytes, int], bool]
"""Takes an encoded message and its count of previous failed deliveries, and returns whether the selector matches."""

_unpack_uint = Struct(">I").unpack_from
_unpack_long = Struct(">q").unpack_from
_unpack_int = Struct(">i").unpack_from
_INT_MAX = (1 << 31) - 1

MAX_SCANNED_BYTES = 1 << 18
"""The largest application-properties section that is scanned, in bytes. A message with a larger one does not match,
because scanning it would delay other clients.
"""

_DECODE_ERRORS = (ValueError, IndexError, struct_error, MessageFormatError)
"""Errors that a malformed message can raise."""


def predicate(selector: Selector) -> Predicate:
    """Return the equivalent of :meth:`Selector.matches` for encoded messages.

    The predicate never raises. It returns False if a section that it needs is malformed.
    """
    headers = [(name, _HEADERS[name]) for name in selector.identifiers if name in _HEADERS]
    fields = [(name, *_FIELDS[name]) for name in selector.identifiers if name in _FIELDS]
    names = selector.identifiers - _HEADERS.keys() - (_FIELDS.keys() - GROUP_PROPERTIES) - _LOCAL_PROPERTIES
    scan = _scanner(names)
    select = selector.select

    def match_properties(payload: bytes, delivery_count: int) -> bool:
        try:
            return select(scan(payload).get)
        except _DECODE_ERRORS:
            return False

    def match_all_sections(payload: bytes, delivery_count: int) -> bool:
        try:
            values = scan(payload) if names else {}
            for name, read in headers:
                values[name] = read(payload, delivery_count)
            if fields:
                bare = bare_offset(payload)
                for name, index, convert in fields:
                    if (value := convert(property_at(payload, bare, index))) is not None:
                        values[name] = value
            return select(values.get)
        except _DECODE_ERRORS:
            return False

    return match_all_sections if headers or fields or not names else match_properties


# -- header and properties ---------------------------------------------------------------------------------------------


def _delivery_mode(payload: bytes, delivery_count: int) -> str:
    header = split_header(payload)[0]
    return delivery_mode_name(header is not None and header.durable)


def _priority(payload: bytes, delivery_count: int) -> int:
    header = split_header(payload)[0]
    return 4 if header is None else min(header.priority, 9)


_HEADERS: Mapping[str, Callable[[bytes, int], Any]] = {
    "JMSDeliveryMode": _delivery_mode,
    "JMSPriority": _priority,
    "JMSXDeliveryCount": lambda payload, delivery_count: min(delivery_count + 1, _INT_MAX),
}
"""The function that returns the value of each selector identifier that refers to the header section."""

_FIELDS: Mapping[str, tuple[int, Callable[[Any], Any]]] = {
    "JMSCorrelationID": (CORRELATION_ID, correlation_id_text),
    "JMSMessageID": (MESSAGE_ID, message_id_text),
    "JMSTimestamp": (CREATION_TIME, to_timestamp),
    "JMSType": (SUBJECT, to_string),
    "JMSXGroupID": (GROUP_ID, to_string),
    "JMSXGroupSeq": (GROUP_SEQUENCE, to_group_sequence),
    "JMSXUserID": (USER_ID, to_user_id),
    "JMS_AMQP_REPLY_TO_GROUP_ID": (REPLY_TO_GROUP_ID, to_string),
}
"""For each selector identifier that refers to the properties section: the index of the field, and the function that
converts its AMQP value to the JMS value.
"""

_LOCAL_PROPERTIES = frozenset({"JMS_AMQP_TTL", "JMS_AMQP_ACK_TYPE"})
"""Properties that only tell the client how to send or acknowledge a message. They are always NULL in a selector."""


# -- application properties --------------------------------------------------------------------------------------------


def _properties_at(payload: bytes) -> tuple[int, int, int]:
    """Return the start offset, end offset and item count (keys plus values) of the application properties."""
    pos, size, previous = 0, len(payload), 0
    while pos < size:
        # Hot path: handle the common encodings without a call.
        if payload[pos] == 0 and payload[pos + 1] == 0x53:
            code, pos = payload[pos + 2], pos + 3
        else:
            code, pos = section_at(payload, pos)
        format_code = payload[pos]
        if code >= APPLICATION_PROPERTIES:
            break
        if code <= previous:
            raise DecodeError(f"unexpected section {code:#x} after section {previous:#x}", pos)
        previous = code
        pos = pos + 2 + payload[pos + 1] if format_code == 0xC0 or format_code == 0xC1 else skip(payload, pos)
    else:
        if pos > size:
            raise DecodeError("the message ends inside a section", size)
        return pos, pos, 0
    if code != APPLICATION_PROPERTIES or format_code == 0x40:
        return pos, pos, 0
    if format_code == 0xC1:
        end, count, pos = pos + 2 + payload[pos + 1], payload[pos + 2], pos + 3
    elif format_code == 0xD1:
        end, count, pos = pos + 5 + _unpack_uint(payload, pos + 1)[0], _unpack_uint(payload, pos + 5)[0], pos + 9
    else:
        raise DecodeError("the application properties are not a map", pos)
    if end > size or count & 1:
        raise DecodeError("the application properties have an invalid size or count", pos)
    if end - pos > MAX_SCANNED_BYTES:
        raise DecodeError(
            f"cannot scan {end - pos} bytes of application properties: the limit is {MAX_SCANNED_BYTES}", pos
        )
    return pos, end, count


def property_scanner(names: frozenset[str]) -> Callable[[bytes], dict[str, Any]]:
    """Return a function that extracts the named application properties from an encoded message.

    Values other than ints, longs and strings keep their AMQP wrapper types. Malformed data raises ValueError,
    IndexError or struct.error.
    """
    return _scanner(names, decode)


def _decode_operand(payload: bytes, pos: int) -> tuple[Any, int]:
    """Decode a property value for a selector, which compares decimals as floats."""
    value, end = decode_plain(payload, pos)
    return float(value) if isinstance(value, Decimal32) else value, end


def _scanner(
    names: frozenset[str], decode_value: Callable[[bytes, int], tuple[Any, int]] = _decode_operand
) -> Callable[[bytes], dict[str, Any]]:
    """Return a function that reads the application properties in ``names`` from an encoded message into a dict.

    It stops reading as soon as it has found all of them.
    """
    name_for_key = {name.encode(): name for name in names}.get
    total = len(names)

    # Hot path: common types are decoded inline.
    def scan(payload: bytes) -> dict[str, Any]:
        pos, end, count = _properties_at(payload)
        values: dict[str, Any] = {}
        missing = total
        for _ in range(count >> 1):
            if payload[pos] == 0xA1:
                start = pos + 2
                pos = start + payload[pos + 1]
                name = name_for_key(payload[start:pos])
            else:
                key, pos = decode_plain(payload, pos)
                name = key if isinstance(key, str) and key in names else None
            code = payload[pos]
            if name is None:
                width = WIDTH[code]
                if width <= 16:
                    pos += 1 + width
                else:
                    pos = pos + 2 + payload[pos + 1] if code == 0xA1 else skip(payload, pos)
                continue
            if name in values:
                raise DecodeError(f"duplicate application property {name!r}", pos)
            if code == 0xA1:
                start = pos + 2
                pos = start + payload[pos + 1]
                values[name] = payload[start:pos].decode()
            elif code == 0x54:
                value = payload[pos + 1]
                values[name], pos = value if value < 128 else value - 256, pos + 2
            elif code == 0x71:
                values[name], pos = _unpack_int(payload, pos + 1)[0], pos + 5
            elif code == 0x81:
                values[name], pos = _unpack_long(payload, pos + 1)[0], pos + 9
            else:
                values[name], pos = decode_value(payload, pos)
            missing -= 1
            if not missing:
                break
        if pos > end or (missing and pos != end):
            raise DecodeError("the size of a map does not match its items", pos)
        return values

    return scan
