"""Follow the advice of the session API's errors with a message that fails, and find that message again."""

from __future__ import annotations

import io
import re
from decimal import Decimal
from typing import Any

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.blocking import TIMEOUT
from tests.support.jms.steps import MODES, Env, create_env, expect

pytestmark = pytest.mark.parametrize("api", ["sync-vm", "aio-vm"], indirect=True)

PROPERTIES = {"tenant": "north", "JMSXGroupID": "7"}
NEWS = jmsish.Topic("news")


def advises(text: str, error: type[Exception] = jmsish.JMSError) -> Any:
    return pytest.raises(error, match=re.escape(text))


async def put(env: Env, body: Any, destination: Any = "orders", **arguments: Any) -> None:
    async with await env.connection.create_session() as session:
        producer = await session.create_producer(destination)
        await producer.send(body, **arguments)


async def receive_one(api: Api, body: Any) -> tuple[Env, Any]:
    env = await create_env(api, "transacted")
    await put(env, body, properties=PROPERTIES)
    return env, await (await env.consumer()).receive(timeout=TIMEOUT)


async def set_aside(env: Env, message: Any, **arguments: Any) -> Any:
    """Move a failed message to another queue, and return the copy there."""
    producer = await env.session.create_producer("dead")
    await producer.send(message, **arguments)
    await env.session.commit()
    [copy] = env.api.broker.queue("dead").messages()
    return copy


async def fail_first_message(env: Env, consumer: Any) -> None:
    await expect(consumer, "m1")
    await env.rollback_or_recover()
    await expect(consumer, "m1[R2]")


# Returning a message


@pytest.mark.parametrize("name", ["nack", "reject"])
@pytest.mark.parametrize(
    ("mode", "advice"),
    [
        ("transacted", "in a transacted session and call session.rollback()"),
        ("individual", "in INDIVIDUAL mode and call session.recover()"),
    ],
)
async def test_nack(api: Api, name: str, mode: str, advice: str) -> None:
    with advises(advice, AttributeError):
        getattr(jmsish.Message(), name)
    env = await create_env(api, mode, "m1")
    await fail_first_message(env, await env.consumer())


@pytest.mark.parametrize("profile", ["rabbitmq", "rabbitmq-3", "solace"])
async def test_broker_without_transactions(api: Api, profile: str) -> None:
    api.start_broker(profile=profile).declare_queue("orders")
    env = await create_env(api, "individual", "m1 m2", profile=profile)
    with pytest.raises(jmsish.UnsupportedFeatureError, match=r"INDIVIDUAL.*acknowledge\(\) after.*recover\(\)"):
        await env.connection.create_session(transacted=True)
    consumer = await env.consumer()
    _, good = await expect(consumer, "m1 m2")
    await good.acknowledge()
    await env.session.recover()
    assert (await consumer.receive(timeout=TIMEOUT)).body == "m1"


async def test_ibm_mq_without_transactions(api: Api) -> None:
    queue = api.start_broker(profile="ibmmq").declare_queue("orders")
    env = await create_env(api, "individual", "m1 m2", profile="ibmmq")
    with advises("or reconnect after a failure"):
        await env.connection.create_session(transacted=True)
    _, good = await expect(await env.consumer(), "m1 m2")
    await good.acknowledge()
    await env.connection.close()
    assert [message.body for message in queue.messages()] == ["m1"]


async def test_recover_in_a_transaction(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    with advises("call rollback() instead"):
        await env.session.recover()
    await env.session.rollback()
    await expect(consumer, "m1[R2]")


async def test_rollback_without_a_transaction(api: Api) -> None:
    env = await create_env(api, "auto", "m1")
    with advises("need transacted=True"):
        await env.session.rollback()
    env = await env.another("transacted")
    await fail_first_message(env, await env.consumer())


async def test_mode_in_the_place_of_transacted(api: Api) -> None:
    env = await create_env(api, "individual", "m1")
    with advises("pass acknowledge_mode=AcknowledgeMode.INDIVIDUAL", TypeError):
        await env.connection.create_session(jmsish.AcknowledgeMode.INDIVIDUAL)
    await fail_first_message(env, await env.consumer())


# Reading


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("body", ['{"id": 1}', [1, 2], None], ids=["json", "stream-message", "empty"])
async def test_receive_body_of_another_type(api: Api, mode: str, body: Any) -> None:
    env = await create_env(api, mode)
    await put(env, body, message_id="ID:first")
    await env.send("m2")
    consumer = await env.consumer()
    with advises("use receive() to get it", jmsish.MessageFormatError) as raised:
        await consumer.receive_body(dict, timeout=TIMEOUT)
    for call in re.findall(r"call (\w+)\(\)", str(raised.value)):
        await getattr(env.session, call)()
    assert (await consumer.receive(timeout=TIMEOUT)).jms_message_id == "ID:first"
    await expect(consumer, "m2")


@pytest.mark.parametrize("mode", MODES)
async def test_receive_body_of_a_streamed_message(api: Api, mode: str) -> None:
    env = await create_env(api, mode, stream_threshold=1000)
    await put(env, bytes(4_000_000))
    await env.send("m2")
    consumer = await env.consumer()
    with advises("use receive() to get it", jmsish.IllegalStateError) as raised:
        await consumer.receive_body(bytes, timeout=TIMEOUT)
    for call in re.findall(r"call (\w+)\(\)", str(raised.value)):
        await getattr(env.session, call)()
    message = await consumer.receive(timeout=TIMEOUT)
    assert len(await message.open().read()) == 4_000_000


async def test_streamed_body(api: Api) -> None:
    env = await create_env(api, "transacted", stream_threshold=1000)
    await put(env, bytes(4_000_000))
    consumer = await env.consumer()
    message = await consumer.receive(timeout=TIMEOUT)
    with advises("read it with message.open()"):
        message.get_body(bytes)
    body = message.open()
    await body.read(10)
    await env.session.rollback()
    with advises("read it before the next receive, commit, rollback or close"):
        await body.read()
    message = await consumer.receive(timeout=TIMEOUT)
    assert len(await message.open().read()) == 4_000_000


async def test_text_read_as_a_dict(api: Api) -> None:
    env, message = await receive_one(api, "not JSON")
    with advises("use json()"):
        message.get_body(dict)
    with pytest.raises(jmsish.MessageFormatError):
        message.json()
    assert (await set_aside(env, message)).body == "not JSON"


async def test_map_read_as_json(api: Api) -> None:
    env, message = await receive_one(api, {"id": 1})
    with advises("use .body"):
        message.json()
    assert message.body == {"id": 1}
    assert (await set_aside(env, message)).body == {"id": 1}


async def test_partly_read_value(api: Api) -> None:
    env, message = await receive_one(api, [b"abc", 7])
    assert message.read_bytes(2) == b"ab"
    with advises("call read_bytes until it returns fewer"):
        message.read_int()
    assert message.read_bytes(2) == b"c"
    assert message.read_int() == 7
    assert (await set_aside(env, message)).body == [b"abc", 7]


# Changing a received message


async def test_read_only_properties(api: Api) -> None:
    env, message = await receive_one(api, "m1")
    with advises("call send(message, properties={...})"):
        message.properties["why"] = "failed"
    copy = await set_aside(env, message, properties={"why": "failed"})
    assert dict(copy.properties).items() >= {**PROPERTIES, "why": "failed"}.items()


@pytest.mark.parametrize("properties", [None, {"_AMQ_DUPL_ID": "once"}])
async def test_what_the_manual_says_of_forwarding(api: Api, properties: Any) -> None:
    env = await create_env(api, "transacted")
    await put(env, "m1", priority=9, time_to_live=600, message_id="ID:first", properties={"_AMQ_DUPL_ID": "once"})
    [message] = await expect(await env.consumer(), "m1")
    copy = await set_aside(env, message, properties=properties)
    assert ("_AMQ_DUPL_ID" in copy.properties) == (properties is not None)
    for each in (copy, message):
        assert each.jms_priority == 4
        assert each.jms_expiration == 0
        assert each.jms_message_id != "ID:first"


async def test_read_only_content_type(api: Api) -> None:
    env, message = await receive_one(api, b"content")
    with advises("pass content_type= to send()"):
        message.content_type = "image/png"
    copy = await set_aside(env, message, content_type="image/png")
    assert copy.body == b"content"
    assert copy.content_type == "image/png"


async def test_read_only_body(api: Api) -> None:
    original = jmsish.BytesMessage(b"content")
    original.content_encoding = "gzip"
    env, message = await receive_one(api, original)
    with advises("clear_body() deletes all three, so save them first"):
        message.content_type = "image/png"
    with advises("deletes it, so save what you need first"):
        message.write_bytes(b"!")
    body = message.body
    encoding = message.content_encoding
    message.clear_body()
    message.write_bytes(body + b"!")
    message.content_encoding = encoding
    message.content_type = "image/png"
    with advises("call reset() before reading"):
        message.read_byte()
    message.reset()
    message.read_byte()
    copy = await set_aside(env, message)
    assert copy.body == b"content!"
    assert copy.content_encoding == "gzip"
    assert dict(copy.properties).items() >= PROPERTIES.items()


def find_header_advice(header: str, pattern: str) -> str:
    with pytest.raises(ValueError, match=pattern) as raised:
        jmsish.Message().properties[header] = 1
    return re.findall(pattern, str(raised.value))[0]


async def test_header_as_a_property(api: Api) -> None:
    env, message = await receive_one(api, "m1")
    for header, value in {"JMSCorrelationID": "c", "JMSReplyTo": NEWS, "JMSType": "t"}.items():
        setattr(message, find_header_advice(header, r"set the attribute (\w+)"), value)
    headers = {
        "JMSDeliveryMode": jmsish.DeliveryMode.NON_PERSISTENT,
        "JMSDeliveryTime": 0.002,
        "JMSDestination": "dead",
        "JMSExpiration": 600,
        "JMSMessageID": "ID:kept",
        "JMSPriority": 9,
    }
    arguments = {find_header_advice(header, r"pass (\w+)= to send"): value for header, value in headers.items()}
    await (await env.session.create_producer()).send(message, **arguments)
    await env.session.commit()
    [copy] = await expect(await env.session.create_consumer("dead"), "m1")
    assert (copy.jms_correlation_id, copy.jms_reply_to, copy.jms_type) == ("c", NEWS, "t")
    assert copy.jms_delivery_mode is jmsish.DeliveryMode.NON_PERSISTENT
    assert copy.jms_delivery_time == copy.jms_timestamp + 2
    assert copy.jms_expiration == copy.jms_timestamp + 600_000
    assert copy.jms_message_id == "ID:kept"
    assert copy.jms_priority == 9


async def test_invalid_property_name(api: Api) -> None:
    env, message = await receive_one(api, "m1")
    with advises("connect with validate_property_names=False", ValueError):
        await set_aside(env, message, properties={"x-why": "failed"})
    await env.connection.close()
    env = await env.another("transacted", validate_property_names=False)
    [message] = await expect(await env.consumer(), "m1[R2]")
    copy = await set_aside(env, message, properties={"x-why": "failed"})
    assert dict(copy.properties).items() >= {**PROPERTIES, "x-why": "failed"}.items()


# Sending


@pytest.mark.parametrize(
    ("mistake", "advice", "correction"),
    [
        ({}, "pass a message, a body, json= or stream=", {"json": 1}),
        ({"message_or_body": "a", "json": 1}, "either a body or json=", {"json": 1}),
        ({"stream": [b"a"], "json": 1}, "either stream= or json=", {"stream": [b"a"]}),
        ({"stream": ["a"]}, "binary mode", {"stream": [b"a"]}),
        ({"json": 1, "message_id": ""}, "pass None", {"json": 1, "message_id": None}),
        ({"json": 1, "destination": None}, "pass destination=", {"json": 1}),
        ({"json": io.BytesIO()}, "use JSON values", {"json": 1}),
        ({"message_or_body": {"a": [1]}}, "nested data with json=", {"json": {"a": [1]}}),
        ({"message_or_body": Decimal(1)}, "other values with json=", {"json": Decimal(1)}),
    ],
)
async def test_corrected_send_stays_in_the_transaction(api: Api, mistake: Any, advice: str, correction: Any) -> None:
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    with advises("use an anonymous one"):
        await (await env.session.create_producer("other")).send("a", destination="invoices")
    producer = await env.session.create_producer()
    for delivery, end in (("m1", env.session.rollback), ("m1[R2]", env.session.commit)):
        await expect(consumer, delivery)
        with advises(advice, Exception):
            await producer.send(**{"destination": "invoices", **mistake})
        await producer.send(destination="invoices", **correction)
        await end()
    await api.observe("invoices").assert_depth(1)
    await env.queue.assert_depth(0)


# Consumers and subscriptions


async def test_java_listener_setter(api: Api) -> None:
    env = await create_env(api, "auto", "m1")
    consumer = await env.consumer()
    log = api.log()

    def fail_once(message: Any) -> None:
        if not message.jms_redelivered:
            raise RuntimeError("failed")
        log.add(message.body)

    with advises("consumer.listener = on_message", AttributeError):
        consumer.set_message_listener(fail_once)
    consumer.listener = fail_once
    await log.wait_for("m1")


async def test_receive_beside_a_listener(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    (await env.session.create_consumer("other")).listener = print
    with advises("close this consumer, and use another session"):
        await consumer.receive_no_wait()
    await consumer.close()
    env = await env.another("transacted", same_connection=True)
    await fail_first_message(env, await env.consumer())


async def test_subscription_without_a_client_id(api: Api) -> None:
    env = await create_env(api, "transacted")
    with advises("use create_shared_durable_consumer()"):
        await env.session.create_durable_consumer(NEWS, "archive")
    consumer = await env.session.create_shared_durable_consumer(NEWS, "archive")
    await put(env, "m1", NEWS)
    await fail_first_message(env, consumer)


@pytest.mark.parametrize("mode", ["transacted", "client", "individual"])
async def test_subscription_with_a_consumer(api: Api, mode: str) -> None:
    env = await create_env(api, mode, client_id="shop")
    consumer = await env.session.create_durable_consumer(NEWS, "archive")
    await put(env, "m1", NEWS)
    await expect(consumer, "m1")
    with advises("close it, or use a shared subscription with another name"):
        await env.session.create_durable_consumer(NEWS, "archive")
    await consumer.close()
    await env.rollback_or_recover()
    await expect(await env.session.create_shared_durable_consumer(NEWS, "shared"), "none")
    await expect(await env.session.create_durable_consumer(NEWS, "archive"), "m1[R2]")


@pytest.mark.parametrize("mode", ["transacted", "client"])
async def test_unsubscribe_keeps_a_failed_message_of_another_queue(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "m1", client_id="shop")
    orders = await env.consumer()
    stories = await env.session.create_durable_consumer(NEWS, "archive")
    await put(env, "story", NEWS)
    await expect(orders, "m1")
    await expect(stories, "story")
    with advises("recover or roll back if one has failed"):
        await env.session.unsubscribe("archive")
    await stories.close()
    await env.rollback_or_recover()
    await env.session.unsubscribe("archive")
    await expect(orders, "m1[R2]")


@pytest.mark.parametrize("method", ["create_consumer", "create_durable_consumer"])
async def test_rabbitmq_topic(api: Api, method: str) -> None:
    api.start_broker(profile="rabbitmq")
    arguments = [NEWS] if method == "create_consumer" else [NEWS, "archive"]
    env = await create_env(api, "individual", client_id="first")
    with advises("connect with declare=True"):
        await getattr(env.session, method)(*arguments)
    env = await env.another("individual", client_id="second", declare=True)
    consumer = await getattr(env.session, method)(*arguments)
    await put(env, "m1", NEWS)
    await fail_first_message(env, consumer)


async def test_client_id_that_comes_too_late(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    await expect(await env.consumer(), "m1")
    with advises("pass it to connect()"):
        env.connection.client_id = "shop"
    await env.connection.close()
    env = await env.another("transacted", client_id="shop")
    await expect(await env.consumer(), "m1[R2]")


async def test_missing_rabbitmq_queue(api: Api) -> None:
    api.start_broker(profile="rabbitmq")
    env = await create_env(api, "individual")
    with advises("connect with declare=True"):
        await env.consumer()
    env = await env.another("individual", declare=True)
    await env.send("m1")
    await fail_first_message(env, await env.consumer())


async def test_deleting_a_temporary_queue_keeps_a_failed_message_of_another_queue(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    orders = await env.consumer()
    await expect(orders, "m1")
    queue = await env.session.create_temporary_queue()
    replies = await env.session.create_consumer(queue)
    with advises("close its 1 consumer(s) first"):
        await queue.delete()
    await replies.close()
    await queue.delete()
    await env.session.rollback()
    await expect(orders, "m1[R2]")


async def test_session_that_another_caller_is_using(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    idle = await env.session.create_consumer("other")
    waiting = await api.spawn(idle.receive(timeout=TIMEOUT))
    await api.wait_until_receiving(idle)
    with advises("its own session"):
        await env.session.commit()
    own = await env.another("transacted", same_connection=True)
    await fail_first_message(own, await own.consumer())
    await put(env, "stop", "other")
    await waiting
