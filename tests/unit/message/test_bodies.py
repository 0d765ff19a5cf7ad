"""Message bodies: types, conversions and copy semantics."""

from __future__ import annotations

import copy
import enum
import math
from datetime import UTC, datetime
from types import MappingProxyType
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsish.errors import (
    MessageFormatError,
    MessageNotWriteableError,
    NumberFormatError,
)
from jmsish.message import BytesMessage, MapMessage, Message, ObjectMessage, StreamMessage, TextMessage
from jmsish.types import Array, Byte, Char, Decimal64, Described, Float, Long, Symbol, Timestamp, UInt, ULong
from tests.support.messages import round_trip

# ---------------------------------------------------------------- all types

SAMPLES = [
    (lambda: TextMessage("text"), "text", None, "new"),
    (lambda: BytesMessage(b"binary"), b"binary", b"", b"new"),
    (lambda: MapMessage({"a": 1}), {"a": 1}, {}, {"b": 2}),
    (lambda: StreamMessage([1, "b"]), [1, "b"], [], ["new"]),
    (lambda: ObjectMessage([1, {"a": None}]), [1, {"a": None}], None, "new"),
]


@pytest.mark.parametrize(("make", "body", "empty", "other"), SAMPLES)
def test_received_body_is_read_only_until_cleared(make: Any, body: Any, empty: Any, other: Any) -> None:
    sent = make()
    sent.properties["p"] = 1
    message = round_trip(sent)
    assert message.body == body
    with pytest.raises(MessageNotWriteableError):
        message.body = other
    message.clear_body()
    assert message.body == empty and message.properties["p"] == 1
    message.body = other
    assert round_trip(message).body == other
    assert round_trip(message).properties["p"] == 1


@pytest.mark.parametrize(("make", "body", "empty", "other"), SAMPLES)
def test_clear_unread_body(make: Any, body: Any, empty: Any, other: Any) -> None:
    message = round_trip(make())
    message.clear_body()
    assert message.body == empty and round_trip(message).body == empty


@pytest.mark.parametrize(("make", "body", "empty", "other"), SAMPLES)
def test_body_can_change_between_sends(make: Any, body: Any, empty: Any, other: Any) -> None:
    message = make()
    first = round_trip(message)
    message.clear_body()
    message.body = other
    assert (first.body, round_trip(message).body) == (body, other)


@pytest.mark.parametrize(("make", "body", "empty", "other"), SAMPLES)
def test_body_survives_forwarding(make: Any, body: Any, empty: Any, other: Any) -> None:
    again = round_trip(round_trip(make()))
    assert type(again) is type(make()) and again.body == body


MUTABLE = [
    (MapMessage, {"a": 1, "b": b"c"}),
    (StreamMessage, [1, b"c"]),
    (ObjectMessage, {"a": [1], "b": {"c": 2}}),
    (ObjectMessage, [[1], {"c": 2}]),
]


def clear_nested(value: Any) -> None:
    """Empty every nested list and map."""
    for item in value.values() if isinstance(value, dict) else value:
        if isinstance(item, (list, dict)):
            clear_nested(item)
    value.clear()


@pytest.mark.parametrize(("kind", "body"), MUTABLE)
def test_body_is_copied_in_and_out(kind: Any, body: Any) -> None:
    original = copy.deepcopy(body)
    message = kind(original)
    clear_nested(original)
    assert message.body == body
    clear_nested(message.body)
    received = round_trip(message)
    clear_nested(received.body)
    assert message.body == body == received.body


class Colour(enum.IntEnum):
    RED = 7


class Name(str, enum.Enum):
    A = "a"


def stable_id(value: object) -> str:
    """Return a test ID that is the same in every process."""
    return "memoryview" if isinstance(value, memoryview) else repr(value)


JMS_VALUES = [
    (bytearray(b"x"), b"x"),
    (memoryview(b"x"), b"x"),
    (Colour.RED, 7),
    (Name.A, "a"),
    (2**40, Long(2**40)),
    (Byte(1), Byte(1)),
    (Char("c"), Char("c")),
    (None, None),
]

AMQP_ONLY = [
    ((1, 2), [1, 2]),
    (MappingProxyType({"a": 1}), {"a": 1}),
    (datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC), Timestamp(1000)),
    (UUID(int=5), UUID(int=5)),
    (UInt(5), UInt(5)),
    (Symbol("s"), Symbol("s")),
    (Decimal64(b"12345678"), Decimal64(b"12345678")),
    (Described(ULong(1), [1]), Described(ULong(1), [1])),
    (Array([1], 0x71), Array([1], 0x71)),
]
"""AMQP types that have no JMS equivalent."""


@pytest.mark.parametrize(("value", "expected"), JMS_VALUES, ids=stable_id)
def test_values_inside_maps_and_streams(value: Any, expected: Any) -> None:
    mapping, stream = round_trip(MapMessage({"a": value})).body, round_trip(StreamMessage([value])).body
    for inner in (mapping["a"], stream[0]):
        assert inner == expected and type(inner) is type(expected)


@pytest.mark.parametrize(("value", "expected"), JMS_VALUES + AMQP_ONLY, ids=stable_id)
def test_values_of_objects(value: Any, expected: Any) -> None:
    for found in (round_trip(ObjectMessage(value)).body, round_trip(ObjectMessage([value])).body[0]):
        assert found == expected and type(found) is type(expected)


@pytest.mark.parametrize("value", [value for value, _ in AMQP_ONLY], ids=stable_id)
def test_non_jms_value_error_names_item(value: Any) -> None:
    for make, name in (
        (lambda: MapMessage({"ok": 1, "orders": value}), "item 'orders'"),
        (lambda: MapMessage().set_object("orders", value), "item 'orders'"),
        (lambda: MapMessage().update(orders=value), "item 'orders'"),
        (lambda: StreamMessage([1, value]), "value 1"),
        (lambda: StreamMessage().write_object(value), "value 0"),
    ):
        with pytest.raises(MessageFormatError, match=f"^{name} cannot be"):
            make()


def test_unsupported_value_error_suggests_alternative() -> None:
    with pytest.raises(MessageFormatError, match="ObjectMessage"):
        MapMessage({"a": [1]})
    with pytest.raises(MessageFormatError, match="expected a bool"):
        TextMessage().properties["a"] = [1]


def test_nested_integers_widen_as_needed() -> None:
    body = round_trip(ObjectMessage({"a": [1, 2**31], "b": {"c": -(2**31) - 1}})).body
    assert [type(body["a"][0]), type(body["a"][1]), type(body["b"]["c"])] == [int, Long, Long]


CYCLIC: list[Any] = []
CYCLIC.append(CYCLIC)


UNENCODABLE = {
    "object": object(),
    "set": {1, 2},
    "complex": 1j,
    "too wide": 2**63,
    "in a list": [object()],
    "in a map": {"a": {1}},
    "as a key": {("k",): 1},
    "in itself": CYCLIC,
}


@pytest.mark.parametrize("value", UNENCODABLE.values(), ids=UNENCODABLE)
def test_unencodable_values_are_rejected(value: Any) -> None:
    for make in (
        lambda: ObjectMessage(value),
        lambda: MapMessage({"a": value}),
        lambda: StreamMessage([value]),
        lambda: StreamMessage().write_object(value),
        lambda: MapMessage().set_object("a", value),
    ):
        with pytest.raises(MessageFormatError):
            make()


INVALID_BODIES = [
    (TextMessage, [5, b"x"]),
    (BytesMessage, ["x", 5, None]),
    (MapMessage, [[1], "x"]),
    (StreamMessage, ["x", b"x", {"a": 1}, 5]),
]


@pytest.mark.parametrize(("kind", "bodies"), INVALID_BODIES)
def test_body_of_the_wrong_type_is_a_type_error(kind: Any, bodies: list[Any]) -> None:
    for body in bodies:
        with pytest.raises(TypeError):
            kind(body)
        with pytest.raises(TypeError):
            kind().body = body


# ---------------------------------------------------------------- maps


@pytest.mark.parametrize("wrong", ["str", None, list[int]], ids=str)
@pytest.mark.parametrize(
    "message", [TextMessage("x"), TextMessage(), BytesMessage(b"x"), StreamMessage([1]), Message()]
)
def test_get_body_requires_class(message: Message, wrong: Any) -> None:
    with pytest.raises(TypeError, match="must be a class"):
        message.get_body(wrong)
    with pytest.raises(TypeError, match="must be a class"):
        message.is_body_assignable_to(wrong)


def test_map_message_is_a_mapping() -> None:
    message = MapMessage({"a": 1})
    message["b"] = b"2"
    message.update(c="three")
    assert (list(message), len(message), message["b"], message.get("z"), "c" in message) == (
        ["a", "b", "c"],
        3,
        b"2",
        None,
        True,
    )
    assert message.pop("a") == 1 and message.item_exists("b") and not message.item_exists("a")
    message.body["b"] = 5
    assert message.body == {"b": b"2", "c": "three"} and dict(round_trip(message)) == message.body
    with pytest.raises(KeyError):
        _ = message["a"]
    received = round_trip(message)
    for change in (lambda: received.__setitem__("x", 1), lambda: received.__delitem__("b"), received.clear):
        with pytest.raises(MessageNotWriteableError):
            change()


@pytest.mark.parametrize(("name", "error"), [("", ValueError), (None, TypeError), (5, TypeError)])
def test_map_keys_must_be_non_empty_strings(name: Any, error: type[Exception]) -> None:
    for write in (
        lambda: MapMessage({name: 1}),
        lambda: MapMessage().set_int(name, 1),
        lambda: MapMessage().__setitem__(name, 1),
    ):
        with pytest.raises(error):
            write()


# ---------------------------------------------------------------- the conversion table of maps and streams

TYPES = ["boolean", "byte", "short", "char", "int", "long", "float", "double", "string", "bytes"]

# Written type, value, and the result of each permitted read (JMS 3.11.3).
TABLE: list[tuple[str, Any, dict[str, Any]]] = [
    ("boolean", True, {"boolean": True, "string": "true"}),
    ("byte", 7, {"byte": 7, "short": 7, "int": 7, "long": 7, "string": "7"}),
    ("short", -7, {"short": -7, "int": -7, "long": -7, "string": "-7"}),
    ("char", "7", {"char": "7", "string": "7"}),
    ("int", 70000, {"int": 70000, "long": 70000, "string": "70000"}),
    ("long", 7, {"long": 7, "string": "7"}),
    ("float", 1.5, {"float": 1.5, "double": 1.5, "string": "1.5"}),
    ("double", 1.1, {"double": 1.1, "string": "1.1"}),
    (
        "string",
        "7",
        {"boolean": False, "byte": 7, "short": 7, "int": 7, "long": 7, "float": 7.0, "double": 7.0, "string": "7"},
    ),
    ("bytes", b"7", {"bytes": b"7"}),
]


@pytest.mark.parametrize("after_send", [False, True])
@pytest.mark.parametrize("read", TYPES)
@pytest.mark.parametrize(("written", "value", "readable"), TABLE)
def test_conversion_table(written: str, value: Any, readable: dict[str, Any], read: str, after_send: bool) -> None:
    mapping, stream = MapMessage(), StreamMessage()
    getattr(mapping, f"set_{written}")("a", value)
    getattr(stream, f"write_{written}")(value)
    if after_send:
        mapping, stream = round_trip(mapping), round_trip(stream)
    stream.reset()
    for get in (lambda: getattr(mapping, f"get_{read}")("a"), getattr(stream, f"read_{read}")):
        if read in readable:
            assert get() == readable[read]
        else:
            with pytest.raises(MessageFormatError, match=f"has type {written} and cannot be read as {read}"):
                get()
    assert mapping.get_object("a") == value


@pytest.mark.parametrize("present", [True, False])
def test_none_in_a_map(present: bool) -> None:
    message = MapMessage({"a": None} if present else {})
    assert message.get_boolean("a") is False
    assert (message.get_string("a"), message.get_bytes("a"), message.get_object("a")) == (None, None, None)
    for read in ("byte", "short", "int", "long", "float", "double"):
        with pytest.raises(NumberFormatError):
            getattr(message, f"get_{read}")("a")
    with pytest.raises(TypeError):
        message.get_char("a")


INVALID_WRITES = [
    ("boolean", 1, TypeError),
    ("byte", -129, ValueError),
    ("char", "ab", ValueError),
    ("char", 5, TypeError),
    ("int", "1", TypeError),
    ("long", 2**63, ValueError),
    ("float", 1e39, ValueError),
    ("string", 5, TypeError),
    ("bytes", "x", TypeError),
]


@pytest.mark.parametrize(("kind", "value", "error"), INVALID_WRITES)
def test_typed_write_validates_value(kind: str, value: Any, error: type[Exception]) -> None:
    with pytest.raises(error):
        getattr(MapMessage(), f"set_{kind}")("a", value)
    with pytest.raises(error):
        getattr(StreamMessage(), f"write_{kind}")(value)


def test_string_and_bytes_accept_none() -> None:
    message = StreamMessage()
    message.write_string(None)
    message.write_bytes(None)
    message.write_bytes(bytearray(b"x"))  # type: ignore[arg-type]
    assert message.body == [None, None, b"x"]


# ---------------------------------------------------------------- any body

SINGLE = (
    st.none() | st.booleans() | st.integers(-(2**63), 2**63 - 1) | st.floats(allow_nan=False) | st.binary(max_size=300)
    | st.text(st.characters(exclude_categories=["Cs"]), max_size=300) | st.integers(-128, 127).map(Byte)
    | st.floats(width=32, allow_nan=False).map(Float) | st.characters(exclude_categories=["Cs"]).map(Char)
)  # fmt: skip
SCALARS = SINGLE | st.uuids() | st.text(st.characters(max_codepoint=127)).map(Symbol)
NAMES = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=20)
NESTED = st.recursive(
    SCALARS, lambda inner: st.lists(inner, max_size=4) | st.dictionaries(NAMES, inner, max_size=4), max_leaves=8
)


@given(st.none() | st.text(st.characters(exclude_categories=["Cs"]), max_size=1000))
def test_text_round_trip(text: str | None) -> None:
    assert round_trip(TextMessage(text)).text == text


@given(st.binary(max_size=1000))
def test_bytes_round_trip(binary: bytes) -> None:
    assert round_trip(BytesMessage(binary)).data == binary


@given(st.dictionaries(NAMES, SINGLE, max_size=8))
def test_map_round_trip(body: dict[str, Any]) -> None:
    assert round_trip(MapMessage(body)).body == body


@given(st.lists(SINGLE, max_size=8))
def test_stream_round_trip(body: list[Any]) -> None:
    assert round_trip(StreamMessage(body)).body == body


@given(NESTED)
def test_object_round_trip(value: Any) -> None:
    assert round_trip(ObjectMessage(value)).body == value


def test_nan_round_trip() -> None:
    assert math.isnan(round_trip(ObjectMessage(math.nan)).body)
