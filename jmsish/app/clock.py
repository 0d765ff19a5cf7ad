"""The time in which a worker's backoffs, pauses and isolation pass. Timeouts and ``time_limit`` are always real."""

from __future__ import annotations

from time import monotonic
from typing import NamedTuple


class Clock:
    """Real time, whatever the connection's ``clock`` option is. A test harness replaces both methods."""

    def now(self) -> float:
        return monotonic()

    def to_timeout(self, deadline: float) -> float:
        """Return for how many real seconds to wait for a deadline, unless something ends the wait."""
        return max(deadline - monotonic(), 0.0)


class Idle(NamedTuple):
    """Nothing happens before the clock reaches ``until``, unless the broker sends something."""

    until: float
    token: object
    """Identifies the wait. If two readings are equal, nothing has happened between them."""
