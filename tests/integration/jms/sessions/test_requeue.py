"""How the broker orders and dispatches released messages."""

from __future__ import annotations

import pytest

from jmsish.testing import VirtualClock
from tests.support.jms.api import Api
from tests.support.jms.steps import create_env, describe, expect, numbered, receive_all, send


async def test_rollback_requeues_atomically(api: Api) -> None:
    """A waiting consumer with one credit must get the first rolled-back message."""
    env = await create_env(api, "transacted", "m1 m2 m3")
    consumer = await env.consumer()
    await expect(consumer, "m1 m2 m3")
    other = await env.another("client")
    waiting = await other.consumer(prefetch=1)
    await api.barrier()
    await env.session.rollback()
    await expect(consumer, "m2[R2] m3[R2] none")
    await expect(waiting, "m1[R2]")
    await env.session.commit()
    await env.queue.assert_depth(1)


async def test_consumer_gets_requeued_message_it_had_skipped(api: Api) -> None:
    env = await create_env(api, "transacted", numbered(1, 5))
    first = await env.consumer(prefetch=0)
    other = await env.another("transacted")
    second = await other.consumer(prefetch=0)
    await expect(first, "m1 m2")
    await expect(second, "m3")
    await env.session.rollback()
    await first.close()
    await expect(second, "m1[R2] m2[R2] m4 m5 none")
    await other.session.commit()
    await env.queue.assert_depth(0)


async def test_requeued_messages_precede_new_arrivals(api: Api) -> None:
    env = await create_env(api, "transacted", "m1 m2")
    consumer = await env.consumer()
    await expect(consumer, "m1 m2")
    await env.send("m3")
    await env.session.rollback()
    await expect(consumer, "m1[R2] m2[R2] m3 none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_requeue_respects_priority(api: Api) -> None:
    env = await create_env(api, "transacted", "m1 m2 m3")
    consumer = await env.consumer()
    await env.queue.wait_prefetched(3)
    await expect(consumer, "m1")
    await env.send("m4", priority=9)
    await env.session.rollback()
    await consumer.close()
    await expect(await env.consumer(), "m4 m1[R2] m2 m3 none")
    await env.session.commit()
    await env.queue.assert_depth(0)


@pytest.mark.parametrize("mode", ["transacted", "client"])
async def test_expired_message_is_not_requeued(api: Api, mode: str) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, mode, clock=clock)
    await env.send("m1 m2", time_to_live=30)
    await env.send("m3")
    consumer = await env.consumer()
    await env.queue.wait_prefetched(3)
    await expect(consumer, "m1")
    clock.advance(31)
    await env.rollback_or_recover()
    messages = await expect(consumer, "m3 none")
    await env.settle(messages[0])
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("target", ["consumer", "session", "connection"])
async def test_clean_close_counts_only_received_messages(api: Api, target: str) -> None:
    env = await create_env(api, "client", numbered(1, 4))
    consumer = await env.consumer()
    await env.queue.wait_prefetched(4)
    await expect(consumer, "m1 m2")
    if target == "consumer":
        await consumer.close()
        await env.queue.assert_depth(4, acquired=2)
    if target != "connection":
        await env.session.close()
    await env.connection.close()
    await env.queue.assert_depth(4, acquired=0)
    other = await env.another("auto")
    await expect(await other.consumer(), "m1[R2] m2[R2] m3 m4 none")
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("mode", ["client", "auto"])
async def test_connection_loss_counts_all_unsettled_messages(api: Api, mode: str) -> None:
    """The broker cannot know which of them the application saw."""
    env = await create_env(api, mode, numbered(1, 4), cuttable=True)
    consumer = await env.consumer()
    await env.queue.wait_prefetched(4)
    if mode == "client":
        await expect(consumer, "m1 m2")
    other = await env.another("auto")
    api.cut(env.connection)
    await env.queue.wait_for_depth(4, acquired=0)
    await expect(await other.consumer(), "m1[R2] m2[R2] m3[R2] m4[R2] none")
    await env.queue.wait_for_depth(0)


async def test_connection_loss_rolls_back(api: Api) -> None:
    env = await create_env(api, "transacted", numbered(1, 3), cuttable=True)
    consumer = await env.consumer()
    await env.queue.wait_prefetched(3)
    await expect(consumer, "m1")
    producer = await env.session.create_producer(env.session.create_queue("results"))
    await producer.send("never")
    await api.barrier()
    other = await env.another("auto")
    api.cut(env.connection)
    await env.queue.wait_for_depth(3, acquired=0)
    await expect(await other.consumer(), "m1[R2] m2[R2] m3[R2] none")
    await api.observe("results").assert_depth(0)
    assert not list(api.broker.transactions())


async def test_connection_loss_alone_never_dead_letters(api: Api) -> None:
    """The limit counts only deliveries that are known to have reached the application."""
    api.broker.declare_queue("orders", max_delivery_attempts=2, dead_letter="orders.dead")
    sender = await api.connect()
    await send(sender, "orders", "m1")
    for _ in range(4):
        env = await create_env(api, "client", cuttable=True)
        await env.consumer()
        await env.queue.wait_prefetched(1)
        api.cut(env.connection)
        await env.queue.wait_for_depth(1, acquired=0)
    await api.observe("orders.dead").assert_depth(0)
    env = await create_env(api, "transacted")
    consumer = await env.consumer()
    message = await consumer.receive(timeout=30)
    assert message is not None and describe(message) == "m1[R5]"
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_zero_prefetch_pulls_one_message_per_receive(api: Api) -> None:
    env = await create_env(api, "client", "m1 m2", prefetch=0)
    first, second = await env.consumer(), await env.consumer()
    await api.barrier()
    await env.queue.assert_depth(2, acquired=0)
    await expect(first, "m1")
    (message,) = await expect(second, "m2")
    await message.acknowledge()
    await env.queue.assert_depth(0)


async def test_timed_out_pull_leaves_no_credit(api: Api) -> None:
    env = await create_env(api, "auto", prefetch=0)
    first, second = await env.consumer(), await env.consumer()
    assert await first.receive(timeout=0.01) is None
    await env.send("m1")
    await env.queue.assert_depth(1, acquired=0)
    await expect(second, "m1")
    await env.queue.wait_for_depth(0)


async def test_prefetched_messages_are_unavailable_to_others(api: Api) -> None:
    env = await create_env(api, "auto", numbered(0, 5))
    consumer = await env.consumer(prefetch=3)
    await expect(consumer, "m0")
    await env.queue.wait_prefetched(3)
    other = await env.another("auto")
    await expect(await other.consumer(), "m4 m5 none")
    await expect(consumer, "m1 m2 m3 none")


async def test_equal_priorities_keep_send_order(api: Api) -> None:
    env = await create_env(api, "auto")
    for body, priority in zip("abcdefghij", (1, 1, 1, 4, 4, 5, 5, 8, 7, 9), strict=True):
        await env.send(body, priority=priority)
    await expect(await env.consumer(), "j h i f g d e a b c none")


async def test_browser_does_not_see_uncommitted_sends(api: Api) -> None:
    env = await create_env(api, "transacted", numbered(1, 5))
    producer = await env.session.create_producer(env.destination)
    for body in numbered(6, 10).split():
        await producer.send(body)
    browser = await env.session.create_browser(env.destination)
    assert [describe(message) async for message in browser] == numbered(1, 5).split()
    await browser.close()
    await env.queue.assert_depth(5, acquired=0)
    await env.session.commit()
    await env.queue.assert_depth(10, acquired=0)
    assert await receive_all(await env.consumer()) == numbered(1, 10).split()
