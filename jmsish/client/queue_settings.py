"""The settings that a caller requests for a queue, and their comparison with those that a broker shows."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from math import isfinite
from typing import Any

from jmsish.errors import IllegalStateError
from jmsish.options.validators import SURROGATE

Value = str | int | float | bool

_NAMING_KEYS = ("name", "address", "identity")
"""In a request to Artemis or the bundled broker, these select the queue."""


@dataclass(frozen=True, slots=True)
class RequestedSettings:
    """The keywords of ``declare_queue``."""

    exclusive_consumer: bool
    arguments: Mapping[str, Value]

    @classmethod
    def from_keywords(cls, exclusive_consumer: object, arguments: object = None) -> RequestedSettings:
        """Check and copy a caller's values. Raise `TypeError` or `ValueError` for one that no broker could take."""
        if not isinstance(exclusive_consumer, bool):
            raise TypeError(f"exclusive_consumer must be True or False, not {exclusive_consumer!r}")
        checked = check_arguments(arguments)
        for name in _NAMING_KEYS:
            if name in checked:
                raise ValueError(f"arguments cannot contain {name!r}: the first parameter alone names the queue")
        return cls(exclusive_consumer, checked)

    def translate(self, exclusive_name: str) -> dict[str, Value]:
        """Return all settings under a broker's own names, given its name for ``exclusive_consumer``."""
        if not self.exclusive_consumer:
            return dict(self.arguments)
        if to_text(value := self.arguments.get(exclusive_name, True)) != "true":
            raise ValueError(f"exclusive_consumer=True contradicts the argument {exclusive_name!r}, which is {value!r}")
        return {**self.arguments, exclusive_name: True}

    def check_existing(
        self, queue: str, wanted: Mapping[str, Value], shown: Mapping[str, Any], exclusive_name: str
    ) -> None:
        """Raise `IllegalStateError` unless the broker shows every wanted value. The keys are the broker's names."""
        differences = []
        for name, value in wanted.items():
            actual = shown.get(name)
            if actual is not None and to_text(actual) == to_text(value):
                continue
            setting = f"{name}={value!r}"
            if self.exclusive_consumer and name == exclusive_name != "exclusive_consumer":
                setting = f"exclusive_consumer=True, which this broker calls {name}"
            differences.append(setting if actual in (None, "") else f"{setting} (it has {to_text(actual)!r})")
        if differences:
            raise IllegalStateError(
                f"the queue {queue!r} exists without {', and without '.join(differences)}; it was left unchanged, "
                "so change it on the broker, or empty and delete it first",
                scope="link",
            )


def to_text(value: object) -> str:
    """Return a setting as Artemis writes it. Brokers that accept the text ``"5"`` or ``"true"`` show 5 or true."""
    if isinstance(value, bool):
        return "true" if value else "false"
    # A whole float loses its decimal point, so that 5.0 and 5 are the same setting.
    if isinstance(value, int) or (isinstance(value, float) and value.is_integer()):
        return str(int(value))
    return str(value)


def check_arguments(arguments: object) -> dict[str, Value]:
    """Check and copy a caller's ``arguments``, which may be None."""
    if arguments is not None and not isinstance(arguments, Mapping):
        raise TypeError(f"arguments must be a mapping of names to values, not {type(arguments).__name__}")
    return {_check_name(name): _check_value(name, value) for name, value in (arguments or {}).items()}


def _check_name(name: object) -> str:
    if not isinstance(name, str):
        raise TypeError(f"the name of an argument must be a str, not {name!r}")
    if not name or SURROGATE.search(name):
        raise ValueError(f"invalid name of an argument: {name!r}")
    return str.__str__(name)


def _check_value(name: str, value: object) -> Value:
    """Return the value as a plain built-in type, since an enum's member would be encoded or printed differently."""
    if isinstance(value, bool):
        return value
    if isinstance(value, int) and -(1 << 63) <= value < 1 << 63:
        return int(value)
    if isinstance(value, float) and isfinite(value):
        return float(value)
    if isinstance(value, str) and not SURROGATE.search(value):
        return str.__str__(value)
    if isinstance(value, (int, float, str)):
        raise ValueError(f"the argument {name!r} must be a 64-bit integer, a finite float or valid Unicode text")
    raise TypeError(f"the argument {name!r} must be a str, int, float or bool, not {type(value).__name__}")
