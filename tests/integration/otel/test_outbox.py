"""The trace context and baggage of messages that pass through the outbox."""

from contextlib import closing, contextmanager

import pytest
from opentelemetry import baggage, context, trace

from jmsish import otel
from jmsish.contrib import decode_row, rows
from tests.support.app import take
from tests.support.outbox.projects import SQLAlchemyProject
from tests.support.scenarios.outbox.inbox_scenarios import create_billing, publish, run_until


@pytest.fixture
def project(tmp_path):
    with closing(SQLAlchemyProject(f"sqlite:///{tmp_path}/shop.db")) as project:
        yield project
    otel.uninstrument()


@contextmanager
def request(recorder):
    token = context.attach(baggage.set_baggage("tenant", "acme"))
    with recorder.tracers.get_tracer("shop").start_as_current_span("POST /orders") as span:
        yield span.get_span_context()
    context.detach(token)


def origin_of(message):
    sent = otel.context_of(message)
    return trace.get_current_span(sent).get_span_context().trace_id, baggage.get_baggage("tenant", sent)


@pytest.mark.parametrize("inject", ["annotations", "properties"])
@pytest.mark.parametrize("relay_tracing", [None, False], ids=["instrumented relay", "plain relay"])
def test_message_carries_the_context_of_its_send(project, broker, recorder, inject, relay_tracing):
    otel.instrument(tracer_provider=recorder.tracers, inject=inject)
    bodies = ["text", b"bytes", None]
    with request(recorder) as span:
        project.send("orders", *bodies, properties={"region": "eu"})
    stored = list(map(decode_row, project.stored_rows()))
    with project.relay(broker.url, tracing=relay_tracing):
        received = take(broker.url, "orders", 3)
    for messages in (stored, received):
        assert list(map(origin_of, messages)) == [(span.trace_id, "acme")] * 3
        assert [(message.body, message.properties["region"]) for message in messages] == [(b, "eu") for b in bodies]
        assert {"traceparent" in message.properties for message in messages} == {inject == "properties"}


def test_relays_span_is_a_child_of_the_applications(project, broker, recorder):
    otel.instrument(tracer_provider=recorder.tracers)
    with request(recorder) as span:
        project.send("orders", "traced")
    project.send("audit", "without a span")
    with project.relay(broker.url):
        take(broker.url, "audit")
    assert recorder.span("send orders").parent.span_id == span.span_id
    assert recorder.span("send audit").parent is None


def test_handlers_send_under_the_inbox_continues_its_span(project, broker, recorder):
    otel.instrument(tracer_provider=recorder.tracers)
    with request(recorder):
        publish(broker, "orders", "a")
    run_until(create_billing(project, broker), 1)
    (invoice,) = map(decode_row, project.stored_rows())
    assert origin_of(invoice) == (recorder.span("process orders").context.trace_id, "acme")


def test_nothing_is_stored_without_instrumentation(project, recorder):
    with request(recorder):
        project.send("orders", "a")
    assert b"acme" not in project.stored_rows()[0].message


@pytest.mark.parametrize("inject", ["annotations", "properties"])
def test_rows_of_different_traces_share_the_fast_path(project, broker, recorder, monkeypatch, inject):
    otel.instrument(tracer_provider=recorder.tracers, inject=inject)
    for _ in range(3):
        with request(recorder):
            project.send("orders", "a")
    rows._read_cached_head.cache_clear()
    monkeypatch.setattr(rows, "message_from", None)
    with project.relay(broker.url, tracing=False):
        assert len(set(map(origin_of, take(broker.url, "orders", 3)))) == 3
    assert rows._read_cached_head.cache_info().misses == 1
