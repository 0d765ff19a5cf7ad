"""Turns: how much of what one connection brings is worked off before the others have theirs.

One read brings up to a quarter of a megabyte. Of bulk messages that is a millisecond of work; of attaches, echoes or
tiny transfers it is a hundred. So what comes by a socket is worked off in slices of a fraction of one, and between
two slices of the one who floods, everybody else is heard. How many octets that is shows the work itself: each
connection has its pace, measured in time of this thread's processor, and only where so much comes at once that it
matters.

What is left waits here, and meanwhile nothing more is read from that socket: who sends faster than it is worked off is
slowed by TCP, and costs one read of memory. The same holds for who asks and takes no answer.

Portions: of what one read of a layer holds, each connection has some worked off in a turn of the I/O thread.

A quarter of a megabyte of the smallest frames of WebSocket takes a layer a second. So it gives a few at a time
(`Layer.unread`), and whoever wants the next says so here: one has them in a turn of the thread, however many
connections flood it, and between two turns everybody else is heard.
"""

from __future__ import annotations

import sys
import time
from collections import deque
from collections.abc import Callable

from jmsish.drivers.interfaces import ServerConnection
from jmsish.drivers.transports.base import LOW_WATER, Outlet


class RoundRobin:
    """Of one I/O thread, used by it alone; ``post`` has something called in its next turn."""

    __slots__ = ("_post", "_waiting")

    def __init__(self, post: Callable[[Callable[[], None]], None]) -> None:
        self._post = post
        self._waiting: deque[Callable[[], None]] = deque()

    def schedule(self, action: Callable[[], None]) -> None:
        """Have it called when its turn comes."""
        self._waiting.append(action)
        if len(self._waiting) == 1:
            self._post(self._next)

    def _next(self) -> None:
        action = self._waiting[0]
        try:
            action()
        finally:
            self._waiting.popleft()  # only now: what it asks for itself comes last, and is not posted beside the others
            if self._waiting:
                self._post(self._next)


# Windows counts thread CPU time in steps of 16 ms, which is too coarse to measure a slice.
thread_time = time.perf_counter if sys.platform == "win32" else time.thread_time

NEVER = float("inf")

NON_BLOCKING = (False,)
"""For a lock that is to be taken without waiting, and noted in the same step."""

SLICE = 0.0001
"""Seconds of work on one connection without a look at the others, while others bring something: less than it takes to
serve one of them, so that beside a flood one waits twice to three times as long as beside nobody."""

UNCONTENDED_SLICE = 0.0003
"""The same while nobody else has brought anything lately. (To look after each 0.1 ms costs a stream of small messages
five in a hundred of its processor time, after each 0.3 nothing that can be measured.)"""

ROUND = 0.004
"""Seconds of work on what was left, while nobody else brings anything: a batch for the dispatch behind it."""

CONTENTION_WINDOW = 0.1
"""Seconds for which somebody counts as there who has brought something while there was a rest of others."""

SMALL_INPUT = 512
"""So few octets are worked off at once and not measured: most that is said to be answered, and of attaches eight."""

MAX_UNSENT = 1 << 18
"""With so many octets of output that its peer does not take, a connection's input is not worked off."""

_MIN_SLICE_BYTES = 128
"""A slice has at least so many octets."""

_INITIAL_COST = 2e-7
"""Seconds an octet, until something was measured: between a small message and an attach."""

_MIN_COST = 1e-10
"""Seconds an octet: so a slice has a megabyte at most."""


class InputBacklog:
    """What one connection has brought that is not worked off, and its pace."""

    __slots__ = ("_offset", "cost_per_byte", "chunks", "resume")

    def __init__(self, resume: Callable[[], None]) -> None:
        self.chunks: deque[bytes] = deque()
        """In order; ``b""`` is the end."""
        self.cost_per_byte = _INITIAL_COST
        self.resume = resume
        """Called when there is no rest any more: it may bring more."""
        self._offset = 0

    def put(self, data: bytes) -> None:
        self.chunks.append(data)

    def process_slice(self, receive: Callable[[bytes], None], seconds: float = SLICE) -> None:
        """Have one slice of the rest worked off, of about so many seconds."""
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
        """So many octets took so long: half of the pace is what it was before."""
        self.cost_per_byte = max((self.cost_per_byte + seconds / size) / 2, _MIN_COST)


class ConnectionEntry:
    """One connection as the driver sees it: the broker's end of it, and where its output goes."""

    __slots__ = ("connection", "due", "eof_queued", "removed", "outlet", "eof_delivered", "backlog")

    def __init__(self, connection: ServerConnection, outlet: Outlet, backlog: InputBacklog | None) -> None:
        self.connection = connection
        self.outlet = outlet
        self.backlog = backlog  # None inside the process: what it brings is worked off at once
        self.due = NEVER  # of its own timers, by time.monotonic
        self.eof_queued = False  # the peer has ended it, maybe behind a rest
        self.eof_delivered = False  # and the broker knows
        self.removed = False  # nothing more is done for it

    @property
    def is_congested(self) -> bool:
        """Its peer takes no output, and there are many answers for it: it is asked nothing more until it does."""
        return self.outlet.paused and self.connection.unsent > MAX_UNSENT and not self.eof_queued

    @property
    def is_blocked(self) -> bool:
        """What it brings is not worked off now."""
        return self.connection.is_busy or (self.outlet.paused and self.is_congested)

    def pause_output(self) -> bool:
        """Whether to leave the output in the connection, whose backlog is high, until its reader resumes.

        The broker in turn dispatches no more to a connection that holds much output, so a slow reader costs a bounded
        amount of memory. A connection that is closed adds nothing more: its last words go out in any case.
        """
        if self.connection.closed:
            return False
        outlet = self.outlet
        # Said before looking again: the reader first reads and then looks at the flag, so one of the two sees.
        outlet.paused = True
        if outlet.delivered - outlet.consumed > LOW_WATER:
            return True
        outlet.paused = False
        return False


class BlockedConnections:
    """Lanes whose rest stands behind something that the broker works off in portions, or waits for its peer to read."""

    __slots__ = ("entries",)

    def __init__(self) -> None:
        self.entries: dict[ConnectionEntry, None] = {}

    def defer(self, entry: ConnectionEntry) -> bool:
        """Whether its rest has to wait. A choked one comes again when its output was taken, and is not kept here."""
        if not entry.is_blocked:
            return False
        if not entry.is_congested:
            self.entries[entry] = None
        return True

    def take_unblocked(self) -> list[ConnectionEntry]:
        """Those that do not wait any more."""
        unblocked = [entry for entry in self.entries if entry.removed or not entry.connection.is_busy]
        for entry in unblocked:
            del self.entries[entry]
        return [entry for entry in unblocked if not entry.removed]
