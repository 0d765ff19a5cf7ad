"""Outbound connections of a router, with reconnection and backoff.

The router requests a connection attempt; the driver performs it and reports the result. In this table, each row is a
state, each column an event, and each cell the next state. A dash means that the event is ignored.

               due        dialled    failed     opened     lost       close
    DOWN       DIALLING   -          -          -          -          CLOSED
    DIALLING   -          OPENING    DOWN       -          -          CLOSED
    OPENING    -          -          -          UP         DOWN       CLOSED
    UP         -          -          -          -          DOWN       CLOSED
    CLOSED     -          CLOSED     CLOSED     -          CLOSED     CLOSED
"""

from __future__ import annotations

import logging
from dataclasses import dataclass, field
from random import Random
from typing import Final

from jmsish.broker.config.router import redact_url
lazy from jmsish.broker.router.connection import RouterConnection
lazy from jmsish.broker.router.link_routes import RelayConnector
lazy from jmsish.broker.router.node import RouterNode

_log = logging.getLogger("jmsish.broker")

DOWN, DIALLING, OPENING, UP, CLOSED = range(5)
STATES: Final = ("down", "dialling", "opening", "up", "closed")
DUE, DIALLED, FAILED, OPENED, LOST, CLOSE = range(6)


TRANSITIONS: Final[tuple[tuple[int | None, ...], ...]] = (
    (DIALLING, None, None, None, None, CLOSED),  # DOWN
    (None, OPENING, DOWN, None, None, CLOSED),  # DIALLING
    (None, None, None, UP, DOWN, CLOSED),  # OPENING
    (None, None, None, None, DOWN, CLOSED),  # UP
    (None, CLOSED, CLOSED, None, CLOSED, CLOSED),  # CLOSED
)

FIRST_DELAY: Final = 0.02
"""Seconds before the first retry after a failed connection attempt. The delay doubles with each further failure."""
RECONNECT_DELAY: Final = 0.3
"""Seconds before reconnecting after a connection was lost.

Senders keep their credit for `ingress.LINGER` seconds after the loss. This delay is longer, so that the messages they
send meanwhile are released instead of being forwarded on the new connection.
"""
MAX_DELAY: Final = 1.0
"""The longest delay between connection attempts, in seconds.

Each delay is shortened by a random amount. Otherwise, routers that all disconnected on detecting a loop would reconnect
at the same moment and form the loop again.
"""


@dataclass(frozen=True, slots=True)
class Dial:
    """A request to the driver to connect to ``url`` and call ``connector.on_connected`` or ``connector.failed``."""

    connector: Connector | RelayConnector
    url: str = field(repr=False)


class Connector:
    """Maintains one outbound connection until the connector or the router is closed."""

    __slots__ = ("_jitter", "_delay", "connection", "error", "name", "node", "role", "router", "state", "url")

    def __init__(self, node: RouterNode, name: str, url: str, role: str) -> None:
        self.node = node
        self.name = name
        self.url = url
        self.role = role
        self.state = DOWN
        self.connection: RouterConnection | None = None
        self.error = ""
        """The reason why the connection is down, if known."""
        self.router = ""
        """The id of the router last seen at this URL."""
        self._delay = 0.0
        self._jitter = Random(f"{node.router_id} {name}")

    def __repr__(self) -> str:
        return f"<Connector {self.name!r} to {self.redacted_url} {STATES[self.state]}>"

    @property
    def redacted_url(self) -> str:
        """The URL without its password."""
        return redact_url(self.url)

    @property
    def is_up(self) -> bool:
        return self.state == UP

    def _advance(self, event: int) -> bool:
        """Apply an event and return whether it is valid in the current state."""
        next_state = TRANSITIONS[self.state][event]
        if next_state is None:
            return False
        self.state = next_state
        return True

    def on_timer(self, now: float) -> None:
        """Start a connection attempt."""
        if self._advance(DUE):
            self.node.dial(self)

    def on_connected(self, peer: str) -> RouterConnection | None:
        """Return the connection for a newly established transport, or None if the connector was closed meanwhile."""
        if not self._advance(DIALLED) or self.state == CLOSED:
            return None
        self.connection = self.node.connect_out(self, peer)
        return self.connection

    def failed(self, reason: str) -> None:
        """Schedule a retry after a failed attempt."""
        if self._advance(FAILED) and self.state == DOWN:
            self._retry(reason, FIRST_DELAY)

    def opened(self) -> None:
        """Record that the peer accepted the connection."""
        if self._advance(OPENED):
            self._delay, self.error = 0.0, ""
            self.node.link_routes.advertise(self)
            _log.info("the router %r is connected to %s", self.node.router_id, self.redacted_url)

    def lost(self, reason: str) -> None:
        """Schedule a reconnection after either side ended the connection."""
        self.connection = None
        was_up = self.is_up
        if self._advance(LOST) and self.state == DOWN:
            self._retry(reason, RECONNECT_DELAY)
        if was_up:
            self.node.link_routes.withdraw(self)

    def _retry(self, reason: str, min_delay: float) -> None:
        previous, self.error = self.error, reason  # Set before logging, so that a log handler sees it.
        if reason != previous:
            _log.warning("the router %r is not connected to %s: %s", self.node.router_id, self.redacted_url, reason)
        self._delay = min(max(self._delay * 2, min_delay), MAX_DELAY)
        self.node.call_at(self.node.now() + self._delay * self._jitter.uniform(0.7, 1), self)

    def close(self) -> None:
        """Close the connection and stop reconnecting."""
        was_up = self.is_up
        self._advance(CLOSE)
        if was_up:
            self.node.link_routes.withdraw(self)
        self.node.cancel_timers(self)
        connection, self.connection = self.connection, None
        if connection is not None:
            connection.close(None)
        if self.node.connectors.get(self.name) is self:
            del self.node.connectors[self.name]
