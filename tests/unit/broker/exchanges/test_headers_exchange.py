"""The headers exchange, which matches on application properties only."""

from __future__ import annotations

import random
import struct
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsish.broker.common.header_match import Criteria, comparable
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.codec import NULL, encode_described, encode_list, encode_string
from jmsish.types import (
    Array,
    Byte,
    Char,
    Decimal64,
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
from tests.support.broker.topology import Raw, Topology, app_properties, headers_match, names


@pytest.fixture
def exchange(topology: Topology) -> Exchange:
    return topology.declare("h", "headers")


def matches(arguments: dict[str, Any], payload: bytes) -> bool:
    topology = Topology(1)
    exchange = topology.declare("h", "headers")
    topology.bind(exchange, "q0", "", arguments)
    return names(exchange, "whatever", payload) == ["q0"]


# Binding entries, message properties, result for "all", result for "any".
CASES: list[tuple[dict[str, Any], dict[str, Any], bool, bool]] = [
    ({"a": "1", "b": 2}, {"a": "1", "b": 2}, True, True),
    ({"a": "1", "b": 2}, {"a": "1", "b": 2, "c": 3}, True, True),
    ({"a": "1", "b": 2}, {"a": "1", "b": 3}, False, True),
    ({"a": "1", "b": 2}, {"a": "1"}, False, True),
    ({"a": "1", "b": 2}, {"b": 2}, False, True),
    ({"a": "1", "b": 2}, {"a": "2", "b": 3}, False, False),
    ({"a": "1", "b": 2}, {"c": "1"}, False, False),
    ({"a": "1", "b": 2}, {}, False, False),
    ({"a": "1"}, {"A": "1"}, False, False),
    ({}, {}, True, False),
    ({}, {"a": "1"}, True, False),
    # None tests for presence. The empty string is an ordinary value.
    ({"a": None}, {}, False, False),
    ({"a": None}, {"a": "anything"}, True, True),
    ({"a": None}, {"a": 0}, True, True),
    ({"a": None}, {"a": None}, True, True),
    ({"a": None}, {"b": 1}, False, False),
    ({"a": None, "b": 1}, {"a": 5, "b": 1}, True, True),
    ({"a": None, "b": 1}, {"a": 5, "b": 2}, False, True),
    ({"a": ""}, {"a": "x"}, False, False),
    ({"a": ""}, {"a": ""}, True, True),
    ({"a": "x"}, {"a": None}, False, False),
    # Strings equal symbols. Binary and char values never equal strings, and timestamps never equal numbers.
    ({"a": "x"}, {"a": Symbol("x")}, True, True),
    ({"a": Symbol("x")}, {"a": "x"}, True, True),
    ({"a": b"x"}, {"a": b"x"}, True, True),
    ({"a": "x"}, {"a": b"x"}, False, False),
    ({"a": "x"}, {"a": Char("x")}, False, False),
    ({"a": Char("x")}, {"a": Char("x")}, True, True),
    ({"a": 5}, {"a": Timestamp(5)}, False, False),
    ({"a": Timestamp(5)}, {"a": Timestamp(5)}, True, True),
    ({"a": "5"}, {"a": 5}, False, False),
    ({"a": UUID(int=7)}, {"a": UUID(int=7)}, True, True),
    ({"a": UUID(int=7)}, {"a": UUID(int=8)}, False, False),
    ({"a": Decimal64(b"12345678")}, {"a": Decimal64(b"12345678")}, True, True),
    ({"a": Decimal64(b"12345678")}, {"a": b"12345678"}, False, False),
]


@pytest.mark.parametrize(("entries", "properties", "every", "any_"), CASES)
def test_entries_against_properties(
    entries: dict[str, Any], properties: dict[str, Any], every: bool, any_: bool
) -> None:
    payload = app_properties(properties)
    assert matches({"x-match": "all", **entries}, payload) is every
    assert matches({"x-match": "any", **entries}, payload) is any_


# Every AMQP encoding of the number 7.
WIDTHS: dict[str, bytes] = {
    "ubyte": b"\x50\x07", "ushort": b"\x60\x00\x07", "uint": b"\x70\x00\x00\x00\x07", "smalluint": b"\x52\x07",
    "ulong": b"\x80" + struct.pack(">Q", 7), "smallulong": b"\x53\x07", "byte": b"\x51\x07", "short": b"\x61\x00\x07",
    "int": b"\x71\x00\x00\x00\x07", "smallint": b"\x54\x07", "long": b"\x81" + struct.pack(">q", 7),
    "smalllong": b"\x55\x07", "float": b"\x72" + struct.pack(">f", 7), "double": b"\x82" + struct.pack(">d", 7),
}  # fmt: skip
TYPES = [UByte, UShort, UInt, ULong, Byte, Short, Int, Long]


@pytest.mark.parametrize("kind", [*TYPES, int, Float, Double, float])
@pytest.mark.parametrize("width", WIDTHS)
def test_numbers_match_across_encodings(kind: Any, width: str) -> None:
    payload = app_properties({"a": Raw(WIDTHS[width])})
    assert matches({"x-match": "all", "a": kind(7)}, payload)
    assert matches({"x-match": "any", "a": kind(7)}, payload)
    assert not matches({"x-match": "all", "a": kind(8)}, payload)


def test_signed_and_unsigned_values_stay_distinct() -> None:
    largest = app_properties({"a": ULong(2**64 - 1)})
    assert matches({"x-match": "all", "a": 2**64 - 1}, largest)
    assert not matches({"x-match": "all", "a": -1}, largest)
    assert matches({"x-match": "all", "a": -1}, app_properties({"a": Byte(-1)}))
    assert not matches({"x-match": "all", "a": 255}, app_properties({"a": Byte(-1)}))


def test_float_is_compared_as_widened_double() -> None:
    narrow = app_properties({"a": Float(0.1)})
    assert matches({"x-match": "all", "a": Float(0.1)}, narrow)
    assert matches({"x-match": "all", "a": float(Float(0.1))}, narrow)
    assert not matches({"x-match": "all", "a": 0.1}, narrow)
    assert matches({"x-match": "all", "a": 0.5}, app_properties({"a": Float(0.5)}))


def test_nan_equals_nothing() -> None:
    nan = float("nan")
    assert not matches({"x-match": "all", "a": nan}, app_properties({"a": nan}))
    assert matches({"x-match": "all", "a": None}, app_properties({"a": nan}))


@pytest.mark.parametrize("value", [True, False])
@pytest.mark.parametrize("form", [b"\x41", b"\x42", b"\x56\x01", b"\x56\x00", b"\x54\x01", b"\x54\x00", b"\x43"])
def test_booleans_equal_booleans_only(value: bool, form: bytes) -> None:
    equal = (b"\x41", b"\x56\x01") if value else (b"\x42", b"\x56\x00")
    assert matches({"x-match": "all", "a": value}, app_properties({"a": Raw(form)})) is (form in equal)
    assert matches({"x-match": "any", "a": value}, app_properties({"a": Raw(form)})) is (form in equal)


@pytest.mark.parametrize("number", [1, 0, 1.0, 0.0])
def test_number_never_equals_boolean(number: float) -> None:
    assert not matches({"x-match": "all", "a": number}, app_properties({"a": True}))
    assert not matches({"x-match": "all", "a": number}, app_properties({"a": False}))


# --- x-match


@pytest.mark.parametrize("key", ["x-match", "X-Match", "X-MATCH"])
@pytest.mark.parametrize(("mode", "every"), [("all", True), ("ALL", True), ("Any", False), ("any", False)])
def test_x_match_is_case_insensitive(key: str, mode: str, every: bool) -> None:
    arguments = {key: mode, "a": 1, "b": 2}
    assert matches(arguments, app_properties(a=1)) is not every
    assert matches(arguments, app_properties(a=1, b=2))


@pytest.mark.parametrize(("arguments", "fragment"), [
    (None, "one 'x-match'"),
    ({}, "one 'x-match'"),
    ({"a": 1}, "one 'x-match'"),
    ({"x-match": "all", "X-Match": "all"}, "found 2"),
    ({"x-match": "some"}, "must be 'all' or 'any', not 'some'"),
    ({"x-match": ""}, "must be 'all' or 'any', not ''"),
    ({"x-match": None}, "must be 'all' or 'any', not None"),
    ({"x-match": True}, "must be 'all' or 'any', not True"),
    ({"x-match": 1}, "must be 'all' or 'any', not 1"),
    ({"x-match": ["all"]}, "must be 'all' or 'any', not"),
    ({"x-match": "all-with-x"}, "must be 'all' or 'any', not"),
])  # fmt: skip
def test_invalid_x_match_binds_nothing(topology: Topology, exchange: Exchange, arguments: Any, fragment: str) -> None:
    with pytest.raises(ValueError, match=fragment):
        topology.bind(exchange, "q0", "k", arguments)
    assert list(exchange.table) == [] and names(exchange, "k", app_properties(a=1)) == []


NESTED = [{"b": 1}, {}, [1], (1,), {1}, Array([1], 0x71), Described(Symbol("x"), 1), object()]


@pytest.mark.parametrize("value", NESTED, ids=lambda value: type(value).__name__)
def test_nested_argument_is_rejected(topology: Topology, exchange: Exchange, value: Any) -> None:
    """Rejecting is safer than never matching."""
    with pytest.raises(ValueError, match="'a' has the unsupported type"):
        topology.bind(exchange, "q0", "k", {"x-match": "any", "a": value})
    assert list(exchange.table) == []


@pytest.mark.parametrize("value", [1 << 64, -(1 << 63) - 1])
def test_integer_over_64_bits_is_rejected(topology: Topology, exchange: Exchange, value: int) -> None:
    with pytest.raises(ValueError, match="too large for 64 bits"):
        topology.bind(exchange, "q0", "k", {"x-match": "any", "a": value})


def test_nested_property_matches_presence_only() -> None:
    payload = app_properties({"a": [1, 2], "b": {"c": 1}})
    assert matches({"x-match": "all", "a": None, "b": None}, payload)
    assert not matches({"x-match": "any", "a": 1, "b": "c"}, payload)


def test_x_prefixed_keys_are_ignored() -> None:
    assert matches({"x-match": "all", "x-other": 1, "X-Third": {"any": "thing"}, "a": 1}, app_properties(a=1))
    assert not matches({"x-match": "any", "x-other": 1}, app_properties({"x-other": 1}))
    assert matches({"x-match": "all", "xa": 1}, app_properties(xa=1))


def test_other_sections_are_ignored() -> None:
    properties = encode_described(0x73, encode_list([NULL, NULL, NULL, encode_string("red")]))
    assert not matches({"x-match": "any", "subject": "red", "to": None}, properties)
    assert matches({"x-match": "any", "subject": "red"}, properties + app_properties(subject="red"))


@pytest.mark.parametrize("payload", [
    b"\x00\x53\x74\xc1\x05\x02\xa1", b"\x00\x53\x74\xa1\x01a", b"\x00\x53\x74\xc1\xff\x02\xa1\x01a\x41", b"\x00",
    b"\x00\x53\x74\xc1\x05\x02\xa1\x01a\x82",
])  # fmt: skip
def test_malformed_properties_count_as_absent(payload: bytes) -> None:
    assert not matches({"x-match": "any", "a": None}, payload)
    assert matches({"x-match": "all"}, payload)


def test_corrupt_properties_never_break_routing(topology: Topology, exchange: Exchange) -> None:
    topology.bind(exchange, "q0", "", {"x-match": "any", "a": None, "b": 1})
    topology.bind(exchange, "q1", "", {"x-match": "all", "a": 1, "c": "x"})
    topology.bind(exchange, "q2", "", {"x-match": "all"})
    valid = app_properties(a=1, b=2.5, c="x", d=b"zz", e=None, f=True, g=[1, 2], h={"k": 1})
    rng = random.Random(1888)
    for _ in range(3000):
        payload = bytearray(valid)
        for _ in range(rng.randint(1, 4)):
            at, byte, roll = rng.randrange(len(payload)), rng.randrange(256), rng.random()
            if roll < 0.6:
                payload[at] = byte
            elif roll < 0.8 and at:
                del payload[at:]
            else:
                payload.insert(at, byte)
        assert "q2" in names(exchange, "k", bytes(payload))


# --- Bindings of one queue


def test_multiple_matches_deliver_one_copy(topology: Topology, exchange: Exchange) -> None:
    topology.bind(exchange, "q0", "one", {"x-match": "any", "a": 1, "b": 1})
    topology.bind(exchange, "q0", "two", {"x-match": "all", "a": 1})
    topology.bind(exchange, "q0", "three", {"x-match": "all"})
    assert names(exchange, "", app_properties(a=1, b=1)) == ["q0"]


def test_same_key_with_different_arguments_fails(topology: Topology, exchange: Exchange) -> None:
    assert topology.bind(exchange, "q0", "k", {"x-match": "all", "a": 1})
    assert not topology.bind(exchange, "q0", "k", {"x-match": "all", "a": 1})
    assert not topology.bind(exchange, "q0", "k", {"X-Match": "ALL", "a": Long(1), "x-note": "passed over"})
    for other in ({"x-match": "any", "a": 1}, {"x-match": "all", "a": 2}, {"x-match": "all", "a": True}):
        with pytest.raises(ValueError, match="'h'.*'q0'.*'k'.*different arguments"):
            topology.bind(exchange, "q0", "k", other)
    assert names(exchange, "", app_properties(a=1)) == ["q0"] and exchange.table.size == 1


def test_replace_discards_old_criteria(topology: Topology, exchange: Exchange) -> None:
    topology.bind(exchange, "q0", "k", {"x-match": "all", "a": 1})
    assert topology.bind(exchange, "q0", "k", {"x-match": "all", "b": 2}, replace=True)
    assert names(exchange, "", app_properties(a=1)) == [] and names(exchange, "", app_properties(b=2)) == ["q0"]
    (bound,) = exchange.table
    assert bound.binding.arguments == {"x-match": "all", "b": 2}


def test_unbinding_one_of_two_keeps_the_other(topology: Topology, exchange: Exchange) -> None:
    topology.bind(exchange, "q0", "one", {"x-match": "all", "a": 1})
    topology.bind(exchange, "q0", "two", {"x-match": "all", "a": 1})
    assert topology.unbind(exchange, "q0", "one")
    assert names(exchange, "", app_properties(a=1)) == ["q0"]
    assert topology.unbind(exchange, "q0", "two") and not topology.unbind(exchange, "q0", "two")
    assert names(exchange, "", app_properties(a=1)) == [] and exchange.table.is_empty


def test_criteria_are_per_binding(topology: Topology, exchange: Exchange) -> None:
    topology.bind(exchange, "q0", "", {"x-match": "all", "type": "a", "size": 1})
    topology.bind(exchange, "q1", "", {"x-match": "all", "type": "b", "size": 1})
    assert names(exchange, "", app_properties(type="a", size=1)) == ["q0"]
    assert names(exchange, "", app_properties(type="b", size=1)) == ["q1"]
    assert names(exchange, "", app_properties(type="c", size=1)) == []


def test_selector_combines_with_criteria(topology: Topology, exchange: Exchange) -> None:
    arguments = {"x-match": "all", "a": 1, "x-filter-jms-selector": "size > 5"}
    topology.bind(exchange, "q0", "", arguments)
    assert names(exchange, "", app_properties(a=1, size=6)) == ["q0"]
    assert names(exchange, "", app_properties(a=1, size=5)) == []
    assert names(exchange, "", app_properties(a=2, size=6)) == []


def test_routing_key_is_ignored(topology: Topology, exchange: Exchange) -> None:
    topology.bind(exchange, "q0", "key", {"x-match": "all", "a": 1})
    assert names(exchange, "other", app_properties(a=1)) == ["q0"]
    assert names(exchange, "key", app_properties(a=2)) == []


def test_unbound_property_is_no_longer_decoded(topology: Topology, exchange: Exchange) -> None:
    topology.bind(exchange, "q0", "", {"x-match": "all", "a": 1})
    topology.bind(exchange, "q1", "", {"x-match": "any", "b": 1})
    topology.unbind(exchange, "q0")
    assert exchange.table._values_of(app_properties(a=1, b=1)) == {"b": 1}


def test_long_values_match_but_are_not_cached(topology: Topology, exchange: Exchange) -> None:
    topology.bind(exchange, "q0", "", {"x-match": "all", "a": "x" * 1000})
    for _ in range(2):
        assert names(exchange, "", app_properties(a="x" * 1000)) == ["q0"]
    assert not exchange.table.cache
    (bound,) = exchange.table
    assert exchange.require_binding(bound.target, "").matched == 2


# --- Against a reference implementation


values = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-2, 2),
    st.sampled_from([0.5, 1.0, Float(0.5), UInt(1), Long(2), "", "x", b"x"]),
)
entries = st.dictionaries(st.sampled_from("abc"), values, max_size=3)


@given(st.lists(st.tuples(st.sampled_from(["all", "any"]), entries), max_size=8), entries)
def test_index_matches_reference(bound: list[tuple[str, dict[str, Any]]], properties: dict[str, Any]) -> None:
    topology = Topology(8)
    exchange = topology.declare("h", "headers")
    for number, (mode, criteria) in enumerate(bound):
        topology.bind(exchange, f"q{number}", "", {"x-match": mode, **criteria})
    expected = [
        f"q{number}" for number, (mode, criteria) in enumerate(bound) if headers_match(mode, criteria, properties)
    ]
    assert names(exchange, "", app_properties(properties)) == expected
    for number in range(len(bound)):
        topology.unbind(exchange, f"q{number}")
    assert exchange.table.is_empty and exchange.table.size == 0


@given(values, values)
def test_comparable_preserves_equality(one: Any, other: Any) -> None:
    if one is not None and other is not None:
        assert (comparable(one) == comparable(other)) is headers_match("all", {"a": one}, {"a": other})
        assert comparable(one) != comparable(other) or hash(comparable(one)) == hash(comparable(other))


def test_equivalent_criteria_are_equal() -> None:
    first = Criteria.parse({"x-match": "all", "b": Int(1), "a": None})
    assert first == Criteria.parse({"a": None, "b": 1.0, "X-MATCH": "ALL"})
    assert first != Criteria.parse({"a": None, "b": 1, "x-match": "any"})
