"""StreamMessage and its typed readers and writers."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, ClassVar, overload

from jmsish.errors import MessageEOFError, MessageFormatError
from jmsish.message.base import UNREAD
from jmsish.message.conversions import convert, to_jms_type
from jmsish.message.fields import AMQP_SEQUENCE, AMQP_VALUE
from jmsish.message.sequential import SequentialMessage, parse_read_target
from jmsish.message.values import check_body_type, copy_mutable, item_value

__all__ = ["StreamMessage"]


class StreamMessage(SequentialMessage):
    """A message whose body is a sequence of typed values.

    A new message is in write mode; a received message, or one that was ``reset()``, is in read mode.

    The ``read_*`` methods apply the JMS conversions (see :class:`Message`). They raise ``MessageEOFError`` after the
    last value and ``MessageNotReadableError`` in write mode; a failed read does not advance. The ``write_*`` methods
    raise ``MessageNotWriteableError`` in read mode, ``TypeError`` for a value of the wrong type and ``ValueError``
    for one out of range.

    Args:
        items: The initial values: booleans, numbers, strings, bytes or None. For nested data, use JSON or an
            ObjectMessage.

    Raises:
        MessageFormatError: A value has an unsupported type.
    """

    __slots__ = ("_item_offset",)
    _item_offset: int
    """Bytes already read from the current value, or -1 if no partial read is in progress."""
    type_code: ClassVar[int] = 4

    def __init__(self, items: Iterable[Any] = ()) -> None:
        super().__init__()
        self.body = items

    @property
    def body(self) -> list[Any]:
        """A copy of all values. It can be read in either mode and set in write mode."""
        return [copy_mutable(item) for item in self._items()]

    @body.setter
    def body(self, value: Iterable[Any]) -> None:
        self._check_writing()
        if isinstance(value, (str, bytes, bytearray, memoryview, Mapping)) or not isinstance(value, Iterable):
            raise TypeError(f"the body of a StreamMessage must be a sequence of values, not {value!r}")
        self._body = [item_value(item, "value", index) for index, item in enumerate(value)]

    def reset(self) -> None:
        """Switch to read mode and move to the first value."""
        super().reset()
        self._item_offset = -1

    def clear_body(self) -> None:
        """Empty the body and switch to write mode. Headers and properties are kept."""
        super().clear_body()
        self._body = []
        self._item_offset = -1

    def _load(self) -> None:
        self._items()

    def _items(self) -> list[Any]:
        value = self._body
        if value is UNREAD:
            section, value = self._read_body()
            if value is None:
                value = []
            elif section not in (AMQP_SEQUENCE, AMQP_VALUE) or not isinstance(value, list):
                raise self._body_type_error(value)
            self._body = value
        items: list[Any] = value
        return items

    def is_body_assignable_to(self, type: type[Any]) -> bool:
        """Return False: JMS does not allow ``get_body`` on a StreamMessage. Use :attr:`body` instead."""
        check_body_type(type)
        return False

    def _outgoing_body(self) -> tuple[int, Any]:
        return AMQP_SEQUENCE, self._items()

    # -- reading -------------------------------------------------------------------------------------------------------

    def _current(self) -> Any:
        self._check_readable()
        items = self._items()
        if self._position >= len(items):
            raise MessageEOFError(f"all {len(items)} values have been read")
        return items[self._position]

    def _peek(self) -> Any:
        """Return the next value without advancing. Fail if ``read_bytes`` has read only part of it."""
        value = self._current()
        if self._item_offset >= 0:
            raise MessageFormatError(
                f"value {self._position} is partly read ({self._item_offset} of {len(value)} bytes): "
                "call read_bytes until it returns fewer bytes than requested"
            )
        return value

    def _read_as(self, target: str) -> Any:
        value = convert(self._peek(), target, f"value {self._position}")
        self._position += 1
        return value

    def read_object(self) -> Any:
        """Read the next value without conversion."""
        value = copy_mutable(self._peek())
        self._position += 1
        return value

    def read_boolean(self) -> bool:
        """Read the next value as a boolean."""
        return bool(self._read_as("boolean"))

    def read_byte(self) -> int:
        """Read the next value as an 8-bit integer."""
        return int(self._read_as("byte"))

    def read_short(self) -> int:
        """Read the next value as a 16-bit integer."""
        return int(self._read_as("short"))

    def read_char(self) -> str:
        """Read the next value as a character."""
        return str(self._read_as("char"))

    def read_int(self) -> int:
        """Read the next value as a 32-bit integer."""
        return int(self._read_as("int"))

    def read_long(self) -> int:
        """Read the next value as a 64-bit integer."""
        return int(self._read_as("long"))

    def read_float(self) -> float:
        """Read the next value as a 32-bit float."""
        return float(self._read_as("float"))

    def read_double(self) -> float:
        """Read the next value as a 64-bit float."""
        return float(self._read_as("double"))

    def read_string(self) -> str | None:
        """Read the next value as a string."""
        value: str | None = self._read_as("string")
        return value

    @overload
    def read_bytes(self, into: int | None = None) -> bytes | None: ...
    @overload
    def read_bytes(self, into: bytearray | memoryview) -> int: ...

    def read_bytes(self, into: int | bytearray | memoryview | None = None) -> bytes | int | None:
        """Read all or part of the next value, which must be bytes.

        After a partial read, keep calling until fewer bytes are returned than requested. Until then, the other read
        methods raise ``MessageFormatError``.

        Args:
            into: The maximum number of bytes, a buffer to fill, or None for the whole value.

        Returns:
            The bytes, or None if the value is null or the previous call consumed it exactly. For a buffer, the
            number of bytes stored, or -1 in place of None.
        """
        size, view = parse_read_target(into)
        if size is None and self._item_offset < 0:
            whole: bytes | None = self._read_as("bytes")
            return whole
        chunk = self._read_chunk(size)
        if view is None:
            return chunk
        if chunk is None:
            return -1
        view[: len(chunk)] = chunk
        return len(chunk)

    def _read_chunk(self, size: int | None) -> bytes | None:
        data: bytes | None = convert(self._current(), "bytes", f"value {self._position}")
        start = max(self._item_offset, 0)
        if data is None or 0 < len(data) == start:
            chunk = None
        else:
            chunk = data[start:] if size is None else data[start : start + size]
        if chunk is None or size is None or len(chunk) < size:
            self._position += 1
            self._item_offset = -1
        else:
            self._item_offset = start + size
        return chunk

    # -- writing -------------------------------------------------------------------------------------------------------

    def write_object(self, value: Any) -> None:
        """Append a value of any supported type, or raise ``MessageFormatError``."""
        self._check_writing()
        items = self._items()
        items.append(item_value(value, "value", len(items)))

    def _append(self, value: Any, target: str) -> None:
        self.write_object(to_jms_type(value, target, f"write_{target}"))

    def write_boolean(self, value: bool) -> None:
        """Append a boolean."""
        self._append(value, "boolean")

    def write_byte(self, value: int) -> None:
        """Append an 8-bit integer."""
        self._append(value, "byte")

    def write_short(self, value: int) -> None:
        """Append a 16-bit integer."""
        self._append(value, "short")

    def write_char(self, value: str) -> None:
        """Append a character."""
        self._append(value, "char")

    def write_int(self, value: int) -> None:
        """Append a 32-bit integer."""
        self._append(value, "int")

    def write_long(self, value: int) -> None:
        """Append a 64-bit integer."""
        self._append(value, "long")

    def write_float(self, value: float) -> None:
        """Append a 32-bit float."""
        self._append(value, "float")

    def write_double(self, value: float) -> None:
        """Append a 64-bit float."""
        self._append(value, "double")

    def write_string(self, value: str | None) -> None:
        """Append a string."""
        self._append(value, "string")

    def write_bytes(self, value: bytes | None) -> None:
        """Append bytes."""
        self._append(value, "bytes")
