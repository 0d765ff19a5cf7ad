"""Close the connections that a program leaves open, so that buffered sends and acknowledgements reach the broker.

This is an ordinary close with a short deadline. It rolls back open transactions and acknowledges nothing that still
awaits ``Message.acknowledge``.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Protocol
from weakref import WeakSet

from jmsish._util.process import at_exit, in_child
from jmsish._util.time import monotonic

_log = logging.getLogger("jmsish.client")

#: Seconds allowed for closing an abandoned connection, and for closing all connections at exit.
CLOSE_TIMEOUT = 2.0


class ClientDriver(Protocol):
    """The part of a threaded or asyncio driver that the exit hook uses."""

    def abandon(self) -> bool:
        """Start closing in the background. Return whether the application had left the connection open."""

    def wait_abandoned(self, timeout: float) -> None:
        """Wait up to ``timeout`` seconds for that close, and log a warning if it does not finish."""


open_drivers: WeakSet[ClientDriver] = WeakSet()

#: Functions to call at exit while the connections are still open.
before_close: list[Callable[[], None]] = []


def warn_unflushed(peer: str, reason: object, unconfirmed_sends: int | None) -> None:
    """Log that an abandoned connection could not be closed cleanly."""
    risk = "received messages may be redelivered"
    if unconfirmed_sends != 0:
        count = "any" if unconfirmed_sends is None else f"up to {unconfirmed_sends}"
        risk = f"{count} unconfirmed sends may be lost and {risk}"
    _log.warning(
        "the connection to %s was left open and could not be flushed (%s): %s; call close() before the program ends",
        peer,
        str(reason),
        risk,
    )


def _close_all() -> None:
    for hook in before_close:
        hook()
    abandoned = [driver for driver in open_drivers if driver.abandon()]
    deadline = monotonic() + CLOSE_TIMEOUT
    for driver in abandoned:
        driver.wait_abandoned(max(deadline - monotonic(), 0.0))


# The application's own exit hooks run first, and can still use their connections.
at_exit(_close_all)
in_child(open_drivers.clear)
