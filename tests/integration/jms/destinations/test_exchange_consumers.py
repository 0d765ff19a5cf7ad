"""Consuming from exchanges, addressed by name or as `exchange/key`."""

from __future__ import annotations

from typing import Any

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.steps import expect, result_or_error
from tests.support.jms.topics import SUBSCRIPTION_TYPES, create_client

TYPES = ("direct", "topic", "fanout", "headers")


async def send(env: Any, destination: Any, *messages: tuple[str, str | None]) -> None:
    """Send messages given as (body, subject)."""
    producer = await env.session.create_producer(destination)
    for body, subject in messages:
        message = env.session.create_text_message(body)
        message.jms_type = subject
        await producer.send(message)
    await producer.close()


@pytest.mark.parametrize("subscription_type", SUBSCRIPTION_TYPES)
@pytest.mark.parametrize("type", TYPES)
async def test_subscribe_by_exchange_name(api: Api, type: str, subscription_type: str) -> None:
    """A direct exchange delivers only messages without a subject. The other types deliver all."""
    api.broker.declare_exchange("prices", type)
    env = await create_client(api, "desk")
    consumer = await env.subscribe(subscription_type, "prices")
    await send(env, env.session.create_topic("prices"), ("m1", None), ("m2", "eu.steel"))
    await expect(consumer, "m1 none" if type == "direct" else "m1 m2 none")


@pytest.mark.parametrize("subscription_type", SUBSCRIPTION_TYPES)
@pytest.mark.parametrize("type", ["direct", "topic"])
async def test_topic_address_with_key(api: Api, type: str, subscription_type: str) -> None:
    api.broker.declare_exchange("prices", type)
    env = await create_client(api, "desk")
    consumer = await env.subscribe(subscription_type, "prices/eu.steel")
    await send(env, env.session.create_topic("prices"), ("m1", "eu.steel"), ("m2", "us.steel"), ("m3", None))
    await send(env, env.session.create_topic("prices/eu.steel"), ("m4", None), ("m5", "us.steel"))
    await expect(consumer, "m1 m4 m5 none")


@pytest.mark.parametrize("type", ["direct", "topic"])
async def test_queue_address_with_key_subscribes_each_consumer(api: Api, type: str) -> None:
    exchange = api.broker.declare_exchange("prices", type)
    env = await create_client(api, None)
    queue = env.session.create_queue("prices/eu.steel")
    consumers = [await env.session.create_consumer(queue) for _ in range(2)]
    await send(env, queue, ("m1", None), ("m2", "another"))
    for consumer in consumers:
        await expect(consumer, "m1 m2 none")
        await consumer.close()
    assert exchange.bindings() == [] and api.broker.subscriptions() == []


@pytest.mark.parametrize("type", TYPES)
async def test_selector_and_no_local(api: Api, type: str) -> None:
    api.broker.declare_exchange("prices", type)
    env = await create_client(api, None)
    topic = env.session.create_topic("prices")
    consumer = await env.session.create_consumer(topic, "JMSPriority > 4", no_local=True)
    other = await create_client(api, None)
    producer = await other.session.create_producer(topic)
    for body, priority in (("m1", 4), ("m2", 9)):
        await producer.send(body, priority=priority)
    local_producer = await env.session.create_producer(topic)
    await local_producer.send("m3", priority=9)
    await expect(consumer, "m2 none")


@pytest.mark.parametrize("type", TYPES)
async def test_durable_subscription_retains_messages(api: Api, type: str) -> None:
    api.broker.declare_exchange("prices", type)
    env = await create_client(api, "desk")
    await env.subscribe("durable", "prices")
    await env.close()
    publisher = await create_client(api, None)
    await send(publisher, publisher.session.create_topic("prices"), ("m1", None))
    reconnected = await create_client(api, "desk")
    consumer = await reconnected.subscribe("durable", "prices")
    await expect(consumer, "m1 none")
    await consumer.close()
    await reconnected.session.unsubscribe("s")
    assert api.broker.subscriptions() == [] and api.broker.exchange("prices").bindings() == []


async def test_exchange_deletion_fails_producer_and_consumer(api: Api) -> None:
    api.broker.declare_exchange("prices", "fanout")
    env = await create_client(api, None)
    topic = env.session.create_topic("prices")
    consumer, producer = await env.session.create_consumer(topic), await env.session.create_producer(topic)
    await producer.send("m1")
    await expect(consumer, "m1")
    api.broker.delete_exchange("prices")
    assert isinstance(await result_or_error(producer.send("m2")), jmsish.JMSError)
    assert isinstance(await result_or_error(consumer.receive(timeout=30)), jmsish.JMSError)
