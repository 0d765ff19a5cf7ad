"""Spans from the OpenTelemetry messaging conventions."""

from __future__ import annotations

import io
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.trace import SpanKind, StatusCode

import jmsish
from jmsish import AcknowledgeMode, Queue, otel
from tests.support.jms.api import Api
from tests.support.jms.blocking import unwrap
from tests.support.jms.steps import open_context
from tests.support.jms.telemetry import Recorder

ORDERS = Queue("orders")


async def connect_instrumented(api: Api, recorder: Recorder, **options: Any) -> Any:
    return await api.connect(tracing=recorder.telemetry, **options)


async def test_send_span_attributes(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    await (await session.create_producer(ORDERS)).send("one")
    consumer = await session.create_consumer(ORDERS)
    message = await consumer.receive(30)
    span = recorder.span("send orders")
    assert span.kind is SpanKind.PRODUCER and span.status.status_code is StatusCode.UNSET
    attributes = dict(span.attributes or {})
    assert attributes.pop("messaging.client.id") == connection._core.engine.container_id
    assert attributes.pop("messaging.message.id") == message.jms_message_id
    server = {"server.address": "127.0.0.1", "server.port": api.listener.port} if api.transport == "tcp" else {
        "server.address": api.broker.url
    }  # fmt: skip
    assert attributes == {
        "messaging.system": "jms",
        "messaging.system.name": "jms",
        "messaging.operation.name": "send",
        "messaging.operation.type": "send",
        "messaging.destination.name": "orders",
        "network.protocol.name": "amqp",
        "network.protocol.version": "1.0.0",
        **server,
    }


async def test_receive_span_links_to_send_span(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    await (await session.create_producer(ORDERS)).send("one")
    message = await (await session.create_consumer(ORDERS)).receive(30)
    sent, received = recorder.span("send orders"), recorder.span("receive orders")
    assert received.kind is SpanKind.CLIENT and received.parent is None
    (link,) = received.links
    assert link.context.span_id == sent.context.span_id and link.context.trace_id == sent.context.trace_id
    assert received.attributes["messaging.operation.type"] == "receive"
    assert received.attributes["messaging.message.id"] == message.jms_message_id
    assert received.start_time < received.end_time


async def test_context_is_sent_in_annotations(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    await (await session.create_producer(ORDERS)).send("one", properties={"mine": 1})
    message = await (await session.create_consumer(ORDERS)).receive(30)
    sent = recorder.span("send orders").context
    assert dict(message.properties) == {"mine": 1, "JMSXDeliveryCount": 1} and message.body == "one"
    assert message._source.prefix.annotations["x-opt-traceparent"] == (
        f"00-{sent.trace_id:032x}-{sent.span_id:016x}-{sent.trace_flags:02x}"
    )
    assert trace.get_current_span(otel.context_of(message)).get_span_context().span_id == sent.span_id


async def test_send_span_is_child_of_current_span(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    producer = await session.create_producer(ORDERS)
    with recorder.tracers.get_tracer("app").start_as_current_span("request") as request:
        await producer.send("one")
    assert recorder.span("send orders").parent.span_id == request.get_span_context().span_id


async def test_tracestate_is_propagated(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    producer = await session.create_producer(ORDERS)
    state = trace.TraceState([("vendor", "value")])
    context = trace.SpanContext(7, 9, False, trace.TraceFlags(1), state)
    with trace.use_span(trace.NonRecordingSpan(context)):
        await producer.send("one")
    await (await session.create_consumer(ORDERS)).receive(30)
    (link,) = recorder.span("receive orders").links
    assert link.context.trace_state.get("vendor") == "value" and link.context.trace_id == 7


async def test_listener_runs_in_process_span(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session, others = await connection.create_session(), await connection.create_session()
    answers = await session.create_producer(Queue("answers"))
    consumer = await session.create_consumer(ORDERS)

    async def answer(message: jmsish.Message) -> None:
        await answers.send(f"{message.body} done")

    consumer.listener = answer
    await (await others.create_producer(ORDERS)).send("one")
    assert (await (await others.create_consumer(Queue("answers"))).receive(30)).body == "one done"
    await session.close()
    processed, answered = recorder.span("process orders"), recorder.span("send answers")
    assert processed.kind is SpanKind.CONSUMER and processed.parent is None
    assert [link.context.span_id for link in processed.links] == [recorder.span("send orders").context.span_id]
    assert answered.parent.span_id == processed.context.span_id
    assert consumer.listener is not None and not type(consumer.listener).__name__.startswith("Traced")


async def test_listener_error_sets_span_status(api: Api, recorder: Recorder, caplog: Any) -> None:
    connection = await connect_instrumented(api, recorder)
    session, others = await connection.create_session(), await connection.create_session()
    consumer = await session.create_consumer(ORDERS)
    log = api.log()

    async def fail_once(message: jmsish.Message) -> None:
        log.add(message.delivery_count)
        if message.delivery_count == 1:
            raise RuntimeError("no")

    consumer.listener = fail_once
    await (await others.create_producer(ORDERS)).send("one")
    await log.wait_for_count(2)
    await session.close()
    first, second = recorder.spans("process orders")
    assert first.status.status_code is StatusCode.ERROR and first.attributes["error.type"] == "RuntimeError"
    assert second.status.status_code is StatusCode.UNSET and second.attributes["jmsish.delivery_count"] == 2
    assert recorder.total("jmsish.client.redelivered.messages") == 1


async def test_process_creates_span_for_received_message(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    producer = await session.create_producer(ORDERS)
    await producer.send("one")
    message = await (await session.create_consumer(ORDERS)).receive(30)
    with otel.process(message):
        await (await session.create_producer(Queue("answers"))).send("done")
    processed = recorder.span("process orders")
    assert recorder.span("send answers").parent.span_id == processed.context.span_id
    assert len(processed.links) == 1


async def test_process_ignores_uninstrumented_message(api: Api, recorder: Recorder) -> None:
    session = await (await api.connect()).create_session()
    await (await session.create_producer(ORDERS)).send("one")
    message = await (await session.create_consumer(ORDERS)).receive(30)
    with otel.process(message):
        assert not trace.get_current_span().get_span_context().is_valid
    with otel.process(jmsish.TextMessage("never sent")):
        pass
    assert recorder.spans() == []


async def test_settlement_spans(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session(acknowledge_mode=AcknowledgeMode.INDIVIDUAL)
    await (await session.create_producer(ORDERS)).send("one")
    message = await (await session.create_consumer(ORDERS)).receive(30)
    await session.recover()
    await (await connection.create_session()).close()
    transacted = await connection.create_session(transacted=True)
    await transacted.commit()
    await transacted.rollback()
    for name in ("recover", "commit", "rollback"):
        span = recorder.span(name)
        assert span.kind is SpanKind.CLIENT and span.attributes["messaging.operation.type"] == "settle"
    assert message.delivery_count == 1


async def test_acknowledge_span_links_to_send_span(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    for mode in (AcknowledgeMode.CLIENT, AcknowledgeMode.INDIVIDUAL):
        session = await connection.create_session(acknowledge_mode=mode)
        await (await session.create_producer(ORDERS)).send("one")
        message = await (await session.create_consumer(ORDERS)).receive(30)
        await message.acknowledge()
        await session.close()
    sends, acks = recorder.spans("send orders"), recorder.spans("ack orders")
    assert [ack.links[0].context.span_id for ack in acks] == [send.context.span_id for send in sends]


async def test_failed_send_sets_span_status(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    producer = await session.create_producer(ORDERS)
    await producer.close()
    with pytest.raises(jmsish.IllegalStateError):
        await producer.send("one")
    span = recorder.span("send orders")
    assert span.status.status_code is StatusCode.ERROR and span.attributes["error.type"] == "IllegalStateError"
    assert "closed" in (span.status.description or "")


async def test_invalid_call_creates_no_span(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    anonymous = await session.create_producer()
    with pytest.raises(jmsish.IllegalStateError):
        await anonymous.send("one")
    with pytest.raises(ValueError):
        await anonymous.send("one", destination="")
    assert recorder.spans() == []


async def test_empty_receive_creates_no_span(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    consumer = await (await connection.create_session()).create_consumer(ORDERS)
    assert await consumer.receive(0) is None and await consumer.receive_no_wait() is None
    assert await consumer.receive_body(str, 0) is None
    assert recorder.spans() == []


async def test_every_receive_method_creates_one_span(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    producer = await session.create_producer(ORDERS)
    for number in range(4):
        await producer.send(f"{number}")
    consumer = await session.create_consumer(ORDERS)
    assert (await consumer.receive(0)).body == "0"
    assert (await consumer.receive_no_wait()).body == "1"
    assert await consumer.receive_body(str, 5) == "2"
    assert (await consumer.receive(30)).body == "3"
    assert len(recorder.spans("receive orders")) == 4


async def test_completion_runs_in_send_span(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    producer = await session.create_producer(ORDERS)
    current: list[int] = []
    await producer.send("one", on_completion=lambda message, error: current.append(
        trace.get_current_span().get_span_context().span_id
    ))  # fmt: skip
    await producer.close()
    assert current == [recorder.span("send orders").context.span_id]


async def test_streamed_message_carries_context(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    await (await session.create_producer(ORDERS)).send(stream=io.BytesIO(b"x" * 300_000))
    message = await (await session.create_consumer(ORDERS)).receive(30)
    assert len(message.body) == 300_000
    assert recorder.span("receive orders").links[0].context.span_id == recorder.span("send orders").context.span_id


async def test_simplified_api_is_instrumented(api: Api, recorder: Recorder) -> None:
    context = await open_context(api, AcknowledgeMode.AUTO, tracing=recorder.telemetry)
    await (await context.create_producer()).send(ORDERS, "one")
    await (await context.create_consumer(ORDERS)).receive(30)
    assert recorder.span("receive orders").links[0].context.span_id == recorder.span("send orders").context.span_id


async def test_subscription_and_temporary_attributes(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    news = jmsish.Topic("news")
    reader = await session.create_shared_consumer(news, "readers")
    await (await session.create_producer(news)).send("one")
    await reader.receive(30)
    assert recorder.span("receive news").attributes["messaging.destination.subscription.name"] == "readers"
    answers = await session.create_temporary_queue()
    await (await session.create_producer(answers)).send("two")
    sent = recorder.span("send")
    assert sent.attributes["messaging.destination.temporary"] is True
    assert sent.attributes["messaging.destination.name"] == answers.name


async def test_spans_omit_body_and_properties(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    await (await session.create_producer(ORDERS)).send("a body", properties={"secret": "a property"})
    await (await session.create_consumer(ORDERS)).receive(30)
    exported = " ".join(span.to_json() for span in recorder.spans())
    assert "a body" not in exported and "a property" not in exported and "secret" not in exported


async def test_global_instrumentation_and_opt_out(api: Api, recorder: Recorder) -> None:
    otel.instrument(tracer_provider=recorder.tracers, meter_provider=recorder.meters)
    try:
        instrumented, excluded = await api.connect(), await api.connect(tracing=False)
    finally:
        otel.uninstrument()
    plain = await api.connect()
    for connection in (instrumented, excluded, plain):
        session = await connection.create_session()
        await (await session.create_producer(ORDERS)).send("one")
    assert len(recorder.spans()) == 1


async def test_uninstrumented_connection_uses_plain_classes(api: Api) -> None:
    connection = await api.connect()
    session = await connection.create_session()
    producer = await session.create_producer(ORDERS)
    producer_class = type(unwrap(producer))
    assert "Traced" not in producer_class.__name__ and "otel" not in producer_class.__module__


async def test_service_bus_has_another_name_in_the_newer_attribute(api: Api, recorder: Recorder) -> None:
    api.start_broker(profile="servicebus").declare_queue("orders")
    connection = await connect_instrumented(api, recorder)
    session = await connection.create_session()
    await (await session.create_producer(ORDERS)).send("one")
    attributes = recorder.span("send orders").attributes or {}
    assert attributes["messaging.system"] == "servicebus"
    assert attributes["messaging.system.name"] == "azure.servicebus"


async def test_each_message_of_a_batch_and_its_dead_letter_have_a_span(api: Api, recorder: Recorder) -> None:
    session = await (await connect_instrumented(api, recorder)).create_session()
    producer = await session.create_producer(ORDERS)
    for body in "ab":
        await producer.send(body)
    consumer = await session.create_consumer(ORDERS)
    batch = await consumer.receive_many(2, linger=30)
    await consumer.dead_letter(batch[0], "bad")
    assert len(recorder.spans("receive orders")) == 2
    assert len(recorder.spans("send orders.dead")) == 1
