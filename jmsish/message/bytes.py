"""BytesMessage and its Java-compatible binary readers and writers."""

from __future__ import annotations

import struct
from io import BytesIO
from typing import Any, ClassVar, overload

from jmsish.errors import MessageEOFError, MessageFormatError
from jmsish.message.base import UNREAD
from jmsish.message.conversions import jms_type_of, to_jms_type
from jmsish.message.fields import AMQP_VALUE, DATA
from jmsish.message.sequential import SequentialMessage, parse_read_target

__all__ = ["BytesMessage"]


class BytesMessage(SequentialMessage):
    """A message whose body is bytes.

    Use :attr:`data` for the whole body. The ``read_*`` and ``write_*`` methods use the big-endian formats of Java's
    ``DataInput`` and ``DataOutput``. A new message is in write mode; a received message, or one that was
    ``reset()``, is in read mode.

    Reads raise ``MessageNotReadableError`` in write mode and ``MessageEOFError`` if too few bytes remain. Writes
    raise ``MessageNotWriteableError`` in read mode, ``TypeError`` for a value of the wrong type and ``ValueError``
    for one out of range.

    Args:
        data: The initial body.
    """

    __slots__ = ()
    type_code: ClassVar[int] = 3

    def __init__(self, data: bytes = b"") -> None:
        super().__init__()
        self.data = data

    @property
    def data(self) -> bytes:
        """The whole body. It can be read in either mode and set in write mode."""
        return bytes(self._buffer())

    @data.setter
    def data(self, value: bytes) -> None:
        self._check_writing()
        if not isinstance(value, (bytes, bytearray, memoryview)):
            raise TypeError(f"the body of a BytesMessage must be bytes, not {value!r}")
        self._body = bytes(value)

    @property
    def body(self) -> bytes:
        """An alias of :attr:`data`."""
        return self.data

    @body.setter
    def body(self, value: bytes) -> None:
        self.data = value

    @property
    def body_length(self) -> int:
        """The size of the body in bytes. Raises ``MessageNotReadableError`` in write mode."""
        self._check_readable()
        return len(self._buffer())

    def open(self) -> Any:
        """Open the body as a binary file.

        A received body larger than the ``stream_threshold`` option is read as it arrives. It can be opened only
        once, and read only until the message is settled or the session delivers another.

        Returns:
            A readable file. With ``jmsish.aio``, await its ``read`` and ``close`` methods.

        Raises:
            IllegalStateError: A streamed body has already been opened.
        """
        if self._owner is not None:
            return self._owner.open(self)
        return BytesIO(self._buffer())

    def clear_body(self) -> None:
        """Empty the body and switch to write mode. Headers and properties are kept."""
        super().clear_body()
        self._body = b""

    def get_body[T](self, type: type[T]) -> T | None:
        """Return the body as :meth:`Message.get_body` does (None if it is empty), and ``reset()`` the message."""
        self.reset()
        return super().get_body(type)

    def _buffer(self) -> bytes | bytearray:
        value = self._body
        if value is UNREAD:
            section, value = self._read_body()
            if value is None:
                value = b""
            elif section not in (DATA, AMQP_VALUE) or type(value) is not bytes:
                raise self._body_type_error(value)
            self._body = value
        data: bytes | bytearray = value
        return data

    def _load(self) -> None:
        source = self._source
        if source is not None and source.body_section() not in (0, DATA):
            self._buffer()

    def _has_body(self) -> bool:
        return bool(self._buffer())

    def _outgoing_body(self) -> tuple[int, Any]:
        return DATA, bytes(self._buffer())

    # -- reading -------------------------------------------------------------------------------------------------------

    def _take(self, size: int) -> bytes:
        self._check_readable()
        data, start = self._buffer(), self._position
        if start + size > len(data):
            raise MessageEOFError(f"cannot read {size} bytes: only {len(data) - start} left")
        self._position = start + size
        return bytes(data[start : start + size])

    def _unpack(self, layout: str) -> Any:
        return struct.unpack(layout, self._take(struct.calcsize(layout)))[0]

    def read_boolean(self) -> bool:
        """Read one byte and return whether it is nonzero."""
        return self._take(1) != b"\x00"

    def read_byte(self) -> int:
        """Read a signed 8-bit integer."""
        return int(self._unpack(">b"))

    def read_unsigned_byte(self) -> int:
        """Read an unsigned 8-bit integer."""
        return int(self._unpack(">B"))

    def read_short(self) -> int:
        """Read a signed 16-bit integer."""
        return int(self._unpack(">h"))

    def read_unsigned_short(self) -> int:
        """Read an unsigned 16-bit integer."""
        return int(self._unpack(">H"))

    def read_char(self) -> str:
        """Read one UTF-16 code unit."""
        return chr(self._unpack(">H"))

    def read_int(self) -> int:
        """Read a signed 32-bit integer."""
        return int(self._unpack(">i"))

    def read_long(self) -> int:
        """Read a signed 64-bit integer."""
        return int(self._unpack(">q"))

    def read_float(self) -> float:
        """Read a 32-bit float."""
        return float(self._unpack(">f"))

    def read_double(self) -> float:
        """Read a 64-bit float."""
        return float(self._unpack(">d"))

    def read_utf(self) -> str:
        """Read a string in Java's length-prefixed modified UTF-8. Raise ``MessageFormatError`` if it is malformed."""
        self._check_readable()
        before = self._position
        try:
            return _from_modified_utf8(self._take(self.read_unsigned_short()))
        except MessageEOFError, MessageFormatError:
            self._position = before
            raise

    @overload
    def read_bytes(self, into: int | None = None) -> bytes: ...
    @overload
    def read_bytes(self, into: bytearray | memoryview) -> int: ...

    def read_bytes(self, into: int | bytearray | memoryview | None = None) -> bytes | int:
        """Read bytes from the current position.

        Args:
            into: The maximum number of bytes, a buffer to fill, or None for all remaining bytes.

        Returns:
            The bytes, which are empty at the end of the body. For a buffer, the number of bytes stored, or -1 at the
            end.
        """
        self._check_readable()
        size, view = parse_read_target(into)
        remaining = len(self._buffer()) - self._position
        chunk = self._take(remaining if size is None else min(size, remaining))
        if view is None:
            return chunk
        view[: len(chunk)] = chunk
        return len(chunk) if remaining else -1

    # -- writing -------------------------------------------------------------------------------------------------------

    def _append(self, data: bytes) -> None:
        self._check_writing()
        if not isinstance(self._body, bytearray):
            self._body = bytearray(self._body)
        self._body += data

    def write_boolean(self, value: bool) -> None:
        """Append one byte: 1 for True, 0 for False."""
        self._append(b"\x01" if to_jms_type(value, "boolean", "write_boolean") else b"\x00")

    def write_byte(self, value: int) -> None:
        """Append an 8-bit integer."""
        self._append(struct.pack(">b", to_jms_type(value, "byte", "write_byte")))

    def write_short(self, value: int) -> None:
        """Append a 16-bit integer."""
        self._append(struct.pack(">h", to_jms_type(value, "short", "write_short")))

    def write_char(self, value: str) -> None:
        """Append a character from U+0000 to U+FFFF as two bytes."""
        self._append(struct.pack(">H", ord(to_jms_type(value, "char", "write_char"))))

    def write_int(self, value: int) -> None:
        """Append a 32-bit integer."""
        self._append(struct.pack(">i", to_jms_type(value, "int", "write_int")))

    def write_long(self, value: int) -> None:
        """Append a 64-bit integer."""
        self._append(struct.pack(">q", to_jms_type(value, "long", "write_long")))

    def write_float(self, value: float) -> None:
        """Append a 32-bit float."""
        self._append(struct.pack(">f", to_jms_type(value, "float", "write_float")))

    def write_double(self, value: float) -> None:
        """Append a 64-bit float."""
        self._append(struct.pack(">d", to_jms_type(value, "double", "write_double")))

    def write_utf(self, value: str) -> None:
        """Append a string in Java's length-prefixed modified UTF-8. The encoded limit is 65535 bytes."""
        if not isinstance(value, str):
            raise TypeError(f"write_utf requires a str, not {value!r}")
        data = _to_modified_utf8(value)
        if len(data) > 0xFFFF:
            raise ValueError(f"the string encodes to {len(data)} bytes: the limit for write_utf is 65535")
        self._append(struct.pack(">H", len(data)) + data)

    def write_bytes(self, value: bytes) -> None:
        """Append bytes."""
        if not isinstance(value, (bytes, bytearray, memoryview)):
            raise TypeError(f"write_bytes requires bytes, not {value!r}")
        self._append(bytes(value))

    def write_object(self, value: Any) -> None:
        """Append a boolean, number, string or bytes with its ``write_*`` method, or raise ``MessageFormatError``."""
        if value is None:
            raise TypeError("write_object requires a value, not None")
        suffix = _WRITER_SUFFIXES.get(jms_type_of(bytes(value) if isinstance(value, bytearray) else value) or "")
        if suffix is None:
            raise MessageFormatError(
                f"cannot write type {type(value).__name__} to a BytesMessage: expected a bool, number, str or bytes"
            )
        getattr(self, f"write_{suffix}")(value)


_WRITER_SUFFIXES = {
    jms_type: jms_type for jms_type in ("boolean", "byte", "short", "int", "long", "float", "double", "char", "bytes")
}
_WRITER_SUFFIXES["string"] = "utf"


def _to_modified_utf8(text: str) -> bytes:
    """Encode as Java does: NUL takes two bytes, and each half of a surrogate pair takes three."""
    utf16 = text.encode("utf-16-be", "surrogatepass")
    units = struct.unpack(f">{len(utf16) // 2}H", utf16)
    return b"".join(b"\xc0\x80" if unit == 0 else chr(unit).encode("utf-8", "surrogatepass") for unit in units)


def _from_modified_utf8(data: bytes) -> str:
    try:
        units = data.replace(b"\xc0\x80", b"\x00").decode("utf-8", "surrogatepass")
        return units.encode("utf-16-be", "surrogatepass").decode("utf-16-be", "surrogatepass")
    except UnicodeDecodeError as error:
        raise MessageFormatError(f"the string is not valid modified UTF-8: {error}") from error
