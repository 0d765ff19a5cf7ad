"""Races between writing and closing on the broker's side of a socket."""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Any, cast

from jmsish.embedded.server.connection import Reactor, SocketOutlet


class NoReactor:
    """A reactor stub that ignores posted actions."""

    driver: Any = None

    def is_current(self) -> bool:
        return True

    def post(self, action: Callable[[], None]) -> None:
        pass


class RacingOutlet(SocketOutlet):
    """Simulates another thread queueing final output just after the writer finds the buffer empty."""

    def _prepare_chunk(self) -> bool:
        found = super()._prepare_chunk()
        if not found and not self._ended:
            self.deliver(b" and goodbye")
            self.end()
        return found


def test_output_queued_during_write_precedes_shutdown() -> None:
    """Otherwise a final frame, such as the SASL outcome, is lost."""
    near, far = socket.socketpair()
    with near, far:
        near.setblocking(False)
        outlet = RacingOutlet(cast(Reactor, NoReactor()), near, "peer", None)
        outlet.deliver(b"hello")
        outlet.wake()
        far.settimeout(30)
        received = b""
        while part := far.recv(100):
            received += part
    assert received == b"hello and goodbye"
