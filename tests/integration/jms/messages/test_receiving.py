"""Synchronous receive: bodies, iteration, acknowledge modes, consumer priority and destination names."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

import jmsish
from jmsish import AcknowledgeMode
from tests.support.jms.api import Api
from tests.support.jms.steps import (
    Env,
    create_env,
    describe,
    expect,
    numbered,
    receive_all,
    redelivered,
    result_or_error,
    send,
)

AUTO_MODES = ("auto", "dups_ok")
EXPLICIT_MODES = ("client", "individual", "transacted")


async def send_all(env: Env, *bodies: Any) -> None:
    producer = await env.session.create_producer(env.destination)
    for body in bodies:
        await producer.send(body)
    if env.session.transacted:
        await env.session.commit()


async def assert_body_error(consumer: Any, type: type) -> None:
    with pytest.raises(jmsish.MessageFormatError):
        await consumer.receive_body(type, timeout=30)


async def test_each_message_goes_to_one_consumer(api: Api) -> None:
    env = await create_env(api, "auto")
    consumers = [await (await env.another("auto")).consumer(prefetch=3) for _ in range(4)]
    await env.send(numbered(1, 40))
    received: list[str] = []
    while len(received) < 40:
        for consumer in consumers:
            message = await consumer.receive_no_wait()
            received += [] if message is None else [describe(message)]
    assert sorted(received) == sorted(numbered(1, 40).split())
    await env.queue.wait_for_depth(0)


# Bodies


@pytest.mark.parametrize("mode", ["auto", "transacted"])
@pytest.mark.parametrize("wrong", ["str", None, list[int], str | bytes], ids=str)
async def test_invalid_body_type_consumes_nothing(api: Api, wrong: Any, mode: str) -> None:
    env = await create_env(api, mode, "m1")
    consumer = await env.consumer()
    with pytest.raises(TypeError, match="must be a class"):
        await consumer.receive_body(wrong, timeout=5)
    message = await consumer.receive(timeout=5)
    assert message.body == "m1" and message.delivery_count == 1


@pytest.mark.parametrize("mode", [*AUTO_MODES, *EXPLICIT_MODES])
async def test_receive_body(api: Api, mode: str) -> None:
    env = await create_env(api, mode)
    value = env.session.create_object_message([1, "two"])
    await send_all(env, "text", b"bytes", {"key": 1}, value, "last")
    consumer = await env.consumer()
    assert await consumer.receive_body(str) == "text"
    assert await consumer.receive_body(bytes, timeout=30) == b"bytes"
    assert await consumer.receive_body(dict) == {"key": 1}
    assert await consumer.receive_body(list) == [1, "two"]
    assert await consumer.receive_body(object, timeout=0) == "last"
    assert await consumer.receive_body(str, timeout=0) is None


@pytest.mark.parametrize("mode", [*AUTO_MODES, *EXPLICIT_MODES])
@pytest.mark.parametrize("body", ["a stream", "a plain message", "no text", "no object", "another type"])
async def test_receive_body_rejects_missing_or_wrong_body(api: Api, mode: str, body: str) -> None:
    env = await create_env(api, mode)
    session = env.session
    created = {
        "a stream": session.create_stream_message([1]),
        "a plain message": session.create_message(),
        "no text": session.create_text_message(None),
        "no object": session.create_object_message(None),
        "another type": session.create_text_message("1"),
    }
    await send_all(env, created[body])
    await assert_body_error(await env.consumer(), int)


@pytest.mark.parametrize("mode", [*AUTO_MODES, "none"])
@pytest.mark.parametrize("prefetch", [0, 1, 100])
async def test_body_error_keeps_message_unread_in_auto_modes(api: Api, mode: str, prefetch: int) -> None:
    env = await create_env(api, "auto", "m1 m2 m3")
    session = env.session
    if mode != "auto":
        modes = {"dups_ok": AcknowledgeMode.DUPS_OK, "none": AcknowledgeMode.NONE}
        session = await env.connection.create_session(acknowledge_mode=modes[mode])
    consumer = await session.create_consumer(env.destination, prefetch=prefetch)
    for _ in range(3):
        await assert_body_error(consumer, dict)
    await expect(consumer, "m1")
    await assert_body_error(consumer, bytes)
    assert await consumer.receive_body(str, timeout=30) == "m2"
    await expect(consumer, "m3 none")
    await session.close()
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("mode", AUTO_MODES)
async def test_body_error_does_not_acknowledge(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "m1 m2")
    consumer = await env.consumer()
    await assert_body_error(consumer, dict)
    await consumer.close()
    await env.queue.assert_depth(2, acquired=0)
    await expect(await env.consumer(), "m1 m2 none")


@pytest.mark.parametrize("mode", AUTO_MODES)
async def test_body_error_leaves_message_for_other_consumer(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "m1 m2")
    first, second = await env.consumer(), await env.consumer()
    await assert_body_error(first, dict)
    await expect(second, "m1 m2 none")


@pytest.mark.parametrize("mode", EXPLICIT_MODES)
async def test_body_error_is_a_delivery_in_explicit_modes(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "m1 m2")
    consumer = await env.consumer()
    await assert_body_error(consumer, dict)
    await expect(consumer, "m2")
    await env.rollback_or_recover()
    await expect(consumer, redelivered("m1 m2") + " none")


async def test_later_acknowledge_covers_body_error(api: Api) -> None:
    env = await create_env(api, "client", "m1 m2")
    consumer = await env.consumer()
    await assert_body_error(consumer, dict)
    (message,) = await expect(consumer, "m2")
    await message.acknowledge()
    await env.queue.assert_depth(0)


# Iteration


async def test_iteration_can_be_resumed(api: Api) -> None:
    env = await create_env(api, "auto", numbered(1, 6))
    consumer = await env.consumer()
    for part in ("m1 m2", "m3 m4"):
        received = []
        async for message in consumer:
            received.append(describe(message))
            if len(received) == 2:
                break
        assert received == part.split()
    await expect(consumer, "m5 m6 none")


@pytest.mark.parametrize("target", ["consumer", "session", "connection"])
async def test_iteration_ends_on_close(api: Api, target: str) -> None:
    env = await create_env(api, "auto", "m1 m2")
    consumer = await env.consumer()
    log = api.log()

    async def read() -> list[str]:
        received = []
        async for message in consumer:
            received.append(describe(message))
            log.add(received[-1])
        return received

    reading = await api.spawn(read())
    await log.wait_for_count(2)
    await api.wait_until_receiving(consumer)
    await {"consumer": consumer, "session": env.session, "connection": env.connection}[target].close()
    assert await reading == ["m1", "m2"]
    assert [message async for message in consumer] == []


async def test_iteration_raises_on_connection_loss(api: Api) -> None:
    env = await create_env(api, "auto", "m1", cuttable=True)
    consumer = await env.consumer()
    with pytest.raises(jmsish.ConnectionLostError):
        async for message in consumer:
            assert describe(message) == "m1"
            api.cut(env.connection)


# Acknowledge modes


async def test_individual_acknowledge_in_any_order(api: Api) -> None:
    env = await create_env(api, "individual", numbered(1, 4))
    consumer = await env.consumer()
    messages = await expect(consumer, numbered(1, 4))
    await messages[2].acknowledge()
    await messages[0].acknowledge()
    await messages[0].acknowledge()  # A repeated acknowledge is ignored.
    await env.queue.assert_depth(2)
    await env.session.recover()
    await expect(consumer, redelivered("m2 m4") + " none")


async def test_individual_acknowledge_after_consumer_close(api: Api) -> None:
    env = await create_env(api, "individual", "m1 m2")
    first = await env.consumer(prefetch=1)
    (one,) = await expect(first, "m1")
    await first.close()
    (two,) = await expect(await env.consumer(), "m2")
    await two.acknowledge()
    await one.acknowledge()
    await env.queue.assert_depth(0)


ACK_TYPES = {
    1: "",
    2: "",  # Dead-lettered.
    3: "m1 m2",
    4: redelivered("m1 m2"),
    5: redelivered("m1 m2"),
}


@pytest.mark.parametrize("kind", ACK_TYPES)
@pytest.mark.parametrize("mode", ["client", "individual"])
async def test_ack_type_property_selects_the_outcome(api: Api, mode: str, kind: int) -> None:
    """Types 1 to 5 are accepted, rejected, released, modified (failed) and modified (failed, undeliverable here)."""
    env = await create_env(api, mode, "m1 m2")
    consumer = await env.consumer()
    messages = await expect(consumer, "m1 m2")
    for message in messages[:1] if mode == "client" else messages:
        message.set_int_property("JMS_AMQP_ACK_TYPE", kind)
        await message.acknowledge()
    if kind == 2:
        await api.observe("DLQ").assert_depth(2)
    other = await env.another("auto")
    await env.session.close()
    assert await receive_all(await other.consumer()) == ACK_TYPES[kind].split()


async def test_none_mode_never_redelivers(api: Api) -> None:
    env = await create_env(api, "auto", numbered(1, 4))
    session = await env.connection.create_session(acknowledge_mode=AcknowledgeMode.NONE)
    consumer = await session.create_consumer(env.destination, prefetch=2)
    (message,) = await expect(consumer, "m1")
    await message.acknowledge()  # Has no effect.
    await session.recover()
    await expect(consumer, "m2 m3 m4 none")
    await session.close()
    await env.queue.assert_depth(0)


# Consumers by priority


async def test_higher_priority_consumer_is_served_first(api: Api) -> None:
    env = await create_env(api, "client")
    low, high = await env.another("client"), await env.another("client")
    lower = await low.consumer(prefetch=10)
    higher = await high.consumer(prefetch=3, priority=5)
    await api.barrier()
    await env.send(numbered(1, 5))
    await env.queue.wait_prefetched(5)
    await expect(higher, "m1 m2 m3")
    await expect(lower, "m4 m5 none")


async def test_consumer_priority_must_be_a_32_bit_integer(api: Api) -> None:
    env = await create_env(api, "auto", "m1")
    for priority in ("high", 1.5, True):
        with pytest.raises(TypeError):
            await env.consumer(priority=priority)
    with pytest.raises(ValueError):
        await env.consumer(priority=2**31)
    await expect(await env.consumer(priority=-(2**31)), "m1 none")


# Expiry


async def test_expired_prefetched_messages_are_skipped(api: Api) -> None:
    ahead = [0.0]
    env = await create_env(api, "auto", clock=lambda: time.time() + ahead[0])
    producer = await env.session.create_producer(env.destination)
    for number in range(1, 6):
        await producer.send(f"m{number}", time_to_live=1000 if number % 2 else 0)
    consumer = await env.consumer()
    await env.queue.wait_prefetched(5)
    ahead[0] = 1001
    await expect(consumer, "m2 m4 none")


# Names


NAMES = [
    "ü", "с именем", "with blanks  in it", "a/b/c", "pipe|pipe", "what?", "50%", "#*.", "tab\there", "\U0001f34e",
    "q" * 400,
]  # fmt: skip


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("kind", ["queue", "topic"])
async def test_destination_names_allow_any_character(api: Api, name: str, kind: str) -> None:
    env = await create_env(api, "auto")
    session = env.session
    if kind == "topic" and name == "#*.":
        name = "x.y z"
    destination: Any = session.create_queue(name) if kind == "queue" else session.create_topic(name)
    consumer = await session.create_consumer(destination)
    await (await session.create_producer(destination)).send("m1")
    await (await session.create_producer()).send("m2", destination=destination)
    received = await expect(consumer, "m1 m2")
    await expect(consumer, "none")
    assert {message.jms_destination for message in received} == {destination}
    assert destination.name == name


async def test_invalid_destination_name(api: Api) -> None:
    session: Any = (await create_env(api, "auto")).session
    for create in (session.create_queue, session.create_topic):
        with pytest.raises(ValueError, match="empty"):
            create("")
        for name in (None, 1, b"q"):
            with pytest.raises(TypeError):
                create(name)


async def test_consumer_requires_a_destination(api: Api) -> None:
    session: Any = (await create_env(api, "auto")).session
    for destination in (None, 1, object()):
        assert isinstance(await result_or_error(session.create_consumer(destination)), jmsish.InvalidDestinationError)
    with pytest.raises(ValueError):
        await session.create_consumer("")


async def test_cancelled_receive_body_consumes_nothing(api: Api) -> None:
    env = await create_env(api, "auto")
    consumer = await env.consumer()
    if api.caller_name() == "MainThread":
        assert await consumer.receive_body(str, timeout=0.01) is None
    else:
        with pytest.raises((asyncio.TimeoutError, TimeoutError)):
            await asyncio.wait_for(consumer.receive_body(str), 0.01)
    await send(env.connection, "orders", "m1")
    assert await consumer.receive_body(str, timeout=30) == "m1"
