"""Failover between brokers whose users, settings and limits differ."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

import jmsish
import jmsish.aio
from tests.generated.sweep.faults import DOWN, HOST, Proxy
from tests.generated.sweep.simulation import SimulatedBroker, simulate
from tests.support.jms.api import Api
from tests.support.jms.steps import expect, send

ONE_SESSION = {"limits": {"max_sessions": 1}}


@pytest.fixture
def start_broker() -> Iterator[Any]:
    with ExitStack() as stack:
        yield lambda **settings: stack.enter_context(jmsish.EmbeddedBroker(**settings))


async def fail_over(api: Api, connection: Any, first: jmsish.EmbeddedBroker) -> None:
    log = api.log()
    connection.event_listener = lambda event: log.add(type(event).__name__)
    first.stop()
    await log.wait_for("ConnectionRestored")


def as_user(broker: jmsish.EmbeddedBroker, user: str) -> str:
    return broker.url.replace("://", f"://{user}:secret@")


async def test_messages_name_the_user_of_the_new_broker(api: Api, start_broker: Any) -> None:
    first, second = start_broker(), start_broker()
    url = f"failover:({as_user(first, 'alice')},{as_user(second, 'bob')})"
    connection = await api.connect(url, populate_user_id=True)
    await fail_over(api, connection, first)
    await send(connection, "orders", "m1")
    assert [message.properties["JMSXUserID"] for message in second.queue("orders").messages()] == ["bob"]


@pytest.mark.parametrize("order", [1, -1], ids=["first", "second"])
async def test_only_one_broker_needs_tokens(api: Api, start_broker: Any, order: int) -> None:
    service_bus, plain = start_broker(profile="servicebus"), start_broker()
    service_bus.declare_queue("orders")
    urls = [f"{as_user(service_bus, 'root')}?jms.cbs=true", plain.url][::order]
    connection = await api.connect(f"failover:({','.join(urls)})")
    consumer = await (await connection.create_session()).create_consumer("orders")
    await fail_over(api, connection, service_bus if order == 1 else plain)
    await send(connection, "orders", "m1")
    await expect(consumer, "m1")


def test_token_request_ends_at_a_broker_that_needs_none() -> None:
    async def program() -> None:
        loop = asyncio.get_running_loop()
        proxy = Proxy(SimulatedBroker({"queues": {"orders": {}}}, profile="servicebus").port)
        first = f"amqp://root:secret@{HOST}:{loop.listen(proxy.accept)}?jms.cbs=true"
        async with jmsish.aio.connect(f"failover:({first},{SimulatedBroker({}).url})") as connection:
            session = await connection.create_session()
            proxy.connections[0].ends[DOWN].is_paused = True
            loop.call_later(1, proxy.connections[0].cut)
            await (await session.create_producer("orders")).send("m1")
            assert connection.metadata.profile.name == "jmsish"
            await expect(await session.create_consumer("orders"), "m1")

    simulate(program())


async def test_broker_that_allows_too_few_sessions_is_skipped(api: Api, start_broker: Any) -> None:
    first, small, third = start_broker(), start_broker(config=ONE_SESSION), start_broker()
    connection = await api.connect(f"failover:({first.url},{small.url},{third.url})")
    producers = [await (await connection.create_session()).create_producer("orders") for _ in range(2)]
    await fail_over(api, connection, first)
    for producer in producers:
        await producer.send("order")
    assert third.queue("orders").depth == 2


async def test_temporary_queue_beyond_the_session_limit_is_refused(api: Api) -> None:
    api.start_broker(config=ONE_SESSION)
    session = await (await api.connect()).create_session()
    with pytest.raises(jmsish.ResourceAllocationError, match="cannot create a temporary destination"):
        await session.create_temporary_queue()
    await (await session.create_producer("orders")).send("order")
