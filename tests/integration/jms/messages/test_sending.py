"""Sending: provider headers, time to live, completions and failed sends."""

from __future__ import annotations

import time
from datetime import timedelta
from typing import Any

import pytest

import jmsish
from jmsish import DeliveryMode
from jmsish.testing import VirtualClock
from tests.support.jms.api import Api
from tests.support.jms.steps import create_env, describe, expect, numbered, result_or_error, send


async def test_headers_after_send_and_on_arrival(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    producer.priority = 7
    message: Any = env.session.create_text_message("m1")
    before = int(time.time() * 1000)
    await producer.send(message, delivery_mode=DeliveryMode.NON_PERSISTENT, time_to_live=timedelta(minutes=1))
    after = int(time.time() * 1000) + 1
    received: Any = await (await env.consumer()).receive(timeout=30)
    for each in (message, received):
        assert each.jms_message_id.startswith("ID:")
        assert each.jms_destination == env.destination
        assert each.jms_delivery_mode == DeliveryMode.NON_PERSISTENT
        assert each.jms_priority == 7
        assert before <= each.jms_timestamp <= after
        assert each.jms_expiration == each.jms_timestamp + 60_000
    assert received.jms_message_id == message.jms_message_id


async def test_resent_message_gets_a_new_id(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    message: Any = env.session.create_text_message("m1")
    await producer.send(message)
    first = message.jms_message_id
    message.text = "m2"
    await producer.send(message)
    assert message.jms_message_id != first
    messages = await expect(await env.consumer(), "m1 m2 none")
    assert [each.jms_message_id for each in messages[:2]] == [first, message.jms_message_id]


async def test_forwarding_resets_the_delivery_count(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    await env.session.rollback()
    (message, _) = await expect(consumer, "m1[R2] none")
    await (await env.session.create_producer(env.session.create_queue("next"))).send(message)
    await env.session.commit()
    await env.queue.assert_depth(0)
    await expect(await env.session.create_consumer(env.session.create_queue("next")), "m1 none")


@pytest.mark.parametrize("prefetch", [0, 1000])
async def test_time_to_live(api: Api, prefetch: int) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    consumer = await env.consumer(prefetch=prefetch)
    await env.send("m1", time_to_live=10)
    await env.send("m2", time_to_live=100)
    await env.send("m3")
    clock.advance(50)
    await expect(consumer, "m2 m3 none")
    await env.queue.wait_for_depth(0)


async def test_completions_follow_send_order(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    log = api.log()

    def done(message: Any, error: Any) -> None:
        log.add(message.body if error is None else repr(error))

    for body in numbered(1, 50).split():
        await producer.send(body, on_completion=done)
    assert await log.wait_for_count(50) == numbered(1, 50).split()
    await env.queue.assert_depth(50)


async def test_close_waits_for_asynchronous_sends(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    log = api.log()
    for body in numbered(1, 20).split():
        await producer.send(body, on_completion=lambda message, error: log.add(message.body))
    await env.session.close()
    assert log.items == numbered(1, 20).split()
    assert env.queue.depth == 20


@pytest.mark.parametrize("ending", ["commit", "rollback"])
async def test_asynchronous_sends_in_a_transaction(api: Api, ending: str) -> None:
    env = await create_env(api, "transacted")
    producer = await env.session.create_producer(env.destination)
    log = api.log()
    for body in numbered(1, 20).split():
        await producer.send(body, on_completion=lambda message, error: log.add(message.body))
    await (env.session.commit() if ending == "commit" else env.session.rollback())
    assert log.items == numbered(1, 20).split()
    await env.queue.assert_depth(20 if ending == "commit" else 0)


async def test_mixed_send_modes_keep_order(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    for number, body in enumerate(numbered(1, 60).split()):
        if number % 3 == 0:
            await producer.send(body)
        elif number % 3 == 1:
            await producer.send(body, on_completion=lambda message, error: None)
        else:
            await producer.send(body, delivery_mode=DeliveryMode.NON_PERSISTENT)
    await expect(await env.consumer(), numbered(1, 60) + " none")


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"priority": 10}, ValueError),
        ({"priority": "high"}, TypeError),
        ({"delivery_mode": 3}, ValueError),
        ({"time_to_live": -1}, ValueError),
        ({"delivery_delay": -1}, ValueError),
    ],
)
async def test_invalid_arguments_send_nothing(api: Api, arguments: dict[str, Any], error: type[Exception]) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    with pytest.raises(error):
        await producer.send("m1", **arguments)
    await producer.send("m2")
    await expect(await env.consumer(), "m2 none")


async def test_large_message_survives_rollback(api: Api) -> None:
    body = bytes(range(256)) * 20_000
    env = await create_env(api, "transacted")
    producer = await env.session.create_producer(env.destination)
    await producer.send(body)
    await producer.send("m2")
    await env.session.commit()
    consumer = await env.consumer()
    for count in (1, 2):
        message: Any = await consumer.receive(timeout=30)
        assert message.body == body and message.delivery_count == count
        if count == 1:
            await env.session.rollback()
    await expect(consumer, "m2 none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_confirmed_sends_survive_connection_loss(api: Api) -> None:
    env = await create_env(api, "auto", cuttable=True)
    producer = await env.session.create_producer(env.destination)
    confirmed: list[str] = []
    log = api.log()

    async def sending() -> Any:
        for number in range(1, 100_000):
            result = await result_or_error(producer.send(f"m{number}"))
            if isinstance(result, jmsish.JMSError):
                return result
            confirmed.append(f"m{number}")
            log.add(f"m{number}")
            await api.yield_()
        return None

    task = await api.spawn(sending())
    await log.wait_for("m20")
    api.cut(env.connection)
    error = await task
    assert isinstance(error, jmsish.ConnectionLostError)
    await api.round_trips(2)
    enqueued = env.queue.bodies
    assert enqueued[: len(confirmed)] == confirmed
    # The failed send can be on the queue only if its outcome was reported as unknown.
    assert len(enqueued) <= len(confirmed) + error.outcome_unknown


async def test_pending_receive_sees_nothing_before_commit(api: Api) -> None:
    env = await create_env(api, "transacted")
    other = await env.another("auto")
    consumer = await other.consumer()
    producer = await env.session.create_producer(env.destination)
    waiting = await api.spawn(consumer.receive(timeout=30))
    await api.wait_until_receiving(consumer)
    for body in numbered(1, 5).split():
        await producer.send(body)
    await api.round_trips(3)
    assert not waiting.done()
    await env.queue.assert_depth(0)
    await env.session.commit()
    first: Any = await waiting
    assert describe(first) == "m1"
    await expect(consumer, "m2 m3 m4 m5 none")
    await send(env.connection, "orders", "m6")
    await expect(consumer, "m6 none")
