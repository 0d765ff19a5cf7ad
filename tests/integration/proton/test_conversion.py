"""Conversion between jmsish messages and proton.Message. CI also runs this file on the distribution's Proton."""

import uuid

import pytest

import jmsish
from jmsish.codec.message import ReceivedMessage
from jmsish.message.factory import message_from
from tests.support.engine.markers import needs_proton

proton = pytest.importorskip("proton", reason="needs the proton extra")

from jmsish.proton import from_proton, to_proton  # noqa: E402

FIELDS = {
    "durable": True,
    "priority": 200,
    "ttl": 30.0,
    "first_acquirer": True,
    "delivery_count": 2,
    "instructions": {proton.symbol("x-hop"): 1},
    "annotations": {proton.symbol("x-opt-key"): "value", proton.ulong(7): "numeric key"},
    "id": uuid.UUID(int=1),
    "user_id": b"\xffalice",
    "address": "orders",
    "subject": "new",
    "reply_to": "replies",
    "correlation_id": b"\x00\x01",
    "content_type": "text/plain",
    "content_encoding": "identity",
    "expiry_time": 4e9,
    "creation_time": 1e9,
    "group_id": "group",
    "group_sequence": 3,
    "reply_to_group_id": "reply group",
    "properties": {"count": proton.int32(5), "x-request-id": "r", "when": proton.timestamp(9)},
    "body": "text",
}


def test_all_sections_round_trip():
    original = proton.Message(**FIELDS)
    message = from_proton(original)
    assert (message.body, message.jms_type, message.delivery_count, message.properties["count"]) == (
        "text",
        "new",
        3,
        5,
    )
    assert bytes(to_proton(message).encode()) == bytes(original.encode())


@pytest.mark.parametrize("inferred", [False, True])
@pytest.mark.parametrize("body", [None, "", "a\0é", b"\x00\xff", 42, [1, "two"], {"nested": {"a": [1.5]}}], ids=repr)
def test_body_keeps_its_value_and_section(body, inferred):
    original = proton.Message(body, inferred=inferred)
    assert bytes(to_proton(from_proton(original)).encode()) == bytes(original.encode())


@pytest.mark.parametrize(
    "message",
    [
        jmsish.TextMessage("a"),
        jmsish.BytesMessage(b"a"),
        jmsish.MapMessage({"a": 1}),
        jmsish.StreamMessage([1]),
        jmsish.Message(),
    ],
    ids=lambda message: type(message).__name__,
)
def test_new_message_keeps_its_jms_type(message):
    message.jms_reply_to = jmsish.Topic("replies")
    message.properties["n"] = 1
    copy = from_proton(to_proton(message))
    assert (type(copy), copy.body, copy.jms_reply_to, copy.properties["n"]) == (
        type(message),
        message.body,
        jmsish.Topic("replies"),
        1,
    )
    assert message.jms_message_id is None


def test_changes_to_a_received_message_are_converted():
    message = from_proton(proton.Message(**FIELDS))
    message.jms_type = "changed"
    message.clear_properties()
    message.properties["a"] = 1
    message.clear_body()
    message.text = "other"
    converted = to_proton(message)
    assert (converted.subject, converted.properties, converted.body, converted.id) == (
        "changed",
        {"a": 1},
        "other",
        FIELDS["id"],
    )


def test_non_ascii_content_type_from_proton_is_readable():
    from proton.utils import BlockingConnection

    content_type = 'text/plain; name="é"'
    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
        sender = BlockingConnection(broker.listen().url, timeout=30)
        sender.create_sender("q").send(proton.Message("a", content_type=content_type))
        sender.close()
        message = connection.create_session().create_consumer(jmsish.Queue("q")).receive(timeout=30)
    assert message.content_type == to_proton(message).content_type == content_type


def test_data_sections_are_joined():
    footer = b"\x00Sx\xc1\x01\x00"
    message = message_from(ReceivedMessage(b"\x00Su\xa0\x01a\x00Su\xa0\x01b" + footer))
    assert bytes(to_proton(message).body) == b"ab"


def test_binary_body_outlives_the_proton_message():
    bodies = [to_proton(jmsish.BytesMessage(bytes([number]) * 100)).body for number in range(20)]
    assert bodies == [bytes([number]) * 100 for number in range(20)]


@pytest.mark.parametrize("engine", ["native", pytest.param("proton", marks=needs_proton)])
def test_converted_message_can_be_sent(engine):
    with jmsish.EmbeddedBroker(engine=engine) as broker, jmsish.connect(broker.url, engine=engine) as connection:
        session = connection.create_session()
        queue = session.create_queue("orders")
        session.create_producer(queue).send(from_proton(proton.Message(**FIELDS)))
        received = to_proton(session.create_consumer(queue).receive(timeout=30))
    for name in ("body", "subject", "properties", "correlation_id", "reply_to", "group_id"):
        assert getattr(received, name) == FIELDS[name]
    assert received.annotations["x-opt-key"] == "value"


@pytest.mark.parametrize(
    "build",
    [
        lambda count: jmsish.StreamMessage(list(range(count - 1))),
        lambda count: jmsish.MapMessage({str(number): number for number in range(count // 2)}),
    ],
    ids=["list", "map"],
)
def test_body_that_proton_would_truncate_raises(build):
    largest = build(65_535)
    assert to_proton(largest).body == largest.body
    with pytest.raises(jmsish.MessageFormatError, match="at most 65535"):
        to_proton(build(65_536))


def test_header_that_proton_would_truncate_raises():
    message = jmsish.TextMessage("a\0b")
    message.jms_correlation_id = "c\0d"
    assert to_proton(message).correlation_id == "c\0d"
    message.jms_type = "e\0f"
    with pytest.raises(jmsish.MessageFormatError, match="NUL"):
        to_proton(message)


def test_invalid_input_raises():
    with pytest.raises(TypeError, match="proton"):
        to_proton(proton.Message())
    with pytest.raises(TypeError, match="str"):
        from_proton("text")
    with pytest.raises(jmsish.MessageFormatError):
        from_proton(proton.Message(object()))
