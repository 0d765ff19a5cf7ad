"""Limits on the resources that one peer can consume. The defaults are chosen for a broker."""

from __future__ import annotations

from dataclasses import dataclass
from sys import maxsize

__all__ = ["DEFAULT_LIMITS", "MIN_IDLE_TIMEOUT", "Limits"]

MIN_IDLE_TIMEOUT = 100
"""Shortest idle timeout that a peer may request, in milliseconds.

A shorter one would demand more than twenty heartbeats a second.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Per-connection limits. Exceeding one closes the connection with ``amqp:resource-limit-exceeded``."""

    frame_timeout: float | None = 60.0
    """Seconds that the peer has to finish sending a frame, enough for 128 KiB at 2.2 KiB/s.

    Without this limit, a peer could evade the idle timeout by trickling bytes.
    """
    max_links: int = 20_000
    """Links attached by the peer, including refused ones that it has not detached. Each uses about 2 KiB."""
    max_reply_bytes: int = 4 << 20
    """Bytes of automatic replies, such as echoed flows, that the peer has not read."""

    max_unfinished: int = 0
    """Total bytes of incomplete messages, excluding the largest; 0 means unlimited."""

    disposition_batch: int = maxsize
    """Most deliveries per DISPOSED event. A disposition that covers more is not an error; it becomes several events."""


DEFAULT_LIMITS = Limits()
