"""Expiry, delays and timeouts under a VirtualClock."""

from __future__ import annotations

from typing import Any

import pytest

import jmsish
from jmsish.testing import VirtualClock
from tests.support.jms.api import Api
from tests.support.jms.steps import create_env, expect, result_or_error

DAY = 24 * 3600


async def test_expiry_at_the_broker(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    await env.send("expiring", time_to_live=DAY)
    await env.send("lasting")
    clock.advance(DAY - 1)
    assert env.queue.bodies == ["expiring", "lasting"]
    clock.advance(2)
    assert env.queue.bodies == ["lasting"]
    assert api.broker.queue("orders").expired == 1


async def test_expiry_in_the_prefetch_buffer(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    consumer = await env.consumer()
    await env.send("expiring", time_to_live=DAY)
    await env.send("lasting")
    await env.queue.wait_prefetched(2)
    clock.advance(DAY + 1)
    await expect(consumer, "lasting none")
    await env.queue.wait_for_depth(0)


async def test_delivery_delay(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    consumer = await env.consumer()
    await env.send("later", delivery_delay=2 * DAY)
    await env.send("tomorrow", delivery_delay=DAY)
    await env.send("now")
    await expect(consumer, "now none")
    clock.advance(DAY - 1)
    await expect(consumer, "none")
    clock.advance(1)
    await expect(consumer, "tomorrow none")
    clock.advance(DAY)
    await expect(consumer, "later none")
    await env.queue.wait_for_depth(0)


async def test_redelivery_backoff_until_dead_letter(api: Api) -> None:
    clock = VirtualClock()
    broker = api.start_broker(clock=clock)
    broker.declare_queue(
        "orders", redelivery_delay=3600, redelivery_multiplier=3, max_delivery_attempts=4, dead_letter="dead"
    )
    env = await create_env(api, "transacted", "m1", clock=clock)
    consumer = await env.consumer()
    await expect(consumer, "m1")
    for delay, expected in ((1, "m1[R2]"), (3, "m1[R3]"), (9, "m1[R4]")):
        await env.session.rollback()
        clock.advance(delay * 3600 - 1)
        await expect(consumer, "none")
        clock.advance(1)
        await expect(consumer, expected)
    await env.session.rollback()
    await env.queue.wait_for_depth(0)
    (dead,) = broker.queue("dead").messages()
    assert dead.annotations["x-opt-dead-letter-delivery-count"] == 4


async def test_transaction_timeout(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock, config={"policy": {"transaction_timeout": DAY}})
    env = await create_env(api, "transacted", "m1", clock=clock)
    await expect(await env.consumer(), "m1")
    await api.barrier()  # The broker must see the transacted receive first.
    clock.advance(DAY + 1)
    with pytest.raises(jmsish.TransactionRolledBackError):
        await env.session.commit()
    other = await env.another("auto", clock=clock)
    await env.session.close()
    await expect(await other.consumer(), "m1[R2] none")


async def test_transaction_idle_timeout_counts_from_last_work(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock, config={"policy": {"transaction_idle_timeout": DAY}})
    env = await create_env(api, "transacted", clock=clock)
    producer = await env.session.create_producer(env.destination)
    for body in ("m1", "m2", "m3"):
        await producer.send(body)
        await api.barrier()
        clock.advance(DAY / 2)
    await env.session.commit()
    await env.queue.assert_depth(3)
    await producer.send("m4")
    await api.barrier()
    clock.advance(DAY + 1)
    with pytest.raises(jmsish.TransactionRolledBackError):
        await env.session.commit()
    await env.queue.assert_depth(3)


async def test_expiry_and_delay_in_inactive_subscription(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    connection = await api.connect(client_id="ann", clock=clock)
    session = await connection.create_session()
    topic = session.create_topic("news")
    await (await session.create_durable_consumer(topic, "daily")).close()
    producer = await session.create_producer(topic)
    await producer.send("today's", time_to_live=DAY)
    await producer.send("tomorrow's", delivery_delay=DAY, time_to_live=2 * DAY)
    clock.advance(DAY + 1)
    await expect(await session.create_durable_consumer(topic, "daily"), "tomorrow's none")


async def advance_until_done(api: Api, clock: VirtualClock, waiting: Any) -> Any:
    """Advance the clock a day at a time until the task finishes, and return its result."""
    while not waiting.done():
        clock.advance(DAY)
        await api.round_trips(1)
    return await waiting


async def test_receive_timeout(api: Api) -> None:
    """Advancing the clock must not trigger the connection's idle timeout."""
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock, idle_timeout=30)
    consumer = await env.consumer()
    for receive in (consumer.receive, lambda timeout: consumer.receive_body(str, timeout)):
        assert await advance_until_done(api, clock, await api.spawn(receive(DAY))) is None
    await env.send("m1")
    await expect(consumer, "m1 none")


async def test_send_timeout(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    api.broker.declare_queue("full", max_messages=1, overflow="block")
    env = await create_env(api, "auto", clock=clock, send_timeout=DAY)
    blocked = await env.session.create_producer(env.session.create_queue("full"))
    await blocked.send("fits")
    waiting = await api.spawn(result_or_error(blocked.send("does not")))
    error = await advance_until_done(api, clock, waiting)
    assert isinstance(error, jmsish.OperationTimeoutError) and not error.outcome_unknown


async def test_dups_ok_acknowledges_after_one_second(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "dups_ok", "m1", clock=clock)
    await expect(await env.consumer(), "m1")
    clock.advance(1)
    await env.queue.wait_for_depth(0)


async def test_listener_backoff(api: Api) -> None:
    """From the fourth consecutive failure the consumer pauses, for up to five seconds."""
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    consumer = await env.consumer()
    log = api.log()

    def listener(message: Any) -> None:
        log.add(message.body)
        if message.delivery_count < 40:
            raise ValueError("not yet")

    consumer.listener = listener
    await env.send("m1")
    while len(log.items) < 40:
        clock.advance(5)
        await api.round_trips(1)
    await env.queue.wait_for_depth(0)


async def test_request_timeout_uses_real_time(api: Api) -> None:
    """Otherwise advancing the clock would fail every request in flight."""
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "transacted", clock=clock, request_timeout=30)
    producer = await env.session.create_producer(env.destination)

    async def work() -> None:
        for number in range(50):
            await producer.send(f"m{number}")
            await env.session.commit()

    await advance_until_done(api, clock, await api.spawn(work()))
    await env.queue.assert_depth(50)
