"""Bound the memory that messages occupy.

Adding up the sizes of all queues for every message would be slow. Instead, each *measurement* of the queues grants a
number of bytes, the *headroom*. Arriving messages use it up, and only then are the queues measured again.
"""

from __future__ import annotations

from sys import maxsize
from typing import Final

MESSAGE_OVERHEAD: Final = 200
"""Bytes charged per message on top of its encoded size.

The real overhead ranges from 50 bytes for a plain message to 400 for one with an expiry or a group.
"""
DEFAULT_SHARE: Final = 3
"""By default messages get a third of the available memory. Receiving a message briefly needs twice its size."""
_MEASUREMENTS: Final = 16
"""One measurement grants at most the limit divided by this number.

The store's cache of message bodies is trimmed at each measurement, so it shrinks before the budget is full.
"""


class MemoryBudget:
    """The memory limit for messages and their current usage, in bytes.

    ``configured`` is ``limits.max_memory``. If it is None, the limit is a share of ``available``, the memory that the
    process may use. For both, 0 means unlimited.
    """

    __slots__ = ("headroom", "held", "limit", "process_limit", "queued")

    def __init__(self, configured: int | None, available: int) -> None:
        default = available // DEFAULT_SHARE or maxsize
        self.limit = default if configured is None else configured or maxsize
        self.process_limit = max(self.limit, default)
        """The limit on messages plus the in-memory index of a store.

        It is at least the default limit, so that a small configured ``limit`` does not restrict the index.
        """
        self.queued = 0
        """Bytes of messages that exist only in memory, at the last measurement."""
        self.held = 0
        """Bytes of messages in open transactions or waiting at frozen exchanges."""
        self.headroom = 0
        """Bytes that may still arrive before the next measurement. Incoming links subtract each message from it."""

    def admit(self, size: int, queued: int, store_overhead: int, *, stored: bool) -> bool:
        """Record a measurement, grant new headroom and return whether a message of ``size`` bytes fits.

        ``queued`` is the bytes of queued messages that exist only in memory, and ``store_overhead`` the memory that the
        store cannot free. ``stored`` means that the message will be written to disk. It then need only fit
        ``process_limit``, because its body can be dropped from memory later.
        """
        self.queued = queued
        used = queued + self.held + size + MESSAGE_OVERHEAD
        free_in_process = self.process_limit - used - store_overhead
        self.headroom = min(self.limit - used, free_in_process, self.limit // _MEASUREMENTS)
        return (free_in_process if stored else self.headroom) >= 0
