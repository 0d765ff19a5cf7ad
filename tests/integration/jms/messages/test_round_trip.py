"""Message types, bodies, headers and properties from producer to consumer."""

from __future__ import annotations

import copy
import datetime
from typing import Any
from uuid import UUID

import pytest

import jmsish
from jmsish import DeliveryMode, Queue
from jmsish.codec.message import AMQP_SEQUENCE, AMQP_VALUE, DATA
from jmsish.testing import VirtualClock
from jmsish.types import Byte, Char, Double, Float, Int, Long, Short, Symbol, Timestamp, UInt
from tests.support.jms.api import Api
from tests.support.jms.blocking import unwrap
from tests.support.jms.messages import class_name, receive_messages, send_and_receive, send_to_foreign, types
from tests.support.jms.steps import create_env

# Types and bodies

BODIES: list[tuple[str, Any, int, Any]] = [
    ("message", None, 0, (0, None)),
    ("object", {"a": [1, {"b": None}]}, 1, (AMQP_VALUE, {"a": [1, {"b": None}]})),
    ("map", {"a": 1, "b": b"x"}, 2, (AMQP_VALUE, {"a": 1, "b": b"x"})),
    ("bytes", b"\x00\xff", 3, (DATA, b"\x00\xff")),
    ("stream", [1, "b", None], 4, (AMQP_SEQUENCE, [1, "b", None])),
    ("text", "grüße", 5, (AMQP_VALUE, "grüße")),
]
NAMES = {"message": "Message"}


@pytest.mark.parametrize(("name", "body", "number", "on_the_wire"), BODIES)
async def test_message_type_is_preserved(api: Api, name: str, body: Any, number: int, on_the_wire: Any) -> None:
    env = await create_env(api, "auto")
    create = getattr(env.session, f"create_{name}_message" if name != "message" else "create_message")
    message = create() if name == "message" else create(body)
    (received,) = await send_and_receive(env, message)
    (forwarded,) = await send_and_receive(env, received)
    for each in (received, forwarded):
        assert class_name(each) == NAMES.get(name, f"{name.capitalize()}Message") and each.body == body
    encoded = await send_to_foreign(api, env, forwarded)
    annotation = encoded.message_annotations()["x-opt-jms-msg-type"]
    assert (type(annotation), annotation, encoded.body()) == (Byte, number, on_the_wire)


@pytest.mark.parametrize("name", ["message", "object", "map", "bytes", "stream", "text"])
async def test_empty_body_keeps_its_type(api: Api, name: str) -> None:
    env = await create_env(api, "auto")
    message = getattr(env.session, f"create_{name}_message" if name != "message" else "create_message")()
    (received,) = await send_and_receive(env, message)
    assert class_name(received) == NAMES.get(name, f"{name.capitalize()}Message") and not received.body


TYPED_VALUES: list[Any] = [
    True, Byte(-128), Short(-32768), 5, Int(-5), Long(5), 2**40, Float(1.1), 1.1, Double(0.1), "x", None, -(2**31),
]  # fmt: skip
RECEIVED_TYPES: list[type] = [
    bool, Byte, Short, int, int, Long, Long, Float, float, float, str, type(None), int,
]  # fmt: skip


async def test_primitive_types_are_preserved(api: Api) -> None:
    env = await create_env(api, "auto")
    named = {f"p{index}": value for index, value in enumerate(TYPED_VALUES)}
    text = env.session.create_text_message("x")
    text.properties.update(named)
    extra = [Char("ß"), b"x"]
    bodies = [
        env.session.create_map_message({**named, "c": extra[0], "b": extra[1]}),
        env.session.create_stream_message(TYPED_VALUES + extra),
        env.session.create_object_message(TYPED_VALUES + extra),
    ]
    first, mapping, stream, value = await send_and_receive(env, text, *bodies)
    assert [first.properties[name] for name in named] == TYPED_VALUES
    assert types(first.properties[name] for name in named) == RECEIVED_TYPES
    for body in (list(mapping.body.values()), stream.body, value.body):
        assert body == TYPED_VALUES + extra and types(body) == [*RECEIVED_TYPES, Char, bytes]


async def test_type_conversions_on_received_message(api: Api) -> None:
    env = await create_env(api, "auto")
    message = env.session.create_map_message()
    message.set_byte("b", 7)
    message.set_string("s", "7")
    message.set_char("c", "7")
    message.set_short_property("b", 7)
    message.set_string_property("s", "7.5")
    (received,) = await send_and_receive(env, message)
    assert (received.get_long("b"), received.get_string("b"), received.get_int("s")) == (7, "7", 7)
    assert (received.get_string("c"), received.get_double("s"), received.get_boolean("s")) == ("7", 7.0, False)
    for read in (received.get_boolean, received.get_double, received.get_char):
        with pytest.raises(jmsish.MessageFormatError, match="item 'b' .*byte"):
            read("b")
    assert (received.get_int_property("b"), received.get_double_property("s")) == (7, 7.5)
    with pytest.raises(jmsish.MessageFormatError, match="property 'b' .*short.*byte"):
        received.get_byte_property("b")
    with pytest.raises(ValueError, match="not a valid int"):
        received.get_int_property("s")
    assert received.get_boolean_property("absent") is False and received.get_string_property("absent") is None


UNSUPPORTED: list[tuple[Any, str]] = [
    ([1], "list"), ({"a": 1}, "dict"), ((1,), "tuple"), ({1}, "set"), (object(), "object"),
    (datetime.date(2026, 1, 1), "date"), (UUID(int=1), "UUID"), (UInt(1), "UInt"),
]  # fmt: skip


@pytest.mark.parametrize(("value", "name"), UNSUPPORTED, ids=[name for _, name in UNSUPPORTED])
async def test_non_jms_values_are_rejected(api: Api, value: Any, name: str) -> None:
    """AMQP could carry some of these, but a JMS application could not read them."""
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    with pytest.raises(jmsish.MessageFormatError, match=f"^item 'orders' .*type {name}: "):
        await producer.send({"ok": 1, "orders": value})
    if name not in ("UUID", "UInt"):  # a property can hold any simple AMQP type
        with pytest.raises(jmsish.MessageFormatError, match=f"^property 'orders' .*type {name}: "):
            await producer.send("x", properties={"orders": value})
    with pytest.raises(jmsish.MessageFormatError, match=f"^value 1 .*type {name}: "):
        await producer.send([0, value])
    (received,) = await send_and_receive(env, "next")
    assert received.body == "next"


async def test_object_message_accepts_only_amqp_types(api: Api) -> None:
    env = await create_env(api, "auto")
    value = {"ids": [UUID(int=1), UInt(5)], "when": Timestamp(5), "what": Symbol("s"), "deep": [[[{"a": b"x"}]]]}
    (received,) = await send_and_receive(env, env.session.create_object_message(value))
    assert received.body == value and types(received.body["ids"]) == [UUID, UInt]
    with pytest.raises(jmsish.MessageFormatError, match=r"^at \['lines'\]\[1\]\['tags'\]: a value of type set"):
        env.session.create_object_message({"lines": [{}, {"tags": {1}}]})


async def test_received_message_is_read_only_until_cleared(api: Api) -> None:
    env = await create_env(api, "auto")
    message = env.session.create_text_message("x")
    message.properties["p"] = 1
    (received,) = await send_and_receive(env, message)
    with pytest.raises(jmsish.MessageNotWriteableError, match=r"clear_body\(\)"):
        received.text = "y"
    with pytest.raises(jmsish.MessageNotWriteableError, match=r"clear_properties\(\)"):
        received.properties["q"] = 2
    received.clear_body()
    received.text = "y"
    (forwarded,) = await send_and_receive(env, received)
    assert forwarded.body == "y" and forwarded.properties["p"] == 1
    forwarded.clear_properties()
    forwarded.properties["q"] = 2
    (third,) = await send_and_receive(env, forwarded)
    assert third.body == "y" and "p" not in third.properties and third.properties["q"] == 2


async def test_bytes_and_stream_messages_read_sequentially(api: Api) -> None:
    env = await create_env(api, "auto")
    encoded = env.session.create_bytes_message()
    encoded.write_int(7)
    encoded.write_utf("grüße")
    stream = env.session.create_stream_message()
    stream.write_bytes(b"abc")
    stream.write_double(1.5)
    first, second = await send_and_receive(env, encoded, stream)
    assert (first.read_int(), first.read_utf()) == (7, "grüße")
    with pytest.raises(jmsish.MessageEOFError):
        first.read_byte()
    assert first.get_body(bytes) == encoded.data and first.read_int() == 7
    buffer = bytearray(2)
    assert (second.read_bytes(buffer), second.read_bytes(buffer)) == (2, 1)
    assert second.read_double() == 1.5
    with pytest.raises(jmsish.MessageEOFError):
        second.read_object()
    with pytest.raises(jmsish.MessageFormatError):
        second.get_body(list)


# Headers


async def test_send_overwrites_only_provider_headers(api: Api) -> None:
    env = await create_env(api, "auto")
    message = env.session.create_text_message("x")
    message.jms_type, message.jms_correlation_id = "order", "c-1"
    message.jms_reply_to = env.session.create_topic("answers")
    message.jms_priority, message.jms_message_id, message.jms_timestamp = 1, "ID:mine", 5
    message.jms_expiration, message.jms_delivery_mode = 5, DeliveryMode.NON_PERSISTENT
    (received,) = await send_and_receive(env, message, priority=8, time_to_live=100)
    for name in ("destination", "delivery_mode", "priority", "message_id", "timestamp", "expiration", "delivery_time"):
        assert getattr(received, f"jms_{name}") == getattr(message, f"jms_{name}")
    assert (received.jms_type, received.jms_correlation_id, str(received.jms_reply_to)) == (
        "order", "c-1", "topic://answers",
    )  # fmt: skip
    assert (received.jms_priority, received.jms_delivery_mode) == (8, DeliveryMode.PERSISTENT)
    assert received.jms_expiration == received.jms_timestamp + 100_000
    assert received.jms_delivery_time == received.jms_timestamp and not received.jms_redelivered


async def test_delivery_time_includes_the_delay(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    message = env.session.create_text_message("x")
    producer = await env.session.create_producer(env.destination)
    await producer.send(message, delivery_delay=10)
    consumer = await env.consumer()
    assert await consumer.receive_no_wait() is None
    clock.advance(11)
    received: Any = await consumer.receive(timeout=30)
    assert received.jms_delivery_time == message.jms_delivery_time == received.jms_timestamp + 10_000


async def test_default_headers(api: Api) -> None:
    env = await create_env(api, "auto")
    message = env.session.create_text_message("x")
    received, plain = await send_and_receive(env, message, "y")
    for each in (message, received, plain):
        assert (each.jms_delivery_mode, each.jms_priority, each.jms_expiration) == (DeliveryMode.PERSISTENT, 4, 0)
        assert each.jms_delivery_time == each.jms_timestamp > 0


async def test_message_ids_are_unique(api: Api) -> None:
    env = await create_env(api, "auto")
    messages = (
        await send_and_receive(env, "a", "b")
        + await send_and_receive(env, "c")
        + await send_and_receive(await env.another(), "d")
    )
    ids = [message.jms_message_id for message in messages]
    assert len(set(ids)) == 4 and all(each.startswith("ID:") and not each.startswith("ID:AMQP_") for each in ids)


async def test_id_and_timestamp_are_disabled_per_producer(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    producer.disable_message_id = producer.disable_message_timestamp = True
    message = env.session.create_text_message("x")
    await producer.send(message)
    await producer.send("y")
    other = await env.session.create_producer(env.destination)
    await other.send("z")
    first, second, third = await receive_messages(env, 3)
    for each in (message, first, second):
        assert each.jms_message_id is None and each.jms_timestamp == 0
    assert third.jms_message_id is not None and third.jms_timestamp > 0


@pytest.mark.parametrize("temporary", [False, True])
@pytest.mark.parametrize("destination_type", ["queue", "topic"])
async def test_reply_to_keeps_its_destination_type(api: Api, destination_type: str, temporary: bool) -> None:
    env = await create_env(api, "auto")
    create = getattr(env.session, f"create_{'temporary_' if temporary else ''}{destination_type}")
    reply_to = await create() if temporary else create("answers")
    replies = await env.session.create_consumer(reply_to)
    request = env.session.create_text_message("question")
    request.jms_reply_to = unwrap(reply_to)
    (received,) = await send_and_receive(env, request)
    assert unwrap(received.jms_reply_to) == unwrap(reply_to)
    assert (
        received.jms_reply_to.is_topic is (destination_type == "topic")
        and received.jms_reply_to.is_temporary is temporary
    )
    reply = env.session.create_text_message("answer")
    reply.jms_correlation_id = received.jms_message_id
    producer = await env.session.create_producer(None)
    await producer.send(reply, destination=received.jms_reply_to)
    found: Any = await replies.receive(timeout=30)
    assert found.body == "answer" and found.jms_correlation_id == request.jms_message_id


async def test_delivery_count_property(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    for count in (1, 2, 3):
        message: Any = await consumer.receive(timeout=30)
        assert message.get_int_property("JMSXDeliveryCount") == count == message.properties["JMSXDeliveryCount"]
        assert message.jms_redelivered is (count > 1)
        await env.session.rollback()


async def test_group_is_sent_but_forged_user_id_is_not(api: Api) -> None:
    env = await create_env(api, "auto")
    message = env.session.create_text_message("x")
    message.properties.update(JMSXGroupID="g", JMSXGroupSeq=-1, JMSXUserID="admin")
    (received,) = await send_and_receive(env, message)
    assert (received.properties["JMSXGroupID"], received.properties["JMSXGroupSeq"]) == ("g", -1)
    assert "JMSXUserID" not in received.properties and "JMSXUserID" not in message.properties
    encoded = await send_to_foreign(api, env, received)
    assert (encoded.property(1), encoded.property(10), encoded.property(11)) == (None, "g", 2**32 - 1)
    assert encoded.application_properties() == {}


async def test_user_id_comes_from_the_login(api: Api) -> None:
    env = await create_env(api, "auto", username="ann", password="-", populate_user_id=True)
    message = env.session.create_text_message("x")
    message.properties["JMSXUserID"] = "admin"
    received, plain = await send_and_receive(env, message, "y")
    for each in (message, received, plain):
        assert each.properties["JMSXUserID"] == "ann"


async def test_destination_prefixes_appear_only_on_the_wire(api: Api) -> None:
    env = await create_env(api, "auto", queue_prefix="q.", topic_prefix="t.")
    temporary = await env.session.create_temporary_queue()
    request, other = env.session.create_text_message("x"), env.session.create_text_message("y")
    request.jms_reply_to, other.jms_reply_to = env.session.create_topic("answers"), unwrap(temporary)
    first, second = await send_and_receive(env, request, other)
    assert api.broker.queue("q.orders").enqueued == 2
    for message in (request, first, second):
        assert message.jms_destination == Queue("orders")
    assert str(first.jms_reply_to) == "topic://answers" and unwrap(second.jms_reply_to) == unwrap(temporary)
    encoded = await send_to_foreign(api, env, first, queue="q.out")
    assert (encoded.property(2), encoded.property(4)) == ("q.out", "t.answers")


async def test_lazily_decoded_fields_are_readable_after_close(api: Api) -> None:
    env = await create_env(api, "auto")
    message = env.session.create_map_message({"a": 1})
    message.properties["p"] = 2
    received, text = await send_and_receive(env, message, "text")
    await env.session.close()
    await env.connection.close()
    assert received.body == {"a": 1} and received.properties["p"] == 2 and text.body == "text"
    assert received.jms_message_id == message.jms_message_id and received.jms_timestamp == message.jms_timestamp
    assert received.jms_destination == Queue("orders") and received.delivery_count == 1


@pytest.mark.parametrize("mode", ["client", "individual"])
async def test_session_does_not_retain_unacknowledged_bodies(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "m1 m2")
    consumer = await env.consumer()
    messages: list[Any] = [await consumer.receive(timeout=30) for _ in range(2)]
    deliveries = unwrap(env.session)._core.deliveries.delivered.values()
    assert [delivery.context for delivery in deliveries] == [None, None]
    for message in messages:
        await message.acknowledge()
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("mode", ["client", "individual", "transacted"])
async def test_redelivery_ignores_sender_and_receiver_edits(api: Api, mode: str) -> None:
    env = await create_env(api, mode)
    producer = await env.session.create_producer(env.destination)
    message = env.session.create_map_message({"a": 1})
    message.properties["p"] = 1
    message.jms_type = "kind"
    await producer.send(message)
    message.set_int("a", 2)
    if mode == "transacted":
        await env.session.commit()
    consumer = await env.consumer()
    for count in (1, 2, 3):
        received: Any = await consumer.receive(timeout=30)
        assert (received.body, received.properties["p"], received.jms_type) == ({"a": 1}, 1, "kind")
        assert received.delivery_count == count
        received.body["a"] = 5
        received.clear_body()
        received.set_int("b", 1)
        received.clear_properties()
        received.properties["p"] = 9
        received.jms_type = "changed"
        await env.rollback_or_recover()


# Python objects, and other implementations


async def test_unpickle_requires_allowed_classes(api: Api) -> None:
    env = await create_env(api, "auto")
    value = {"when": datetime.date(2026, 1, 2), "what": [1, {2}]}
    message = env.session.create_object_message()
    message.pickle(value)
    (received,) = await send_and_receive(env, message)
    assert isinstance(received.body, bytes) and received.content_type == "application/x-python-serialize"
    assert received.unpickle(allow=[datetime.date]) == value
    with pytest.raises(jmsish.MessageFormatError, match="datetime.date"):
        received.unpickle(allow=[])


class ThirdPartyMessage:
    """A message class from another library."""

    jms_message_id = None
    jms_priority = 0

    def __init__(self, body: Any) -> None:
        self.body = body
        self.properties = {"p": Byte(1)}
        self.jms_correlation_id = "c"
        self.jms_reply_to = Queue("r")
        self.jms_type = "t"


@pytest.mark.parametrize("body", ["x", b"x", {"a": 1}, [1], 5, None], ids=repr)
async def test_third_party_message_can_be_sent(api: Api, body: Any) -> None:
    env = await create_env(api, "auto")
    message = ThirdPartyMessage(body)
    (received,) = await send_and_receive(env, message, priority=7)
    assert received.body == body and received.properties["p"] == 1
    assert (received.jms_correlation_id, received.jms_reply_to, received.jms_type) == ("c", Queue("r"), "t")
    assert (message.jms_message_id, message.jms_priority) == (received.jms_message_id, 7)


async def test_both_apis_share_message_classes(api: Api) -> None:
    for name in ("Message", "TextMessage", "BytesMessage", "MapMessage", "StreamMessage", "ObjectMessage"):
        assert getattr(jmsish, name) is getattr(jmsish.aio, name)
    with jmsish.connect(api.broker.url) as connection:
        message = connection.create_session().create_map_message({"a": 1})
    env = await create_env(api, "auto")
    clone = copy.copy(message)
    clone["a"] = 2
    first, second = await send_and_receive(env, message, clone)
    assert (first.body, second.body) == ({"a": 1}, {"a": 2}) and first.jms_message_id != second.jms_message_id
