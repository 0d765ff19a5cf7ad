"""Print the OpenTelemetry spans of a send, a receive, the processing and the commit.

Requires `pip install opentelemetry-sdk`.

Usage: python examples/tracing.py [amqp://host]
"""

from __future__ import annotations

import sys
import uuid

import jmsish

try:
    from opentelemetry.sdk.metrics import MeterProvider
    from opentelemetry.sdk.metrics.export import InMemoryMetricReader
    from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
except ImportError:
    sys.exit("This example needs OpenTelemetry's SDK: pip install opentelemetry-sdk")

from jmsish import otel


def demonstrate(url: str, spans: InMemorySpanExporter) -> None:
    suffix = uuid.uuid4().hex[:8]
    with jmsish.connect(url) as connection, connection.create_session(transacted=True) as session:
        orders, invoices = session.create_queue(f"orders-{suffix}"), session.create_queue(f"invoices-{suffix}")
        session.create_producer(orders).send("a lamp")
        session.commit()
        message = session.create_consumer(orders).receive(timeout=10)
        assert message is not None, "no order arrived"
        with otel.process(message):  # spans in this block are children of the process span
            session.create_producer(invoices).send(f"invoice for {message.body}")
        session.commit()
    show(spans.get_finished_spans())


def show(spans: tuple[ReadableSpan, ...]) -> None:
    """Print each span with its parent and links."""
    names = {span.context.span_id: span.name for span in spans if span.context is not None}
    for span in spans:
        parent = f", in {names[span.parent.span_id]!r}" if span.parent is not None else ""
        links = "".join(f", linked to {names[link.context.span_id]!r}" for link in span.links)
        print(f"  {span.kind.name.lower():9} {span.name}{parent}{links}")
    assert sum(bool(span.links) for span in spans) == 2, "receive and process are linked to the send"


def main() -> None:
    spans = InMemorySpanExporter()  # in production, export to your collector
    tracers = TracerProvider()
    tracers.add_span_processor(SimpleSpanProcessor(spans))
    meters = MeterProvider([InMemoryMetricReader()])
    otel.instrument(tracer_provider=tracers, meter_provider=meters)
    if len(sys.argv) > 1:
        demonstrate(sys.argv[1], spans)
    else:
        with jmsish.EmbeddedBroker() as broker:
            demonstrate(broker.url, spans)


if __name__ == "__main__":
    main()
