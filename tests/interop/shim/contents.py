"""Large bodies that sender and receiver both generate from a seed."""

from __future__ import annotations

from typing import Any

from jmsish.types import Array, Described, Symbol

_STRING = 0xB1
_TEXT = bytes(32 + byte % 95 for byte in range(256))


def random_bytes(seed: int, size: int) -> bytes:
    """Generate bytes with the linear congruential generator that the interoperability test prescribes."""
    state = seed & 0x7FFFFFFF
    data = bytearray(size)
    for index in range(size):
        state = (state * 1103515245 + 12345) & 0x7FFFFFFF
        data[index] = state >> 16 & 0xFF
    return bytes(data)


def text(seed: int, size: int) -> str:
    """Generate printable text."""
    return random_bytes(seed, size).translate(_TEXT).decode("ascii")


def items(seed: int, count: int, size: int) -> list[str]:
    """Generate `count` strings of `size` characters."""
    whole = text(seed, count * size)
    return [whole[start : start + size] for start in range(0, count * size, size)]


def body(kind: str, elements: list[str]) -> Any:
    """Wrap the strings in the given kind of collection."""
    if kind == "array":
        return Array(elements, _STRING)
    if kind == "map":
        return {f"key_{number:04d}": element for number, element in enumerate(elements)}
    if kind == "described":
        return Described(Symbol("test.large.described"), elements)
    return elements


def elements_of(kind: str, value: Any) -> list[Any]:
    """Return the elements of a collection in order."""
    if kind == "map":
        return [value.get(f"key_{number:04d}") for number in range(len(value))]
    if kind == "described" and isinstance(value, Described):
        value = value.value
    return list(value)


def first_difference(one: Any, other: Any) -> int | None:
    """Return the index of the first difference, or None if the sequences are equal."""
    if one == other:
        return None
    pairs = zip(one, other, strict=False)
    return next((index for index, (left, right) in enumerate(pairs) if left != right), min(len(one), len(other)))
