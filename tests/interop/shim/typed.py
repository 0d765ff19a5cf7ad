"""Convert between AMQP values and the interoperability test's JSON form, a [type name, value] pair.

Bytes and the bits of floats and decimals are hexadecimal, and characters are code points. Lists and maps contain
pairs; an array has one type name for all its elements.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any
from uuid import UUID

from jmsish.types import (
    Array,
    Byte,
    Char,
    Decimal32,
    Decimal64,
    Decimal128,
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

Pair = list[Any]

# JSON to AMQP


def _integer(kind: Callable[[int], Any]) -> Callable[[Any], Any]:
    return lambda text: kind(int(text, 0) if isinstance(text, str) else text)


def _bits(text: Any, size: int) -> bytes:
    number = int(text, 16) if isinstance(text, str) else text
    data: bytes = number.to_bytes(size, "big")
    return data


def _character(text: Any) -> Char:
    if isinstance(text, int):
        return Char(chr(text))
    if text in ("", "\\x00"):
        return Char("\0")
    return Char(text if len(text) == 1 else chr(int(text, 0)))


_SCALARS: dict[str, Callable[[Any], Any]] = {
    "null": lambda text: None,
    "boolean": lambda text: text if isinstance(text, bool) else text == "True",
    "ubyte": _integer(UByte),
    "ushort": _integer(UShort),
    "uint": _integer(UInt),
    "ulong": _integer(ULong),
    "byte": _integer(Byte),
    "short": _integer(Short),
    "int": _integer(Int),
    "long": _integer(Long),
    "float": lambda text: Float(struct.unpack(">f", _bits(text, 4))[0]),
    "double": lambda text: Double(struct.unpack(">d", _bits(text, 8))[0]),
    "decimal32": lambda text: Decimal32(_bits(text, 4)),
    "decimal64": lambda text: Decimal64(_bits(text, 8)),
    "decimal128": lambda text: Decimal128(_bits(text, 16)),
    "char": _character,
    "timestamp": _integer(Timestamp),
    "uuid": UUID,
    "binary": bytes.fromhex,
    "string": str,
    "symbol": Symbol,
}

_CODES = {
    "null": 0x40, "boolean": 0x56, "ubyte": 0x50, "ushort": 0x60, "uint": 0x70, "ulong": 0x80, "byte": 0x51,
    "short": 0x61, "int": 0x71, "long": 0x81, "float": 0x72, "double": 0x82, "decimal32": 0x74, "decimal64": 0x84,
    "decimal128": 0x94, "char": 0x73, "timestamp": 0x83, "uuid": 0x98, "binary": 0xB0, "string": 0xB1, "symbol": 0xB3,
    "list": 0xD0, "map": 0xD1, "array": 0xF0,
}  # fmt: skip
"""The format code of the elements of an array, by their type."""


def value_of(name: str, json_value: Any) -> Any:
    """Convert a JSON value to the AMQP type `name`."""
    if name == "list":
        return [value_of(*item) for item in json_value]
    if name == "map":
        return {value_of(*key): value_of(*item) for key, item in json_value}
    if name == "array":
        element = json_value["element_type"]
        return Array([value_of(element, item) for item in json_value.get("elements", ())], _CODES[element])
    if name == "described":
        return Described(value_of(*json_value["descriptor"]), value_of(*json_value["value"]))
    return _SCALARS[name](json_value)


def property_of(name: str, json_value: Any) -> Any:
    """Convert a property value. Its integers may be hexadecimal in two's complement."""
    width = {"byte": 1, "short": 2, "int": 4, "long": 8}.get(name)
    if width is not None and isinstance(json_value, str) and not json_value.startswith("-"):
        json_value = int.from_bytes(_bits(json_value, width), "big", signed=True)
    return value_of(name, json_value)


# AMQP to JSON

_NAMES: dict[type, str] = {
    type(None): "null",
    bool: "boolean",
    UByte: "ubyte",
    UShort: "ushort",
    UInt: "uint",
    ULong: "ulong",
    Byte: "byte",
    Short: "short",
    Int: "int",
    int: "int",
    Long: "long",
    Float: "float",
    float: "double",
    Double: "double",
    Decimal32: "decimal32",
    Decimal64: "decimal64",
    Decimal128: "decimal128",
    Char: "char",
    Timestamp: "timestamp",
    UUID: "uuid",
    bytes: "binary",
    str: "string",
    Symbol: "symbol",
    list: "list",
    dict: "map",
    Array: "array",
    Described: "described",
}

_ELEMENTS = {code: name for name, code in _CODES.items()}
# The compact encodings of the same types.
_ELEMENTS |= {
    0x41: "boolean", 0x42: "boolean", 0x43: "uint", 0x52: "uint", 0x44: "ulong", 0x53: "ulong", 0x54: "int",
    0x55: "long", 0xA0: "binary", 0xA1: "string", 0xA3: "symbol", 0x45: "list", 0xC0: "list", 0xC1: "map",
    0xE0: "array",
}  # fmt: skip


def pair_of(value: Any) -> Pair:
    """Convert an AMQP value to a [type name, JSON value] pair."""
    name = _NAMES[type(value)]
    if name == "list":
        return [name, [pair_of(item) for item in value]]
    if name == "map":
        return [name, [[pair_of(key), pair_of(item)] for key, item in value.items()]]
    if name == "array":
        items = [pair_of(item)[1] for item in value]
        return [name, {"element_type": _ELEMENTS[value.code], "elements": items}]
    if name == "described":
        return [name, {"descriptor": pair_of(value.descriptor), "value": pair_of(value.value)}]
    return [name, _scalar(name, value)]


def _scalar(name: str, value: Any) -> Any:
    if name == "float":
        return "0x" + struct.pack(">f", value).hex()
    if name == "double":
        return "0x" + struct.pack(">d", value).hex()
    if name.startswith("decimal"):
        return "0x" + value.hex()
    if name == "binary":
        return value.hex()
    if name == "char":
        return ord(value)
    if name in ("null", "boolean"):
        return value
    return str(value) if name in ("uuid", "string", "symbol") else int(value)


def property_pair_of(value: Any) -> Pair:
    """Convert a property value, writing integers in fixed-width hexadecimal."""
    name, json_value = pair_of(value)
    width = {"byte": 1, "short": 2, "int": 4, "long": 8}.get(name)
    if width is not None:
        json_value = "0x" + int(json_value).to_bytes(width, "big", signed=True).hex()
    return [name, json_value]
