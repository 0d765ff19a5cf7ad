"""Selectors on encoded messages accept every encoding, read only what they need and never raise."""

from __future__ import annotations

import struct
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsish.codec import encode, encode_described
from jmsish.codec.message import (
    AMQP_VALUE,
    CORRELATION_ID,
    CREATION_TIME,
    GROUP_ID,
    GROUP_SEQUENCE,
    MESSAGE_ID,
    REPLY_TO_GROUP_ID,
    SUBJECT,
    USER_ID,
    Header,
    encode_header,
    encode_message,
)
from jmsish.codec.message.selectors import predicate
from jmsish.errors import MessageFormatError
from jmsish.selector import Selector
from jmsish.types import (
    Array,
    Byte,
    Char,
    Described,
    Double,
    Float,
    Int,
    Long,
    Short,
    Symbol,
    Timestamp,
    UByte,
    UInt,
    ULong,
    UShort,
)
from tests.support.selector_cases import encode_foreign, received

IDENTITY = UUID("12345678-1234-5678-1234-567812345678")
COLOUR = encode_described(0x74, encode({"colour": "red", "weight": 11}))
RED = predicate(Selector("colour = 'red' AND weight > 10"))


def selected(text: str, data: bytes) -> bool:
    """Evaluate a selector, checking that the encoded and decoded message agree."""
    found = predicate(Selector(text))(data, 0)
    assert Selector(text).matches(received(data)) is found
    return found


# JMS mapping.

IDS = [
    ("ID:a", "ID:a", "ID:a"),
    ("plain", "ID:AMQP_NO_PREFIX:plain", "plain"),
    ("", "ID:AMQP_NO_PREFIX:", ""),
    ("ID:AMQP_UUID:x", "ID:AMQP_STRING:ID:AMQP_UUID:x", "ID:AMQP_STRING:ID:AMQP_UUID:x"),
    (IDENTITY, f"ID:AMQP_UUID:{IDENTITY}", f"ID:AMQP_UUID:{IDENTITY}"),
    (ULong(2**64 - 1), "ID:AMQP_ULONG:18446744073709551615", "ID:AMQP_ULONG:18446744073709551615"),
    (b"\x00\xfe", "ID:AMQP_BINARY:00FE", "ID:AMQP_BINARY:00FE"),
]


@pytest.mark.parametrize(("value", "message_id", "correlation_id"), IDS)
def test_ids_are_selected_in_their_jms_form(value: Any, message_id: str, correlation_id: str) -> None:
    data = encode_foreign({}, {MESSAGE_ID: value, CORRELATION_ID: value})
    assert selected(f"JMSMessageID = '{message_id}'", data)
    assert selected(f"JMSCorrelationID = '{correlation_id}'", data)
    assert not selected("JMSMessageID = 'x' OR JMSCorrelationID = 'x'", data)


def test_fields_of_the_properties() -> None:
    fields = {
        SUBJECT: "order",
        CREATION_TIME: Timestamp(1_700_000_000_000),
        GROUP_ID: "g",
        GROUP_SEQUENCE: UInt(2**31),
        REPLY_TO_GROUP_ID: "r",
        USER_ID: "ann é".encode(),
    }
    data = encode_foreign({}, fields)
    for condition in [
        "JMSType = 'order'",
        "JMSTimestamp = 1700000000000",
        "JMSTimestamp BETWEEN 1699999999999.5 AND 1700000000000.5",
        "JMSXGroupID = 'g'",
        "JMSXGroupSeq = -2147483648",
        "JMS_AMQP_REPLY_TO_GROUP_ID = 'r'",
        "JMSXUserID = 'ann é'",
        "JMSMessageID IS NULL AND JMSCorrelationID IS NULL",
    ]:
        assert selected(condition, data), condition


@pytest.mark.parametrize(("wire", "jms"), [(0, 0), (2**31 - 1, 2**31 - 1), (2**31, -(2**31)), (2**32 - 1, -1)])
def test_group_sequence_is_signed_32_bit(wire: int, jms: int) -> None:
    assert selected(f"JMSXGroupSeq = {jms}", encode_foreign({}, {GROUP_SEQUENCE: UInt(wire)}))


@pytest.mark.parametrize(("priority", "seen"), [(0, 0), (4, 4), (9, 9), (10, 9), (255, 9)])
def test_priority(priority: int, seen: int) -> None:
    data = encode_header(Header(durable=True, priority=priority)) + COLOUR
    assert selected(f"JMSPriority = {seen} AND JMSDeliveryMode = 'PERSISTENT' AND colour = 'red'", data)


def test_defaults_without_header() -> None:
    assert selected("JMSDeliveryMode = 'NON_PERSISTENT' AND JMSPriority = 4", COLOUR)


def test_delivery_count_comes_from_broker() -> None:
    data = encode_header(Header(delivery_count=7)) + COLOUR
    second = predicate(Selector("JMSXDeliveryCount = 2 AND colour = 'red'"))
    assert second(data, 1)
    assert not second(data, 7)
    assert predicate(Selector("JMSXDeliveryCount = 2147483647"))(data, 2**32 - 1)


NUMBERS = [
    UByte(255), UShort(65535), UInt(2**32 - 1), ULong(2**64 - 1), ULong(0), UInt(0), Byte(-128), Short(-32768),
    Int(-(2**31)),
    Long(-(2**63)), Long(5), 5, -5, 127, 128, -128, -129, 2**31, Timestamp(-1), Timestamp(1_700_000_000_000),
]  # fmt: skip


@pytest.mark.parametrize("number", NUMBERS, ids=repr)
def test_integers_are_exact(number: int) -> None:
    data = encode_foreign({"n": number})
    if -(2**63) <= number < 2**63:
        assert selected(f"n = {int(number)} AND n <> {int(number) - 1 if number > 0 else int(number) + 1}", data)
    assert selected(f"n > {float(number)} - 1e5 AND n < {float(number)} + 1e5 AND NOT n = 'x'", data)


def test_large_ulong_is_not_negative() -> None:
    data = encode_foreign({"n": ULong(2**64 - 1)})
    assert selected("n > 9223372036854775807 AND n <> -1 AND n < 18446744073709551616.0", data)
    # Arithmetic wraps as a signed long.
    assert selected("n + 0 = -1", data)


@pytest.mark.parametrize("number", [Float(0.1), Double(0.1), 0.1, float("inf"), Float(-0.0)], ids=repr)
def test_approximate_numbers(number: float) -> None:
    data = encode_foreign({"n": number})
    assert selected("n = n AND n > -1", data)
    assert selected("n = 0.1f", data) is (number == Float(0.1))


def test_symbols_and_characters_are_strings() -> None:
    data = encode_foreign({"symbol": Symbol("red"), "char": Char("é"), "wide": "x" * 300})
    assert selected(
        f"symbol = 'red' AND symbol LIKE 'r__' AND char = 'é' AND char IN ('é') AND wide = '{'x' * 300}'", data
    )


OTHERS = [b"red", IDENTITY, ["red"], {"red": 1}, Array([1], 0x71), Described(Symbol("d"), "red")]


@pytest.mark.parametrize("value", OTHERS, ids=repr)
def test_non_jms_values_exist_but_never_compare(value: Any) -> None:
    data = encode_foreign({"first": value, "n": value, "last": 5})
    assert selected("n IS NOT NULL AND last = 5", data)
    for condition in [
        "n = 'red'",
        "n <> 'red'",
        "n = 1",
        "n > 1",
        "n <> 1",
        "n = TRUE",
        "n",
    ]:
        assert not selected(condition, data)
        assert selected(f"NOT ({condition})", data)
    for operator in ["LIKE '%'", "IN ('red')", "BETWEEN 1 AND 2"]:
        assert not selected(f"n {operator}", data)
        assert not selected(f"n NOT {operator}", data)
    assert not selected("n = n", data)


def test_all_boolean_encodings() -> None:
    pairs = [encode("a"), b"\x41", encode("b"), b"\x42", encode("c"), b"\x56\x01", encode("d"), b"\x56\x00"]
    data = section_of(pairs)
    assert selected("a AND NOT b AND c AND NOT d AND a = c AND b <> TRUE", data)


# Alternative encodings.


def section_of(pairs: list[bytes], wide: bool = False, descriptor: bytes = b"\x53\x74") -> bytes:
    """Encode application properties as a map8 or map32."""
    inside = b"".join(pairs)
    if wide:
        return b"\x00" + descriptor + b"\xd1" + struct.pack(">II", len(inside) + 4, len(pairs)) + inside
    return b"\x00" + descriptor + b"\xc1" + bytes((len(inside) + 1, len(pairs))) + inside


KEYS = [
    b"\xa1\x06colour",
    b"\xb1\x00\x00\x00\x06colour",
    b"\xa3\x06colour",
    b"\xb3\x00\x00\x00\x06colour",
]
REDS = [b"\xa1\x03red", b"\xb1\x00\x00\x00\x03red", b"\xa3\x03red", b"\xb3\x00\x00\x00\x03red"]
ELEVENS = [b"\x54\x0b", b"\x71\x00\x00\x00\x0b", b"\x55\x0b", b"\x81" + bytes(7) + b"\x0b", b"\x50\x0b", b"\x51\x0b",
           b"\x60\x00\x0b", b"\x61\x00\x0b", b"\x52\x0b", b"\x70\x00\x00\x00\x0b", b"\x53\x0b",
           b"\x80" + bytes(7) + b"\x0b",
           b"\x82" + struct.pack(">d", 11), b"\x72" + struct.pack(">f", 11), b"\x83" + bytes(7) + b"\x0b"]  # fmt: skip
DESCRIPTORS = [b"\x53\x74", b"\x80" + bytes(7) + b"\x74", b"\xa3\x23amqp:application-properties:map"]


@pytest.mark.parametrize("wide", [False, True])
@pytest.mark.parametrize("descriptor", DESCRIPTORS)
@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("red", REDS)
def test_all_string_and_section_encodings(wide: bool, descriptor: bytes, key: bytes, red: bytes) -> None:
    descriptor = descriptor.replace(b"\x23", bytes((len("amqp:application-properties:map"),)))
    data = section_of([key, red, encode("weight"), encode(11)], wide, descriptor)
    assert RED(data, 0)
    assert selected("colour = 'red' AND weight > 10", data)


@pytest.mark.parametrize("eleven", ELEVENS)
def test_all_number_encodings(eleven: bytes) -> None:
    data = section_of([encode("weight"), eleven, encode("colour"), encode("red")])
    assert selected("weight = 11 AND colour = 'red'", data)


BEFORE = [
    b"",
    encode_header(Header(durable=True)),
    bytes.fromhex("00800000000000000070d0000000050000000141"),
    encode_described(0x71, encode({Symbol("x-opt-d"): "colour"})),
    encode_described(0x72, encode({Symbol("x-opt-a"): "x" * 300})),
    encode_described(0x73, encode(["id", None, "q", "colour"])),
    b"\x00\x53\x73\x45",
    # A string that looks like an application-properties section.
    encode_described(0x73, encode(["\x00St\xc1\x01\x00"])),
]
AFTER = [
    b"",
    encode_described(AMQP_VALUE, encode({"colour": "blue"})),
    encode_described(0x78, encode({Symbol("f"): 1})),
]


@pytest.mark.parametrize("before", BEFORE)
@pytest.mark.parametrize("after", AFTER)
def test_other_sections_are_skipped(before: bytes, after: bytes) -> None:
    assert RED(before + COLOUR + after, 0)
    assert not predicate(Selector("absent IS NOT NULL"))(before + COLOUR + after, 0)
    assert predicate(Selector("colour IS NULL"))(before + after, 0)


VALUES = [None, True, False, 5, Long(2**40), 1.5, "x", "x" * 300, b"x", Symbol("s"), IDENTITY, ["a",
    ["b"]], {"colour": "blue"},
          Array(["a"], 0xA1), Described(Described(1, 2), "colour")]  # fmt: skip


@pytest.mark.parametrize("value", VALUES, ids=repr)
def test_unreferenced_properties_are_skipped(value: Any) -> None:
    data = encode_foreign({"before": value, "colour": "red", "between": value, "weight": 11, "behind": value})
    assert selected("colour = 'red' AND weight > 10", data)
    assert selected("before IS NULL", data) is (value is None)


def test_string_resembling_property_is_ignored() -> None:
    data = encode_foreign({"note": "\u00a1\x06colour\u00a1\x03red", "\u00a1\x06colour": "red", "weight": 11})
    assert selected("colour IS NULL", data)
    assert not RED(data, 0)


def test_names_that_are_not_ascii() -> None:
    assert selected("größe = 5 AND 名前 = 'x'", encode_foreign({"größe": 5, "名前": "x", "gr": 1}))


# Lazy decoding.

# Sections with a valid size and invalid content.
BROKEN_LIST = b"\xc0\x03\x02\xff\xff"
BROKEN_MAP = b"\xc1\x03\x02\xff\xff"
BROKEN_HEADER = b"\x00\x53\x70" + BROKEN_LIST
BROKEN_FIELDS = b"\x00\x53\x73" + BROKEN_LIST
BROKEN_PROPERTIES = b"\x00\x53\x74" + BROKEN_MAP
BROKEN_BODY = b"\x00\x53\x77\xff"


def test_sections_that_are_not_needed_are_not_read() -> None:
    assert RED(BROKEN_HEADER + BROKEN_FIELDS + COLOUR + BROKEN_BODY, 0)
    fields = encode_described(0x73, encode(["ID:1"]))
    assert predicate(Selector("JMSMessageID = 'ID:1'"))(BROKEN_HEADER + fields + BROKEN_PROPERTIES + BROKEN_BODY, 0)
    header = encode_header(Header(priority=7))
    assert predicate(Selector("JMSPriority = 7"))(header + BROKEN_FIELDS + BROKEN_PROPERTIES + BROKEN_BODY, 0)
    assert predicate(Selector("JMSXDeliveryCount = 1"))(b"\xff", 0)
    assert predicate(Selector("TRUE"))(b"\xff", 0)


@pytest.mark.parametrize(
    ("text", "data"),
    [
        ("JMSPriority = 4", BROKEN_HEADER + COLOUR),
        ("JMSMessageID IS NULL", BROKEN_FIELDS + COLOUR),
        ("colour IS NULL", BROKEN_PROPERTIES),
        ("colour IS NULL", b"\x00\x53\x74" + BROKEN_LIST),
        ("colour IS NULL OR TRUE", b"\x00\x53\x74\xff"),
        ("colour IS NULL", b"\xff"),
        ("colour IS NULL", b"\x00\x80" + bytes(7) + b"\x20\x40"),
        ("colour IS NULL", section_of([encode("colour"), encode(None), encode("x")])),
        ("colour IS NOT NULL", section_of([encode("colour"), b"\xa1\x02\xff\xff"])),
        ("colour IS NOT NULL", section_of([encode("colour"), b"\x56\x02"])),
        ("colour IS NOT NULL", section_of([encode("colour"), b"\xa1\x40red"])),
        ("a IS NULL AND b IS NULL", section_of([encode("a"), encode(None), encode("a"), encode(None)])),
        ("a IS NULL", section_of([encode(["a"]), encode(1), b"\xff", b"\xff"])),
    ],
)
def test_undecodable_message_is_not_selected(text: str, data: bytes) -> None:
    assert not predicate(Selector(text))(data, 0)


def test_scan_stops_after_last_referenced_property() -> None:
    data = section_of([encode("colour"), encode("red"), b"\xff", b"\xff"])
    assert predicate(Selector("colour = 'red'"))(data, 0)
    assert not predicate(Selector("colour = 'red' AND absent IS NULL"))(data, 0)


MESSAGE = encode_message(
    header=Header(durable=True, priority=5),
    annotations={"x-opt-jms-msg-type": Byte(5)},
    properties=["ID:1", b"ann", "q", "order", None, "c"],
    application_properties={"region": "north", "colour": "red", "count": 5, "weight": 11, "fragile": True},
    body=(AMQP_VALUE, "text"),
)
TEXTS = [
    "colour = 'red' AND weight > 10",
    "absent IS NULL",
    "JMSPriority = 5 AND JMSType = 'order'",
    "fragile AND JMSMessageID LIKE 'ID:%' AND JMSDeliveryMode = 'PERSISTENT' AND JMSXUserID = 'ann'",
    "NOT (region = 'south' OR count > 10)",
]
PREDICATES = [predicate(Selector(text)) for text in TEXTS]


def test_truncated_message_never_raises() -> None:
    assert all(matches(MESSAGE, 0) for matches in PREDICATES)
    for end in range(len(MESSAGE)):
        assert not any(matches(MESSAGE[:end], 0) is None for matches in PREDICATES)
    # Truncated application properties never match.
    cut = MESSAGE.index(b"fragile") - 2
    assert not any(PREDICATES[index](MESSAGE[:cut], 0) for index in (0, 1, 3, 4))


def try_decode(data: bytes) -> Any:
    """Return the decoded message, or None if any part is invalid."""
    try:
        message = received(data)
        dict(message.properties)
        for name in ("message_id", "correlation_id", "type", "timestamp", "priority", "delivery_mode"):
            getattr(message, f"jms_{name}")
        return message
    except MessageFormatError, ValueError:
        return None


@given(st.lists(st.tuples(st.integers(0, len(MESSAGE) - 1), st.integers(0, 255)), min_size=1, max_size=3))
def test_mutated_message_matches_decoded_result(changes: list[tuple[int, int]]) -> None:
    changed = bytearray(MESSAGE)
    for position, byte in changes:
        changed[position] = byte
    data = bytes(changed)
    message = try_decode(data)
    for text, matches in zip(TEXTS, PREDICATES, strict=True):
        found = matches(data, 0 if message is None else message.delivery_count - 1)
        assert found in (True, False)
        if message is not None:
            assert found is Selector(text).matches(message), text


@given(st.binary(max_size=40))
def test_arbitrary_bytes_never_raise(binary: bytes) -> None:
    for matches in PREDICATES:
        assert matches(binary, 0) in (True, False)
        assert matches(b"\x00\x53\x74\xc1" + binary, 0) in (True, False)
        assert matches(b"\x00\x53\x73\xc0" + binary, 0) in (True, False)
