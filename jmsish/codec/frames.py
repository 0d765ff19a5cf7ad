"""Protocol headers, frame headers and fast field parsing (Part 2, 2.2 and 2.3).

A frame consists of its size (4 bytes), data offset in 4-byte words (1), type (1), channel (2), an ignored extended
header, and a body: one performative and, for a transfer, the payload.
"""

from __future__ import annotations

from struct import Struct
from typing import Any

from jmsish.codec import DecodeError, decode
from jmsish.codec.conditions import FRAMING_ERROR, ProtocolError
from jmsish.codec.states import decode_state

__all__ = [
    "AMQP_FRAME",
    "AMQP_HEADER",
    "EMPTY_FRAME",
    "HEADER",
    "MIN_MAX_FRAME_SIZE",
    "SASL_FRAME",
    "SASL_HEADER",
    "check_frame",
    "frame",
    "name_foreign_protocol",
    "read_descriptor",
    "read_fields",
    "serial_difference",
]


AMQP_HEADER = b"AMQP\x00\x01\x00\x00"
SASL_HEADER = b"AMQP\x03\x01\x00\x00"

AMQP_FRAME = 0
SASL_FRAME = 1

MIN_MAX_FRAME_SIZE = 512
"""The frame size that every peer must accept, and the limit until the peer's open frame arrives (Part 2, 2.4.1)."""

HEADER = Struct(">IBBH")
_pack_header = HEADER.pack
_uint = Struct(">I").unpack_from
_two_uints = Struct(">II").unpack_from

EMPTY_FRAME = _pack_header(8, 2, AMQP_FRAME, 0)
"""A heartbeat."""


def frame(channel: int, body: bytes, frame_type: int = AMQP_FRAME) -> bytes:
    """Prefix a body with its frame header."""
    return _pack_header(len(body) + 8, 2, frame_type, channel) + body


_OTHER_HEADERS = {
    b"AMQP\x00\x00\x09\x01": "AMQP 0-9-1",
    b"AMQP\x01\x01\x00\x09": "AMQP 0-9",
    b"AMQP\x01\x01\x00\x0a": "AMQP 0-10",
    b"AMQP\x01\x01\x08\x00": "AMQP 0-8",
    b"AMQP\x02\x01\x00\x00": "AMQP 1.0 with its own TLS layer",
}

_HTTP_PREFIXES = (b"HTTP", b"GET ", b"POST", b"PUT ", b"HEAD", b"OPTI", b"DELE", b"PATC", b"CONN", b"TRAC", b"PRI ")


def name_foreign_protocol(data: bytes) -> str:
    """Name the protocol of a peer whose first bytes are not an AMQP 1.0 header."""
    if data[:4] == b"AMQP":
        known = _OTHER_HEADERS.get(data[:8])
        if known is not None:
            return known
        numbers = ".".join(str(byte) for byte in data[5:8])
        return f"AMQP protocol id {data[4]}, version {numbers}" if len(data) >= 8 else "a truncated AMQP header"
    if data[:4].startswith(_HTTP_PREFIXES):
        return "HTTP"
    # A TLS record: type (change cipher spec, alert, handshake, data), then the major version 3.
    if data[:1] and 0x14 <= data[0] <= 0x17 and data[1:2] in (b"\x03", b""):
        return "TLS"
    return f"an unknown protocol ({data[:8]!r})"


def read_descriptor(buf: bytes, pos: int) -> tuple[Any, int]:
    """Return the descriptor at ``pos`` and the offset of the value that it describes."""
    if buf[pos] != 0:
        raise DecodeError("the frame body is not a described value", pos)
    if buf[pos + 1] == 0x53:
        return buf[pos + 2], pos + 3
    return decode(buf, pos + 1)


# Hot path: common encodings are inlined, because a call per field would cost more than decoding it.
def read_fields(buf: bytes, pos: int, end: int) -> tuple[list[Any], int]:
    """Return the fields of a transfer, flow or disposition and their end offset, which must not exceed ``end``.

    Numbers, booleans and binaries are returned as built-in types, and described values as delivery states.
    """
    code = buf[pos]
    if code == 0xC0:
        stop, count = pos + 2 + buf[pos + 1], buf[pos + 2]
        pos += 3
    elif code == 0xD0:
        size, count = _two_uints(buf, pos + 1)
        stop = pos + 5 + size
        pos += 9
    elif code == 0x45:
        return [], pos + 1
    else:
        raise DecodeError(f"expected a field list, got format code {code:#04x}", pos)
    if stop > end:
        raise DecodeError("the performative is longer than its frame", pos)
    if count > stop - pos:
        raise DecodeError(f"a list of {count} fields cannot fit in {stop - pos} bytes", pos)
    fields: list[Any] = []
    append = fields.append
    for _ in range(count):
        code = buf[pos]
        if code == 0x70:
            append(_uint(buf, pos + 1)[0])
            pos += 5
        elif code == 0x52 or code == 0x50:
            append(buf[pos + 1])
            pos += 2
        elif code == 0x43:
            append(0)
            pos += 1
        elif code == 0x40:
            append(None)
            pos += 1
        elif code == 0x42:
            append(False)
            pos += 1
        elif code == 0x41:
            append(True)
            pos += 1
        elif code == 0xA0:
            start = pos + 2
            pos = start + buf[pos + 1]
            append(buf[start:pos])
        elif code == 0x00:
            state, pos = decode_state(buf, pos)
            append(state)
        else:
            value, pos = decode(buf, pos)
            if type(value) is int:
                raise DecodeError("unexpected signed number in a performative", pos)
            append(value)
    if pos != stop:
        raise DecodeError("the size of a performative does not match its fields", pos)
    return fields, pos


def check_frame(size: int, offset: int, frame_type: int, limit: int, opened: bool) -> None:
    """Raise ProtocolError unless a frame header has a valid size, data offset and type.

    ``limit`` is the maximum frame size. If ``opened`` is false, the error says that it is the limit before open.
    """
    if size > limit:
        when = "" if opened else " before open"
        raise ProtocolError(FRAMING_ERROR, f"frame of {size} bytes exceeds the limit of {limit}{when}")
    if size < 8 or offset < 2 or offset * 4 > size:
        raise ProtocolError(FRAMING_ERROR, f"invalid frame of {size} bytes with a data offset of {offset} words")
    if frame_type != AMQP_FRAME:
        raise ProtocolError(FRAMING_ERROR, f"unexpected frame of type {frame_type}, expected type 0 (AMQP)")


def serial_difference(later: int, earlier: int) -> int:
    """Return ``later - earlier`` in 32-bit serial number arithmetic (RFC 1982)."""
    return ((later - earlier + 0x80000000) & 0xFFFFFFFF) - 0x80000000
