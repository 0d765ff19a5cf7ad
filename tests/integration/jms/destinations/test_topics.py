"""Redelivery on topics. Each subscription behaves like a separate queue."""

from __future__ import annotations

import time
from typing import Any

import pytest

from tests.support.jms.api import Api
from tests.support.jms.steps import describe, expect, numbered, receive_all, redelivered
from tests.support.jms.topics import DURABLE_TYPES, SUBSCRIPTION_TYPES, create_client, expect_retained


@pytest.mark.parametrize("subscription_type", SUBSCRIPTION_TYPES)
async def test_rollback_redelivers(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice", "transacted")
    consumer = await env.subscribe(subscription_type)
    await env.publish("m1")
    await expect(consumer, "m1")
    await env.session.rollback()
    await expect(consumer, "m1[R2] none")
    await env.session.commit()
    await expect(consumer, "none")


@pytest.mark.parametrize("subscription_type", SUBSCRIPTION_TYPES)
async def test_recover_affects_only_its_own_session(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice", "client")
    other = await env.another("client")
    first, second = (
        await env.subscribe(subscription_type, name="first"),
        await other.subscribe(subscription_type, name="second"),
    )
    await env.publish("m1")
    (message,) = await expect(first, "m1")
    await message.acknowledge()
    await expect(second, "m1")
    await other.session.recover()
    await expect(second, "m1[R2] none")
    await expect(first, "none")
    await env.session.recover()
    await expect(first, "none")


@pytest.mark.parametrize("subscription_type", DURABLE_TYPES)
@pytest.mark.parametrize("target", ["consumer", "session", "connection"])
async def test_close_does_not_count_unread_messages(api: Api, subscription_type: str, target: str) -> None:
    env = await create_client(api, "alice")
    consumer = await env.subscribe(subscription_type)
    await env.publish("m1")
    await api.barrier()
    await {"consumer": consumer, "session": env.session, "connection": env.connection}[target].close()
    await env.close()
    await expect_retained(api, "alice", subscription_type, "m1")


@pytest.mark.parametrize("subscription_type", DURABLE_TYPES)
async def test_durable_close_releases_unread_in_order(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice")
    consumer = await env.subscribe(subscription_type)
    await env.publish(numbered(1, 5))
    await api.barrier()
    await expect(consumer, "m1 m2")
    await consumer.close()
    await expect(await env.subscribe(subscription_type), "m3 m4 m5 none")


@pytest.mark.parametrize("subscription_type", DURABLE_TYPES)
async def test_durable_close_after_recover(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice", "client")
    consumer = await env.subscribe(subscription_type)
    await env.publish(numbered(1, 5))
    await expect(consumer, numbered(1, 3))
    await env.session.recover()
    await expect(consumer, "m1[R2]")
    await consumer.close()
    await env.session.close()
    await env.close()
    await expect_retained(api, "alice", subscription_type, "m1[R3] m2[R2] m3[R2] m4 m5")


async def test_plain_subscription_drops_unacknowledged(api: Api) -> None:
    env = await create_client(api, "alice", "client")
    await expect_one(await env.subscribe(), env)
    await env.close()
    other = await create_client(api, "alice", "client")
    await expect(await other.subscribe(), "none")


async def expect_one(consumer: Any, env: Any) -> None:
    await env.publish("m1 m2")
    await expect(consumer, "m1")


@pytest.mark.parametrize("subscription_type", SUBSCRIPTION_TYPES)
@pytest.mark.parametrize("mode", ["transacted", "client"])
async def test_redelivered_messages_precede_unread(api: Api, subscription_type: str, mode: str) -> None:
    env = await create_client(api, "alice", mode)
    consumer = await env.subscribe(subscription_type)
    await env.publish(numbered(1, 5))
    for attempt in (1, 2):
        await expect(consumer, "m1 m2" if attempt == 1 else redelivered("m1 m2", attempt))
        await (env.session.rollback() if mode == "transacted" else env.session.recover())
    await expect(consumer, f"{redelivered('m1 m2', 3)} m3 m4 m5 none")


@pytest.mark.parametrize("mode", ["transacted", "client"])
async def test_plain_consumers_are_independent(api: Api, mode: str) -> None:
    env = await create_client(api, None, mode)
    first, second = await env.subscribe(), await env.subscribe()
    await env.publish(numbered(1, 4))
    await api.barrier()
    queues = [api.broker.queue(binding.queue) for binding in api.broker.exchange("amq.topic").bindings()]
    assert [queue.acquired for queue in queues] == [4, 4]
    await expect(first, "m1 m2")
    await expect(second, "m1")
    await (env.session.rollback() if mode == "transacted" else env.session.recover())
    await expect(first, f"{redelivered('m1 m2')} m3 m4 none")
    await expect(second, f"{redelivered('m1')} m2 m3 m4 none")


@pytest.mark.parametrize("subscription_type", ["shared", "shared durable"])
@pytest.mark.parametrize("mode", ["transacted", "client"])
async def test_shared_consumers_in_one_session_share_prefetch(api: Api, subscription_type: str, mode: str) -> None:
    env = await create_client(api, "alice", mode)
    first = await env.subscribe(subscription_type)
    await env.publish(numbered(1, 4))
    await api.barrier()
    await expect(first, "m1")
    second = await env.subscribe(subscription_type)
    await expect(second, "m2 m3 m4 none")
    await (env.session.rollback() if mode == "transacted" else env.session.recover())
    await expect(first, redelivered(numbered(1, 4)) + " none")


@pytest.mark.parametrize("subscription_type", SUBSCRIPTION_TYPES)
async def test_transaction_spans_topics_and_queues(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice", "transacted")
    session = env.session
    topic, queue = session.create_topic("news"), session.create_queue("orders")
    subscriber, consumer = await env.subscribe(subscription_type), await session.create_consumer(queue)
    producer = await session.create_producer()
    for destination in (topic, queue):
        await producer.send("m1", destination=destination)
    await expect(subscriber, "none")
    await session.commit()
    for count in ("m1", "m1[R2]"):
        await expect(subscriber, count)
        await expect(consumer, count)
        for destination in (topic, queue):
            await producer.send("m2", destination=destination)
        if count == "m1":
            await session.rollback()
    await session.commit()
    await expect(subscriber, "m2 none")
    await expect(consumer, "m2 none")


@pytest.mark.parametrize("subscription_type", DURABLE_TYPES)
async def test_durable_consumer_reopened_within_transaction(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice", "transacted")
    first = await env.subscribe(subscription_type)
    await env.publish(numbered(1, 4))
    await expect(first, "m1 m2")
    await first.close()
    second = await env.subscribe(subscription_type)
    await expect(second, "m3")
    await env.session.rollback()
    await expect(second, f"{redelivered('m1 m2 m3')} m4 none")
    await env.session.commit()
    await second.close()
    await env.close()
    await expect_retained(api, "alice", subscription_type, "")


@pytest.mark.parametrize("subscription_type", SUBSCRIPTION_TYPES)
async def test_listener(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice")
    consumer = await env.subscribe(subscription_type)
    log = api.log()

    async def listen(message: Any) -> None:
        log.add(describe(message))

    consumer.listener = listen
    await env.publish(numbered(1, 5))
    assert await log.wait_for_count(5) == numbered(1, 5).split()


@pytest.mark.parametrize("subscription_type", SUBSCRIPTION_TYPES)
async def test_expired_prefetched_message_is_skipped(api: Api, subscription_type: str) -> None:
    ahead = [0.0]
    env = await create_client(api, "alice", clock=lambda: time.time() + ahead[0])
    topic = await env.subscribe(subscription_type)
    queue = env.session.create_queue("orders")
    consumer = await env.session.create_consumer(queue)
    producer = await env.session.create_producer()
    for destination in (env.session.create_topic("news"), queue):
        await producer.send("short", destination=destination, time_to_live=1000)
        await producer.send("long", destination=destination)
    await api.barrier()
    ahead[0] = 1001
    for each in (topic, consumer):
        assert await receive_all(each) == ["long"]


async def test_many_topics_in_one_session(api: Api) -> None:
    env = await create_client(api)
    consumers = {name: await env.subscribe(topic=name) for name in ("a", "a.b", "b", "A")}
    for name in consumers:
        await env.publish(f"to-{name}", name)
    for name, consumer in consumers.items():
        (message,) = await expect(consumer, f"to-{name}")
        assert message.jms_destination == env.session.create_topic(name)
        await expect(consumer, "none")
