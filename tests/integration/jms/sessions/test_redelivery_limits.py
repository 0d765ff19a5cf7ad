"""Redelivery limits, redelivery delays and dead-lettering."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish import DeliveryMode
from jmsish.testing import VirtualClock
from tests.support.jms.api import Api
from tests.support.jms.steps import create_env, describe, expect, numbered, redelivered, send

FIVE = numbered(1, 5)


def with_count(sequence: str, count: int) -> str:
    return sequence if count == 1 else redelivered(sequence, count)


async def test_rejected_message_is_dead_lettered(api: Api) -> None:
    api.broker.declare_queue("orders", dead_letter="orders.dead")
    env = await create_env(api, "transacted", "m1 m2", max_redeliveries=0, redelivery_outcome="rejected")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    await env.session.rollback()
    await expect(consumer, "m2 none")
    await env.session.commit()
    await env.queue.assert_depth(0)
    assert api.observe("orders.dead").bodies == ["m1"]


async def test_rejected_dead_letter_is_dropped(api: Api) -> None:
    api.broker.declare_queue("orders", dead_letter="orders.dead", max_delivery_attempts=1)
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    await env.session.rollback()
    dead = await create_env(api, "transacted", queue="orders.dead", max_redeliveries=0, redelivery_outcome="rejected")
    await dead.queue.assert_depth(1, acquired=0)
    reader = await dead.consumer()
    if (message := await reader.receive_no_wait()) is not None:  # Dead-lettering may reset the count.
        assert message.body == "m1"
        await dead.session.rollback()
        await expect(reader, "none")
    await dead.queue.assert_depth(0)
    await env.queue.assert_depth(0)


async def test_client_limit_with_rollback(api: Api) -> None:
    api.broker.declare_queue("orders", max_delivery_attempts=6, dead_letter="orders.dead")
    dead = api.observe("orders.dead")
    env = await create_env(api, "transacted", FIVE, max_redeliveries=5)
    consumer = await env.consumer()
    for count in range(1, 7):
        await expect(consumer, with_count(FIVE, count))
        await dead.assert_depth(0)
        await env.session.rollback()
    await expect(consumer, "none")
    await env.queue.assert_depth(0)
    assert dead.bodies == FIVE.split()


async def test_client_limit_in_listener(api: Api) -> None:
    api.broker.declare_queue("orders", max_delivery_attempts=6, dead_letter="orders.dead")
    env = await create_env(api, "transacted", FIVE, max_redeliveries=5, start=False)
    log = api.log()

    async def on_message(message: Any) -> None:
        if message.body == "m5":
            await env.session.rollback()
        log.add(describe(message))

    (await env.consumer()).listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(30) == [word for count in range(1, 7) for word in with_count(FIVE, count).split()]
    await env.connection.close()
    assert len(log.items) == 30
    await env.queue.assert_depth(0)
    assert api.observe("orders.dead").bodies == FIVE.split()


@pytest.mark.parametrize(
    ("policy", "remaining", "count", "dead"),
    [
        ("accepted", 0, 0, 0),
        ("rejected", 0, 0, 5),
        ("released", 5, 3, 0),
        ("modified_failed", 5, None, 0),
        ("modified_failed_undeliverable", 5, 4, 0),
    ],
)
async def test_message_over_client_limit_gets_the_outcome(
    api: Api, policy: str, remaining: int, count: int | None, dead: int
) -> None:
    before = await create_env(api, "transacted", FIVE)
    consumer = await before.consumer()
    for attempt in (1, 2):
        await expect(consumer, with_count(FIVE, attempt))
        await before.session.rollback()
    await before.connection.close()

    env = await create_env(api, "auto", "good", max_redeliveries=1, redelivery_outcome=policy)
    await expect(await env.consumer(), "good")
    await env.connection.close()
    await env.queue.assert_depth(remaining, acquired=0)
    assert api.observe("DLQ").depth == dead
    if remaining:
        other = await env.another("auto")
        reader = await other.consumer()
        received = [await reader.receive(timeout=30) for _ in range(remaining)]
        assert [message.body for message in received if message] == FIVE.split()
        counts = {message.delivery_count for message in received if message}
        assert counts == {count} if count is not None else min(counts) >= 4


async def test_client_limit_zero_without_prefetch(api: Api) -> None:
    env = await create_env(api, "transacted", "m1", max_redeliveries=0, prefetch=0)
    consumer = await env.consumer()
    await expect(consumer, "m1")
    await env.session.rollback()
    await expect(consumer, "none")
    await env.queue.assert_depth(1, acquired=0)
    other = await env.another("auto")
    (message,) = [await (await other.consumer()).receive(timeout=30)]
    assert message is not None and message.jms_redelivered and message.delivery_count == 3


@pytest.mark.parametrize("persistent", [True, False], ids=["persistent", "non-persistent"])
@pytest.mark.parametrize("mode", ["transacted", "client"])
async def test_broker_limit_is_exact_and_keeps_order(api: Api, mode: str, persistent: bool) -> None:
    api.broker.declare_queue("orders", max_delivery_attempts=10, dead_letter="orders.dead")
    env = await create_env(api, mode)
    await env.send(FIVE, delivery_mode=DeliveryMode.PERSISTENT if persistent else DeliveryMode.NON_PERSISTENT)
    consumer = await env.consumer()
    for count in range(1, 11):
        await expect(consumer, with_count(FIVE, count))
        await api.observe("orders.dead").assert_depth(0)
        await env.rollback_or_recover()
    await expect(consumer, "none")
    await env.queue.assert_depth(0)
    assert api.observe("orders.dead").bodies == FIVE.split()


async def test_broker_limit_with_listener_errors(api: Api) -> None:
    api.broker.declare_queue("orders", max_delivery_attempts=3, dead_letter="orders.dead")
    env = await create_env(api, "auto", FIVE, start=False)
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(describe(message))
        raise ValueError("refused")

    (await env.consumer()).listener = on_message
    await env.connection.start()
    expected = [word if count == 1 else f"{word}[R{count}]" for word in FIVE.split() for count in (1, 2, 3)]
    assert await log.wait_for_count(15) == expected
    await env.queue.wait_for_depth(0)
    await env.connection.close()
    assert len(log.items) == 15
    assert api.observe("orders.dead").bodies == FIVE.split()


async def test_broker_limit_is_per_message(api: Api) -> None:
    api.broker.declare_queue("orders", max_delivery_attempts=2, dead_letter="orders.dead")
    env = await create_env(api, "transacted", numbered(0, 4))
    consumer = await env.consumer()
    for word in "m0 m0[R2] m1 m2 m2[R2] m3 m4 m4[R2]".split():
        await expect(consumer, word)
        await (env.session.commit() if word in ("m1", "m3") else env.session.rollback())
    await expect(consumer, "none")
    await env.queue.assert_depth(0)
    assert api.observe("orders.dead").bodies == ["m0", "m2", "m4"]


async def test_broker_limit_is_per_message_in_listener(api: Api) -> None:
    api.broker.declare_queue("orders", max_delivery_attempts=2, dead_letter="orders.dead")
    env = await create_env(api, "transacted", numbered(0, 4), start=False)
    log = api.log()

    async def on_message(message: Any) -> None:
        await (env.session.commit() if message.body in ("m1", "m3") else env.session.rollback())
        log.add(describe(message))

    (await env.consumer()).listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(8) == "m0 m0[R2] m1 m2 m2[R2] m3 m4 m4[R2]".split()
    await env.connection.close()
    assert len(log.items) == 8
    await env.queue.assert_depth(0)
    assert api.observe("orders.dead").bodies == ["m0", "m2", "m4"]


async def test_browsing_is_not_a_delivery_attempt(api: Api) -> None:
    api.broker.declare_queue("orders", max_delivery_attempts=2, dead_letter="orders.dead")
    env = await create_env(api, "transacted", "m1 m2")
    for _ in range(4):
        browser = await env.session.create_browser(env.destination)
        assert [describe(message) async for message in browser] == ["m1", "m2"]
        await browser.close()
    await env.queue.assert_depth(2, acquired=0)
    await expect(await env.consumer(), "m1 m2 none")
    await env.session.commit()
    await env.queue.assert_depth(0)
    await api.observe("orders.dead").assert_depth(0)


async def test_prefetching_is_not_a_delivery_attempt(api: Api) -> None:
    env = await create_env(api, "transacted", "m1 m2")
    for _ in range(3):
        consumer = await env.consumer()
        await env.queue.wait_prefetched(2)
        await env.session.rollback()
        await consumer.close()
    consumer = await env.consumer(prefetch=1)
    for word in ("m1", "m1[R2]", "m1[R3]"):
        await expect(consumer, word)
        await env.session.rollback()
    await consumer.close()
    browser = await env.session.create_browser(env.destination)
    assert [describe(message) async for message in browser] == ["m1[R4]", "m2"]
    await browser.close()
    await expect(await env.consumer(), "m1[R4] m2 none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_dead_letter_keeps_body_and_properties(api: Api) -> None:
    api.broker.declare_queue("orders", max_delivery_attempts=1, dead_letter="orders.dead")
    env = await create_env(api, "transacted")
    await send(env.connection, "orders", "m1", properties={"colour": "red"})
    consumer = await env.consumer()
    await expect(consumer, "m1")
    await env.session.rollback()
    dead = await env.another("auto")
    reader = await dead.session.create_consumer(dead.session.create_queue("orders.dead"))
    message: Any = await reader.receive(timeout=30)
    assert message is not None and message.body == "m1"
    assert message.properties["colour"] == "red"


@pytest.mark.parametrize("action", ["rollback", "recover", "session close"])
async def test_later_messages_overtake_delayed_redelivery(api: Api, action: str) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock).declare_queue("orders", redelivery_delay=10)
    env = await create_env(api, "client" if action == "recover" else "transacted", "m1 m2 m3")
    consumer = await env.consumer(prefetch=1)
    await expect(consumer, "m1")
    if action == "session close":
        await env.session.close()
        env = await env.another("transacted")
        consumer = await env.consumer(prefetch=1)
    else:
        await env.rollback_or_recover()
    await expect(consumer, "m2 m3 none")
    clock.advance(9)
    await expect(consumer, "none")
    clock.advance(1)
    await expect(consumer, "m1[R2] none")


async def test_redelivery_delay_grows_by_multiplier(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock).declare_queue("orders", redelivery_delay=10, redelivery_multiplier=3)
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    for count, delay in ((2, 10), (3, 30), (4, 90)):
        await env.session.rollback()
        clock.advance(delay - 1)
        await expect(consumer, "none")
        clock.advance(1)
        await expect(consumer, redelivered("m1", count))
    await env.session.commit()
    await env.queue.assert_depth(0)
