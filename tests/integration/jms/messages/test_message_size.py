"""Maximum message size, enforced by the client or the broker."""

from __future__ import annotations

import asyncio
import io
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from typing import Any

import pytest

import jmsish
from jmsish import ConnectionLostError, JMSError, SendRejectedError
from tests.support.jms.api import Api
from tests.support.jms.steps import Env, create_env, expect, result_or_error

LIMIT = 3000
EXCEEDED = "amqp:link:message-size-exceeded"
LARGE = "x" * LIMIT
"""A body that exceeds the limit once headers are added."""


async def env_with_limit(api: Api, mode: str = "auto", on_oversize: str = "connection", **options: Any) -> Env:
    api.start_broker(config={"policy": {"max_message_size": LIMIT, "on_oversize": on_oversize}})
    return await create_env(api, mode, **options)


def rejected_locally(error: Any) -> bool:
    """Check that the client rejected the message before sending it and reported both sizes."""
    assert isinstance(error, SendRejectedError) and not error.outcome_unknown and error.info is not None
    size, limit = error.info["message-size"], error.info["max-message-size"]
    assert size > limit == LIMIT and str(size) in str(error) and str(limit) in str(error)
    return error.condition == EXCEEDED


def ignore_limit(producer: Any) -> None:
    """Disable the client-side check, to act like Qpid JMS and other clients."""
    link = getattr(producer, "raw", producer)._core.link
    link.remote = replace(link.remote, max_message_size=0)


@pytest.mark.parametrize("mode", ["auto", "transacted"])
@pytest.mark.parametrize("anonymous", [False, True])
async def test_oversized_send_fails_and_producer_stays_usable(api: Api, mode: str, anonymous: bool) -> None:
    env = await env_with_limit(api, mode)
    producer = await env.session.create_producer(None if anonymous else env.destination)
    to = {"destination": env.destination} if anonymous else {}
    assert producer.max_message_size == LIMIT
    for _ in range(2):
        assert rejected_locally(await result_or_error(producer.send(LARGE, **to)))
        await producer.send("small", **to)
    if mode == "transacted":
        await env.session.commit()
    await env.queue.assert_depth(2)
    assert api.broker.connections() and not env.connection.is_closed


async def test_limit_is_none_if_broker_has_none(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    assert producer.max_message_size is None
    await producer.send("x" * 300_000)
    await env.queue.assert_depth(1)


async def test_properties_count_towards_the_limit(api: Api) -> None:
    env = await env_with_limit(api)
    producer = await env.session.create_producer(env.destination)
    assert rejected_locally(await result_or_error(producer.send("m", properties={"note": LARGE})))
    await producer.send("m1", properties={"note": "x" * (LIMIT - 500)})
    await env.queue.assert_depth(1)


async def test_asynchronous_send_raises_without_callback(api: Api) -> None:
    env = await env_with_limit(api)
    producer = await env.session.create_producer(env.destination)
    log = api.log()
    assert rejected_locally(
        await result_or_error(producer.send(LARGE, on_completion=lambda message, error: log.add("called")))
    )
    await producer.send("m1", on_completion=lambda message, error: log.add(f"{message.body} {error}"))
    assert await log.wait_for_count(1) == ["m1 None"]


@pytest.mark.parametrize("mode", ["auto", "transacted"])
async def test_oversized_file_is_rejected_unread(api: Api, mode: str) -> None:
    env = await env_with_limit(api, mode)
    producer = await env.session.create_producer(env.destination)
    file = io.BytesIO(bytes(LIMIT))
    assert rejected_locally(await result_or_error(producer.send(stream=file)))
    assert file.tell() == 0
    await producer.send(stream=io.BytesIO(bytes(LIMIT - 500)))
    if mode == "transacted":
        await env.session.commit()
    await env.queue.assert_depth(1)


@pytest.mark.parametrize("mode", ["auto", "transacted"])
@pytest.mark.parametrize("chunk_size", [10, 1000, 1_000_000])
async def test_endless_stream_is_read_only_up_to_the_limit(api: Api, chunk_size: int, mode: str) -> None:
    env = await env_with_limit(api, mode)
    producer = await env.session.create_producer(env.destination)
    produced = 0

    def chunks() -> Iterator[bytes]:
        nonlocal produced
        while True:
            produced += chunk_size
            yield bytes(chunk_size)

    assert rejected_locally(await result_or_error(producer.send(stream=chunks())))
    assert produced <= LIMIT + chunk_size
    await producer.send("m1")
    if mode == "transacted":
        await env.session.commit()
    await env.queue.assert_depth(1)


async def test_endless_async_stream_is_rejected(api: Api) -> None:
    async def chunks() -> AsyncIterator[bytes]:
        while True:
            await asyncio.sleep(0)
            yield bytes(1000)

    env = await env_with_limit(api)
    producer: Any = await env.session.create_producer(env.destination)
    if hasattr(producer, "raw"):
        return  # The sync API does not accept async iterables.
    assert rejected_locally(await result_or_error(producer.send(stream=chunks())))
    await producer.send("m1")
    await env.queue.assert_depth(1)


async def test_partly_sent_stream_is_aborted(api: Api) -> None:
    api.start_broker(config={"policy": {"max_message_size": 1_000_000}})
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    error = await result_or_error(producer.send(stream=iter([bytes(50_000)] * 40)))
    assert isinstance(error, SendRejectedError) and error.condition == EXCEEDED
    await producer.send("m1")
    await expect(await env.consumer(), "m1 none")
    assert api.broker.connections(), "the broker closed the connection"


# Clients that ignore the limit


@pytest.mark.parametrize("persistent", [True, False])
async def test_broker_closes_the_connection(api: Api, persistent: bool) -> None:
    env = await env_with_limit(api)
    producer = await env.session.create_producer(env.destination)
    await producer.send("m1")
    ignore_limit(producer)
    delivery_mode = jmsish.DeliveryMode.PERSISTENT if persistent else jmsish.DeliveryMode.NON_PERSISTENT
    error = await result_or_error(producer.send(LARGE, delivery_mode=delivery_mode))
    if persistent:
        assert isinstance(error, SendRejectedError) and error.condition == EXCEEDED
    while not isinstance(error, ConnectionLostError):
        error = await result_or_error(producer.send("on"))
    assert error.condition == "amqp:connection:forced" and "Message size exceeded" in str(error)
    reconnected = await create_env(api, "auto")
    await reconnected.send("m2")
    await expect(await reconnected.consumer(), "m1 m2 none")


async def test_link_mode_closes_only_the_link(api: Api) -> None:
    env = await env_with_limit(api, on_oversize="link")
    producer, second = [await env.session.create_producer(env.destination) for _ in range(2)]
    consumer = await env.consumer()
    ignore_limit(producer)
    error = await result_or_error(producer.send(LARGE))
    assert isinstance(error, SendRejectedError) and error.condition == EXCEEDED
    error = await result_or_error(producer.send("on"))
    assert isinstance(error, JMSError) and error.condition == EXCEEDED, "the link should be closed"
    await second.send("m1")
    await (await env.session.create_producer(env.destination)).send("m2")
    await expect(consumer, "m1 m2 none")


@pytest.mark.parametrize("on_oversize", ["connection", "link"])
async def test_oversized_message_fails_the_commit(api: Api, on_oversize: str) -> None:
    """Transacted sends are presettled, so the error may not appear before the commit."""
    env = await env_with_limit(api, "transacted", on_oversize)
    producer = await env.session.create_producer(env.destination)
    second = await env.session.create_producer(env.destination)
    ignore_limit(producer)
    await producer.send("m1")
    await result_or_error(producer.send(LARGE))
    error = await result_or_error(env.session.commit())
    expected = jmsish.TransactionRolledBackError if on_oversize == "link" else JMSError
    assert isinstance(error, expected)
    await env.queue.wait_for_depth(0)
    if on_oversize == "link":
        await second.send("m2")
        await env.session.commit()
        await env.queue.assert_depth(1)


async def test_broker_rejects_stream_midway(api: Api) -> None:
    env = await env_with_limit(api)
    producer = await env.session.create_producer(env.destination)
    ignore_limit(producer)
    error = await result_or_error(producer.send(stream=iter([bytes(200_000)] * 20)))
    assert isinstance(error, (SendRejectedError, ConnectionLostError))
    await env.queue.wait_for_depth(0)


# Consumer limits


async def test_message_over_consumer_limit_stays_on_queue(api: Api) -> None:
    env = await create_env(api, "auto", max_message_size=LIMIT)
    consumer = await env.consumer()
    producer = await env.session.create_producer(env.destination)
    assert producer.max_message_size is None
    await producer.send(LARGE)
    await producer.send("m1")
    await expect(consumer, "m1 none")
    await env.queue.assert_depth(1)
    other = await api.connect()
    await other.start()
    session = await other.create_session()
    await expect(await session.create_consumer(session.create_queue("orders")), f"{LARGE} none")


async def test_browser_skips_message_over_its_limit(api: Api) -> None:
    env = await create_env(api, "auto", max_message_size=LIMIT)
    producer = await env.session.create_producer(env.destination)
    for body in ("m1", LARGE, "m2"):
        await producer.send(body)
    for _ in range(2):
        browser = await env.session.create_browser(env.destination)
        assert [message.body async for message in browser] == ["m1", "m2"]
        await browser.close()
    await env.queue.assert_depth(3)


async def test_oversized_publish_reaches_no_subscriber(api: Api) -> None:
    env = await env_with_limit(api)
    topic = env.session.create_topic("news")
    consumers = [await env.session.create_consumer(topic) for _ in range(3)]
    publisher = await api.connect()
    producer = await (await publisher.create_session()).create_producer(topic)
    await producer.send("m1")
    ignore_limit(producer)
    error = await result_or_error(producer.send(LARGE))
    assert isinstance(error, SendRejectedError) and error.condition == EXCEEDED
    for consumer in consumers:
        await expect(consumer, "m1 none")
