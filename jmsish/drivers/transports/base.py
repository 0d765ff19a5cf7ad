"""Byte-stream interfaces: ``Transport`` for the threaded client and ``Outlet`` for the broker.

All transports follow the same rules:

* One thread may send while another receives. Any thread may call ``close`` or ``interrupt`` at any time.
* Data that arrived before the peer closed remains readable. After that, ``recv`` always returns ``b""``.
* Sending on a transport that has ended raises ``ConnectionLostError``.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from typing import Protocol

from jmsish.drivers.threads import log_exception
from jmsish.errors import ConnectionLostError

_log = logging.getLogger("jmsish.drivers")

# The driver pauses an outlet that holds more unread bytes than the broker's `high_water`, and resumes it at this many.
# The gap between the two prevents flapping.
LOW_WATER = 1 << 18


class SendBlocked(Exception):
    """A send reached its deadline. The transport keeps the remaining bytes and writes them first next time."""


class InputPending(SendBlocked):
    """A blocked send stopped early because there is input, which the caller should read first.

    The peer may not read until its own write completes, so waiting could deadlock.
    """


class ReadTimeout(TimeoutError):
    """A read has ended without data. A plain ``TimeoutError`` may be a signal handler's, which must propagate."""


def check_system_error(error: OSError) -> None:
    """Raise ``error`` again if it is a signal handler's ``TimeoutError``. A non-blocking socket's has a number."""
    if isinstance(error, TimeoutError) and error.errno is None:
        raise error


class LayerError(ConnectionLostError):
    """The TLS or WebSocket layer failed while decoding input."""


class Transport(Protocol):
    """A client's blocking byte stream to a broker."""

    @property
    def peer(self) -> str:
        """The peer's name for errors and logs: ``host:port`` or ``vm://NAME``."""

    @property
    def closed(self) -> bool:
        """Whether ``close`` has been called."""

    @property
    def read_data(self) -> bool:
        """Whether the last read took bytes from the stream. If an interrupt such as Ctrl-C ended it, they are lost."""

    def send(self, data: bytes, deadline: float | None = None, yield_to_input: bool = False) -> None:
        """Write all of ``data``.

        Raises:
            SendBlocked: ``deadline``, in ``time.monotonic`` seconds, has passed.
            InputPending: ``yield_to_input`` is set, the write would block, and there is input to read.
        """

    def recv(self, timeout: float | None = None) -> bytes:
        """Wait for data and return it, or ``b""`` at end of input.

        Raises:
            ReadTimeout: ``timeout`` seconds have passed, or ``interrupt`` was called.
        """

    def recv_nowait(self) -> bytes | None:
        """Return the available data, None if there is none, or ``b""`` at end of input."""

    def interrupt(self) -> None:
        """Make the current or next blocking ``recv`` raise ``ReadTimeout``."""

    def close(self) -> None:
        """Close both directions. A blocked ``recv`` returns ``b""``. Idempotent."""


class Outlet(Protocol):
    """The socket or in-memory pipe to which the broker's driver passes one connection's output.

    ``delivered - consumed`` is the number of unread bytes. Only the driver updates ``delivered``, and only the code
    that takes data out of the buffer (the reader) updates ``consumed``, so they need no lock.
    """

    delivered: int
    consumed: int
    paused: bool  # set by the driver when too much is unread; the reader notifies the driver at LOW_WATER

    def deliver(self, data: bytes) -> None:
        """Buffer output. Called under the broker lock, so it must not block or do I/O."""

    def end(self) -> None:
        """Mark the end of output. Called under the broker lock."""

    def wake(self) -> None:
        """Write the buffered output or wake its reader. Called with no lock held."""


def wake_all(outlets: Collection[Outlet]) -> None:
    """Wake every outlet, even if one fails or the thread is interrupted."""
    try:
        for outlet in outlets:
            try:
                outlet.wake()
            except Exception:
                log_exception(_log, "internal error while serving %s", outlet)
    except BaseException:
        for outlet in outlets:  # a second wake-up is harmless
            outlet.wake()
        raise


class ClosedTransport:
    """A placeholder used until a failover connection first connects."""

    closed = True
    read_data = False

    def __init__(self, peer: str) -> None:
        self.peer = peer

    def send(self, data: bytes, deadline: float | None = None, yield_to_input: bool = False) -> None:
        raise ConnectionLostError(f"there is no connection to {self.peer}")

    def recv(self, timeout: float | None = None) -> bytes:
        return b""

    def recv_nowait(self) -> bytes | None:
        return b""

    def interrupt(self) -> None:
        """Do nothing: reads never block."""

    def close(self) -> None:
        """Do nothing: it is already closed."""
