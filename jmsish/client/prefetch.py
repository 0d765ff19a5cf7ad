"""Converts the `prefetch_bytes` option into a message count."""

from __future__ import annotations

import sys

INITIAL_SIZE_ESTIMATE = 1 << 20
"""The message size, in bytes, that is assumed until messages arrive."""


class ByteBudget:
    """Estimates how many messages fit into a consumer's `prefetch_bytes`, and keeps the result in `max_messages`.

    AMQP credit counts messages, and brokers do not reliably honour its withdrawal. The estimated message size therefore
    starts high, rises immediately after a large message and decays gradually. The budget can still be exceeded, because
    credit granted while messages were small can be used for large ones.
    """

    def __init__(self, max_bytes: int | None, prefetch: int) -> None:
        self._max_bytes = sys.maxsize if max_bytes is None else max_bytes
        self._prefetch = max(prefetch, 1)
        self._size_estimate = 0
        self.max_messages = 0
        self.threshold = 0
        """The caller passes only messages larger than this many bytes to `record`, which keeps small messages cheap."""
        self.record(INITIAL_SIZE_ESTIMATE)

    @property
    def is_limiting(self) -> bool:
        """Whether the budget allows fewer messages than the prefetch count does."""
        return self.max_messages < self._prefetch

    def set_prefetch(self, prefetch: int) -> None:
        self._prefetch = max(prefetch, 1)
        self._update_threshold()

    def record(self, size: int) -> None:
        """Update the estimate with the size, in bytes, of a message that arrived."""
        self._size_estimate = max(size, self._size_estimate * 3 // 4, 1)
        self.max_messages = max(self._max_bytes // self._size_estimate, 1)
        self._update_threshold()

    def _update_threshold(self) -> None:
        self.threshold = -1 if self.is_limiting else self._max_bytes // self._prefetch
