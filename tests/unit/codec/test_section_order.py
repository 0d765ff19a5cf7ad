"""Section order validation, for whole messages and incrementally."""

from __future__ import annotations

import itertools

import pytest

from jmsish.codec import encode_described
from jmsish.codec.decoder import DecodeError
from jmsish.codec.message.sections import FOLLOWERS, SectionValidator, check_order, check_sections

SECTIONS = {
    0x70: encode_described(0x70, b"\x45"),
    0x71: encode_described(0x71, b"\xc1\x01\x00"),
    0x72: b"\x00\xa3\x1camqp:message-annotations:map\xd1\x00\x00\x00\x04\x00\x00\x00\x00",
    0x73: encode_described(0x73, b"\xc0\x06\x02\x40\xa0\x02me"),
    0x74: b"\x00\x80\x00\x00\x00\x00\x00\x00\x00\x74\xc1\x01\x00",
    0x75: encode_described(0x75, b"\xb0\x00\x00\x00\x28" + bytes(40)),
    0x76: encode_described(0x76, b"\x45"),
    0x77: encode_described(0x77, b"\x00\xa1\x03abc\xa1\x03xyz"),
    0x78: encode_described(0x78, b"\xc1\x01\x00"),
}  # fmt: skip


def validates(data: bytes, size: int) -> bool:
    validator = SectionValidator()
    try:
        for start in range(0, len(data), size):
            validator.feed(data[start : start + size])
    except DecodeError:
        return False
    return True


def is_in_order(data: bytes) -> bool:
    try:
        check_sections(data)
    except DecodeError:
        return False
    return True


@pytest.mark.parametrize("size", [1, 2, 3, 7, 50, 1 << 16])
def test_incremental_validation_matches_whole_message(size: int) -> None:
    for codes in itertools.product(SECTIONS, repeat=3):
        data = b"".join(SECTIONS[code] for code in codes)
        assert validates(data, size) is is_in_order(data), codes


def test_allowed_section_pairs() -> None:
    allowed = {(last, code) for last in SECTIONS for code in SECTIONS if is_in_order(SECTIONS[last] + SECTIONS[code])}
    body = {0x75, 0x76, 0x77}
    in_order = {(last, code) for last in SECTIONS for code in SECTIONS if last < code and not {last, code} <= body}
    assert allowed == in_order | {(0x75, 0x75), (0x76, 0x76)} | {(0x78, code) for code in body}
    assert FOLLOWERS[0] == set(SECTIONS)


@pytest.mark.parametrize("size", [1, 1000, 1 << 16])
def test_wrong_type_or_unknown_section_is_rejected(size: int) -> None:
    assert not validates(SECTIONS[0x73] + encode_described(0x75, b"\xa1\x01x"), size)
    assert not validates(SECTIONS[0x73] + encode_described(0x79, b"\xa1\x01x") + bytes(2000), size)
    assert not validates(bytes(2000), size)


def test_incomplete_input_is_not_an_error() -> None:
    data = b"".join(SECTIONS[code] for code in (0x72, 0x73, 0x74, 0x77, 0x78))
    assert all(validates(data[:end], 5) for end in range(len(data)))


def test_section_count_is_limited() -> None:
    assert validates(SECTIONS[0x75] * 1000, 4096) and not validates(SECTIONS[0x75] * 5000, 4096)
    with pytest.raises(DecodeError, match="sections in"):
        check_order(SECTIONS[0x75] * 5000, 0)


def test_order_of_a_bare_message() -> None:
    data = SECTIONS[0x73] + SECTIONS[0x77]
    text = encode_described(0x77, b"\xa1\x02hi")
    for valid in (data, text, SECTIONS[0x73] + text, b""):
        check_order(valid, 0)
    for wrong in (SECTIONS[0x73] * 2, data + SECTIONS[0x73], text + data, data + b"\x00", data[:-1], text[:4]):
        with pytest.raises(DecodeError):
            check_order(wrong, 0)
