"""JMS type conversions for properties, map entries and stream values.

::

    written as   readable as                         (Jakarta Messaging 3.1, 3.5.4 and 3.11.3)
    boolean      boolean, string
    byte         byte, short, int, long, string
    short        short, int, long, string
    char         char, string                        (bodies only; a property is a string)
    int          int, long, string
    long         long, string
    float        float, double, string
    double       double, string
    string       string, and by parsing boolean, byte, short, int, long, float, double
    bytes        bytes                               (bodies only)

AMQP types that JMS lacks map to the nearest JMS type: ubyte to short, ushort to int, uint and timestamp to long, ulong
to long if it fits, and symbol and uuid to string. A decimal can be read as a double, or exactly as a string.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Mapping
from math import isfinite, isnan
from typing import Any
from uuid import UUID

from jmsish.errors import MessageFormatError, NumberFormatError
from jmsish.types import (
    Byte,
    Char,
    Decimal32,
    Decimal64,
    Decimal128,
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

_RANGES = {
    "byte": (Byte.MIN, Byte.MAX),
    "short": (Short.MIN, Short.MAX),
    "int": (Int.MIN, Int.MAX),
    "long": (Long.MIN, Long.MAX),
}

_READABLE_AS: Mapping[str, frozenset[str]] = {
    "boolean": frozenset({"boolean", "string"}),
    "byte": frozenset({"byte", "short", "int", "long", "string"}),
    "short": frozenset({"short", "int", "long", "string"}),
    "char": frozenset({"char", "string"}),
    "int": frozenset({"int", "long", "string"}),
    "long": frozenset({"long", "string"}),
    "float": frozenset({"float", "double", "string"}),
    "double": frozenset({"double", "string"}),
    "decimal": frozenset({"double", "string"}),
    "string": frozenset({"boolean", "byte", "short", "int", "long", "float", "double", "string"}),
    "bytes": frozenset({"bytes"}),
}

_JMS_TYPES: Mapping[type, str] = {
    bool: "boolean",
    Byte: "byte",
    Short: "short",
    UByte: "short",
    Int: "int",
    UShort: "int",
    Long: "long",
    UInt: "long",
    Timestamp: "long",
    float: "double",
    Double: "double",
    Float: "float",
    str: "string",
    Symbol: "string",
    UUID: "string",
    Char: "char",
    bytes: "bytes",
    Decimal32: "decimal",
    Decimal64: "decimal",
    Decimal128: "decimal",
}


def jms_type_of(value: Any) -> str | None:
    """Return the name of the value's JMS type, as in the module's table, or None if JMS has no such type."""
    jms_type = _JMS_TYPES.get(type(value))
    if jms_type is None and isinstance(value, int):
        if Int.MIN <= value <= Int.MAX and not isinstance(value, ULong):
            return "int"
        return "long" if Long.MIN <= value <= Long.MAX else "string" if isinstance(value, ULong) else None
    return jms_type


def _parse_integer(text: str, target: str) -> int:
    low, high = _RANGES[target]
    if re.fullmatch(r"[+-]?[0-9]+", text) is None:
        raise NumberFormatError(f"{text!r} is not a valid {target}")
    value = int(text)
    if not low <= value <= high:
        raise NumberFormatError(f"{text!r} is out of range for type {target} ({low} to {high})")
    return value


def _parse_float(text: str, target: str) -> float:
    try:
        if "_" in text:
            raise ValueError
        value = float(text)
        return float(Float(value)) if target == "float" else value
    except ValueError:
        raise NumberFormatError(f"{text!r} is not a valid {target}") from None


def _format_float32(value: float) -> str:
    """Return the shortest string that parses back to the same 32-bit float."""
    for digits in range(6, 10):
        text = repr(float(f"{value:.{digits}g}"))
        if struct.pack(">f", float(text)) == struct.pack(">f", value):
            return text
    return repr(float(value))


def text_of(value: Any) -> str:
    """Convert a value to a string as JMS does."""
    if isinstance(value, Decimal32):
        return str(value.to_decimal())
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float) and not isfinite(value):
        return "NaN" if isnan(value) else "Infinity" if value > 0 else "-Infinity"
    return _format_float32(value) if isinstance(value, Float) else str(value)


_PARSERS: Mapping[str, Callable[[str], Any]] = {
    "boolean": lambda text: text.lower() == "true",
    "byte": lambda text: _parse_integer(text, "byte"),
    "short": lambda text: _parse_integer(text, "short"),
    "int": lambda text: _parse_integer(text, "int"),
    "long": lambda text: _parse_integer(text, "long"),
    "float": lambda text: _parse_float(text, "float"),
    "double": lambda text: _parse_float(text, "double"),
}


def convert(value: Any, target: str, label: str) -> Any:
    """Read a stored value as the JMS type ``target``. ``label`` names the value in errors.

    Raises:
        MessageFormatError: JMS does not allow the conversion.
        NumberFormatError: None or a non-numeric string is read as a number.
        TypeError: None is read as a char.
    """
    if value is None:
        return _convert_none(target, label)
    jms_type = jms_type_of(value)
    if jms_type is None or target not in _READABLE_AS[jms_type]:
        raise MessageFormatError(f"{label} has type {jms_type or type(value).__name__} and cannot be read as {target}")
    if target == "string":
        return text_of(value)
    if jms_type == "string":
        try:
            return _PARSERS[target](str(value))
        except NumberFormatError as error:
            raise NumberFormatError(f"{label}: {error}") from None
    if target == "boolean":
        return bool(value)
    if target in ("float", "double"):
        return float(value)
    return value if target in ("char", "bytes") else int(value)


def _convert_none(target: str, label: str) -> Any:
    if target == "boolean":
        return False
    if target in ("string", "bytes"):
        return None
    error_class = TypeError if target == "char" else NumberFormatError
    raise error_class(f"{label} is not set, so it cannot be read as {target}")


def _java_char(value: str) -> Char:
    char = Char(value)
    if char > "\uffff":
        raise ValueError(f"{value!r} does not fit the 16 bits of a Java character; write it as a string")
    return char


_WRAPPERS: Mapping[str, tuple[type, Callable[[Any], Any]]] = {
    "byte": (int, Byte),
    "short": (int, Short),
    # A plain int in this range is already encoded as an AMQP int.
    "int": (int, lambda value: int(Int(value))),
    "long": (int, Long),
    "float": (float, Float),
    "double": (float, float),
    # str() would return an enum member's name instead of its value.
    "string": (str, str.__str__),
    "char": (str, _java_char),
    "bytes": (bytes, bytes),
}


def to_jms_type(value: Any, target: str, label: str) -> Any:
    """Validate a setter's argument and wrap it as the JMS type ``target``. Raise TypeError or ValueError."""
    if target == "boolean":
        if not isinstance(value, bool):
            raise TypeError(f"{label} requires True or False, not {value!r}")
        return value
    if value is None and target in ("string", "bytes"):
        return None
    if target == "bytes" and isinstance(value, (bytearray, memoryview)):
        return bytes(value)
    expected, wrap = _WRAPPERS[target]
    fits = isinstance(value, (int, float) if expected is float else expected)
    if not fits or isinstance(value, bool):
        raise TypeError(f"{label} requires {expected.__name__} for JMS type {target}, not {value!r}")
    return wrap(value)
