"""Builds and reads composite values: described lists whose fields are identified by position (Part 1, 1.4).

Performatives, termini, delivery states and errors are all composites. The ``name`` arguments give the name of
the composite or field for use in a ``DecodeError`` message.
"""

from __future__ import annotations

from collections.abc import Mapping
from struct import Struct
from typing import Any

from jmsish.codec import (
    NULL,
    DecodeError,
    encode,
    encode_binary,
    encode_described,
    encode_list,
    encode_map,
    encode_symbol,
)
from jmsish.types import Array, Described, Symbol

UINT_MAX = 0xFFFFFFFF
ULONG_MAX = 0xFFFFFFFFFFFFFFFF

_pack_txn_head = Struct("x7B").pack


def composite(code: int, *parts: bytes) -> bytes:
    """Build a described list from encoded fields, omitting trailing nulls."""
    count = len(parts)
    while count and parts[count - 1] == NULL:
        count -= 1
    return encode_described(code, encode_list(parts[:count]))


def txn_composite(code: int, txn_id: bytes, second: bytes = b"") -> bytes:
    """Build a composite whose first field is a transaction ID, faster than :func:`composite` would.

    ``txn_id`` is not yet encoded. ``second`` is the second field, already encoded, or empty if there is none.
    """
    id_size = len(txn_id)
    size = 3 + id_size + len(second)
    if size > 0xFF:
        return composite(code, encode_binary(txn_id), second or NULL)
    return _pack_txn_head(0x53, code, 0xC0, size, 2 if second else 1, 0xA0, id_size) + txn_id + second


def encode_fields(fields: Mapping[Any, Any]) -> bytes:
    """Encode a map of the AMQP type ``fields`` (Part 2, 2.8.13), converting string keys to symbols."""
    parts: list[bytes] = []
    for key, value in fields.items():
        parts.append(encode_symbol(key) if isinstance(key, str) else encode(key))
        parts.append(encode(value))
    return encode_map(parts)


def described_fields(value: Described, name: str) -> list[Any]:
    """Return the field list of a decoded composite."""
    fields = value.value
    if not isinstance(fields, list):
        raise DecodeError(f"{name} is not a described list", 0)
    return fields


def optional_field(fields: list[Any], index: int) -> Any:
    """Return a field, or None if the list ends before it."""
    return fields[index] if index < len(fields) else None


def typed_field(
    fields: list[Any], index: int, expected: type | tuple[type, ...], name: str, mandatory: bool = False
) -> Any:
    """Return a field after checking its type, or None if it is optional and absent."""
    value = fields[index] if index < len(fields) else None
    if value is None:
        if mandatory:
            raise DecodeError(f"the mandatory field {name} is missing", 0)
        return None
    if not isinstance(value, expected) or (isinstance(value, bool) and expected is int):
        raise DecodeError(f"the field {name} cannot be a {type(value).__name__}", 0)
    return value


def number_field(
    fields: list[Any], index: int, name: str, limit: int = UINT_MAX, *, mandatory: bool = False
) -> int | None:
    """Return an integer field of any width after checking that it is between 0 and ``limit``."""
    value = typed_field(fields, index, int, name, mandatory)
    if value is None:
        return None
    if not 0 <= value <= limit:
        raise DecodeError(f"the field {name} cannot be {int(value)}", 0)
    return int(value)


def symbols_field(fields: list[Any], index: int, name: str) -> tuple[str, ...]:
    """Return a ``multiple`` symbol field, which may be null, one symbol or an array (Part 1, 1.4)."""
    value = optional_field(fields, index)
    if value is None:
        return ()
    if isinstance(value, Symbol):
        return (str(value),)
    if isinstance(value, (Array, list)) and all(isinstance(item, Symbol) for item in value):
        return tuple(str(item) for item in value)
    raise DecodeError(f"the field {name} must contain only symbols", 0)
