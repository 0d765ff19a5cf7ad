"""Reads typed values from configuration tables, collecting every error with its location."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from jmsish.broker.config.settings import MAX_LONG, is_number
from jmsish.broker.config.suggestions import suggest_name
from jmsish.errors import InvalidSelectorError

MAX_DEPTH = 200


class ConfigurationError(ValueError):
    """The broker configuration is invalid.

    Args:
        errors: One message per problem, each naming its section.
        path: The configuration file, if there is one.
    """

    def __init__(self, errors: Iterable[str], path: str = "") -> None:
        self._path = path
        self.errors = tuple(errors)
        """One message per problem."""
        prefix = f"{path}: " if path else ""
        if len(self.errors) == 1:
            text = f"{prefix}{self.errors[0]}"
        else:
            text = "\n  ".join((f"{prefix}{len(self.errors)} errors in the configuration:", *self.errors))
        super().__init__(text)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.errors, self._path), self.__dict__

    def in_file(self, path: str) -> ConfigurationError:
        """Return a copy whose message starts with the file's path."""
        return ConfigurationError(self.errors, path)


class ErrorCollector:
    """Collects validation errors so that they can be reported together."""

    def __init__(self) -> None:
        self.messages: list[str] = []

    def add(self, message: str) -> None:
        """Record an error. The message must include its location."""
        self.messages.append(message)

    @contextmanager
    def collect(self, location: str = "") -> Iterator[None]:
        """Record a validation error raised in the block, prefixed with ``location`` if given."""
        try:
            yield
        except (ValueError, TypeError, InvalidSelectorError) as error:
            self.add(f"{location}: {error}" if location else str(error))

    def raise_if_any(self) -> None:
        """Raise ConfigurationError if any errors were recorded."""
        if self.messages:
            raise ConfigurationError(self.messages)


class ConfigTable:
    """One configuration table. Reading an invalid value records an error and returns the default."""

    __slots__ = ("errors", "values", "location", "name")

    def __init__(self, value: object, location: str, errors: ErrorCollector, name: str | None = None) -> None:
        self.location = location
        """How errors refer to the table, such as ``[queues.orders]``."""
        self.name = name
        """The NAME of a table such as ``[queues.NAME]``; None for a table with a fixed name."""
        self.errors = errors
        self.values: Mapping[str, Any] = {}
        if not isinstance(value, Mapping):
            errors.add(f"{location} must be a table, not {type(value).__name__}")
            return
        for key in value:
            if not isinstance(key, str):
                errors.add(f"{location}: a name must be a string, not {key!r}")
        self.values = {key: value[key] for key in value if isinstance(key, str)}

    def __contains__(self, key: str) -> bool:
        return key in self.values

    def get(self, key: str, default: Any = None) -> Any:
        """Return a value without validating it."""
        return self.values.get(key, default)

    def check_keys(self, known: Sequence[str]) -> None:
        """Record an error for each unknown key."""
        for key, value in self.values.items():
            if key in known:
                continue
            hint = suggest_name(key, tuple(known))
            if self.name is not None and isinstance(value, Mapping):  # TOML reads [queues.a.b] as a table inside "a"
                header = self.location.removesuffix(f"{self.name}]") + f'"{self.name}.{key}"]'
                hint = f"a name with a dot needs quotes, as in {header}; otherwise, {hint}"
            self.errors.add(f"unknown key {key!r} in {self.location}: {hint}")

    def report_invalid(self, key: str, expected: str) -> None:
        """Record that a key has an invalid value."""
        self.errors.add(f"{self.location} {key} must be {expected}, not {_describe(key, self.values[key])}")

    # --- values

    def _read(self, key: str, default: Any, expected: str, is_valid: Callable[[Any], bool]) -> Any:
        if key in self.values and not is_valid(self.values[key]):
            self.report_invalid(key, expected)
            return default
        return self.values.get(key, default)

    def flag(self, key: str, default: Any = False) -> Any:
        """Read a boolean. Strings such as ``"True"`` are invalid."""
        return self._read(key, default, "true or false", lambda value: isinstance(value, bool))

    def integer(self, key: str, default: Any = 0, *, minimum: int = 0, maximum: int | None = None) -> Any:
        """Read an integer within bounds. The default maximum is that of an AMQP long."""
        if key not in self.values:
            return default
        value = self.values[key]
        upper = MAX_LONG if maximum is None else maximum
        is_integer = isinstance(value, int) and not isinstance(value, bool)
        if is_integer and minimum <= value <= upper:
            return value
        is_bounded = maximum is not None or (is_integer and value > minimum)
        self.report_invalid(
            key, f"a whole number from {minimum} to {upper}" if is_bounded else f"a whole number, {minimum} or more"
        )
        return default

    def seconds(self, key: str, default: float = 0.0) -> float:
        """Read a finite, non-negative number of seconds."""
        return float(self._read(key, default, "seconds, 0 or more", lambda value: is_number(value) and value >= 0))

    def string(self, key: str, default: Any = None) -> Any:
        """Read a string."""
        return self._read(key, default, "a string", lambda value: isinstance(value, str))

    def choice(self, key: str, known: Sequence[str], default: Any = None) -> Any:
        """Read one of the known strings."""
        return self._read(key, default, f"one of {', '.join(known)}", lambda value: value in known)

    def strings(self, key: str, default: Any = (), *, allow_single: bool = False) -> Any:
        """Read a list of strings, or with ``allow_single`` also a single string."""
        value = self.values.get(key)
        if key not in self.values:
            return default
        if allow_single and isinstance(value, str):
            return (value,)
        if isinstance(value, (str, bytes)) or not isinstance(value, Sequence):
            self.report_invalid(key, "a string, or a list of strings" if allow_single else "a list of strings")
            return default
        for item in value:
            if not isinstance(item, str):
                self.errors.add(f"{self.location} {key} must be a list of strings, but contains {_describe(key, item)}")
        return tuple(item for item in value if isinstance(item, str))

    # --- tables

    def subtable(self, key: str) -> ConfigTable:
        """Return the subtable ``[key]``, which is empty if absent."""
        return ConfigTable(self.values.get(key, {}), f"{self._prefix}{key}]", self.errors)

    def subtables(self, key: str) -> dict[str, ConfigTable]:
        """Return the subtables ``[key.NAME]`` by name."""
        outer = self.subtable(key)
        return {
            name: ConfigTable(value, f"{self._prefix}{key}.{name}]", self.errors, name)
            for name, value in outer.values.items()
        }

    def table_array(self, key: str) -> list[ConfigTable]:
        """Return the array of tables ``[[key]]``. Errors number them from 1."""
        value = self.values.get(key, ())
        if isinstance(value, (str, bytes)) or not isinstance(value, Sequence):
            hint = "; write its header with double brackets" if isinstance(value, Mapping) else ""
            self.errors.add(f"[[{key}]] must be a list of tables, not {type(value).__name__}{hint}")
            return []
        return [ConfigTable(item, f"[[{key}]] {number}", self.errors) for number, item in enumerate(value, 1)]

    @property
    def _prefix(self) -> str:
        return f"{self.location[:-1]}." if self.location.startswith("[") else "["


def check_depth(config: object) -> None:
    """Raise ConfigurationError for nesting that would exhaust the stack when a value is compared or shown."""
    level = [config]
    for _ in range(MAX_DEPTH):
        # Following each container once keeps this quick if the configuration repeats or contains itself.
        containers = {id(each): each for each in level if isinstance(each, (Mapping, list, tuple))}.values()
        level = [item for each in containers for item in (each.values() if isinstance(each, Mapping) else each)]
    if level:
        raise ConfigurationError([f"the configuration is nested too deeply: the limit is {MAX_DEPTH} levels"])


def _describe(key: str, value: object) -> str:
    """Format a value for an error. Show only its type if it may hold a secret; a table may be a misplaced user."""
    may_be_secret = key in ("url", "key", "key_password") or isinstance(value, (Mapping, bytes))
    return type(value).__name__ if may_be_secret else repr(value)
