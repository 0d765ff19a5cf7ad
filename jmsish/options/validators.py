"""Validators that check an option's Python value and parse its URL form, and the base classes that apply them."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from functools import cache
from sys import float_info
from typing import Any

from jmsish import _pickling
from jmsish.options.suggestions import unknown_name

_MAX_HOST_BYTES = 255
SURROGATE = re.compile("[\ud800-\udfff]")
INVALID_HOST_CHARACTER = re.compile(r"[\s,;()\x00-\x1f\x7f\ud800-\udfff]")
"""Characters that a host name cannot contain. A NUL would truncate it in the resolver or the certificate check."""


@dataclass(frozen=True)
class Validator:
    """The rules for one type of option. Both functions take the option's name first, for error messages."""

    check: Callable[[str, Any], Any]
    """Validates a Python value and returns it in normal form."""
    read: Callable[[str, str], Any] = lambda name, text: text
    """Converts the text in a URL to a Python value. By default, the text is the value."""


def option(default: Any, validator: Validator, *, secret: bool = False) -> Any:
    """Declare an option as a dataclass field. A secret is left out of the repr."""
    return field(default=default, metadata={"validator": validator}, repr=not secret)


class PicklableFields:
    """Pickles a dataclass independently of its module path. Fields left at their default are omitted."""

    def __reduce__(self) -> tuple[Any, ...]:
        cls = type(self)
        state = {
            name: value for name, value in vars(self).items() if value is not getattr(cls, name, dataclasses.MISSING)
        }
        return _pickling.reduce(self, state)


class ValidatedOptions(PicklableFields):
    """Base class of dataclasses whose fields are declared with :func:`option` and validated on construction."""

    def __post_init__(self) -> None:
        cls: type = type(self)
        for name, default, check in _field_checks(cls):
            value = getattr(self, name)
            if value is not default:  # Defaults are already valid and normalised.
                object.__setattr__(self, name, check(name, value))


@cache
def _field_checks(cls: type[Any]) -> tuple[tuple[str, Any, Callable[[str, Any], Any]], ...]:
    return tuple((item.name, item.default, item.metadata["validator"].check) for item in dataclasses.fields(cls))


def count(minimum: int, maximum: int = (1 << 31) - 1, *, optional: bool = False) -> Validator:
    """Accept an integer in a range, or None (no limit) if ``optional``."""

    def check(name: str, value: Any) -> Any:
        if value is None and optional:
            return None
        if isinstance(value, bool) or not isinstance(value, int):
            raise TypeError(f"{name} must be an integer, not {value!r}")
        if not minimum <= value <= maximum:
            raise ValueError(f"{name}={value} is out of range ({minimum} to {maximum})")
        return int(value)

    def read(name: str, text: str) -> Any:
        # Qpid JMS writes "no limit" as -1.
        if optional and text.lower() in ("none", "-1"):
            return None
        try:
            return int(text)
        except ValueError:
            raise ValueError(f"{name} must be an integer, not {text!r}") from None

    return Validator(check, read)


def seconds(*, optional: bool, per_second: int = 1) -> Validator:
    """Accept a duration, or None (no limit) if ``optional``. ``per_second`` is 1000 if a URL gives milliseconds."""

    def check(name: str, value: Any) -> Any:
        if value is None and optional:
            return None
        if isinstance(value, timedelta):
            value = value.total_seconds()
        if isinstance(value, bool) or not isinstance(value, (int, float)):
            raise TypeError(f"{name} must be a number of seconds or a timedelta, not {value!r}")
        if not 0 <= value <= float_info.max:
            raise ValueError(f"{name}={value} is out of range (0 or more seconds)")
        return value

    def read(name: str, text: str) -> Any:
        if optional and text.lower() in ("none", "-1"):
            return None
        return _read_number(name, text) / per_second

    return Validator(check, read)


def _read_number(name: str, text: str) -> float:
    try:
        return float(text)
    except ValueError:
        raise ValueError(f"{name} must be a number, not {text!r}") from None


def _check_factor(name: str, value: Any) -> Any:
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise TypeError(f"{name} must be a number, not {value!r}")
    if not 0 <= value <= float_info.max:
        raise ValueError(f"{name}={value} is out of range (0 or more)")
    return value


FACTOR = Validator(_check_factor, _read_number)


def choice(*choices: str) -> Validator:
    """Accept one of the given strings."""

    def check(name: str, value: Any) -> str:
        if not isinstance(value, str):
            raise TypeError(f"{name} must be one of {', '.join(choices)}, not {value!r}")
        if value not in choices:
            raise ValueError(unknown_name(f"value of {name}", value, choices))
        return value

    return Validator(check)


def choice_or_count(*choices: str) -> Validator:
    """Accept one of the given strings, or a non-negative 64-bit integer."""
    named, numeric = choice(*choices), count(0, (1 << 63) - 1)

    def check(name: str, value: Any) -> Any:
        if isinstance(value, bool) or not isinstance(value, (str, int)):
            raise TypeError(f"{name} must be one of {', '.join(choices)} or an integer, not {value!r}")
        return (named if isinstance(value, str) else numeric).check(name, value)

    return Validator(check, lambda name, text: numeric.read(name, text) if text.lstrip("-").isdecimal() else text)


def optional(validator: Validator) -> Validator:
    """Extend a validator to accept None."""
    return Validator(lambda name, value: None if value is None else validator.check(name, value), validator.read)


def _check_flag(name: str, value: Any) -> bool:
    if not isinstance(value, bool):
        raise TypeError(f"{name} must be True or False, not {value!r}")
    return value


def _read_flag(name: str, text: str) -> bool:
    if text.lower() not in ("true", "false"):
        raise ValueError(f"{name} must be true or false, not {text!r}")
    return text.lower() == "true"


def check_host_length(name: str, host: str | None) -> str | None:
    """Return a host name, or raise ValueError if it is longer than DNS allows (RFC 1035, 2.3.4)."""
    if host is not None and len(host) > _MAX_HOST_BYTES:
        raise ValueError(f"{name} is {len(host)} characters long: the limit is {_MAX_HOST_BYTES}")
    return host


def _check_vhost(name: str, value: Any) -> str | None:
    text = _check_text(name, value)
    if text is not None and len(text.encode()) > _MAX_HOST_BYTES:
        raise ValueError(f"{name} is {len(text.encode())} bytes long: the limit is {_MAX_HOST_BYTES}")
    return text


def _check_str(name: str, value: Any) -> str | None:
    if value is not None and not isinstance(value, str):
        raise TypeError(f"{name} must be a str, not {type(value).__name__}")  # The value may be a password.
    return value


def _check_text(name: str, value: Any) -> str | None:
    # Reject surrogates now: a UnicodeEncodeError on connecting would carry the whole string, which may be a password.
    text = _check_str(name, value)
    if SURROGATE.search(text or ""):
        raise ValueError(f"{name} contains an unpaired surrogate")
    return text


def _check_non_empty(name: str, value: Any) -> str | None:
    text = _check_str(name, value)
    if text == "":
        raise ValueError(f"{name} is empty; omit it or pass None to use the default")
    if text is not None and "\0" in text:
        raise ValueError(f"{name} contains a NUL character")
    return text


def _check_names(name: str, value: Any) -> tuple[str, ...] | None:
    if value is None:
        return None
    names = tuple(value.split(",")) if isinstance(value, str) else tuple(value)
    if not names or not all(isinstance(item, str) and item for item in names):
        raise ValueError(f"{name} must be one or more names, not {value!r}")
    return tuple(item.strip().upper() for item in names)


def _check_callable(name: str, value: Any) -> Any:
    if value is not None and not callable(value):
        raise TypeError(f"{name} must be a callable, not {type(value).__name__}")  # The value may be the token.
    return value


def _check_telemetry(name: str, value: Any) -> Any:
    if value is not None and value is not False and not hasattr(value, "session_class"):
        raise TypeError(f"{name} must be a jmsish.otel.Telemetry, False or None, not {value!r}")
    return value


def _keyword_only(name: str, text: str) -> Any:
    raise ValueError(f"{name} cannot be given in a URL, only as a keyword")


FLAG = Validator(_check_flag, _read_flag)
TEXT = Validator(_check_text)
VHOST = Validator(_check_vhost)
NON_EMPTY = Validator(_check_non_empty)
"""A path or host name. An empty one, typically from an unset variable, must not silently select the default."""
HOST = Validator(lambda name, value: check_host_length(name, _check_non_empty(name, value)))
LABEL = Validator(lambda name, value: _check_text(name, _check_non_empty(name, value)))
NAMES = Validator(_check_names)
CALLABLE = Validator(_check_callable, _keyword_only)
TELEMETRY = Validator(_check_telemetry, _keyword_only)
OBJECT = Validator(lambda name, value: value, _keyword_only)
