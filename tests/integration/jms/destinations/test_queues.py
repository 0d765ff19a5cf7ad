"""Request-reply, temporary queues, anonymous producers and competing consumers."""

from __future__ import annotations

from typing import Any

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.steps import create_env, describe, expect, numbered, receive_all, result_or_error, send


async def test_request_and_reply(api: Api) -> None:
    client = await create_env(api, "auto", queue="requests")
    server = await client.another("transacted")
    replies = await client.session.create_temporary_queue()
    requester = await client.session.create_producer(client.destination)
    request: Any = client.session.create_text_message("what time is it?")
    request.jms_reply_to = replies
    await requester.send(request)

    received: Any = await (await server.consumer()).receive(timeout=30)
    assert received.body == "what time is it?"
    responder = await server.session.create_producer()
    response = server.session.create_text_message("late")
    response.jms_correlation_id = received.jms_message_id
    await responder.send(response, destination=received.jms_reply_to)
    await server.session.commit()

    reply: Any = await (await client.session.create_consumer(replies)).receive(timeout=30)
    assert reply.body == "late"
    assert reply.jms_correlation_id == request.jms_message_id


async def test_only_owner_consumes_from_temporary_queue(api: Api) -> None:
    env = await create_env(api, "auto")
    other = await env.another("auto")
    owned, second = await env.session.create_temporary_queue(), await env.session.create_temporary_queue()
    assert owned.name != second.name
    assert isinstance(await result_or_error(other.session.create_consumer(owned)), jmsish.InvalidDestinationError)
    await (await other.session.create_producer(owned)).send("m1")
    await expect(await env.session.create_consumer(owned), "m1 none")


async def test_temporary_queue_delete(api: Api) -> None:
    env = await create_env(api, "auto")
    queue = await env.session.create_temporary_queue()
    consumer = await env.session.create_consumer(queue)
    producer = await env.session.create_producer()
    await producer.send("m1", destination=queue)
    assert isinstance(await result_or_error(queue.delete()), jmsish.JMSError)
    await expect(consumer, "m1")
    await consumer.close()
    await queue.delete()
    deleted_errors = (jmsish.InvalidDestinationError, jmsish.IllegalStateError)
    assert isinstance(await result_or_error(producer.send("m2", destination=queue)), deleted_errors)
    assert isinstance(await result_or_error(env.session.create_consumer(queue)), deleted_errors)


async def test_temporary_queue_is_deleted_with_connection(api: Api) -> None:
    env = await create_env(api, "auto", cuttable=True)
    first, second = await api.connect(), env.connection
    for connection, ending in ((first, "close"), (second, "cut")):
        session = await connection.create_session()
        queue = await session.create_temporary_queue()
        await session.close()
        await send(connection, queue.name, "m1")
        assert api.broker.queue(queue.name).depth == 1
        if ending == "close":
            await connection.close()
        else:
            api.cut(connection)
        await api.observe(queue.name).wait_for_depth(0)
        other = await (await api.connect()).create_session()
        result = await result_or_error(other.create_producer(other.create_queue(queue.name)))
        assert isinstance(result, jmsish.InvalidDestinationError), ending


async def test_anonymous_producer(api: Api) -> None:
    env = await create_env(api, "transacted")
    anonymous = await env.session.create_producer()
    assert anonymous.destination is None
    for name in ("a", "b", "a"):
        await anonymous.send(f"for-{name}", destination=env.session.create_queue(name))
    await env.session.commit()
    assert [api.observe(name).depth for name in ("a", "b")] == [2, 1]
    assert isinstance(await result_or_error(anonymous.send("nowhere")), jmsish.JMSError)
    bound = await env.session.create_producer(env.destination)
    assert isinstance(
        await result_or_error(bound.send("m1", destination=env.session.create_queue("a"))), jmsish.JMSError
    )
    await anonymous.send("never", destination=env.session.create_queue("a"))
    await env.session.rollback()
    await api.observe("a").assert_depth(2)


async def test_competing_consumers_are_served_fairly(api: Api) -> None:
    env = await create_env(api, "client")
    competitors = [await env.another("client") for _ in range(3)]
    consumers = [await competing.consumer(prefetch=10) for competing in competitors]
    await api.barrier()
    await env.send(numbered(1, 30))
    await env.queue.wait_prefetched(30)
    shares = [await receive_all(consumer) for consumer in consumers]
    assert [len(share) for share in shares] == [10, 10, 10]
    for share in shares:
        assert share == sorted(share, key=lambda word: int(word[1:]))


async def test_slow_consumer_does_not_block_others(api: Api) -> None:
    env = await create_env(api, "client", numbered(1, 50))
    await env.consumer(prefetch=5)
    await env.queue.wait_prefetched(5)
    other = await env.another("auto")
    await expect(await other.consumer(), numbered(6, 50) + " none")


async def test_browser_skips_acquired_messages(api: Api) -> None:
    env = await create_env(api, "client", numbered(1, 6))
    consumer = await env.consumer(prefetch=0)
    await expect(consumer, "m1 m2")
    browser = await env.session.create_browser(env.destination)
    assert [describe(message) async for message in browser] == numbered(3, 6).split()
    await env.session.recover()
    assert [describe(message) async for message in browser] == "m1[R2] m2[R2] m3 m4 m5 m6".split()
    await env.queue.assert_depth(6, acquired=0)


@pytest.mark.parametrize("name", ["x" * 200_000, "half a \ud800"], ids=["longer-than-a-frame", "unpaired-surrogate"])
async def test_unencodable_name_leaves_session_usable(api: Api, name: str) -> None:
    env = await create_env(api, "auto")
    for create in (
        lambda: env.session.create_producer(env.session.create_queue(name)),
        lambda: env.session.create_consumer(env.session.create_topic(name)),
        lambda: env.session.unsubscribe(name),
    ):
        with pytest.raises((jmsish.JMSError, ValueError)):
            await create()
    assert env.session._core.sends.producers == [] and not env.session._core.consumers
    await env.send("m1")
    await expect(await env.consumer(), "m1")
