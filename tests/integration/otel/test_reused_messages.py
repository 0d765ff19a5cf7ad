"""A message that is sent again with ``inject="properties"`` carries the context of its latest send."""

from types import SimpleNamespace

import pytest
from opentelemetry import baggage, context, trace

import jmsish
from jmsish import otel


@pytest.fixture
def session(broker, recorder):
    telemetry = otel.Telemetry(tracer_provider=recorder.tracers, inject="properties")
    with jmsish.connect(broker.url, tracing=telemetry) as connection:
        yield connection.create_session()


@pytest.mark.parametrize("own", [{}, {"baggage": "set=by-hand"}])
@pytest.mark.parametrize("options", [{}, {"type": "order"}, {"stream": [b"a"]}])
def test_second_send_has_no_old_baggage(broker, session, own, options):
    message = jmsish.BytesMessage()
    message.properties.update(own)
    producer = session.create_producer("q")
    token = context.attach(baggage.set_baggage("tenant", "a"))
    try:
        producer.send(message, **options)
    finally:
        context.detach(token)
    producer.send(message, **options)
    assert [each.properties.get("baggage") for each in broker.queue("q").messages()] == ["tenant=a", own.get("baggage")]


def test_sender_can_read_the_traceparent(broker, session):
    session.create_producer("q").send(message := jmsish.TextMessage("a"))
    assert message.properties["traceparent"] == next(broker.queue("q").messages()).properties["traceparent"]


def test_forwarded_annotations_name_the_latest_send(broker, session, recorder):
    with jmsish.JMSTemplate(broker.url, tracing=recorder.telemetry) as jms:
        jms.send("first", "a")
    session.create_producer("second").send(session.create_consumer("first").receive(30))
    sent = trace.get_current_span(otel.context_of(session.create_consumer("second").receive(30)))
    assert sent.get_span_context().span_id == recorder.span("send second").context.span_id


def test_foreign_message_gets_the_context(broker, session):
    session.create_producer("q").send(SimpleNamespace(body="a", jms_correlation_id="c"))
    assert "traceparent" in next(broker.queue("q").messages()).properties
