"""The read and write modes shared by BytesMessage and StreamMessage."""

from __future__ import annotations

from jmsish.errors import MessageNotReadableError, MessageNotWriteableError
from jmsish.message.base import Message


def parse_read_target(into: int | bytearray | memoryview | None) -> tuple[int | None, memoryview | None]:
    """Split the argument of ``read_bytes`` into a size (None for all) and an optional output buffer."""
    if into is None:
        return None, None
    if isinstance(into, (bytearray, memoryview)):
        view = memoryview(into).cast("B")
        return len(view), view
    if isinstance(into, bool) or not isinstance(into, int):
        raise TypeError(f"read_bytes requires a number of bytes or a buffer to fill, not {into!r}")
    if into < 0:
        raise ValueError(f"read_bytes cannot read a negative number of bytes: {into}")
    return into, None


class SequentialMessage(Message):
    """A message whose body is appended to in write mode and consumed in order in read mode."""

    __slots__ = ("_position", "_writing")
    _writing: bool
    _position: int

    def __init__(self) -> None:
        super().__init__()
        self._writing = True
        self._position = 0

    def reset(self) -> None:
        """Switch to read mode and move to the start of the body."""
        self._writing = False
        self._position = 0

    def clear_body(self) -> None:
        """Empty the body and switch to write mode. Headers and properties are kept."""
        super().clear_body()
        self._writing = True
        self._position = 0

    def _check_readable(self) -> None:
        if self._writing:
            raise MessageNotReadableError("the body is in write mode; call reset() before reading")

    def _check_writing(self) -> None:
        if not self._writing:
            raise MessageNotWriteableError(
                "the body is in read mode; clear_body() makes it writable but deletes it, "
                "so save what you need first, and write it again afterwards"
            )
