"""Converts between AMQP values and JSON, and describes the AMQP types that JSON cannot show.

`to_json` gives the plain JSON that people read and edit. `describe_type` gives a separate *description*, with which
`from_json` restores the exact value. A description is one of these:

* None, if the JSON says everything: for null, a boolean, an int, a string, binary data, and containers of those.
* The name of a scalar type, such as ``"short"``.
* ``{"values": {NAME: DESCRIPTION}}`` for a map. For each key that is no string, ``"keys"`` has
  ``{NAME: {"value": JSON, "type": DESCRIPTION}}``.
* ``{"each": DESCRIPTION}`` for a list whose items are alike, or else ``{"items": [DESCRIPTION]}``. An array also has
  ``"array"``, the format code of its elements, and may have a ``"descriptor"`` in the form of a key.
* ``{"described": BASE64, "text": TEXT}`` for a described value: its encoding, and the text that stands for it in JSON.

Descriptions are stored data, so every later release must read these forms.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import UUID

from jmsish import types
from jmsish.codec import decode, encode
from jmsish.types import Array, Decimal32, Described

type Description = str | dict[str, Any] | None

_LARGEST_EXACT_FLOAT = 1 << 53


def _to_integer(integer_class: type[int], number: float) -> int:
    # Some JSON writers turn 7 into 7.0.
    if isinstance(number, float) and not (number.is_integer() and abs(number) <= _LARGEST_EXACT_FLOAT):
        raise ValueError(number)
    return integer_class(int(number))


def _to_symbol(text: str) -> types.Symbol:
    if not text.isascii():
        raise ValueError(text)
    return types.Symbol(text)


def _to_decimal(decimal_class: type[Decimal32], text: str) -> Decimal32:
    """Reverse `Decimal32.to_decimal` (IEEE 754-2008, section 3.5.2). Raise `ValueError` instead of rounding."""
    number = Decimal(text)
    sign, digits, exponent = number.as_tuple()
    width = decimal_class.WIDTH * 8 - 1
    if isinstance(exponent, str):
        bits = ("11111" if number.is_nan() else "11110").ljust(width, "0")
    else:
        exponent_width = decimal_class._EXPONENT_BITS
        biased = exponent + decimal_class._BIAS
        if len(digits) > decimal_class._DIGITS or not 0 <= biased < 3 << (exponent_width - 2):
            raise ValueError(text)
        coefficient = f"{int(''.join(map(str, digits))):0{width - exponent_width}b}"
        bits = f"{biased:0{exponent_width}b}"
        # A coefficient that is one bit too long begins with 100, which the prefix 11 implies.
        bits = bits + coefficient if len(bits + coefficient) == width else f"11{bits}{coefficient[3:]}"
    return decimal_class(int(f"{sign}{bits}", 2).to_bytes(decimal_class.WIDTH))


_INTEGERS = (
    types.Byte, types.Short, types.Int, types.Long, types.UByte, types.UShort, types.UInt, types.ULong, types.Timestamp,
)  # fmt: skip
_DECIMALS = (types.Decimal32, types.Decimal64, types.Decimal128)
_FROM_NUMBER: dict[str, Callable[[Any], Any]] = {
    **{each.__name__.lower(): partial(_to_integer, each) for each in _INTEGERS},
    "float": types.Float,
    "double": float,
}
_FROM_STRING: dict[str, Callable[[Any], Any]] = {
    **{each.__name__.lower(): partial(_to_decimal, each) for each in _DECIMALS},
    "char": types.Char,
    "symbol": _to_symbol,
    "uuid": UUID,
}
_TYPE_NAMES: dict[type, str] = {
    **{each: each.__name__.lower() for each in (*_INTEGERS, *_DECIMALS, types.Float, types.Char, types.Symbol, UUID)},
    # JSON can show a double, but an editor may write 2.0 as 2.
    **dict.fromkeys((float, types.Double), "double"),
}


def to_json(value: Any) -> Any:
    """Convert a body or property value to JSON types. Values with no JSON equivalent become strings."""
    if isinstance(value, Decimal32):  # a subclass of bytes; a JSON number would be rounded by most readers
        return str(value.to_decimal())
    if isinstance(value, (bytes, bytearray, memoryview)):
        return {"base64": base64.b64encode(bytes(value)).decode("ascii")}
    if value is None or isinstance(value, (bool, int, float, str)):
        return value
    if isinstance(value, Mapping):
        return {name: to_json(value[key]) for name, key in _name_keys(value).items()}
    if isinstance(value, (Sequence, Array)):
        return [to_json(item) for item in value]
    return str(value)


def _name_keys(mapping: Mapping[Any, Any]) -> dict[str, Any]:
    """Return a map's keys by their names in JSON. Of the keys ``1`` and ``"1"``, the first is named ``"1'"``."""
    keys: dict[str, Any] = {}
    for key in mapping:
        name = str(key)
        while not isinstance(key, str) and (name in keys or name in mapping):
            name += "'"
        keys[name] = key
    return keys


def is_binary(value: Any) -> bool:
    """Return whether a JSON value has the form of binary data."""
    return isinstance(value, dict) and len(value) == 1 and isinstance(value.get("base64"), str)


def describe_type(value: Any) -> Description:
    """Return what `from_json` needs, besides the result of `to_json`, to restore a value."""
    if isinstance(value, Mapping):
        return _describe_map(value)
    if isinstance(value, Array):
        descriptor = {} if value.descriptor is None else {"descriptor": _to_typed_json(value.descriptor)}
        return {"array": value.code, **descriptor, **(_describe_items(value.items) or {"each": None})}
    if isinstance(value, list | tuple):
        return _describe_items(value)
    if isinstance(value, Described):
        return {"described": base64.b64encode(encode(value)).decode("ascii"), "text": to_json(value)}
    return _TYPE_NAMES.get(type(value))


def describe_values(mapping: Mapping[str, Any]) -> dict[str, Description]:
    """Return the description of each of a mapping's values that needs one."""
    return {name: description for name, value in mapping.items() if (description := describe_type(value))}


def _describe_map(mapping: Mapping[Any, Any]) -> Description:
    keys = _name_keys(mapping)
    values = describe_values({name: mapping[key] for name, key in keys.items()})
    typed_keys = {name: _to_typed_json(key) for name, key in keys.items() if type(key) is not str}
    if typed_keys:
        return {"values": values, "keys": typed_keys}
    could_pass_for_binary = keys.keys() == {"base64"}
    return {"values": values} if values or could_pass_for_binary else None


def _describe_items(items: Sequence[Any]) -> dict[str, Any] | None:
    descriptions = [describe_type(item) for item in items]
    if not any(descriptions):
        return None
    # One description for all items stays true when the user adds, removes or reorders some.
    first, *others = (each for item, each in zip(items, descriptions, strict=True) if item is not None)
    return {"each": first} if all(each == first for each in others) else {"items": descriptions}


def _to_typed_json(value: Any) -> dict[str, Any]:
    return {"value": to_json(value), "type": describe_type(value)}


class TypeMismatchError(ValueError):
    """A JSON value does not fit its description, or the description is invalid."""


def from_json(value: Any, description: object = None, path: str = "") -> Any:
    """Reverse `to_json`. Without a description, decode binary data, and make an integer beyond a long unsigned.

    The user may have edited the value. If it is now another kind of JSON value, such as a string instead of a number,
    the description no longer applies.

    Raises:
        TypeMismatchError: The value does not fit. The error names it by ``path``.
    """
    match description:
        case None:
            pass
        case str(name) if name in _FROM_NUMBER:
            if type(value) in (int, float):
                return _convert(value, name, _FROM_NUMBER[name], path)
        case str(name) if name in _FROM_STRING:
            # A decimal is a number to the user, who may well leave out the quotation marks.
            if type(value) in (int, float) and name.startswith("decimal"):
                raise TypeMismatchError(f"{path} is a {name}, which needs quotation marks to stay exact")
            if isinstance(value, str):
                return _convert(value, name, _FROM_STRING[name], path)
        case {"values": dict(values), **others} if isinstance(keys := others.get("keys", {}), dict):
            if isinstance(value, dict):
                return _restore_map(value, values, keys, path)
        case dict({"each": _} | {"items": list()}):
            if isinstance(value, list):
                return _restore_list(value, description, path)
        case {"described": str(encoded), "text": str(text)}:
            if value == text:
                return decode(base64.b64decode(encoded))[0]
            if isinstance(value, str):
                raise TypeMismatchError(f"{path} is a described value, which cannot be edited")
        case _:
            raise TypeMismatchError(f"{path} has the unknown type {description!r:.60}")
    return _restore_untyped(value)


def _convert(value: Any, name: str, convert: Callable[[Any], Any], path: str) -> Any:
    try:
        return convert(value)
    except ValueError, ArithmeticError:
        raise TypeMismatchError(f"{path} is {value!r:.60}, which is not a valid {name}") from None


def _restore_untyped(value: Any) -> Any:
    if is_binary(value):
        with suppress(ValueError):  # otherwise it is an ordinary map that happens to have this key
            return base64.b64decode(value["base64"], validate=True)
    if isinstance(value, dict):
        return {name: _restore_untyped(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_restore_untyped(item) for item in value]
    return types.ULong(value) if isinstance(value, int) and value > types.Long.MAX else value


def _restore_map(value: dict[str, Any], values: dict[str, Any], keys: dict[str, Any], path: str) -> dict[Any, Any]:
    restored = {}
    for name, item in value.items():
        item_path = f"{path}[{name!r:.60}]"
        key = _from_typed_json(keys[name], f"the key of {item_path}") if name in keys else name
        if isinstance(key, dict | list) or key in restored:
            raise TypeMismatchError(f"the key of {item_path} is a map or a list, or equals another key")
        restored[key] = from_json(item, values.get(name), item_path)
    return restored


def _restore_list(value: list[Any], description: Mapping[Any, Any], path: str) -> list[Any] | Array:
    descriptions = [description["each"]] * len(value) if "each" in description else description["items"]
    if len(descriptions) != len(value):
        raise TypeMismatchError(f"{path} has {len(value)} item(s), but {len(descriptions)} type(s)")
    items = [from_json(item, descriptions[index], f"{path}[{index}]") for index, item in enumerate(value)]
    if "array" not in description:
        return items
    descriptor = description.get("descriptor")
    array = Array(items, description["array"], descriptor and _from_typed_json(descriptor, f"the descriptor of {path}"))
    # The encoder would turn an item of another type into one of the array's, such as "no" into True.
    with suppress(TypeError, ValueError):
        if json.dumps(to_json(decode(encode(array))[0])) == json.dumps(to_json(array)):
            return array
    raise TypeMismatchError(f"{path} is an array, and one of its items does not have the array's type")


def _from_typed_json(typed: object, path: str) -> Any:
    match typed:
        case {"value": value, "type": description}:
            return from_json(value, description, path)
    raise TypeMismatchError(f'{path} needs a "value" and a "type"')
