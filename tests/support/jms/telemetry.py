"""Record spans and metrics in memory."""

from __future__ import annotations

from typing import Any

from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from jmsish import otel


class Recorder:
    """A Telemetry instance and the spans and metrics that it has exported."""

    def __init__(self) -> None:
        self._spans = InMemorySpanExporter()
        self.tracers = TracerProvider()
        self.tracers.add_span_processor(SimpleSpanProcessor(self._spans))
        self._reader = InMemoryMetricReader()
        self.meters = MeterProvider([self._reader])
        self.telemetry = otel.Telemetry(tracer_provider=self.tracers, meter_provider=self.meters)

    def spans(self, name: str = "") -> list[ReadableSpan]:
        """Return the finished spans, optionally filtered by name."""
        return [span for span in self._spans.get_finished_spans() if not name or span.name == name]

    def span(self, name: str) -> ReadableSpan:
        (span,) = self.spans(name)
        return span

    def points(self, metric: str) -> list[Any]:
        """Return the data points of a metric."""
        data = self._reader.get_metrics_data()
        return [
            point
            for resource in (data.resource_metrics if data else ())
            for scope in resource.scope_metrics
            for candidate in scope.metrics
            if candidate.name == metric
            for point in candidate.data.data_points
        ]

    def total(self, metric: str, **attributes: Any) -> int:
        """Sum a counter over the points with these attributes. Write dots in their names as `__`."""
        expected = {name.replace("__", "."): value for name, value in attributes.items()}
        return sum(p.value for p in self.points(metric) if expected.items() <= dict(p.attributes).items())
