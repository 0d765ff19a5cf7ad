"""Comparison and arithmetic on selector values: numbers, strings, booleans, and None for unknown.

Numbers compare exactly, even an int with a float. Arithmetic follows Java's long and double.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Mapping
from typing import Any

from jmsish.selector.lexer import LONG_MAX, LONG_SIZE

__all__ = ["ARITHMETIC", "OPERATORS", "compare", "is_number", "negative"]

OPERATORS: Mapping[str, Callable[[Any, Any], bool]] = {
    "=": operator.eq,
    "<>": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}

_NUMBER, _STRING, _BOOLEAN = 1, 2, 3
_CATEGORIES: Mapping[type, int] = {int: _NUMBER, float: _NUMBER, str: _STRING, bool: _BOOLEAN}


def is_number(value: Any) -> bool:
    """Return whether a value is numeric. That includes subclasses such as ``Long``, but not ``bool``."""
    value_type = value.__class__
    return value_type is int or value_type is float or (value_type is not bool and isinstance(value, (int, float)))


def _category(value: Any) -> int:
    value_type = _CATEGORIES.get(value.__class__)
    if value_type is None:
        # Subclasses such as Long, Char and Symbol.
        value_type = _NUMBER if isinstance(value, (int, float)) else _STRING if isinstance(value, str) else 0
    return value_type


def compare(symbol: str, left: Any, right: Any) -> bool:
    """Compare two non-null values (JMS 3.8.1.1).

    The result is false, even for ``<>``, if their types differ or are not selector types. Strings and booleans are
    unordered.
    """
    value_type = _category(left)
    if not value_type or value_type != _category(right) or (value_type != _NUMBER and symbol not in ("=", "<>")):
        return False
    return OPERATORS[symbol](left, right)


def _wrap_long(value: int) -> int:
    """Wrap around to a signed 64-bit integer, like Java's long."""
    if -LONG_MAX <= value <= LONG_MAX:
        return value
    value &= LONG_SIZE - 1
    return value - LONG_SIZE if value > LONG_MAX else value


def _wrap_if_int(value: int | float) -> int | float:
    return _wrap_long(value) if isinstance(value, int) else value


def _divide(left: int | float, right: int | float) -> int | float | None:
    """Divide, truncating integers towards zero as Java does. Return None for division by zero."""
    if not right:
        return None
    if isinstance(left, int) and isinstance(right, int):
        quotient = abs(left) // abs(right)
        return _wrap_long(quotient if (left < 0) == (right < 0) else -quotient)
    return left / right


ARITHMETIC: Mapping[str, Callable[[Any, Any], Any]] = {
    "+": lambda left, right: _wrap_if_int(left + right),
    "-": lambda left, right: _wrap_if_int(left - right),
    "*": lambda left, right: _wrap_if_int(left * right),
    "/": _divide,
}
"""Binary operators by symbol. They return None if the result is undefined."""


def negative(value: int | float) -> int | float:
    """Negate a number. The smallest long negates to itself, as in Java."""
    return _wrap_if_int(-value)
