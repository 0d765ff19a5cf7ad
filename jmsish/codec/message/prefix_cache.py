"""Skip parsing a message whose leading sections match those of an earlier message on the link.

A producer usually repeats the same header, annotations and properties, apart from the message ID and creation time.
A *pattern* records those repeated bytes. If a message matches it, the earlier parse result applies. The comparison
is exact: any other difference, even in the length of the ID, causes a full parse.
"""

from __future__ import annotations

from struct import error as struct_error
from typing import Any, NamedTuple

from jmsish.codec.message.sections import skip
from jmsish.message.fields import ABSOLUTE_EXPIRY_TIME, CREATION_TIME, MESSAGE_ID

SHORT_TEXT = b"\x00Sw\xa1"
"""The start of an amqp-value section that holds a string of fewer than 256 bytes."""
PATTERN_COST = 16
"""Building a pattern takes as long as parsing several messages, so each link has a budget for it. Every message adds 1
to the budget, and building a pattern subtracts this amount.
"""
MAX_BUDGET = 64
"""The budget stops growing at this value while messages match the pattern."""
_MAX_PATTERN_BYTES = 1024


class PrefixPattern(NamedTuple):
    """The encoded header, annotations and properties of a message, with gaps for the message ID and creation time.

    A payload matches if it has ``head`` at offset 0, ``middle`` at ``id_end`` and ``tail`` at ``time_end``. Callers
    make this comparison themselves, to save a function call. A caller that exposes the ID must also check that the
    bytes from ``id_start`` to ``id_end`` are valid text.
    """

    head: bytes
    id_start: int
    id_end: int
    middle: bytes
    time_end: int
    tail: bytes
    end: int
    """The offset just past the properties section."""
    is_short_text: bool
    """Whether ``tail`` ends with ``SHORT_TEXT``."""
    result: Any
    """The result of parsing the message that the pattern was built from. The caller reuses it for every match."""


def build_pattern(payload: bytes, bare: int, result: Any) -> PrefixPattern | None:
    """Build the pattern of a valid message whose properties section is at offset ``bare``.

    Return None if the pattern would be too large or is unlikely to recur.
    """
    try:
        return _build_pattern(payload, bare, result)
    except IndexError, struct_error:
        return None


def _build_pattern(payload: bytes, bare: int, result: Any) -> PrefixPattern | None:
    if payload[bare : bare + 3] != b"\x00Ss" or payload[bare + 3] not in (0xC0, 0xD0):
        return None
    is_list8 = payload[bare + 3] == 0xC0
    count = payload[bare + 5] if is_list8 else int.from_bytes(payload[bare + 8 : bare + 12], "big")
    pos = bare + (6 if is_list8 else 12)
    gaps = [(0, 0), (0, 0)]
    for index in range(count):
        field_end = skip(payload, pos)
        code = payload[pos]
        if index == MESSAGE_ID and code == 0xA1:
            gaps[0] = gaps[1] = (pos + 2, field_end)
        elif index == ABSOLUTE_EXPIRY_TIME and code != 0x40:
            return None  # The expiry time differs for each message.
        elif index == CREATION_TIME and code == 0x83:
            gaps[1] = (pos + 1, field_end)
        pos = field_end
    if pos > len(payload):
        return None
    is_short_text = payload[pos : pos + 4] == SHORT_TEXT
    (id_start, id_end), (time_start, time_end) = gaps
    tail = payload[time_end : pos + (4 if is_short_text else 0)]
    if time_end + len(tail) > _MAX_PATTERN_BYTES:
        return None
    middle = payload[id_end:time_start]
    return PrefixPattern(payload[:id_start], id_start, id_end, middle, time_end, tail, pos, is_short_text, result)
