"""Chooses how many messages a worker commits together, and how many it prefetches."""

from __future__ import annotations

from jmsish.app.routing import Flow

MAX_AUTOMATIC_BATCH = 128

# An automatic batch may take twice as long to fill as the last one took to commit, within these limits. It therefore
# grows only while committing is a large part of the cost.
_MIN_FILL_SECONDS, _MAX_FILL_SECONDS = 0.01, 0.2


class BatchSizer:
    """The batch limits of one consumer. They change only with ``batch_size="auto"``.

    Args:
        flow: The listener's settings.
        transacted: Whether the session is transacted.
        max_prefetch: The broker's limit on a prefetch that the application has not set, or None.
    """

    def __init__(self, flow: Flow, transacted: bool, max_prefetch: int | None) -> None:
        self._flow = flow
        self._max_prefetch = max_prefetch
        self.is_automatic = flow.batch_size == "auto"
        # Without a transaction, a fixed batch would only delay acknowledgements and risk more duplicates.
        self.size = flow.batch_size if transacted and isinstance(flow.batch_size, int) else 1
        self.fill_seconds = _MIN_FILL_SECONDS if self.is_automatic else float("inf")

    @property
    def prefetch(self) -> int:
        flow = self._flow
        if flow.prefetch is not None:
            return flow.prefetch
        prefetch = self.size if flow.batch_size == "auto" else flow.batch_size
        return prefetch if self._max_prefetch is None else min(prefetch, self._max_prefetch)

    def adapt(self, count: int, fill_seconds: float, commit_seconds: float, has_backlog: bool) -> None:
        """Adapt to a batch of ``count`` messages that was committed without trouble."""
        self.fill_seconds = min(max(2 * commit_seconds, _MIN_FILL_SECONDS), _MAX_FILL_SECONDS)
        fitting = int(self.fill_seconds * count / max(fill_seconds, 1e-6))
        wanted = 2 * self.size if has_backlog or count >= self.size else self.size
        self.size = max(min(wanted, fitting, MAX_AUTOMATIC_BATCH), 1)

    def reset(self) -> None:
        """Fall back to single messages after trouble."""
        if self.is_automatic:
            self.size = 1
