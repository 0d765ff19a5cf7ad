"""Expiry and priority at the broker and in the prefetch buffer, and selectors on deep queues."""

from __future__ import annotations

from typing import Any

import pytest

import jmsish
from jmsish.testing import VirtualClock
from tests.support.jms.api import Api
from tests.support.jms.steps import Env, create_env, expect, numbered, receive_all, redelivered, result_or_error


async def env_with_clock(api: Api, mode: str = "auto", **options: Any) -> tuple[Env, VirtualClock]:
    """Create an environment whose broker and client share a virtual clock."""
    clock = VirtualClock()
    api.start_broker(clock=clock)
    return await create_env(api, mode, clock=clock, **options), clock


async def send(env: Env, sequence: str, **arguments: Any) -> None:
    producer = await env.session.create_producer(env.destination)
    for body in sequence.split():
        await producer.send(body, **arguments)
    await producer.close()


@pytest.mark.parametrize("mode", ["auto", "client", "transacted"])
async def test_message_expires_in_prefetch_buffer(api: Api, mode: str) -> None:
    env, clock = await env_with_clock(api, mode)
    await send(env, "m1", time_to_live=10)
    await send(env, "m2")
    if mode == "transacted":
        await env.session.commit()
    consumer = await env.consumer()
    await env.queue.wait_prefetched(2)
    clock.advance(11)
    (message, _) = await expect(consumer, "m2 none")
    await env.settle(message) if mode != "auto" else None
    await env.queue.wait_for_depth(0)


async def test_expired_messages_return_their_credit(api: Api) -> None:
    env, clock = await env_with_clock(api, prefetch=4)
    await send(env, numbered(1, 4), time_to_live=10)
    consumer = await env.consumer()
    await env.queue.wait_prefetched(4)
    await send(env, numbered(5, 8))
    clock.advance(11)
    await expect(consumer, numbered(5, 8) + " none")
    await env.queue.wait_for_depth(0, acquired=0)


async def test_expiry_without_prefetch(api: Api) -> None:
    env, clock = await env_with_clock(api, prefetch=0)
    await send(env, "m1", time_to_live=10)
    await send(env, "m2")
    consumer = await env.consumer()
    clock.advance(11)
    await expect(consumer, "m2 none")


async def test_broker_moves_message_to_expiry_address_on_time(api: Api) -> None:
    env, clock = await env_with_clock(api)
    api.broker.declare_queue("orders", expiry_address="late")
    await send(env, "m1", time_to_live=10)
    await send(env, "m2")
    clock.advance(9.999)
    await env.queue.assert_depth(2)
    clock.advance(0.001)
    await env.queue.assert_depth(1)
    assert api.observe("late").depth == 1
    late = await env.session.create_consumer(env.session.create_queue("late"))
    (message,) = await expect(late, "m1")
    assert message.annotations["x-opt-dead-letter-reason"] == "expired"


async def test_delivery_delay_with_time_to_live(api: Api) -> None:
    env, clock = await env_with_clock(api)
    await send(env, "m2", time_to_live=30, delivery_delay=20)
    consumer = await env.consumer()
    clock.advance(19)
    await expect(consumer, "none")
    clock.advance(2)
    assert await receive_all(consumer) == ["m2"]
    clock.advance(100)
    await env.queue.wait_for_depth(0)


async def test_highest_priority_is_delivered_first(api: Api) -> None:
    env = await create_env(api, "auto")
    for priority, body in enumerate("abcdefghij"):
        await env.send(body, priority=priority)
    await expect(await env.consumer(), "j i h g f e d c b a none")


@pytest.mark.parametrize("local", [True, False])
async def test_local_priority_orders_the_prefetch_buffer(api: Api, local: bool) -> None:
    env = await create_env(api, "auto", local_priority=local)
    consumer = await env.consumer()
    for priority in range(10):
        await env.send(str(priority), priority=priority)
    await env.queue.wait_prefetched(10)
    digits = "0123456789"
    await expect(consumer, " ".join(reversed(digits) if local else digits))


@pytest.mark.parametrize("local", [True, False])
async def test_redelivery_does_not_overtake_higher_priority(api: Api, local: bool) -> None:
    env = await create_env(api, "transacted", local_priority=local)
    await env.send("low1 low2", priority=1)
    consumer = await env.consumer()
    await expect(consumer, "low1")
    await env.send("high", priority=8)
    await env.session.rollback()
    await expect(consumer, "high " + redelivered("low1") + " low2 none")
    await env.session.commit()


DEEP = 2500
"""More messages than the broker scans in one step."""


async def fill_queue(env: Env) -> None:
    filling = await env.another("transacted", same_connection=True)
    producer = await filling.session.create_producer(env.destination)
    for number in range(DEEP):
        await producer.send("x", properties={"n": number})
    await filling.session.commit()


async def test_selector_finds_match_at_end_of_deep_queue(api: Api) -> None:
    env = await create_env(api, "auto")
    await fill_queue(env)
    for number in (DEEP - 1, DEEP - 2):
        consumer = await env.consumer(selector=f"n = {number}", prefetch=0)
        message = await (consumer.receive(timeout=30) if number % 2 else consumer.receive_no_wait())
        assert message is not None and message.properties["n"] == number
        assert await consumer.receive_no_wait() is None
        await consumer.close()
    browser = await env.session.create_browser(env.destination, f"n >= {DEEP - 5}")
    assert [message.properties["n"] async for message in browser] == [DEEP - 5, DEEP - 4, DEEP - 3]


async def test_selector_scan_does_not_block_other_clients(api: Api) -> None:
    env = await create_env(api, "auto")
    await fill_queue(env)
    searching = await env.consumer(selector="n = -1")
    other = await create_env(api, "auto", "m1", queue="other")
    await expect(await other.consumer(), "m1 none")
    await expect(searching, "none")
    assert not isinstance(await result_or_error(searching.close()), jmsish.JMSError)
