"""MapMessage and its typed accessors."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, MutableMapping
from typing import Any, cast

from jmsish.errors import MessageFormatError
from jmsish.message.base import UNREAD, Message
from jmsish.message.conversions import convert, to_jms_type
from jmsish.message.fields import AMQP_VALUE
from jmsish.message.values import copy_mutable, item_value

__all__ = ["MapMessage"]


class MapMessage(MutableMapping[str, Any], Message):
    """A message whose body maps names to values. The message itself is a mutable mapping.

    The ``get_*`` and ``set_*`` methods convert values, treat missing names and raise errors like the property
    methods of :class:`Message`. Changing a received body raises ``MessageNotWriteableError`` until ``clear_body()``.

    Args:
        mapping: The initial entries. Keys are non-empty strings; values are booleans, numbers, strings, bytes or
            None. For nested data, use JSON or an ObjectMessage.

    Raises:
        MessageFormatError: A value has an unsupported type.
    """

    __slots__ = ()
    type_code = 2

    # Messages compare by identity and are always true, unlike other mappings.
    __eq__ = object.__eq__
    __hash__ = object.__hash__
    __bool__ = Message.__bool__
    __repr__ = Message.__repr__

    def __init__(self, mapping: Mapping[str, Any] | None = None) -> None:
        super().__init__()
        self.body = mapping or {}

    @property
    def body(self) -> dict[str, Any]:
        """A copy of the entries."""
        return cast("dict[str, Any]", copy_mutable(self._entries()))

    @body.setter
    def body(self, value: Mapping[str, Any]) -> None:
        self._check_writable_body()
        if not isinstance(value, Mapping):
            raise TypeError(f"the body of a MapMessage must be a mapping, not {value!r}")
        self._body = {_check_key(name): item_value(item, "item", name) for name, item in value.items()}

    def _entries(self) -> dict[str, Any]:
        entries: Any = self._body
        if entries is UNREAD:
            section, entries = self._read_body()
            if entries is None:
                entries = {}
            elif section != AMQP_VALUE or not isinstance(entries, dict):
                raise self._body_type_error(entries)
            elif not all(isinstance(name, str) for name in entries):
                raise MessageFormatError("the MapMessage has a key that is not a string")
            self._body = entries
        result: dict[str, Any] = entries
        return result

    def clear_body(self) -> None:
        """Remove all entries and make the body writable. Headers and properties are kept."""
        super().clear_body()
        self._body = {}

    def _load(self) -> None:
        self._entries()

    def _has_body(self) -> bool:
        return bool(self._entries())

    def _outgoing_body(self) -> tuple[int, Any]:
        return AMQP_VALUE, self._entries()

    def __getitem__(self, name: str) -> Any:
        return copy_mutable(self._entries()[name])

    def __setitem__(self, name: str, value: Any) -> None:
        self._check_writable_body()
        self._entries()[_check_key(name)] = item_value(value, "item", name)

    def __delitem__(self, name: str) -> None:
        self._check_writable_body()
        del self._entries()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(list(self._entries()))

    def __len__(self) -> int:
        return len(self._entries())

    def item_exists(self, name: str) -> bool:
        """Return whether the body has an entry called ``name``."""
        return name in self._entries()

    def _get_as(self, name: str, target: str) -> Any:
        return convert(self._entries().get(name), target, f"item {name!r}")

    def _set_as(self, name: str, value: Any, target: str) -> None:
        self[name] = to_jms_type(value, target, f"item {name!r}")

    # -- typed access --------------------------------------------------------------------------------------------------

    def get_boolean(self, name: str) -> bool:
        """Return the entry ``name`` as a boolean."""
        return bool(self._get_as(name, "boolean"))

    def get_byte(self, name: str) -> int:
        """Return the entry ``name`` as an 8-bit integer."""
        return int(self._get_as(name, "byte"))

    def get_short(self, name: str) -> int:
        """Return the entry ``name`` as a 16-bit integer."""
        return int(self._get_as(name, "short"))

    def get_char(self, name: str) -> str:
        """Return the entry ``name`` as a character."""
        return str(self._get_as(name, "char"))

    def get_int(self, name: str) -> int:
        """Return the entry ``name`` as a 32-bit integer."""
        return int(self._get_as(name, "int"))

    def get_long(self, name: str) -> int:
        """Return the entry ``name`` as a 64-bit integer."""
        return int(self._get_as(name, "long"))

    def get_float(self, name: str) -> float:
        """Return the entry ``name`` as a 32-bit float."""
        return float(self._get_as(name, "float"))

    def get_double(self, name: str) -> float:
        """Return the entry ``name`` as a 64-bit float."""
        return float(self._get_as(name, "double"))

    def get_string(self, name: str) -> str | None:
        """Return the entry ``name`` as a string."""
        result: str | None = self._get_as(name, "string")
        return result

    def get_bytes(self, name: str) -> bytes | None:
        """Return the entry ``name`` as bytes."""
        result: bytes | None = self._get_as(name, "bytes")
        return result

    def get_object(self, name: str) -> Any:
        """Return the entry ``name`` without conversion, or None if it is absent."""
        return copy_mutable(self._entries().get(name))

    def set_boolean(self, name: str, value: bool) -> None:
        """Set the entry ``name`` to a boolean."""
        self._set_as(name, value, "boolean")

    def set_byte(self, name: str, value: int) -> None:
        """Set the entry ``name`` to an 8-bit integer."""
        self._set_as(name, value, "byte")

    def set_short(self, name: str, value: int) -> None:
        """Set the entry ``name`` to a 16-bit integer."""
        self._set_as(name, value, "short")

    def set_char(self, name: str, value: str) -> None:
        """Set the entry ``name`` to a character."""
        self._set_as(name, value, "char")

    def set_int(self, name: str, value: int) -> None:
        """Set the entry ``name`` to a 32-bit integer."""
        self._set_as(name, value, "int")

    def set_long(self, name: str, value: int) -> None:
        """Set the entry ``name`` to a 64-bit integer."""
        self._set_as(name, value, "long")

    def set_float(self, name: str, value: float) -> None:
        """Set the entry ``name`` to a 32-bit float."""
        self._set_as(name, value, "float")

    def set_double(self, name: str, value: float) -> None:
        """Set the entry ``name`` to a 64-bit float."""
        self._set_as(name, value, "double")

    def set_string(self, name: str, value: str | None) -> None:
        """Set the entry ``name`` to a string."""
        self._set_as(name, value, "string")

    def set_bytes(self, name: str, value: bytes | None) -> None:
        """Set the entry ``name`` to bytes."""
        self._set_as(name, value, "bytes")

    def set_object(self, name: str, value: Any) -> None:
        """Set an entry of any supported type. This is the same as ``message[name] = value``."""
        self[name] = value


def _check_key(name: Any) -> str:
    if not isinstance(name, str):
        raise TypeError(f"a MapMessage key must be a str, not {name!r}")
    if not name:
        raise ValueError("a MapMessage key must not be empty")
    return name
