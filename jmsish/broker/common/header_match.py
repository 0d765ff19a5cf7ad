"""Match application properties against the bindings of a headers exchange.

* ``x-match`` is required and must be ``all`` or ``any`` (case-insensitive). Other ``x-`` arguments are ignored.
* Every other argument names a property and its required value. None requires only that the property is present.
* Numbers compare by value regardless of width. Booleans equal only booleans.
* ``any`` with no such arguments matches nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from struct import error as struct_error
from typing import Any, Final
from uuid import UUID

from jmsish.codec.message.selectors import property_scanner
from jmsish.types import Char, Decimal32, Timestamp

X_MATCH: Final = "x-match"
_MIN_INTEGER, _MAX_INTEGER = -(1 << 63), (1 << 64) - 1


class Marker(Enum):
    """Stand-ins for values that need special comparison. Booleans need them because ``True == 1`` in Python."""

    TRUE = "true"
    FALSE = "false"
    PRESENT = "present"
    """In a binding: any value matches."""
    NULL = "null"
    """In a message: the property is present and null."""
    COMPOUND = "compound"
    """In a message: a list, map or array, which no binding value can equal."""


@dataclass(frozen=True, slots=True)
class Criteria:
    """The conditions of one binding. A message must meet all of them or any of them."""

    match_all: bool
    entries: tuple[tuple[str, Any], ...]
    """Pairs of property name and required value, sorted by name. See :func:`comparable` for the form of a value."""
    shape: tuple[tuple[str, bool], ...] = field(compare=False)
    """Each property name, and whether the binding only requires that property to be present.

    Bindings of the same shape share a lookup table.
    """
    values: tuple[Any, ...] = field(compare=False)
    """The required values in the order of ``shape``, omitting the properties that only need to be present."""

    @classmethod
    def parse(cls, arguments: Mapping[str, Any]) -> Criteria:
        """Parse binding arguments. Raise ``ValueError`` naming an invalid one."""
        modes = [value for name, value in arguments.items() if name.lower() == X_MATCH]
        if len(modes) != 1:
            raise ValueError(
                f"a headers binding needs exactly one {X_MATCH!r} argument ('all' or 'any'); found {len(modes)}"
            )
        mode = modes[0].lower() if isinstance(modes[0], str) else modes[0]
        if mode not in ("all", "any"):
            raise ValueError(f"{X_MATCH} must be 'all' or 'any', not {modes[0]!r}")
        names = sorted(name for name in arguments if not name.lower().startswith("x-"))
        entries = tuple((name, _entry(name, arguments[name])) for name in names)
        shape = tuple((name, value is Marker.PRESENT) for name, value in entries)
        values = tuple(value for _, value in entries if value is not Marker.PRESENT)
        return cls(mode == "all", entries, shape, values)


def _entry(name: str, value: Any) -> Any:
    if value is None:
        return Marker.PRESENT
    compared = comparable(value)
    if compared is Marker.COMPOUND:
        raise ValueError(
            f"the argument {name!r} has the unsupported type {type(value).__name__}: "
            "expected a number, boolean, string, bytes or None"
        )
    if type(compared) is int and not _MIN_INTEGER <= compared <= _MAX_INTEGER:
        raise ValueError(f"the argument {name!r} is too large for 64 bits: {compared}")
    return compared


def comparable(value: Any) -> Any:  # hot path: runs for every inspected property
    """Return a hashable key that equals another exactly when the AMQP values match."""
    value_type = type(value)
    if value_type is str or value_type is int or value_type is float:
        return value
    if value is None:
        return Marker.NULL
    if value_type is bool:
        return Marker.TRUE if value else Marker.FALSE
    if isinstance(value, Timestamp):
        return ("timestamp", int(value))
    if isinstance(value, int):
        return int(value)
    if isinstance(value, float):
        return float(value)
    if isinstance(value, Char):
        return ("char", str(value))
    if isinstance(value, str):
        return str(value)
    if isinstance(value, Decimal32):
        return (value_type.__name__, bytes(value))
    if isinstance(value, (bytes, UUID)):
        return bytes(value) if isinstance(value, bytes) else value
    return Marker.COMPOUND


PropertyReader = Callable[[bytes], "dict[str, Any]"]
"""Takes an encoded message and returns selected application properties, converted by :func:`comparable`."""


def property_reader(names: frozenset[str]) -> PropertyReader:
    """Return a reader for the named properties. It treats a malformed message as having none."""
    if not names:
        return lambda payload: {}
    scan = property_scanner(names)

    def read(payload: bytes) -> dict[str, Any]:
        try:
            properties = scan(payload)
        except ValueError, IndexError, struct_error:
            return {}
        for name, value in properties.items():
            properties[name] = comparable(value)
        return properties

    return read
