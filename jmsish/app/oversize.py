"""What follows when a message that is too large has ended a connection or a consumer. No I/O, no clock.

A message above ``max_message_size`` returns to its queue, and is the first that the next consumer gets. A quorum queue
of RabbitMQ deletes it after 20 returns. The waits before a listener subscribes again therefore grow so fast that one
process causes five returns in the first half hour, and two in each further hour.
"""

from __future__ import annotations

import math
import threading

from jmsish.codec.conditions import MESSAGE_SIZE_EXCEEDED
from jmsish.errors import SendRejectedError

MAX_QUICK_RETURNS = 100
"""The highest delivery limit that a listener uses up without those waits, so that RabbitMQ dead-letters the message."""

_FIRST_WAIT_SECONDS = 5.0
_GROWTH = 5
_MAX_WAIT_SECONDS = 1800.0


def create_oversize_error(size: int) -> SendRejectedError:
    """Return the error for a send of ``size`` bytes that has made the broker close the connection."""
    text = (
        f"the broker closed the connection during a send of {size} bytes, which is probably "
        "above its limit: send less, or raise that limit (wireFormat.maxFrameSize on ActiveMQ Classic)"
    )
    return SendRejectedError(text, scope="connection", condition=MESSAGE_SIZE_EXCEEDED)


class OversizeBackoff:
    """The wait of all units that read one source. Any thread may call it."""

    def __init__(self) -> None:
        self.until = -math.inf
        """No unit subscribes before this time."""
        self._seconds = 0.0
        self._lock = threading.Lock()

    def on_oversized_message(self, subscribed_at: float, now: float) -> float | None:
        """Begin the next wait, and return its length. Return None if another unit has already begun the wait."""
        with self._lock:
            if subscribed_at < self.until:
                return None
            is_same_trouble = now - self.until < _MAX_WAIT_SECONDS  # after a long quiet time, start afresh
            self._seconds = min(_GROWTH * self._seconds, _MAX_WAIT_SECONDS) if is_same_trouble else _FIRST_WAIT_SECONDS
            self.until = now + self._seconds
            return self._seconds
