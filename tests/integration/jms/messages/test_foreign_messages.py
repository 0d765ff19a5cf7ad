"""Receiving and forwarding messages from AMQP clients that do not use the JMS mapping."""

from __future__ import annotations

from typing import Any
from uuid import UUID

import pytest

import jmsish
from jmsish import DeliveryMode, Queue
from jmsish.codec.message import AMQP_SEQUENCE, AMQP_VALUE, DATA, Header, ReceivedMessage, encode_message
from jmsish.testing import VirtualClock
from jmsish.types import Byte, Long, Symbol, Timestamp, UInt, ULong, UShort
from tests.support.jms.api import Api
from tests.support.jms.foreign import ForeignClient
from tests.support.jms.messages import class_name, receive_from_foreign, send_and_receive, send_to_foreign
from tests.support.jms.steps import create_env

# Message and correlation IDs

UUID_ID = UUID("12345678-1234-5678-1234-567812345678")
IDS: list[tuple[Any, str]] = [
    ("ID:theirs", "ID:theirs"),
    ("plain", "ID:AMQP_NO_PREFIX:plain"),
    (UUID_ID, f"ID:AMQP_UUID:{UUID_ID}"),
    (ULong(2**64 - 1), f"ID:AMQP_ULONG:{2**64 - 1}"),
    (b"\x00\xff", "ID:AMQP_BINARY:00FF"),
    ("ID:AMQP_UUID:no", "ID:AMQP_STRING:ID:AMQP_UUID:no"),
]


@pytest.mark.parametrize(("amqp_id", "text"), IDS, ids=[text[:20] for _, text in IDS])
async def test_correlation_id_keeps_the_message_id_type(api: Api, amqp_id: Any, text: str) -> None:
    env = await create_env(api, "auto")
    (request,) = await receive_from_foreign(
        api, env, encode_message(properties=[amqp_id], body=(AMQP_VALUE, "question"))
    )
    assert request.jms_message_id == text
    reply = env.session.create_text_message("answer")
    reply.jms_correlation_id = request.jms_message_id
    encoded = await send_to_foreign(api, env, reply)
    assert encoded.property(5) == amqp_id and type(encoded.property(5)) is type(amqp_id)
    (incoming,) = await receive_from_foreign(
        api, env, encode_message(properties=[None] * 5 + [amqp_id], body=(AMQP_VALUE, "x"))
    )
    assert incoming.jms_correlation_id == (amqp_id if amqp_id == "plain" else text)
    encoded = await send_to_foreign(api, env, incoming)
    assert encoded.property(5) == amqp_id and type(encoded.property(5)) is type(amqp_id)


async def test_binary_correlation_id(api: Api) -> None:
    env = await create_env(api, "auto")
    encoded, text = env.session.create_message(), env.session.create_message()
    encoded.jms_correlation_id_bytes = bytes(range(256))
    text.jms_correlation_id = "text"
    first, second = await send_and_receive(env, encoded, text)
    assert first.jms_correlation_id_bytes == bytes(range(256))
    with pytest.raises(jmsish.MessageFormatError, match="not binary"):
        _ = second.jms_correlation_id_bytes
    for wrong in ("ID:AMQP_UUID:no", "ID:AMQP_BINARY:A", "ID:AMQP_ULONG:-1"):
        with pytest.raises(jmsish.MessageFormatError, match="invalid ID"):
            text.jms_correlation_id = wrong


# Types and headers

FOREIGN: list[tuple[str, bytes, str, Any]] = [
    ("an annotation", encode_message(annotations={"x-opt-jms-msg-type": Byte(2)}, body=(AMQP_VALUE, {"a": 1})),
     "MapMessage", {"a": 1}),
    ("no body", encode_message(properties=["ID:1"]), "BytesMessage", b""),
    ("text without body", encode_message(properties=[None] * 6 + [Symbol("text/plain")]), "TextMessage", None),
    ("image without body", encode_message(properties=[None] * 6 + [Symbol("image/png")]), "Message", None),
    ("bytes", encode_message(body=(DATA, b"\xff")), "BytesMessage", b"\xff"),
    ("json", encode_message(properties=[None] * 6 + [Symbol("application/json")], body=(DATA, b"{}")),
     "TextMessage", "{}"),
    ("text", encode_message(body=(AMQP_VALUE, "x")), "TextMessage", "x"),
    ("null", encode_message(body=(AMQP_VALUE, None)), "TextMessage", None),
    ("binary", encode_message(body=(AMQP_VALUE, b"x")), "BytesMessage", b"x"),
    ("number", encode_message(body=(AMQP_VALUE, UShort(5))), "ObjectMessage", UShort(5)),
    ("sequence", encode_message(body=(AMQP_SEQUENCE, [1, [2]])), "ObjectMessage", [1, [2]]),
    ("map", encode_message(body=(AMQP_VALUE, {"a": {"b": 1}})), "ObjectMessage", {"a": {"b": 1}}),
    ("a stream in a value", encode_message(annotations={"x-opt-jms-msg-type": Byte(4)}, body=(AMQP_VALUE, [1])),
     "StreamMessage", [1]),
    ("several data sections", encode_message(body=(DATA, b"a")) + encode_message(body=(DATA, b"b")),
     "BytesMessage", b"ab"),
]  # fmt: skip


@pytest.mark.parametrize(("payload", "name", "body"), [row[1:] for row in FOREIGN], ids=[row[0] for row in FOREIGN])
async def test_message_type_is_inferred_and_forwarded(api: Api, payload: bytes, name: str, body: Any) -> None:
    """The type annotation takes precedence over the body section and content type."""
    env = await create_env(api, "auto")
    (message,) = await receive_from_foreign(api, env, payload)
    assert class_name(message) == name and message.body == body and type(message.body) is type(body)
    encoded = await send_to_foreign(api, env, message)
    assert encoded.encoded_body() == ReceivedMessage(payload).encoded_body()
    number = ["Message", "ObjectMessage", "MapMessage", "BytesMessage", "StreamMessage", "TextMessage"].index(name)
    assert encoded.message_annotations()["x-opt-jms-msg-type"] == number
    (forwarded,) = await send_and_receive(env, message)
    assert class_name(forwarded) == name and forwarded.body == body


async def test_defaults_for_missing_headers(api: Api) -> None:
    env = await create_env(api, "auto")
    (message,) = await receive_from_foreign(api, env, encode_message(body=(AMQP_VALUE, "x")))
    assert message.jms_destination == env.destination and message.jms_reply_to is None
    assert (message.jms_delivery_mode, message.jms_priority) == (DeliveryMode.NON_PERSISTENT, 4)
    assert (message.jms_message_id, message.jms_expiration, message.jms_timestamp) == (None, 0, 0)
    assert (message.jms_type, message.jms_correlation_id, message.delivery_count) == (None, None, 1)


async def test_ttl_without_expiry_time_counts_from_arrival(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    (message,) = await receive_from_foreign(api, env, encode_message(header=Header(ttl=5000), body=(AMQP_VALUE, "x")))
    assert message.jms_expiration == int(clock() * 1000) + 5000


@pytest.mark.parametrize("time_type", [Long, Timestamp])
async def test_delivery_time_overrides_delivery_delay(api: Api, time_type: type[Any]) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    due = int(clock() * 1000) + 10_000
    at = encode_message(
        annotations={"x-opt-delivery-time": time_type(due), "x-opt-delivery-delay": Long(50_000)},
        body=(AMQP_VALUE, "at"),
    )
    after = encode_message(annotations={"x-opt-delivery-delay": Long(20_000)}, body=(AMQP_VALUE, "after"))
    with ForeignClient(api) as client:
        client.put("orders", at, after)
    consumer = await env.consumer()
    assert await consumer.receive_no_wait() is None
    clock.advance(11)
    first: Any = await consumer.receive(timeout=30)
    assert first.body == "at" and first.jms_delivery_time == due
    assert await consumer.receive_no_wait() is None
    clock.advance(10)
    second: Any = await consumer.receive(timeout=30)
    assert second.body == "after"


async def test_forwarding_keeps_encoded_body_and_properties(api: Api) -> None:
    env = await create_env(api, "auto")
    payload = encode_message(
        annotations={
            "x-opt-jms-msg-type": Byte(5), "x-opt-jms-dest": Byte(1), "x-opt-qpid-tracestate": {"span": 1},
            "x-opt-to-type": "topic",
        },
        properties=["ID:old", b"user", "old", "kind", "back", UUID_ID, Symbol("text/plain; charset=latin-1")],
        application_properties={"a": UInt(1), "odd name": Timestamp(2)},
        body=(DATA, b"\xe9"),
    )  # fmt: skip
    (message,) = await receive_from_foreign(api, env, payload)
    assert (message.body, message.jms_reply_to, message.jms_type) == ("é", Queue("back"), "kind")
    other = await env.another("transacted")
    producer = await other.session.create_producer(other.session.create_queue("out"))
    await producer.send(message)
    await other.session.commit()
    with ForeignClient(api) as client:
        encoded = ReceivedMessage(client.take("out")[0])
    original = ReceivedMessage(payload)
    assert encoded.encoded_body() == original.encoded_body()
    assert encoded.encoded_application_properties() == original.encoded_application_properties()
    assert encoded.message_annotations() == {
        "x-opt-jms-msg-type": 5, "x-opt-jms-dest": 0, "x-opt-jms-reply-to": 0, "x-opt-qpid-tracestate": {"span": 1},
    }  # fmt: skip
    assert encoded.properties()[1:7] == [None, "out", "kind", "back", UUID_ID, "text/plain; charset=latin-1"]
    assert encoded.property(0) == message.jms_message_id != "ID:old"


async def test_serialized_java_object_is_kept_as_bytes(api: Api) -> None:
    java, encoded = "application/x-java-serialized-object", b"\xac\xed\x00\x05t\x00\x01x"
    env = await create_env(api, "auto")
    payload = encode_message(properties=[None] * 6 + [Symbol(java)], body=(DATA, encoded))
    (message,) = await receive_from_foreign(api, env, payload)
    (forwarded,) = await send_and_receive(env, message)
    for each in (message, forwarded):
        assert class_name(each) == "ObjectMessage" and each.body == encoded and each.content_type == java
    outgoing = await send_to_foreign(api, env, forwarded)
    assert (outgoing.body(), outgoing.property(6)) == ((DATA, encoded), java)
