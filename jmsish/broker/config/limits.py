"""The ``[limits]`` section: the resources that any one peer may use."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from jmsish._pickling import allow_added_fields
from jmsish.broker.config.reader import ConfigTable
from jmsish.codec.frames import MIN_MAX_FRAME_SIZE
from jmsish.engine.limits import Limits

MAX_UINT: Final = (1 << 32) - 1
MAX_CHANNEL: Final = (1 << 16) - 1


@allow_added_fields
@dataclass(frozen=True, slots=True, kw_only=True)
class LimitsConfig:
    """Connection limits and timeouts. 0 disables a limit, except for frame size, sessions and name length."""

    handshake_timeout: float = 15.0
    """Seconds allowed for the TLS and WebSocket handshakes."""
    opening_timeout: float = 10.0
    """Seconds allowed to authenticate and send the open frame, after any TLS and WebSocket handshakes."""
    frame_timeout: float = 60.0
    """Seconds allowed to finish a frame. With the defaults, the largest frame needs 2.2 KiB/s."""
    idle_timeout: float = 60.0
    """Seconds of silence before a connection is dropped. Half is advertised (AMQP 1.0, 2.4.5)."""
    stall_timeout: float = 60.0
    """Seconds that a peer may leave pending output unread before it is disconnected."""
    max_opening: int = 4096
    """Limit on connections that have not yet sent their open frame.

    Beyond the limit, the host with the most such connections loses its oldest one. That rarely affects legitimate
    clients, which open within milliseconds.
    """
    max_opening_per_host: int = 2048
    """Unopened connections per host. Further ones are closed immediately."""
    max_links: int = 10_000
    """Links per connection. Each uses about 4 KiB."""
    max_unsettled: int = 100_000
    """Unsettled deliveries per session, each using 0.5 KiB plus its message. At the limit the broker stops sending.
    If a sender leaves more than this unsettled (rcv-settle-mode second), the broker ends the session.
    """
    max_unfinished: int = 1 << 28
    """Bytes of partially received messages per connection, not counting the largest such message."""
    max_transactions: int = 1_000
    """Open transactions per connection."""
    max_frame_size: int = 1 << 17
    """Largest incoming frame, in bytes. Other connections wait while a frame is processed."""
    max_sessions: int = 4096
    """Sessions per connection, advertised through channel-max."""
    max_name_length: int = 8192
    """Longest link name, in bytes. Container ids are already bounded by the 512-byte open frame."""
    max_memory: int | None = None
    """Bytes that messages may occupy in the whole broker. None means a third of what the process may use."""

    def engine_limits(self) -> Limits:
        """Return the engine's limits. Its link limit is doubled, because it counts rejected links until they detach."""
        links = 2 * self.max_links if self.max_links else MAX_UINT
        return Limits(frame_timeout=self.frame_timeout or None, max_links=links, max_unfinished=self.max_unfinished)


def read_limits(config: ConfigTable) -> LimitsConfig:
    """Parse the ``[limits]`` section."""
    table = config.subtable("limits")
    timeouts = ("handshake_timeout", "opening_timeout", "frame_timeout", "idle_timeout", "stall_timeout")
    counts = ("max_opening", "max_opening_per_host", "max_links", "max_unsettled", "max_unfinished",
              "max_transactions", "max_memory")  # fmt: skip
    table.check_keys((*timeouts, *counts, "max_frame_size", "max_sessions", "max_name_length"))
    defaults = LimitsConfig()
    values: dict[str, Any] = {name: table.seconds(name, getattr(defaults, name)) for name in timeouts}
    values |= {name: table.integer(name, getattr(defaults, name)) for name in counts}
    return LimitsConfig(
        **values,
        max_frame_size=table.integer(
            "max_frame_size", defaults.max_frame_size, minimum=MIN_MAX_FRAME_SIZE, maximum=MAX_UINT
        ),
        max_sessions=table.integer("max_sessions", defaults.max_sessions, minimum=1, maximum=MAX_CHANNEL + 1),
        max_name_length=table.integer("max_name_length", defaults.max_name_length, minimum=64),
    )
