"""Wrappers that give a Python value an explicit AMQP type.

By default, an ``int`` is sent as a 32-bit int if it fits and as a long otherwise, a ``float`` as a double, and a
``str`` as a string. Wrap a value to choose another type::

    message.properties["count"] = Long(5)

Integer, floating-point and string wrappers compare, hash and behave like the plain value. Their constructors raise
``ValueError`` if the value is out of range.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from operator import index
from typing import Any, ClassVar

__all__ = [
    "Array",
    "Byte",
    "Char",
    "Decimal128",
    "Decimal32",
    "Decimal64",
    "Described",
    "Double",
    "Float",
    "Int",
    "Long",
    "Short",
    "Symbol",
    "Timestamp",
    "UByte",
    "UInt",
    "ULong",
    "UShort",
]


def _real_class(cls: Any) -> Any:
    """Return ``date`` or ``datetime`` for freezegun's subclass, which a module gets if it is imported in a freeze."""
    return cls.__base__ if cls.__module__ == "freezegun.api" else cls


_EPOCH: datetime = _real_class(datetime)(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)


class _FixedInt(int):
    """An integer of fixed width; a value out of range raises ``ValueError``."""

    __slots__ = ()
    MIN: ClassVar[int]
    MAX: ClassVar[int]

    def __new__[Self: _FixedInt](cls: type[Self], value: Any = 0) -> Self:
        self = int.__new__(cls, index(value))
        if not cls.MIN <= self <= cls.MAX:
            raise ValueError(f"{int(self)} is out of range for {cls.__name__} ({cls.MIN} to {cls.MAX})")
        return self

    def __repr__(self) -> str:
        return f"{type(self).__name__}({int.__repr__(self)})"

    # Otherwise str() and format() would use __repr__ and include the class name.
    __str__ = int.__repr__


class Byte(_FixedInt):
    """A signed 8-bit integer, JMS's ``byte``."""

    __slots__ = ()
    MIN = -(1 << 7)
    MAX = (1 << 7) - 1


class Short(_FixedInt):
    """A signed 16-bit integer, JMS's ``short``."""

    __slots__ = ()
    MIN = -(1 << 15)
    MAX = (1 << 15) - 1


class Int(_FixedInt):
    """A signed 32-bit integer, JMS's ``int``."""

    __slots__ = ()
    MIN = -(1 << 31)
    MAX = (1 << 31) - 1


class Long(_FixedInt):
    """A signed 64-bit integer, JMS's ``long``."""

    __slots__ = ()
    MIN = -(1 << 63)
    MAX = (1 << 63) - 1


class UByte(_FixedInt):
    """An unsigned 8-bit integer. AMQP only: JMS reads it as ``short``."""

    __slots__ = ()
    MIN = 0
    MAX = (1 << 8) - 1


class UShort(_FixedInt):
    """An unsigned 16-bit integer. AMQP only: JMS reads it as ``int``."""

    __slots__ = ()
    MIN = 0
    MAX = (1 << 16) - 1


class UInt(_FixedInt):
    """An unsigned 32-bit integer. AMQP only: JMS reads it as ``long``."""

    __slots__ = ()
    MIN = 0
    MAX = (1 << 32) - 1


class ULong(_FixedInt):
    """An unsigned 64-bit integer. AMQP only: JMS reads it as ``long`` when it fits."""

    __slots__ = ()
    MIN = 0
    MAX = (1 << 64) - 1


class Timestamp(_FixedInt):
    """A point in time: milliseconds since the epoch, signed 64 bits."""

    __slots__ = ()
    MIN = -(1 << 63)
    MAX = (1 << 63) - 1

    @classmethod
    def from_datetime(cls, moment: datetime) -> Timestamp:
        """Convert a datetime, rounding down to the millisecond.

        Args:
            moment: The time to convert. A naive datetime is taken as local time.
        """
        if moment.tzinfo is None:
            moment = moment.astimezone()
        return cls((moment - _EPOCH) // _MILLISECOND)

    def to_datetime(self) -> datetime:
        """Return the time as a datetime in UTC.

        Raises:
            OverflowError: The year is outside 1 to 9999.
        """
        return _EPOCH + int(self) * _MILLISECOND


class Float(float):
    """A 32-bit floating-point number, JMS's ``float``. The constructor rounds the value to 32 bits."""

    __slots__ = ()

    def __new__(cls, value: Any = 0.0) -> Float:
        wide = float(value)
        try:
            (narrow,) = struct.unpack(">f", struct.pack(">f", wide))
        except OverflowError:
            raise ValueError(f"{wide!r} is out of range for Float") from None
        if math.isnan(wide):
            narrow = wide
        return float.__new__(cls, narrow)

    def __repr__(self) -> str:
        return f"Float({float.__repr__(self)})"

    __str__ = float.__repr__


class Double(float):
    """A 64-bit floating-point number, JMS's ``double``. It is sent like a plain ``float``."""

    __slots__ = ()

    def __repr__(self) -> str:
        return f"Double({float.__repr__(self)})"

    __str__ = float.__repr__


class Char(str):
    """One character: any Unicode scalar value."""

    __slots__ = ()

    def __new__(cls, value: str) -> Char:
        if not isinstance(value, str):
            raise TypeError(f"Char requires a str, not {type(value).__name__}")
        if len(value) != 1 or "\ud800" <= value <= "\udfff":
            raise ValueError(f"{value!r} is not one character")
        return str.__new__(cls, str.__str__(value))  # An enum member would give its name.

    def __repr__(self) -> str:
        return f"Char({str.__repr__(self)})"

    def __str__(self) -> str:
        return str.__str__(self)


class Symbol(str):
    """An AMQP symbol: an ASCII name, encoded differently from a string. As with ``str``, pass an enum's ``value``."""

    __slots__ = ()

    def __repr__(self) -> str:
        return f"Symbol({str.__repr__(self)})"

    def __str__(self) -> str:
        return str.__str__(self)


class Decimal32(bytes):
    """An IEEE 754 decimal32, stored as bytes so that it can be forwarded unchanged.

    Use :meth:`to_decimal` or ``float()`` to get its value.

    Args:
        octets: The big-endian Binary Integer Decimal encoding, ``WIDTH`` bytes long.
    """

    __slots__ = ()
    WIDTH: ClassVar[int] = 4
    _EXPONENT_BITS, _BIAS, _DIGITS = 8, 101, 7

    def __new__(cls, octets: bytes) -> Decimal32:
        if len(octets) != cls.WIDTH:
            raise ValueError(f"{cls.__name__} requires {cls.WIDTH} bytes, not {len(octets)}")
        return bytes.__new__(cls, octets)

    def to_decimal(self) -> Decimal:
        """Return the exact value as a ``decimal.Decimal``."""
        # IEEE 754-2008, section 3.5.2.
        bits = f"{int.from_bytes(self, 'big'):0{self.WIDTH * 8}b}"
        sign, bits = "-" if bits[0] == "1" else "", bits[1:]
        if bits.startswith("1111"):
            return Decimal(sign + ("NaN" if bits[4] == "1" else "Infinity"))
        implied, bits = ("100", bits[2:]) if bits.startswith("11") else ("", bits)
        exponent = int(bits[: self._EXPONENT_BITS], 2) - self._BIAS
        coefficient = int(implied + bits[self._EXPONENT_BITS :], 2)
        if coefficient >= 10**self._DIGITS:
            coefficient = 0  # The standard defines non-canonical coefficients as zero.
        return Decimal(f"{sign}{coefficient}E{exponent}")

    def __float__(self) -> float:
        return float(self.to_decimal())

    def __repr__(self) -> str:
        return f"{type(self).__name__}({bytes.__repr__(self)})"


class Decimal64(Decimal32):
    """An IEEE 754 decimal64, stored as 8 bytes."""

    __slots__ = ()
    WIDTH = 8
    _EXPONENT_BITS, _BIAS, _DIGITS = 10, 398, 16


class Decimal128(Decimal32):
    """An IEEE 754 decimal128, stored as 16 bytes."""

    __slots__ = ()
    WIDTH = 16
    _EXPONENT_BITS, _BIAS, _DIGITS = 14, 6176, 34


class Described:
    """An AMQP described value. Two are equal if their descriptors and values are equal.

    Args:
        descriptor: Identifies the type; usually a ``Symbol`` or ``ULong``.
        value: The underlying value.
    """

    __slots__ = ("descriptor", "value")

    def __init__(self, descriptor: Any, value: Any) -> None:
        self.descriptor = descriptor
        self.value = value

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Described):
            return NotImplemented
        return bool(self.descriptor == other.descriptor and self.value == other.value)

    def __hash__(self) -> int:
        return hash((self.descriptor, self.value))

    def __repr__(self) -> str:
        return f"Described({self.descriptor!r}, {self.value!r})"


# Maps each compact format code to the widest encoding of the same type.
_WIDEST_CODE = {
    0x41: 0x56, 0x42: 0x56, 0x43: 0x70, 0x52: 0x70, 0x44: 0x80, 0x53: 0x80, 0x54: 0x71, 0x55: 0x81, 0xA0: 0xB0,
    0xA1: 0xB1, 0xA3: 0xB3, 0x45: 0xD0, 0xC0: 0xD0, 0xC1: 0xD1, 0xE0: 0xF0,
}  # fmt: skip


class Array:
    """An AMQP array: an immutable sequence of values of one type.

    Args:
        items: The elements, without descriptors.
        code: The AMQP format code of the elements, such as 0xA3 for symbols or 0x71 for ints.
        descriptor: The descriptor that all elements share, if they are described values.
    """

    __slots__ = ("code", "descriptor", "items")

    def __init__(self, items: Iterable[Any], code: int, descriptor: Any = None) -> None:
        self.items = tuple(items)
        self.code = code
        self.descriptor = descriptor

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Array):
            return NotImplemented
        return self._identity() == other._identity()

    def __hash__(self) -> int:
        return hash(self._identity())

    def _identity(self) -> tuple[Any, ...]:
        return self.items, _WIDEST_CODE.get(self.code, self.code), self.descriptor

    def __len__(self) -> int:
        return len(self.items)

    def __iter__(self) -> Any:
        return iter(self.items)

    def __getitem__(self, index: int) -> Any:
        return self.items[index]

    def __repr__(self) -> str:
        described = "" if self.descriptor is None else f", descriptor={self.descriptor!r}"
        return f"Array({self.items!r}, {self.code:#x}{described})"
