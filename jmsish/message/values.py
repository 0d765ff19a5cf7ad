"""Validate and copy the values stored in messages, so that no two messages share a mutable container.

An ObjectMessage accepts any AMQP value, and a property any simple AMQP value. Map entries and stream values accept
only JMS scalar types.
"""

from __future__ import annotations

import reprlib
from collections.abc import Mapping
from datetime import datetime
from typing import Any
from uuid import UUID

from jmsish.errors import MessageFormatError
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

_ITEM_TYPES = frozenset({type(None), bool, float, str, Byte, Short, Int, Long, Float, Double, Char, bytes})
_SIMPLE_TYPES = _ITEM_TYPES | {UUID, UByte, UShort, UInt, ULong, Timestamp, Symbol, Decimal32, Decimal64, Decimal128}
_SCALARS = _SIMPLE_TYPES | {Array}

# Subclasses of built-in types that must not be silently converted to their base type.
_DISTINCT_AMQP_TYPES = (Char, Symbol, Timestamp, UByte, UShort, UInt, ULong, Decimal32)

_DEPTH_LIMIT = 64


def _to_builtin(value: Any) -> Any:
    """Convert a subclass instance, such as an enum member, to its built-in type, or return NotImplemented."""
    if isinstance(value, str):
        # str() would return an enum member's name instead of its value.
        return str.__str__(value)
    if isinstance(value, int):
        return int(value)
    if isinstance(value, float):
        return float(value)
    return bytes(value) if isinstance(value, (bytes, bytearray, memoryview)) else NotImplemented


def check_body_type(cls: Any) -> type[Any]:
    """Raise TypeError unless the argument is a class. Generic aliases such as ``list[int]`` are rejected."""
    if not isinstance(cls, type) or hasattr(cls, "__origin__"):
        raise TypeError(f"the body type must be a class such as str, bytes or dict, not {cls!r}")
    return cls


def _check_scalar(value: Any, label: str, key: object, allowed: frozenset[type], hint: str) -> Any:
    cls = type(value)
    if cls in allowed:
        return value
    builtin = value if cls is int else NotImplemented if isinstance(value, _DISTINCT_AMQP_TYPES) else _to_builtin(value)
    if type(builtin) is int:
        if not Long.MIN <= builtin <= Long.MAX:
            raise MessageFormatError(f"{label} {key!r} cannot be {builtin}, which does not fit 64 bits")
    elif type(builtin) not in allowed:
        raise MessageFormatError(f"{label} {key!r} cannot be {reprlib.repr(value)}, of type {cls.__name__}: {hint}")
    return builtin


class ReceivedList(list[Any]):
    """A list that arrived as a property."""

    __slots__ = ()


class ReceivedMap(dict[Any, Any]):
    """A map that arrived as a property."""

    __slots__ = ()


def property_value(value: Any, name: str) -> Any:
    """Return the value to store for a property, or raise MessageFormatError.

    AMQP 3.2.5 forbids lists and maps, and brokers may refuse or drop them. Some peers send them anyway, so those that
    arrived as properties can be set again.
    """
    cls = type(value)
    if cls in _SIMPLE_TYPES:
        return value
    if cls in (ReceivedList, ReceivedMap, Array, Described):
        return copy_value(value)
    hint = "expected a bool, int, float, str, bytes, UUID, None or a class of jmsish.types"
    return _check_scalar(value, "property", name, _SIMPLE_TYPES, hint)


def exposed_property(value: Any) -> Any:
    """Return a stored property for the application, copying a list or map and marking it as received."""
    cls = type(value)
    if cls is list:
        return ReceivedList(copy_mutable(value))
    if cls is dict:
        return ReceivedMap(copy_mutable(value))
    return copy_mutable(value) if cls is Described else value


def item_value(value: Any, label: str, key: object) -> Any:
    """Return the value to store in a MapMessage or StreamMessage. Errors refer to it by ``label`` and ``key``."""
    hint = "expected a bool, int, float, str, bytes or None; send nested data with json= or in an ObjectMessage"
    return _check_scalar(value, label, key, _ITEM_TYPES, hint)


def copy_value(value: Any) -> Any:
    """Validate and deep-copy an ObjectMessage body. Buffers become bytes, and datetimes become timestamps.

    Raises:
        MessageFormatError: Part of the value has no AMQP type. The error gives its path.
    """
    try:
        return _copy(value, 0)
    except MessageFormatError as error:
        path = _find_invalid_path(value, 0)
        if not path:
            raise
        raise MessageFormatError(f"at {path}: {error}") from None


def _copy(value: Any, depth: int) -> Any:
    cls = type(value)
    if cls in _SCALARS:
        return value
    if cls is int:
        if not Long.MIN <= value <= Long.MAX:
            raise MessageFormatError(f"{value} does not fit 64 bits")
        return value
    if depth >= _DEPTH_LIMIT:
        raise MessageFormatError(f"the value is nested deeper than {_DEPTH_LIMIT} levels, or contains itself")
    if isinstance(value, Mapping):
        if any(isinstance(key, tuple) for key in value):
            raise MessageFormatError("a map key cannot be a tuple")
        try:
            copied = {_copy(key, depth + 1): _copy(item, depth + 1) for key, item in value.items()}
        except TypeError:
            raise MessageFormatError("a map key cannot contain a tuple") from None
        if len(copied) < len(value):
            raise MessageFormatError("two keys of a map have the same AMQP value, such as times within a millisecond")
        return copied
    if isinstance(value, (list, tuple)):
        return [_copy(item, depth + 1) for item in value]
    if isinstance(value, datetime):
        return Timestamp.from_datetime(value)
    if isinstance(value, Described):
        return Described(_copy(value.descriptor, depth + 1), _copy(value.value, depth + 1))
    builtin = _to_builtin(value)
    if builtin is NotImplemented:
        raise MessageFormatError(f"a value of type {cls.__name__} has no AMQP encoding; convert it or send JSON")
    return _copy(builtin, depth)


def _find_invalid_path(value: Any, depth: int) -> str:
    """Return the path of the first invalid item, such as ``['orders'][2]``; empty if it is the value itself."""
    items: Any = ()
    if depth < _DEPTH_LIMIT and isinstance(value, (list, tuple)):
        items = enumerate(value)
    elif depth < _DEPTH_LIMIT and isinstance(value, Mapping):
        items = value.items()
    for key, item in items:
        try:
            _copy(item, depth + 1)
        except MessageFormatError:
            inner = _find_invalid_path(item, depth + 1)
            return f"[{key!r}]{inner}" if len(inner) < 200 else f"[{key!r}]…"
    return ""


def copy_mutable(value: Any) -> Any:
    """Copy the mutable parts of a stored value before returning it to the application."""
    cls = type(value)
    if cls is dict:
        return {key: copy_mutable(item) for key, item in value.items()}
    if cls is list:
        return [copy_mutable(item) for item in value]
    if cls is Described:
        return Described(value.descriptor, copy_mutable(value.value))
    return bytearray(value) if cls is bytearray else value
