"""Timers, and long jobs that run in batches so that other connections stay responsive.

One event, such as a disposition, a closing connection or an expiry timer, can affect 100,000 messages. Such work is a
*job*. Each call of `Broker.step` spends a few milliseconds on jobs, shared among all of them. While work remains,
`Broker.unfinished` is true, and the driver reads new input before it calls the next step.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from heapq import heapify, heappop, heappush
from itertools import count
from typing import Final, Protocol

BATCH_SIZE: Final = 1000
"""The *budget*: how many messages all jobs together may process in one step, at 1 to 4 µs per message."""

MIN_BATCH: Final = 50
"""Smallest share of the budget, in messages, that a job gets when several are running."""

DEAD_LETTER_COST: Final = 10
"""Dead-lettering re-encodes a message, so it counts as this many messages against a job's budget."""


class Job(Protocol):
    """Work that can be done in batches."""

    def run_batch(self, budget: int) -> int:
        """Process about ``budget`` messages and return the budget actually used. Return 0 when the job is complete."""


class JobScheduler:
    """Runs the jobs of one broker round-robin, within a budget per step."""

    __slots__ = ("_budget", "_jobs", "size")

    def __init__(self, size: int = BATCH_SIZE) -> None:
        self._jobs: deque[Job] = deque()
        self._budget = self.size = size

    def __bool__(self) -> bool:
        return bool(self._jobs)

    def add(self, job: Job) -> None:
        """Queue a job to start in the next step."""
        self._jobs.append(job)

    def start(self, job: Job) -> None:
        """Start a job now, with what is left of this step's budget. Unfinished work continues in later steps."""
        self._jobs.append(job)  # queued first, so that it continues after an exception
        if self._run(job, self._budget):
            self._jobs.remove(job)

    def run_batch(self) -> None:
        """Begin a new step: reset the budget and run the jobs in turn until it is used up or all are complete."""
        self._budget = self.size
        while self._jobs and self._budget > 0:
            job = self._jobs[0]
            if self._run(job, min(max(self._budget // len(self._jobs), MIN_BATCH), self._budget)):
                self._jobs.remove(job)
            else:
                self._jobs.rotate(-1)

    def finish(self) -> None:
        """Run all jobs to completion, for shutdown."""
        while self._jobs:
            self.run_batch()

    def _run(self, job: Job, budget: int) -> bool:
        """Run a job within a budget and return whether it is complete."""
        end = self._budget - budget
        while self._budget > end:
            cost = job.run_batch(self._budget - end)
            if not cost:
                return True
            self._budget -= cost
        return False


_MIN_COMPACT_SIZE = 64
_CLOCK_TOLERANCE = 1.0
"""Seconds by which the clock may go back without affecting timers."""


class TimerTarget(Protocol):
    """An object that timers call back."""

    def on_timer(self, now: float) -> None:
        """Handle a timer. ``now`` is at or after the requested time, unless the clock was set back."""


class CallbackTimer:
    """A timer target that calls a function."""

    __slots__ = ("_callback",)

    def __init__(self, callback: Callable[[], None]) -> None:
        self._callback = callback

    def on_timer(self, now: float) -> None:
        self._callback()


class TimerService(Protocol):
    """A clock and its timers."""

    def now(self) -> float:
        """Return the time in seconds."""

    def call_at(self, due: float, target: TimerTarget) -> None:
        """Call the target at time ``due``."""

    def cancel_timers(self, target: TimerTarget) -> None:
        """Cancel all timers of a target."""


class Timers:
    """Pending timers, in a heap ordered by deadline. A target must tolerate a timer that it no longer needs.

    The heap holds timer numbers instead of targets, so a cancelled target is freed at once, however distant its
    deadline.
    """

    def __init__(self) -> None:
        self.heap: list[tuple[float, int]] = []
        """Only this class changes it. The driver checks it in every round, which is cheaper than a call."""
        self._numbers = count()
        self._targets: dict[int, TimerTarget] = {}
        self._by_target: dict[TimerTarget, set[int]] = {}
        self._last_time, self._last_number = 0.0, 0

    def __len__(self) -> int:
        """Return the heap size, including cancelled timers."""
        return len(self.heap)

    def add(self, due: float, target: TimerTarget) -> None:
        """Call the target at time ``due``."""
        heap = self.heap
        if len(heap) > _MIN_COMPACT_SIZE and len(heap) > 2 * len(self._targets):
            heap[:] = [item for item in heap if item[1] in self._targets]
            heapify(heap)
        number = next(self._numbers)
        self._targets[number] = target
        self._by_target.setdefault(target, set()).add(number)
        heappush(heap, (due, number))

    def cancel(self, target: TimerTarget) -> None:
        """Cancel all timers of a target."""
        for number in self._by_target.pop(target, ()):
            del self._targets[number]

    def follow_clock(self, now: float) -> bool:
        """If the clock was set back since the last call, move the older timers back with it and return True."""
        step, first_new = self._last_time - now, self._last_number
        self._last_time, self._last_number = now, next(self._numbers)
        if step <= _CLOCK_TOLERANCE:
            return False
        self.heap[:] = [(due - step if number < first_new else due, number) for due, number in self.heap]
        heapify(self.heap)
        return True

    def fire_due(self, now: float) -> float | None:
        """Call every target that is due and return the next deadline."""
        heap = self.heap
        while heap and heap[0][0] <= now:
            target = self._take(heappop(heap)[1])
            if target is not None:
                target.on_timer(now)
        while heap and heap[0][1] not in self._targets:
            heappop(heap)
        return heap[0][0] if heap else None

    def _take(self, number: int) -> TimerTarget | None:
        target = self._targets.pop(number, None)
        if target is not None:
            numbers = self._by_target[target]
            numbers.discard(number)
            if not numbers:
                del self._by_target[target]
        return target


class NetworkTimers(Timers):
    """The timers of logins, connectors and other waits of the network.

    Their clock is monotonic. Tests replace only the messages' clock, because no peer gets faster when that one moves.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        super().__init__()
        self.now = clock

    def call_at(self, due: float, target: TimerTarget) -> None:
        self.add(due, target)

    def cancel_timers(self, target: TimerTarget) -> None:
        self.cancel(target)
