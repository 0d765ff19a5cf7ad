"""Scenarios that check that bodies, properties and headers arrive unchanged."""

from __future__ import annotations

from typing import Any

import jmsish
from jmsish.conformance.registry import scenario
from jmsish.conformance.stage import Stage, expect_equal

BODIES: tuple[tuple[str, type[jmsish.Message], Any], ...] = (
    ("text", jmsish.TextMessage, "Grüße, 世界"),
    ("empty-text", jmsish.TextMessage, ""),
    ("bytes", jmsish.BytesMessage, bytes(range(256))),
    ("map", jmsish.MapMessage, {"name": "lamp", "pieces": 3, "weight": 1.5, "new": True, "code": b"\x00\x01"}),
    ("stream", jmsish.StreamMessage, ["lamp", 3, 1.5, True, b"\x00\x01"]),
    ("none", jmsish.Message, None),
)


def _round_trip(stage: Stage, message: Any, **options: Any) -> jmsish.Message:
    session = stage.session()
    session.create_producer(stage.queue()).send(message, **options)
    received = session.create_consumer(stage.queue()).receive(timeout=stage.timeout)
    if received is None:
        raise jmsish.OperationTimeoutError("the message did not arrive")
    session.close()
    return received


def _register(suffix: str, message_class: type[jmsish.Message], body: Any) -> None:
    @scenario(f"message-{suffix}", f"a {message_class.__name__} of {str(body)[:20]!r}")
    def run(stage: Stage) -> None:
        received = _round_trip(stage, body)
        expect_equal(type(received).__name__, message_class.__name__, "the message type")
        actual = received.body
        expect_equal(
            dict(actual) if isinstance(body, dict) else list(actual) if isinstance(body, list) else actual,
            body,
            "the body",
        )


for _case in BODIES:
    _register(*_case)


@scenario("message-object", "an ObjectMessage of nested values")
def object_message(stage: Stage) -> None:
    body = {"lines": [{"item": "lamp", "pieces": 3}, {"item": "sofa", "pieces": 1}]}
    expect_equal(_round_trip(stage, jmsish.ObjectMessage(body)).body, body, "the body")


@scenario("message-large", "a 1 MiB message")
def large(stage: Stage) -> None:
    body = bytes(range(256)) * 4096
    actual = _round_trip(stage, body).body
    expect_equal((len(actual), actual == body), (len(body), True), "the size and whether the content matches")


@scenario("message-properties", "properties of every type")
def properties(stage: Stage) -> None:
    expected = {
        "flag": True, "byte": jmsish.Byte(-1), "short": jmsish.Short(300), "int": 70000, "long": jmsish.Long(1 << 40),
        "float": jmsish.Float(0.5), "double": 0.1, "text": "Grüße",
    }  # fmt: skip
    received = _round_trip(stage, "m1", properties=expected)
    expect_equal({name: received.properties.get(name) for name in expected}, expected, "the properties")


@scenario("message-headers", "type, correlation id, reply-to, priority and timestamp")
def headers(stage: Stage) -> None:
    message = jmsish.TextMessage("m1")
    message.jms_type, message.jms_correlation_id = "order", "c-1"
    message.jms_reply_to = jmsish.Queue(stage.name("answers"))
    received = _round_trip(stage, message, priority=7)
    for name in ("jms_type", "jms_correlation_id", "jms_reply_to", "jms_priority", "jms_timestamp", "jms_message_id"):
        expect_equal(getattr(received, name), getattr(message, name), name)


@scenario("message-destination", "JMSDestination names the queue that the message was sent to")
def destination(stage: Stage) -> None:
    expect_equal(_round_trip(stage, "m1").jms_destination, stage.queue(), "jms_destination")


@scenario("message-binary-correlation-id", "a binary correlation ID is preserved")
def binary_correlation_id(stage: Stage) -> None:
    message = jmsish.TextMessage("m1")
    message.jms_correlation_id_bytes = b"\x00\x01\xff"
    expect_equal(_round_trip(stage, message).jms_correlation_id_bytes, b"\x00\x01\xff", "jms_correlation_id_bytes")


@scenario("message-delivery-mode", "the delivery mode is preserved")
def delivery_mode(stage: Stage) -> None:
    for mode in jmsish.DeliveryMode:
        expect_equal(_round_trip(stage, "m1", delivery_mode=mode).jms_delivery_mode, mode, "jms_delivery_mode")
