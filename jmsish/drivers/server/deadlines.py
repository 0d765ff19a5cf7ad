"""Dues: when the connections of a broker want to be called for their own timers, the earliest first.

Activity moves deadlines back all the time. So a later one is not noted: the earlier comes up, its connection is asked
again, and says the later one then.
"""

from __future__ import annotations

import heapq
from itertools import count

from jmsish.drivers.server.scheduler import NEVER, ConnectionEntry


class DeadlineHeap:
    """Of lanes, by time.monotonic; each has at most one that counts, in ``lane.due``."""

    __slots__ = ("_stale", "_heap", "_sequence")

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, ConnectionEntry]] = []
        self._stale = 0
        self._sequence = count()

    @property
    def earliest(self) -> float:
        """When the next is due."""
        return self._heap[0][0] if self._heap else NEVER

    def schedule(self, entry: ConnectionEntry, due: float) -> None:
        """It wants to be called then, unless it is called earlier anyway."""
        if due < entry.due:
            entry.due = due
            heapq.heappush(self._heap, (due, next(self._sequence), entry))

    def pop_due(self, now: float) -> ConnectionEntry | None:
        """One that is due; it is to be asked for its next time."""
        while self._heap and self._heap[0][0] <= now:
            due, _, entry = heapq.heappop(self._heap)
            if not entry.removed and entry.due == due:
                entry.due = NEVER
                return entry
        return None

    def forget(self, entry: ConnectionEntry) -> None:
        """It is gone."""
        self._stale += entry.due != NEVER

    def compact(self, entry_count: int) -> None:
        """Those that have gone are not kept until they would have been due: not beyond an eighth of so many."""
        if self._stale > entry_count // 8 + 64:
            self._stale = 0
            self._heap = [item for item in self._heap if not item[2].removed and item[2].due == item[0]]
            heapq.heapify(self._heap)
