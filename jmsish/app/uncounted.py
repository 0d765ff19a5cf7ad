"""Decides whether a message without a delivery count may have been in a list that crashed. No I/O, no clock.

Artemis shows no count on a large message, but gives up on it after ten deliveries. A list of such messages that kills
the process would be formed again and again, until all of them were in the broker's dead-letter queue.

What a dead process has held returns to the head of the queue, and is older than the listener that replaces the process.
The *reach* is the number of messages that one process can hold. The first row that applies decides:

    The message                                                        May be a redelivery
    is small enough to have a count                                    no
    was sent between this listener's start and now                     no
    is within one reach of the listener's start                        yes
    is older than all that arrived between one and two reaches ago     yes: another process has returned it late
    is any other message of a backlog                                  no

A wrong "no" costs one more crash, after which a new listener judges the message again.
"""

from __future__ import annotations

import math
from collections import deque


class UncountedMessages:
    """Applies the module's table to the messages of one listener. Times are in milliseconds since the epoch.

    Args:
        max_counted_bytes: The size above which a message has no count.
        max_held: How many messages a list and its read-ahead can have together.
        prefetch_bytes: The limit on the bytes of a list, and on those of its read-ahead. None is unlimited.
        started_at: When the listener first subscribed.
    """

    def __init__(self, max_counted_bytes: int, max_held: int, prefetch_bytes: int | None, started_at: int) -> None:
        self._max_counted_bytes = max_counted_bytes
        self._max_held = max_held
        self._prefetch_bytes = prefetch_bytes
        self._started_at = started_at
        self._timestamps: deque[int] = deque(maxlen=2 * max_held)
        """Those of the latest messages, newest first."""

    def on_message(self, size: int, timestamp: int, now: int) -> bool:
        """Record the next message, and return whether it may be a redelivery although it has no count."""
        self._timestamps.appendleft(timestamp)
        # A timestamp in the future comes from a wrong clock, and does not show that the message is new.
        if size <= self._max_counted_bytes or self._started_at <= timestamp <= now:
            return False
        reach = self._max_held
        if self._prefetch_bytes is not None:
            reach = min(reach, 2 * math.ceil(self._prefetch_bytes / size))
        # Compare with many messages, because the clocks of several senders differ.
        earlier = list(self._timestamps)[reach : 2 * reach]
        return timestamp < min(earlier, default=math.inf)
