"""Publishing to exchanges. A topic with the name of an exchange addresses that exchange."""

from __future__ import annotations

from typing import Any

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.steps import MODES, expect, result_or_error
from tests.support.jms.topics import create_client


async def create_publisher(api: Api, name: str, mode: str = "auto") -> tuple[Any, Any]:
    env = await create_client(api, None, mode)
    return env.session, await env.session.create_producer(env.session.create_topic(name))


async def create_reader(api: Api, queue: str) -> Any:
    session = await (await api.connect()).create_session(**MODES["auto"])
    return await session.create_consumer(session.create_queue(queue))


async def send(session: Any, producer: Any, body: str, subject: str | None = None, **properties: Any) -> None:
    message = session.create_text_message(body)
    if subject is not None:
        message.jms_type = subject
    message.properties.update(properties)
    await producer.send(message)


async def test_direct_by_subject(api: Api) -> None:
    for queue in ("red", "all"):
        api.broker.declare_queue(queue)
    exchange = api.broker.declare_exchange("colours", "direct", unroutable="discard")
    exchange.rebind(add=[("red", "red"), ("all", "red"), ("all", "green")])
    session, producer = await create_publisher(api, "colours")
    for body, subject in (("m1", "red"), ("m2", "green"), ("m3", "blue"), ("m4", "RED")):
        await send(session, producer, body, subject)
    await send(session, producer, "m5")
    await expect(await create_reader(api, "red"), "m1 none")
    await expect(await create_reader(api, "all"), "m1 m2 none")
    assert (exchange.received, exchange.routed, exchange.dropped) == (5, 2, 3)


async def test_fanout_to_all(api: Api) -> None:
    for queue in ("one", "two"):
        api.broker.declare_queue(queue)
        api.broker.exchange("amq.fanout").bind(queue)
    session, producer = await create_publisher(api, "amq.fanout")
    await send(session, producer, "m1", "anything")
    await send(session, producer, "m2")
    for queue in ("one", "two"):
        await expect(await create_reader(api, queue), "m1 m2 none")


async def test_headers_by_properties(api: Api) -> None:
    for queue in ("large", "red"):
        api.broker.declare_queue(queue)
    exchange = api.broker.exchange("amq.match")
    exchange.bind("large", "", {"x-match": "all", "size": 9})
    exchange.bind("red", "", {"x-match": "any", "colour": "red", "shade": "crimson"})
    session, producer = await create_publisher(api, "amq.match")
    await send(session, producer, "m1", size=9, colour="red")
    await send(session, producer, "m2", size=jmsish.Long(9))
    await send(session, producer, "m3", colour="blue", shade="crimson")
    await send(session, producer, "m4", size="9")
    await expect(await create_reader(api, "large"), "m1 m2 none")
    await expect(await create_reader(api, "red"), "m1 m3 none")


async def test_routing_key_in_topic_name(api: Api) -> None:
    api.broker.declare_queue("q")
    api.broker.exchange("amq.direct").bind("q", "k")
    session, producer = await create_publisher(api, "amq.direct/k")
    await send(session, producer, "m1", "another subject")
    await expect(await create_reader(api, "q"), "m1 none")


@pytest.mark.parametrize("unroutable", ["reject", "release"])
async def test_unroutable_message_fails_the_send(api: Api, unroutable: str) -> None:
    exchange = api.broker.declare_exchange("x", "fanout", unroutable=unroutable)
    session, producer = await create_publisher(api, "x")
    assert isinstance(await result_or_error(send(session, producer, "m1", "some.key")), jmsish.JMSError)
    api.broker.declare_queue("q")
    exchange.bind("q")
    await send(session, producer, "m2")
    await expect(await create_reader(api, "q"), "m2 none")


async def test_unroutable_message_fails_the_commit(api: Api) -> None:
    api.broker.declare_queue("q")
    api.broker.declare_exchange("x", "direct", unroutable="reject").bind("q", "k")
    session, producer = await create_publisher(api, "x", "transacted")
    await send(session, producer, "m1", "k")
    await send(session, producer, "m2", "missing")
    assert isinstance(await result_or_error(session.commit()), jmsish.TransactionRolledBackError)
    await send(session, producer, "m3", "k")
    await session.commit()
    await expect(await create_reader(api, "q"), "m3 none")


async def test_sequenced_exchange_keeps_commit_order(api: Api) -> None:
    api.broker.declare_queue("q")
    api.broker.declare_exchange("x", "fanout", sequence=True).bind("q")
    session, producer = await create_publisher(api, "x", "transacted")
    other, second = await create_publisher(api, "x")
    await send(session, producer, "m2")
    await send(other, second, "m1")
    await session.commit()
    await expect(await create_reader(api, "q"), "m1 m2 none")


async def test_new_binding_gets_initial_value(api: Api) -> None:
    exchange = api.broker.declare_exchange("x", "topic", initial_value=True)
    session, producer = await create_publisher(api, "x")
    for body in ("m1", "m2"):
        await send(session, producer, body, "k")
    api.broker.declare_queue("late")
    exchange.bind("late", "#")
    await expect(await create_reader(api, "late"), "m2 none")
