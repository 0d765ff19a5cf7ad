"""Renders the Prometheus text format with prometheus-client, from a snapshot taken for each scrape."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, Metric
from prometheus_client.registry import Collector

from jmsish.monitoring.labels import printable
from jmsish.monitoring.registry import collect_registry
from jmsish.monitoring.worker_metrics import worker_metrics
lazy from jmsish.app.health import WorkerHealth
lazy from jmsish.embedded import EmbeddedBroker

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


def render(workers: Sequence[WorkerHealth], broker: EmbeddedBroker | None) -> bytes:
    """Return the metrics of the workers and the broker."""
    parts = []
    if workers:
        parts.append(generate_latest(_Snapshot(map(_with_printable_labels, worker_metrics(workers)))))
    if broker is not None:
        from jmsish.monitoring.broker_metrics import broker_metrics

        parts.append(generate_latest(_Snapshot(broker_metrics(broker))))
    return b"".join(parts)


def render_registry() -> bytes:
    """Return the metrics in prometheus-client's default registry."""
    return generate_latest(_Snapshot(collect_registry()))


def render_processes(registries: Mapping[int, Sequence[Metric]], restarts: int) -> bytes:
    """Label each process's metrics with its number. Only their author knows whether they can be added up."""
    merged: dict[str, Metric] = {}
    for number, registry in registries.items():
        for metric in registry:
            family = merged.setdefault(metric.name, Metric(metric.name, metric.documentation, metric.type))
            family.samples += [
                sample._replace(labels={**sample.labels, "jmsish_process": str(number)}) for sample in metric.samples
            ]
    counter = CounterMetricFamily("jmsish_worker_restarts", "Times that a process had to be replaced.", restarts)
    return generate_latest(_Snapshot([*merged.values(), counter]))


def _with_printable_labels(metric: Metric) -> Metric:
    metric.samples = [
        sample._replace(labels={name: printable(value) for name, value in sample.labels.items()})
        for sample in metric.samples
    ]
    return metric


class _Snapshot(Collector):
    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterable[Metric]:
        return self._metrics
