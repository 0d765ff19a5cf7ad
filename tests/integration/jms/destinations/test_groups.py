"""Message groups and exclusive queues."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.jms.api import Api
from tests.support.jms.steps import Env, create_env, expect, numbered, redelivered


async def send(env: Env, sequence: str, group: str | None = None, **properties: Any) -> None:
    """Send each word as a message of the group."""
    if group is not None:
        properties["JMSXGroupID"] = group
    producer = await env.session.create_producer(env.destination)
    for body in sequence.split():
        message = env.session.create_text_message(body)
        message.properties.update(properties)
        await producer.send(message)
    if env.session.transacted:
        await env.session.commit()


async def test_group_window_waits_for_commit(api: Api) -> None:
    api.broker.declare_queue("orders", group_window=1)
    env = await create_env(api, "transacted")
    await send(env, "m1 m2", "g")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    await env.session.rollback()
    await expect(consumer, "m1[R2] none")
    await env.session.commit()
    await expect(consumer, "m2 none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_group_window_waits_for_acknowledge(api: Api) -> None:
    api.broker.declare_queue("orders", group_window=1)
    env = await create_env(api, "individual")
    await send(env, "a1 a2 a3", "a")
    await send(env, "b1", "b")
    consumer = await env.consumer()
    first, _, _ = await expect(consumer, "a1 b1 none")
    await first.acknowledge()
    second, _ = await expect(consumer, "a2 none")
    await second.acknowledge()
    await expect(consumer, "a3 none")


async def test_group_window_outlives_consumer_close(api: Api) -> None:
    api.broker.declare_queue("orders", group_window=1)
    env = await create_env(api, "client")
    await send(env, "m1 m2", "g")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    await consumer.close()
    other = await env.another("client")
    second = await other.consumer()
    await expect(second, "none")
    await env.session.close()
    (message,) = await expect(second, "m1[R2]")
    await message.acknowledge()
    await expect(second, "m2 none")


async def test_next_owner_gets_redeliveries_first(api: Api) -> None:
    env = await create_env(api, "client")
    await send(env, "1 2", "ONE")
    await send(env, "3", "TWO")
    await send(env, "4", "ONE")
    consumer = await env.consumer(prefetch=1)
    await expect(consumer, "1")
    other = await env.another("client")
    second = await other.consumer()
    await expect(second, "3 none")
    await consumer.close()
    await expect(second, "none")
    await env.session.close()
    await expect(second, "1[R2] 2 4 none")


@pytest.mark.parametrize("prefetch", [1000, 1, 0])
async def test_each_group_has_one_consumer(api: Api, prefetch: int) -> None:
    env = await create_env(api, "auto")
    consumers = [await (await env.another("auto")).consumer(prefetch=prefetch) for _ in range(3)]
    for number in range(1, 13):
        await send(env, f"m{number}", f"g{number % 4}")
    received: list[list[str]] = [[], [], []]
    while any([await receive_into(consumer, into) for consumer, into in zip(consumers, received, strict=True)]):
        pass
    assert sorted(sum(received, []), key=lambda body: int(body[1:])) == numbered(1, 12).split()
    groups = [{int(body[1:]) % 4 for body in each} for each in received]
    assert sum(map(len, groups)) == 4, f"a group was split between consumers: {received}"
    assert all(each == sorted(each, key=lambda body: int(body[1:])) for each in received)


async def receive_into(consumer: Any, into: list[str]) -> bool:
    message = await consumer.receive_no_wait()
    if message is not None:
        into.append(message.body)
    return message is not None


async def test_rollback_keeps_group_order_and_owner(api: Api) -> None:
    env = await create_env(api, "transacted")
    await send(env, numbered(1, 5), "g")
    consumer = await env.consumer()
    other = await (await env.another("auto")).consumer()
    await expect(consumer, "m1 m2 m3")
    await env.session.rollback()
    await expect(other, "none")
    await expect(consumer, redelivered("m1 m2 m3") + " m4 m5 none")
    await env.session.commit()


async def test_group_is_reassigned_when_owner_closes(api: Api) -> None:
    env = await create_env(api, "auto")
    await send(env, "m1", "g")
    first = await env.consumer()
    await expect(first, "m1")
    second = await (await env.another("auto")).consumer()
    await send(env, "m2", "g")
    await expect(second, "none")
    await first.close()
    await expect(second, "m2 none")


async def test_closed_consumer_owns_group_until_settled(api: Api) -> None:
    env = await create_env(api, "client")
    await send(env, "m1 m2 m3", "g")
    consumer = await env.consumer()
    (message,) = await expect(consumer, "m1")
    await consumer.close()
    second = await env.consumer()
    await expect(second, "none")
    await message.acknowledge()
    _, last = await expect(second, "m2 m3")
    await last.acknowledge()
    await env.queue.assert_depth(0)


async def test_negative_sequence_closes_the_group(api: Api) -> None:
    env = await create_env(api, "auto")
    first = await env.consumer()
    await send(env, "m1", "g")
    await expect(first, "m1")
    await send(env, "m2", "g", JMSXGroupSeq=-1)
    await expect(first, "m2")
    await env.queue.wait_for_depth(0)
    second = await (await env.another("auto")).consumer(priority=5)
    await send(env, "m3", "g")
    await expect(second, "m3 none")


async def test_selector_with_groups(api: Api) -> None:
    env = await create_env(api, "auto")
    await send(env, "m1", "g", colour="blue")
    await send(env, "m2", "g", colour="red")
    red = await env.consumer(selector="colour = 'red' AND JMSXGroupID = 'g'")
    await expect(red, "m2 none")
    await red.close()
    await expect(await env.consumer(), "m1 none")


async def test_exclusive_queue_serves_first_consumer_only(api: Api) -> None:
    api.broker.declare_queue("orders", exclusive_consumer=True)
    env = await create_env(api, "client")
    first = await env.consumer(prefetch=2)
    await send(env, numbered(1, 6))
    second = await (await env.another("auto")).consumer()
    await expect(second, "none")
    await expect(first, "m1 m2 m3")
    await first.close()
    await expect(second, "none")
    await env.session.recover()
    await expect(second, redelivered("m1 m2 m3") + " m4 m5 m6 none")


async def test_exclusive_queue_prefers_higher_priority(api: Api) -> None:
    api.broker.declare_queue("orders", exclusive_consumer=True)
    env = await create_env(api, "auto", "m1 m2")
    first = await env.consumer(prefetch=0)
    await expect(first, "m1")
    high = await (await env.another("auto")).consumer(priority=1)
    await api.barrier()
    await expect(first, "none")
    await expect(high, "m2 none")
    await high.close()
    await env.send("m3")
    await expect(first, "m3 none")
