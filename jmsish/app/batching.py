"""Chooses how many messages a unit commits together, and how many it prefetches. The first row that applies decides:

    Situation                                                      Prefetch
    before the first message, and in isolation                     0
    the listener has a prefetch                                    that
    ungrouped single messages that another unit could take         0, and the commit asks for the next message
    otherwise                                                      the batch or list size, within the broker's limit

On Artemis, a busy unit with groups may read further ahead: see ``read_ahead``.

``History.max_held`` caps the result. Only a group's returned messages are fetched beyond that cap: see ``returns``.
"""

from __future__ import annotations

from dataclasses import replace

from jmsish.app.history import UNLIMITED, History
from jmsish.app.listener_state import ListenerState
from jmsish.app.routing import Flow

MAX_AUTOMATIC_BATCH = 128
_MIN_UNGROUPED_REDELIVERIES = 4  # so that one paused message does not stop the listener
_WAITING_PER_UNIT = 4
_MIN_WAITING = 32

# An automatic batch may take twice as long to fill as the last commit took, within these limits. A batch therefore
# grows only while committing is a large part of the cost.
_MIN_FILL_SECONDS = 0.01
_MAX_FILL_SECONDS = 0.2


class BatchSizer:
    """The batch size and the prefetch of one unit. Each ``on_`` method returns the prefetch to use from then on.

    Args:
        flow: The listener's settings.
        state: The listener's state, which limits the size after a blocked or refused batch.
        transacted: Whether the session is transacted.
        max_prefetch: The broker's limit on a prefetch that the application has not set, or None.
        shares_commits: Whether the unit hands each message over to a shared commit, instead of committing a batch.
    """

    def __init__(
        self, flow: Flow, state: ListenerState, transacted: bool, max_prefetch: int | None, shares_commits: bool = False
    ) -> None:
        if shares_commits or flow.batch_size == "shared":
            flow = replace(flow, batch_size=1 if shares_commits else "auto")
        transacted &= not shares_commits  # such a unit has no transaction and no consumer of its own
        self._flow = flow
        self._state = state
        self._max_prefetch = max_prefetch
        self.is_automatic = flow.batch_size == "auto"
        # Without a transaction, a fixed batch would only delay acknowledgements and risk more duplicates.
        self._full_size = flow.batch_size if transacted and isinstance(flow.batch_size, int) else 1
        self.size = self._full_size
        self.fill_seconds = _MIN_FILL_SECONDS if self.is_automatic else float("inf")
        self.yields_to_others = transacted and flow.concurrency > 1 and flow.prefetch is None and max_prefetch != 0
        """Whether the unit should avoid reading ahead, because an idle unit could not get those messages."""
        # Whether the last message had a group. Reading such messages ahead is harmless, because the broker would give
        # them to no other consumer anyway.
        self._is_grouped = False
        self._max_held = UNLIMITED
        self._limit = MAX_AUTOMATIC_BATCH
        self._count = 0
        self._has_trouble = False
        self._started_at = 0.0

    @property
    def prefetch(self) -> int:
        flow = self._flow
        size = flow.list_size or (self.size if isinstance(flow.batch_size, str) else flow.batch_size)
        if flow.prefetch is not None:
            wanted = flow.prefetch
        elif size == 1 and self.yields_to_others and not self._is_grouped:
            wanted = 0
        else:
            wanted = size if self._max_prefetch is None else min(size, self._max_prefetch)
        if self._max_held == UNLIMITED:
            return wanted
        # Each unit gets an equal part of ``max_held``, and the message in hand counts toward that part.
        return min(wanted, max(self._max_held // flow.concurrency - 1, 0))

    @property
    def has_redeliveries(self) -> bool:
        return self._max_held != UNLIMITED

    def begin(self, now: float) -> None:
        """Apply the listener's present limit to the batch that is about to start."""
        self._count = 0
        self._has_trouble = False
        self._started_at = now
        if self.is_automatic:
            self._limit = self._state.limit_batch(MAX_AUTOMATIC_BATCH, now)
            self.size = min(self.size, self._limit)
        elif self._full_size > 1:
            self.size = self._state.limit_batch(self._full_size, now)

    def on_message(self, max_held: int, prefetch: int) -> int:
        """Count a message of the batch. ``max_held`` is from its history, and ``prefetch`` is the present prefetch."""
        self._count += 1
        if prefetch and max_held == self._max_held:  # nothing has changed, so skip the computation
            return prefetch
        self._max_held = max_held
        return self.prefetch

    def is_full(self, now: float) -> bool:
        return self._count >= self.size or now - self._started_at > self.fill_seconds

    def on_commit(self, filled_at: float, now: float, has_backlog: bool, is_grouped: bool) -> int:
        """Adapt to a batch that has been concluded. ``filled_at`` is when its last message was handled."""
        self._is_grouped = is_grouped
        if self.is_automatic and not self._has_trouble:
            self.adapt(self._count, filled_at - self._started_at, now - filled_at, has_backlog)
        return self.prefetch

    def on_trouble(self, prefetch: int) -> int:
        """Fall back to single messages, learn nothing from this batch, and do not raise the present prefetch."""
        if self.is_automatic:
            self.size = 1
            self._has_trouble = True
        return min(self.prefetch, prefetch)

    def adapt(self, count: int, fill_seconds: float, commit_seconds: float, has_backlog: bool) -> None:
        """Adapt to a batch of ``count`` messages that was committed without trouble."""
        self.fill_seconds = min(max(2 * commit_seconds, _MIN_FILL_SECONDS), _MAX_FILL_SECONDS)
        # How many messages fit into that time, at the speed of this batch.
        fitting = int(self.fill_seconds * count / max(fill_seconds, 1e-6))
        if has_backlog or (count >= self.size and not self.yields_to_others):
            wanted = 2 * self.size
        else:
            wanted = count if self.yields_to_others else self.size  # without a backlog, leave messages to idle units
        self.size = max(min(wanted, fitting, self._limit), 1)


def count_extra_waiting(flow: Flow) -> int:
    """Return how many messages may wait in a distributor for their group, besides the prefetch."""
    return max(_WAITING_PER_UNIT * flow.concurrency, _MIN_WAITING) if flow.prefetch is None else 0


def limit_held_redeliveries(latest: History, is_grouped: bool) -> int:
    """Return how many redeliveries a distributor may hold, given the history of the latest."""
    # After a grouped message, the next probably has the same group. It could not run yet, but the next loss would count
    # against it.
    minimum = 1 if is_grouped else _MIN_UNGROUPED_REDELIVERIES
    return minimum if latest.is_suspect else max(latest.max_held, minimum)
