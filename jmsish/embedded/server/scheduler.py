"""Per-connection state for sharing the broker's time fairly.

One read returns up to 256 KiB. That is 1 ms of work if it holds bulk messages, but 100 ms if it holds attaches or
tiny transfers. Socket input is therefore processed in short time slices, with other connections served in between.
The size of a slice follows from the connection's measured CPU time per byte.

Input that waits for a later slice is the connection's *backlog*. A socket is not read while it has one. TCP then slows
a peer that sends too fast or ignores its responses, and the backlog never exceeds one read.
"""

from __future__ import annotations

import heapq
import sys
import time
from collections import deque
from collections.abc import Callable
from itertools import count

from jmsish.drivers.interfaces import ServerConnection
from jmsish.drivers.transports.base import LOW_WATER, Outlet


class RoundRobin:
    """Runs one queued action per iteration of the I/O thread. Used only by that thread.

    Decoding one read of tiny WebSocket frames can take a second. Connections decode a few frames at a time and queue
    here for the next batch, so an iteration decodes one batch however many connections have a backlog.
    """

    __slots__ = ("_post", "_waiting")

    def __init__(self, post: Callable[[Callable[[], None]], None]) -> None:
        self._post = post
        self._waiting: deque[Callable[[], None]] = deque()

    def schedule(self, action: Callable[[], None]) -> None:
        self._waiting.append(action)
        if len(self._waiting) == 1:
            self._post(self._next)

    def _next(self) -> None:
        action = self._waiting[0]
        try:
            action()
        finally:
            self._waiting.popleft()  # only now, so that an action that reschedules itself posts no second run
            if self._waiting:
                self._post(self._next)


# Windows counts thread CPU time in steps of 16 ms, which is too coarse to measure a slice.
thread_time = time.perf_counter if sys.platform == "win32" else time.thread_time

NEVER = float("inf")

NON_BLOCKING = (False,)
"""Arguments for ``taken.extend(map(lock.acquire, NON_BLOCKING))``.

This tries the lock and records the result in one C call. With a plain assignment, ``KeyboardInterrupt`` could arrive
between the two and leak the lock.
"""

SLICE = 0.0001
"""Seconds per slice while other connections are active. A flooding peer then only doubles or triples their latency."""

UNCONTENDED_SLICE = 0.0003
"""Seconds per slice while no other connection is active.

Slices as short as ``SLICE`` add 5% CPU time to a stream of small messages; these add nothing measurable.
"""

ROUND = 0.004
"""Longest time, in seconds, spent on backlogs before the broker dispatches."""

CONTENTION_WINDOW = 0.1
"""Seconds to keep using the shorter ``SLICE`` after one connection sends input while another has a backlog."""

SMALL_INPUT = 1500
"""Input of up to this many bytes, one Ethernet packet, is not sliced. Measuring its cost would add two system calls."""

MAX_UNSENT = 1 << 18
"""Bytes of unsent output above which a connection's input is no longer processed."""

_MIN_SLICE_BYTES = 128

_INITIAL_COST = 2e-7
"""Assumed CPU seconds per input byte until measured: between the cost of small messages and that of attaches."""

_MIN_COST = 1e-10
"""Lowest estimate of CPU seconds per input byte. It limits the input of one ``SLICE`` to about 1 MB."""


class InputBacklog:
    """A connection's unprocessed input and its estimated processing cost."""

    __slots__ = ("_offset", "cost_per_byte", "chunks", "resume")

    def __init__(self, resume: Callable[[], None]) -> None:
        self.chunks: deque[bytes] = deque()
        """In arrival order. ``b""`` marks end of input."""
        self.cost_per_byte = _INITIAL_COST
        self.resume = resume
        """Called when the backlog is empty, so that the transport reads again."""
        self._offset = 0

    def put(self, data: bytes) -> None:
        self.chunks.append(data)

    def process_slice(self, receive: Callable[[bytes], None], seconds: float = SLICE) -> None:
        """Pass about ``seconds`` worth of input to ``receive``."""
        data = self.chunks[0]
        end = self._offset + max(int(seconds / self.cost_per_byte), _MIN_SLICE_BYTES)
        if end >= len(data):
            self.chunks.popleft()
            part, self._offset = data[self._offset :] if self._offset else data, 0
        else:
            part, self._offset = data[self._offset : end], end
        before = thread_time()
        receive(part)
        if len(part) >= _MIN_SLICE_BYTES:
            self.record_cost(len(part), thread_time() - before)

    def record_cost(self, size: int, seconds: float) -> None:
        """Update the moving average ``cost_per_byte``, given that ``size`` bytes took ``seconds`` to process."""
        self.cost_per_byte = max((self.cost_per_byte + seconds / size) / 2, _MIN_COST)


class ConnectionEntry:
    """The driver's record of one connection."""

    __slots__ = ("connection", "due", "eof_queued", "removed", "outlet", "eof_delivered", "backlog")

    def __init__(self, connection: ServerConnection, outlet: Outlet, backlog: InputBacklog | None) -> None:
        self.connection = connection
        self.outlet = outlet
        self.backlog = backlog  # None for in-process connections, whose input is not sliced
        self.due = NEVER  # next timer deadline, in time.monotonic seconds
        self.eof_queued = False  # end of input has arrived, possibly behind a backlog
        self.eof_delivered = False  # end of input has been passed to the broker
        self.removed = False

    @property
    def is_congested(self) -> bool:
        """Whether too much output is waiting for a peer that is still connected but does not read."""
        return self.outlet.paused and self.connection.unsent > MAX_UNSENT and not self.eof_queued

    @property
    def is_blocked(self) -> bool:
        """Whether the connection's input must wait, either for a broker job or for the peer to read its output."""
        return self.connection.is_busy or (self.outlet.paused and self.is_congested)

    def pause_output(self) -> bool:
        """Pause the outlet (the output buffer) because it is full. Return False if that turns out to be unnecessary.

        Output then stays in the connection, and the broker stops dispatching to it. This bounds the memory used by a
        slow reader. A closed connection is never paused, so its final frames are always delivered.
        """
        if self.connection.closed:
            return False
        outlet = self.outlet
        # The outlet's reader may be emptying it right now. This thread sets `paused` and then reads `consumed`; the
        # reader does the reverse, so an emptied outlet cannot stay paused.
        outlet.paused = True
        if outlet.delivered - outlet.consumed > LOW_WATER:
            return True
        outlet.paused = False
        return False


class BlockedConnections:
    """Tracks connections whose input waits for a long-running broker job."""

    __slots__ = ("entries",)

    def __init__(self) -> None:
        self.entries: dict[ConnectionEntry, None] = {}

    def defer(self, entry: ConnectionEntry) -> bool:
        """Return whether the entry's input must wait, and if so track it for ``take_unblocked``.

        A congested entry is not tracked, because its outlet notifies the driver once the peer has read enough.
        """
        if not entry.is_blocked:
            return False
        if not entry.is_congested:
            self.entries[entry] = None
        return True

    def take_unblocked(self) -> list[ConnectionEntry]:
        """Remove and return the entries that can proceed."""
        unblocked = [entry for entry in self.entries if entry.removed or not entry.connection.is_busy]
        for entry in unblocked:
            del self.entries[entry]
        return [entry for entry in unblocked if not entry.removed]


class DeadlineHeap:
    """Orders connections by their next deadline, in ``time.monotonic`` seconds.

    Traffic postpones deadlines constantly, so a connection's deadline is updated only when it moves earlier. When an
    outdated deadline fires, the connection reports its current one. Heap items that differ from ``entry.due`` are
    ignored.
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
        """Rebuild the heap once stale items exceed about an eighth of ``entry_count``, the live connections."""
        if self._stale > entry_count // 8 + 64:
            self._stale = 0
            self._heap = [item for item in self._heap if not item[2].removed and item[2].due == item[0]]
            heapq.heapify(self._heap)
