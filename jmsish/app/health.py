"""The status that a worker reports."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class WorkerHealth:
    """A snapshot of a worker's state. It is truthy if the worker is healthy. Counts start at zero on each start."""

    healthy: bool
    """Whether the worker is connected and every listener can make progress."""
    connected: bool
    """Whether the worker has a working connection."""
    transactional: bool
    """Whether sends commit together with the receive. False before connecting and on brokers without transactions."""
    processed: int
    """Number of messages that were handled and committed."""
    failures: int
    """Number of failed attempts."""
    dead_lettered: int
    """Number of messages moved to a dead-letter destination."""
    problem: str | None
    """The reason why the worker is unhealthy, or None."""

    def __bool__(self) -> bool:
        return self.healthy
