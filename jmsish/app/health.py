"""The status that a worker reports, and the counters behind it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from jmsish._api.dead_letters import error_type
from jmsish.app.job import Job
from jmsish.app.routing import Listener
from jmsish.destination import Destination

DURATION_BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, float("inf"))
"""The upper bounds, in seconds, of the histogram of handler durations."""

MAX_ERROR_NAMES = 20
OTHER_ERRORS = "other"
"""Stands for every exception class after a listener's first ``MAX_ERROR_NAMES``, since each is a metric's label."""


@dataclass(frozen=True)
class ListenerHealth:
    """A snapshot of one listener. The counters mean the same as those of :class:`~jmsish.WorkerHealth`."""

    name: str
    """The handler's name."""
    destination: Destination
    """The destination that it listens on."""
    processed: int
    failures: int
    retried: int
    dead_lettered: int
    paused: int
    errors: Mapping[str, int]
    """The failed attempts, by the name of the exception's class. After 20 names, the rest count as ``other``."""
    in_flight: int
    """Number of messages that have been received and not yet committed. Prefetched ones are not included."""
    held: tuple[str, ...]
    """The IDs of those messages."""
    oldest_running: float
    """Seconds for which the oldest running handler has run, or 0."""
    problem: str | None
    """The reason why the listener cannot make progress, or None."""
    duration_sum: float
    """Total seconds spent in the handler and its middleware."""
    duration_counts: tuple[int, ...]
    """Number of handler calls in each bucket of a histogram, whose bounds run from 5 ms to infinity."""
    skipped: int = 0


class _Listeners(tuple[ListenerHealth, ...]):
    """Keeps ``dataclasses.asdict(health)`` plain JSON. That function rebuilds this tuple from a dict for each item."""

    def __new__(cls, items: Iterable[Any] = ()) -> _Listeners:
        converted: list[Any] = list(items)
        for each in converted:
            if type(each) is dict:
                each["destination"] = str(each["destination"])
        return super().__new__(cls, converted)


@dataclass(frozen=True)
class WorkerHealth:
    """A snapshot of a worker's state. It is truthy if the worker is healthy. Counts start at zero on each start."""

    healthy: bool
    """Whether the worker is connected and every listener can make progress."""
    connected: bool
    """Whether the worker has a working connection."""
    transactional: bool
    """Whether sends commit together with the receive. False before connecting and on brokers without transactions."""
    processed: int
    """Number of messages that were handled and committed, including the ``skipped`` ones."""
    failures: int
    """Number of failed attempts."""
    dead_lettered: int
    """Number of messages moved to a dead-letter destination."""
    problem: str | None
    """The reason why the worker is unhealthy, or None."""
    alive: bool = True
    """False if an error has stopped the worker, or while a handler or its commit is overdue: see ``time_limit``."""
    retried: int = 0
    """Number of failed attempts that were followed by a retry."""
    paused: int = 0
    """Number of times that a message began to wait for a dependency or a target."""
    listeners: tuple[ListenerHealth, ...] = field(default=(), repr=False, compare=False)
    """The state of each listener."""
    skipped: int = 0
    """Number of repeats that the inbox recognised, and that were committed without a call of the handler."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "listeners", _Listeners(self.listeners))

    def __bool__(self) -> bool:
        return self.healthy


class Counters:
    """The counts of one listener in one unit."""

    __slots__ = (
        "dead_lettered", "duration_counts", "duration_sum", "errors", "paused", "processed", "retried", "skipped"
    )  # fmt: skip

    def __init__(self) -> None:
        self.processed = self.retried = self.dead_lettered = self.paused = self.skipped = 0
        self.errors: Counter[str] = Counter()
        self.duration_sum = 0.0
        self.duration_counts = [0] * len(DURATION_BOUNDS)

    def count_failure(self, listener: Listener, error: Exception) -> None:
        name, known = error_type(error), listener.error_names
        if len(known) < MAX_ERROR_NAMES:
            known.add(name)
        self.errors[name if name in known else OTHER_ERRORS] += 1


class UnitState(NamedTuple):
    """A snapshot of one unit of concurrency."""

    counters: Mapping[Listener, Counters]
    jobs: Sequence[Job]
    running: Job | None
    running_for: float
    problem: str | None
    is_overdue: bool


def summarize(listener: Listener, units: Sequence[UnitState]) -> ListenerHealth:
    """Add up the state of a listener over the units that run it."""
    counters = [unit.counters[listener] for unit in units]
    jobs = [job for unit in units for job in unit.jobs if job.listener is listener]
    errors: Counter[str] = Counter()
    for each in counters:
        errors.update(dict(each.errors))  # copy first, because the unit may be adding a name
    return ListenerHealth(
        name=listener.name,
        destination=listener.settings.source.destination,
        processed=sum(each.processed for each in counters),
        failures=sum(errors.values()),
        retried=sum(each.retried for each in counters),
        dead_lettered=sum(each.dead_lettered for each in counters),
        paused=sum(each.paused for each in counters),
        errors=dict(errors),
        in_flight=len(jobs),
        held=tuple(job.message.jms_message_id or "(no ID)" for job in jobs),
        oldest_running=max((s.running_for for s in units if s.running and s.running.listener is listener), default=0.0),
        problem=next(filter(None, (unit.problem for unit in units)), None),
        duration_sum=sum(each.duration_sum for each in counters),
        duration_counts=tuple(map(sum, zip(*(each.duration_counts for each in counters), strict=True))),
        skipped=sum(each.skipped for each in counters),
    )
