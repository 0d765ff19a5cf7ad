"""An asyncio call can be cancelled during an outage, and that affects no other call."""

import asyncio
from contextlib import contextmanager

import pytest

import jmsish
from jmsish import aio
from jmsish.client.producer import MAX_CACHED_LINKS
from tests.generated.sweep.faults import UP, _name_of
from tests.support.simulated import Node, settle, simulated

# RabbitMQ declares the queue before a send. qpidd needs a link for each destination.
PROFILES = ["rabbitmq", "qpidd"]


def connect(node, profile, **options):
    return aio.connect(node.failover_url, declare=profile == "rabbitmq", max_reconnect_delay=1, **options)


async def assert_cancellable(task):
    await settle()
    assert task.cancel()
    await settle()
    assert task.cancelled()


@contextmanager
def withhold_outcomes(node):
    client, outcomes = node.proxy.connections[-1].ends[UP], []
    write = client.write

    def write_others(frames):
        outcomes.extend(frame for frame in frames if _name_of(frame) == "disposition")
        write([frame for frame in frames if _name_of(frame) != "disposition"])

    client.write = write_others
    yield
    del client.write
    write(outcomes)


async def take_bodies(session, queue):
    async with await session.create_consumer(queue) as consumer:
        bodies = []
        while (message := await consumer.receive(1)) is not None:
            bodies.append(message.body)
        return bodies


@pytest.mark.parametrize("is_lost_during_the_send", [False, True])
@pytest.mark.parametrize("profile", PROFILES)
@simulated
async def test_send_without_a_destination_is_cancelled_alone(profile, is_lost_during_the_send):
    node = Node({"queues": {"orders": {}, "other": {}}}, profile=profile)
    async with connect(node, profile, resend_in_flight=True) as connection:
        session = await connection.create_session()
        producer = await session.create_producer()
        await producer.send("confirmed", destination="orders")
        node.pause(UP)
        errors = []
        await producer.send("unconfirmed", destination="orders", on_completion=lambda _, error: errors.append(error))
        send = producer.send("cancelled", destination="other")
        if is_lost_during_the_send:
            send = asyncio.ensure_future(send)
            await settle()
        async with node.outage():
            await assert_cancellable(asyncio.ensure_future(send))
        await producer.send("later", destination="other")
        assert await take_bodies(session, "orders") == ["confirmed", "unconfirmed"]
        assert await take_bodies(session, "other") == ["later"]
        assert errors == [None]


@simulated
async def test_cancelled_send_lets_an_evicted_link_finish_its_sends():
    *cached, last = queues = [f"q{number}" for number in range(MAX_CACHED_LINKS + 1)]
    node = Node({"queues": {name: {} for name in queues}}, profile="qpidd")
    async with aio.connect(node.url) as connection:
        producer = await (await connection.create_session()).create_producer()
        errors = []
        with withhold_outcomes(node):
            for name in cached:
                await producer.send(
                    "unconfirmed", destination=name, on_completion=lambda _, error: errors.append(error)
                )
            evicting = asyncio.ensure_future(producer.send("cancelled", destination=last))
            await settle()
            assert evicting.cancel()
            await settle()
        await settle()
        assert errors == [None] * len(cached)
        assert evicting.cancelled()


@simulated
async def test_browser_is_cancelled_and_can_start_again():
    node = Node()
    async with connect(node, None) as connection:
        session = await connection.create_session()
        await (await session.create_producer("orders")).send("first")
        browser = await session.create_browser("orders")
        messages = aiter(browser)
        await anext(messages)
        async with node.outage():
            await assert_cancellable(asyncio.ensure_future(anext(messages)))
        assert [message.body async for message in browser] == ["first"]


@simulated
async def test_first_start_is_cancelled_and_can_be_repeated():
    node = Node()
    async with await aio.ConnectionFactory(node.failover_url).create_connection() as connection:
        async with node.outage():
            await assert_cancellable(asyncio.ensure_future(connection.start()))
        await connection.start()


@simulated
async def test_cancelled_unsubscribe_keeps_the_subscription():
    node = Node()
    async with connect(node, None, client_id="shop") as connection:
        session = await connection.create_session()
        await (await session.create_durable_consumer(jmsish.Topic("prices"), "audit")).close()
        async with node.outage():
            await assert_cancellable(asyncio.ensure_future(session.unsubscribe("audit")))
        await session.unsubscribe("audit")
