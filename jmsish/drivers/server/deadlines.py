"""A heap of connection timer deadlines."""

from __future__ import annotations

import heapq
from itertools import count

from jmsish.drivers.server.scheduler import NEVER, ConnectionEntry


class DeadlineHeap:
    """Orders connections by their next deadline, in ``time.monotonic`` seconds.

    Traffic postpones deadlines constantly, so only earlier ones are recorded. When an outdated deadline fires, the
    connection reports its current one. Heap items that differ from ``entry.due`` are ignored.
    """

    __slots__ = ("_stale", "_heap", "_sequence")

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, ConnectionEntry]] = []
        self._stale = 0
        self._sequence = count()

    @property
    def earliest(self) -> float:
        return self._heap[0][0] if self._heap else NEVER

    def schedule(self, entry: ConnectionEntry, due: float) -> None:
        """Record a deadline unless the connection has an earlier one."""
        if due < entry.due:
            entry.due = due
            heapq.heappush(self._heap, (due, next(self._sequence), entry))

    def pop_due(self, now: float) -> ConnectionEntry | None:
        """Return a connection that is due, or None. The caller must schedule its next deadline."""
        while self._heap and self._heap[0][0] <= now:
            due, _, entry = heapq.heappop(self._heap)
            if not entry.removed and entry.due == due:
                entry.due = NEVER
                return entry
        return None

    def forget(self, entry: ConnectionEntry) -> None:
        """Count a removed connection's heap item as stale."""
        self._stale += entry.due != NEVER

    def compact(self, entry_count: int) -> None:
        """Rebuild the heap once stale items exceed about an eighth of the live connections."""
        if self._stale > entry_count // 8 + 64:
            self._stale = 0
            self._heap = [item for item in self._heap if not item[2].removed and item[2].due == item[0]]
            heapq.heapify(self._heap)
