"""How long a listener waits while its connections keep dying young. No I/O, no clock.

One listener's message may be what ends the connection. The other listeners get work done only if they do not all
subscribe at the same moment, so each wait has a random part. The units of one listener must subscribe together,
however, because Artemis ties every message group to those that come first.
"""

from __future__ import annotations

import math
import random
import threading

from jmsish.client.failover import MIN_UPTIME_SECONDS

_MIN_SECONDS = 0.1
_MAX_SECONDS = 5.0


class FlappingBackoff:
    """The wait of all units that read one source. Times are real, even in a harness. Any thread may call it."""

    def __init__(self) -> None:
        self.until = -math.inf
        """No unit subscribes before this time."""
        self._lost_at = -math.inf
        self._seconds = _MIN_SECONDS
        self._has_finished_message = True
        """Whether any unit has finished a message since the last loss. The first loss causes no wait either."""
        self._lock = threading.Lock()

    def on_finished_message(self) -> None:
        self._has_finished_message = True

    def on_lost_connection(self, subscribed_at: float, now: float) -> None:
        """Begin a longer wait if a unit's subscription has died young, and otherwise start afresh."""
        with self._lock:
            # Another unit has already reported this loss. A unit in a long call notices it much later.
            if subscribed_at < self._lost_at:
                return
            if self._has_finished_message or now - subscribed_at >= MIN_UPTIME_SECONDS:
                self._seconds = _MIN_SECONDS
                self.until = now
            else:
                self._seconds = min(2 * self._seconds, _MAX_SECONDS)
                self.until = now + self._seconds * random.uniform(0.5, 1.0)
            self._lost_at = now
            self._has_finished_message = False
