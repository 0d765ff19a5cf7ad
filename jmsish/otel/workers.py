"""Reports the counts in ``worker.health`` as OpenTelemetry metrics. They are read when metrics are collected."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Protocol

from opentelemetry.metrics import CallbackOptions, Meter, Observation

from jmsish.app.health import OTHER_ERRORS, ListenerHealth, WorkerHealth

_COUNTERS = {
    "processed": ("jmsish.worker.processed.messages", "{message}", "Messages handled and committed."),
    "skipped": ("jmsish.worker.skipped.messages", "{message}", "Repeats that the inbox skipped."),
    "retried": ("jmsish.worker.retried.messages", "{message}", "Failed attempts that were followed by a retry."),
    "dead_lettered": ("jmsish.worker.dead_lettered.messages", "{message}", "Messages dead-lettered."),
    "paused": ("jmsish.worker.paused.messages", "{message}", "Times that a message began to wait for a dependency."),
}

_Attributes = tuple[tuple[str, str], ...]
_Combine = Callable[[list[Any]], float]


class ObservedWorker(Protocol):
    """A threaded or asyncio worker."""

    @property
    def health(self) -> WorkerHealth: ...


class WorkerInstruments:
    """The instruments of one meter provider, and the workers that they observe."""

    def __init__(self) -> None:
        self._workers: dict[int, weakref.ref[ObservedWorker]] = {}

    def register(self, meter: Meter) -> None:
        for field, (name, unit, description) in _COUNTERS.items():
            meter.create_observable_counter(name, [partial(self._observe, field, sum)], unit, description)
        meter.create_observable_counter(
            "jmsish.worker.failed.attempts", [self._observe_failures], "{attempt}", "Failed attempts."
        )
        meter.create_observable_up_down_counter(
            "jmsish.worker.in_flight.messages",
            [partial(self._observe, "in_flight", sum)],
            "{message}",
            "Messages received and not yet committed.",
        )
        meter.create_observable_gauge(
            "jmsish.worker.oldest_handler.age",
            [partial(self._observe, "oldest_running", max)],
            "s",
            "Time that the oldest running handler has run.",
        )

    def add(self, worker: ObservedWorker) -> None:
        """Observe a worker for as long as it exists. Adding it again has no effect."""
        key = id(worker)
        self._workers[key] = weakref.ref(worker, lambda _: self._workers.pop(key, None))

    def _listeners(self) -> Iterator[tuple[_Attributes, ListenerHealth]]:
        for reference in list(self._workers.values()):
            worker = reference()
            for listener in () if worker is None else worker.health.listeners:
                name = listener.destination.name
                yield (("jmsish.listener", listener.name), ("messaging.destination.name", name)), listener

    def _observe(self, field: str, combine: _Combine, options: CallbackOptions) -> list[Observation]:
        return _merge(((attributes, getattr(listener, field)) for attributes, listener in self._listeners()), combine)

    def _observe_failures(self, options: CallbackOptions) -> list[Observation]:
        counts = (
            ((*attributes, ("error.type", error)), count)
            for attributes, listener in self._listeners()
            for error, count in (listener.errors or {OTHER_ERRORS: 0}).items()
        )
        return _merge(counts, sum)


def _merge(values: Iterable[tuple[_Attributes, float]], combine: _Combine) -> list[Observation]:
    """Combine the values that have the same attributes, since each set of attributes may be observed only once."""
    groups: dict[_Attributes, list[float]] = {}
    for attributes, value in values:
        groups.setdefault(attributes, []).append(value)
    return [Observation(combine(group), dict(attributes)) for attributes, group in groups.items()]
