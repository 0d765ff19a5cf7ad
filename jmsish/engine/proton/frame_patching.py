"""Replaces fields in encoded performatives, to supply what Proton cannot express.

The input is trusted: either Proton encoded it or the engine has validated it.
"""

from __future__ import annotations

from collections.abc import Mapping

from jmsish.codec import NULL
from jmsish.codec.composites import composite
from jmsish.codec.frames import HEADER, frame

FIELDS_OFFSET = 11
"""Where the field list starts in Proton's frames: after the header and a three-byte descriptor."""

_MAX_FIELDS = 14  # Of attach, the longest performative.
_FIXED_SIZES = (0, 0, 0, 0, 1, 2, 3, 5, 9, 17)  # By the high four bits of the format code (Part 1, 1.2).
_LIST_HEADER_SIZES = {0x45: 1, 0xC0: 3, 0xD0: 9}


def skip_value(data: bytes, pos: int) -> int:
    """Return the end offset of the encoded value at ``pos``."""
    category = data[pos] >> 4
    if category == 0:
        return skip_value(data, skip_value(data, pos + 1))
    if category < 0xA:
        return pos + _FIXED_SIZES[category]
    return pos + 5 + int.from_bytes(data[pos + 1 : pos + 5], "big") if category & 1 else pos + 2 + data[pos + 1]


def split_fields(data: bytes, pos: int) -> list[bytes]:
    """Return the encoded items of the list at ``pos``, padded with nulls."""
    fields, end = [], skip_value(data, pos)
    pos += _LIST_HEADER_SIZES[data[pos]]
    while pos < end:
        start, category = pos, data[pos] >> 4
        pos = pos + _FIXED_SIZES[category] if 0 < category < 0xA else skip_value(data, pos)
        fields.append(data[start:pos])
    return fields + [NULL] * (_MAX_FIELDS - len(fields))


def patch_list(code: int, data: bytes, pos: int, changes: Mapping[int, bytes]) -> bytes:
    """Return the list at ``pos`` with the descriptor ``code`` and with ``changes``, keyed by field index."""
    fields = split_fields(data, pos)
    for index, value in changes.items():
        fields[index] = value
    return composite(code, *fields)


def patch_frame(data: bytes, changes: Mapping[int, bytes]) -> bytes:
    """Return one of Proton's frames with ``changes`` applied to its performative."""
    if not changes:
        return data
    performative = patch_list(data[FIELDS_OFFSET - 1], data, FIELDS_OFFSET, changes)
    return frame(HEADER.unpack_from(data)[3], performative + data[skip_value(data, FIELDS_OFFSET) :])
