"""Bytes between two owners: what every transport can do, and the in-memory pipe of ``vm://``.

A transport carries octets and knows nothing of AMQP. The rules, the same for memory, TCP and TLS:

* one thread sends at a time, one thread receives at a time (they may be two); :meth:`Transport.close` and
  :meth:`Transport.interrupt` may be called by anyone at any time;
* what arrived before the end can still be read after it; then :meth:`Transport.recv` answers ``b""`` for ever;
* :meth:`Transport.send` on a transport that has ended raises :class:`~jmsish.errors.ConnectionLostError`.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from typing import Protocol

from jmsish.drivers.threads import log_exception
from jmsish.errors import ConnectionLostError

_log = logging.getLogger("jmsish.drivers")

#: Above this many octets that nobody has read, the broker gives a connection no more.
HIGH_WATER = 1 << 20
#: At this many it goes on: far enough below that the two do not take turns at every read.
LOW_WATER = 1 << 18


class SendBlocked(Exception):
    """The peer did not take all octets by the deadline; those left go in front of what is sent next."""


class InputPending(SendBlocked):
    """Nor yet, and there is something to be read, which it may wait for us to take."""


class LayerError(ConnectionLostError):
    """What was read is not the end of the octets, but of the TLS or WebSocket around them, for this reason."""


class Transport(Protocol):
    """The client's end of a way to a broker."""

    @property
    def peer(self) -> str:
        """Whom the other end is called in errors and logs: ``host:port``, or ``vm://NAME``."""

    @property
    def closed(self) -> bool:
        """Whether this end was closed here."""

    @property
    def read_data(self) -> bool:
        """Whether the last reading took octets off the wire: if it was interrupted then, they are lost."""

    def send(self, data: bytes, deadline: float | None = None, yield_to_input: bool = False) -> None:
        """Hand all of ``data`` over, in order; what the peer answers at once may be there when it returns.

        Raises :class:`SendBlocked` when the deadline (monotonic) passes first, and where the sender is the one to read,
        which is ``listening``, :class:`InputFirst` when it has to wait and there is something to read.
        """

    def recv(self, timeout: float | None = None) -> bytes:
        """Some octets, as many as there are; ``b""`` at the end.

        Raises ``TimeoutError`` after ``timeout`` seconds, and early after :meth:`interrupt`.
        """

    def recv_nowait(self) -> bytes | None:
        """What has arrived, ``None`` if nothing has, ``b""`` at the end."""

    def interrupt(self) -> None:
        """Make the :meth:`recv` that waits, or the next one that would, raise ``TimeoutError`` now."""

    def close(self) -> None:
        """End both directions; a thread in :meth:`recv` comes back with ``b""``. Twice is silent."""


class Outlet(Protocol):
    """Where the broker's driver puts the octets for one connection.

    ``delivered`` is written by the owner of the broker only, ``consumed`` by the reader only: their difference is the
    backlog, and neither needs a lock.
    """

    delivered: int
    consumed: int
    paused: bool  #: the driver has stopped giving; who brings the backlog down to LOW_WATER resumes the connection

    def deliver(self, data: bytes) -> None:
        """Take octets, in order. The broker lock is held: no I/O, no waiting."""

    def end(self) -> None:
        """Nothing comes after this. The broker lock is held."""

    def wake(self) -> None:
        """Look after what was delivered: wake the reader, write to the socket. No lock is held."""


def wake_all(outlets: Collection[Outlet]) -> None:
    """Wake each of them, though the program is interrupted meanwhile, or a fault meets one."""
    try:
        for outlet in outlets:
            try:
                outlet.wake()
            except Exception:
                log_exception(_log, "a fault met %s", outlet)
    except BaseException:
        for outlet in outlets:  # to be woken twice does no harm
            outlet.wake()
        raise


class ClosedTransport:
    """The transport of a client that has none: it has ended."""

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
        """Nobody waits."""

    def close(self) -> None:
        """It is closed."""
