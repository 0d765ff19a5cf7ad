"""Temporary queues and topics (JMS 3.1, 6.2.2)."""

from __future__ import annotations

from typing import Any

import pytest

import jmsish
from jmsish.testing import cut
from tests.support.jms.api import Api
from tests.support.jms.blocking import unwrap
from tests.support.jms.steps import expect, result_or_error, send
from tests.support.jms.topics import Client, create_client, publish

DESTINATION_TYPES = ("queue", "topic")


async def create_temporary(env: Client, destination_type: str) -> Any:
    session = env.session
    return await (session.create_temporary_queue() if destination_type == "queue" else session.create_temporary_topic())


def is_error(result: Any, *error_types: type[jmsish.JMSError]) -> bool:
    return isinstance(result, error_types or (jmsish.JMSError,))


DELETED_ERRORS = (jmsish.InvalidDestinationError, jmsish.IllegalStateError)


@pytest.mark.parametrize("destination_type", DESTINATION_TYPES)
async def test_lives_as_long_as_its_connection(api: Api, destination_type: str) -> None:
    env, other = await create_client(api), await create_client(api)
    destination = await create_temporary(env, destination_type)
    await env.session.close()
    env.session = await env.connection.create_session()
    consumer = await env.session.create_consumer(destination)
    producer = await other.session.create_producer(destination)
    await producer.send("m1")
    await expect(consumer, "m1 none")
    await env.close()
    await api.barrier()
    assert is_error(await result_or_error(producer.send("m2")))
    assert is_error(await result_or_error(other.session.create_producer(destination)), *DELETED_ERRORS)
    anonymous = await other.session.create_producer()
    assert is_error(await result_or_error(anonymous.send("m3", destination=destination)))


@pytest.mark.parametrize("destination_type", DESTINATION_TYPES)
async def test_names_are_unique(api: Api, destination_type: str) -> None:
    env = await create_client(api)
    destinations = [await create_temporary(env, destination_type) for _ in range(5)]
    assert len({destination.name for destination in destinations}) == 5
    expected = jmsish.TemporaryQueue if destination_type == "queue" else jmsish.TemporaryTopic
    for destination in destinations:
        assert isinstance(unwrap(destination), expected)
        assert destination.is_temporary


@pytest.mark.parametrize("destination_type", DESTINATION_TYPES)
async def test_only_the_owning_connection_can_consume(api: Api, destination_type: str) -> None:
    env, other = await create_client(api), await create_client(api)
    destination = await create_temporary(env, destination_type)
    second = await env.another()
    await second.session.create_consumer(destination)
    assert is_error(await result_or_error(other.session.create_consumer(destination)), jmsish.InvalidDestinationError)
    if destination_type == "topic":
        assert is_error(await result_or_error(other.subscribe("shared", destination)), jmsish.InvalidDestinationError)
    else:
        browser = await other.session.create_browser(destination)
        with pytest.raises(jmsish.InvalidDestinationError):
            assert [message async for message in browser]


@pytest.mark.parametrize("destination_type", DESTINATION_TYPES)
async def test_any_connection_can_send(api: Api, destination_type: str) -> None:
    env, other = await create_client(api), await create_client(api, None, "transacted")
    destination = await create_temporary(env, destination_type)
    consumer = await env.session.create_consumer(destination)
    await (await other.session.create_producer(destination)).send("m1")
    await (await other.session.create_producer()).send("m2", destination=destination)
    await expect(consumer, "none")
    await other.session.commit()
    await expect(consumer, "m1 m2 none")


@pytest.mark.parametrize("destination_type", DESTINATION_TYPES)
async def test_delete_fails_with_open_consumer(api: Api, destination_type: str) -> None:
    env = await create_client(api)
    destination = await create_temporary(env, destination_type)
    second = await env.another()
    consumers = [await env.session.create_consumer(destination), await second.session.create_consumer(destination)]
    for consumer in consumers:
        assert is_error(await result_or_error(destination.delete()))
        await consumer.close()
    await destination.delete()
    await destination.delete()  # A repeated delete is ignored.


@pytest.mark.parametrize("destination_type", DESTINATION_TYPES)
async def test_unusable_after_delete(api: Api, destination_type: str) -> None:
    env, other = await create_client(api), await create_client(api)
    destination = await create_temporary(env, destination_type)
    producer = await other.session.create_producer(destination)
    await producer.send("m1")
    await destination.delete()
    await api.barrier()
    for each in (env, other):
        assert is_error(await result_or_error(each.session.create_consumer(destination)), *DELETED_ERRORS)
        assert is_error(await result_or_error(each.session.create_producer(destination)), *DELETED_ERRORS)
        anonymous = await each.session.create_producer()
        assert is_error(await result_or_error(anonymous.send("m2", destination=destination)))
    assert is_error(await result_or_error(producer.send("m3")))


@pytest.mark.parametrize("destination_type", DESTINATION_TYPES)
async def test_delete_fails_after_connection_close(api: Api, destination_type: str) -> None:
    env = await create_client(api)
    destination = await create_temporary(env, destination_type)
    await env.close()
    with pytest.raises(jmsish.IllegalStateError, match="connection.*closed"):
        await destination.delete()


@pytest.mark.parametrize("destination_type", DESTINATION_TYPES)
async def test_delete_discards_messages(api: Api, destination_type: str) -> None:
    env = await create_client(api)
    destination = await create_temporary(env, destination_type)
    await (await env.session.create_producer(destination)).send("m1")
    await destination.delete()
    replacement = await create_temporary(env, destination_type)
    assert replacement.name != destination.name
    await expect(await env.session.create_consumer(replacement), "none")


@pytest.mark.parametrize("destination_type", DESTINATION_TYPES)
async def test_received_reply_to_allows_only_sending(api: Api, destination_type: str) -> None:
    requester, responder = await create_client(api), await create_client(api)
    destination = await create_temporary(requester, destination_type)
    replies = await requester.session.create_consumer(destination)
    requests = requester.session.create_queue("requests")
    request: Any = requester.session.create_text_message("question")
    request.jms_reply_to = destination
    await (await requester.session.create_producer(requests)).send(request)
    (received,) = await expect(await responder.session.create_consumer(requests), "question")
    reply_to = received.jms_reply_to
    assert unwrap(reply_to) == unwrap(destination)
    await (await responder.session.create_producer()).send("answer", destination=reply_to)
    await expect(replies, "answer none")
    assert is_error(await result_or_error(responder.session.create_consumer(reply_to)), jmsish.InvalidDestinationError)
    with pytest.raises(jmsish.IllegalStateError):
        await reply_to.delete()


async def test_owner_can_consume_from_received_reply_to(api: Api) -> None:
    env = await create_client(api)
    destination = await env.session.create_temporary_queue()
    message: Any = env.session.create_text_message("m1")
    message.jms_reply_to = destination
    queue = env.session.create_queue("orders")
    await (await env.session.create_producer(queue)).send(message)
    (received,) = await expect(await env.session.create_consumer(queue), "m1")
    consumer = await env.session.create_consumer(received.jms_reply_to)
    await send(env.connection, destination.name, "m2")
    await expect(consumer, "m2 none")


async def test_temporary_topic_delivers_to_every_consumer(api: Api) -> None:
    env, other = await create_client(api), await create_client(api)
    destination = await env.session.create_temporary_topic()
    await publish(other.connection, destination, "before")
    consumers = [await env.session.create_consumer(destination) for _ in range(2)]
    await publish(other.connection, destination, "m1 m2")
    for consumer in consumers:
        await expect(consumer, "m1 m2 none")


async def test_connection_close_deletes_all_its_queues(api: Api) -> None:
    env = await create_client(api)
    for _ in range(20):
        owner = await create_client(api)
        queues = [await owner.session.create_temporary_queue() for _ in range(3)]
        await (await env.session.create_producer(queues[0])).send("m1")
        await owner.close()
        await api.barrier()
        for queue in queues:
            with pytest.raises(jmsish.InvalidDestinationError):
                api.broker.queue(queue.name)


async def read_in_transaction(connection: Any, destination: Any) -> Any:
    """Return a session that has received one message from the destination, and has closed its consumer."""
    session = await connection.create_session(transacted=True)
    consumer = await session.create_consumer(destination)
    await (await (await connection.create_session()).create_producer(destination)).send("reply")
    await expect(consumer, "reply")
    await consumer.close()
    return session


def list_temporary(api: Api) -> list[str]:
    names = [each.name for each in (*api.broker.queues(), *api.broker.exchanges())]
    return [name for name in names if "temporary" in name]


@pytest.mark.parametrize("destination_type", DESTINATION_TYPES)
@pytest.mark.parametrize("ending", ["commit", "rollback", "close"])
async def test_delete_waits_for_the_transaction_that_read_it(api: Api, destination_type: str, ending: str) -> None:
    env = await create_client(api)
    results = api.broker.declare_queue("results")
    destination = await create_temporary(env, destination_type)
    session = await read_in_transaction(env.connection, destination)
    await destination.delete()
    assert is_error(await result_or_error(env.session.create_consumer(destination)), jmsish.InvalidDestinationError)
    await (await session.create_producer("results")).send("result")
    await getattr(session, ending)()
    assert list_temporary(api) == []
    assert results.depth == (1 if ending == "commit" else 0)


async def test_send_is_refused_while_the_deletion_waits(api: Api) -> None:
    env = await create_client(api)
    queue = await env.session.create_temporary_queue()
    producer, anonymous = await env.session.create_producer(queue), await env.session.create_producer()
    await read_in_transaction(env.connection, queue)
    await queue.delete()
    with pytest.raises(jmsish.InvalidDestinationError):
        await producer.send("late")
    with pytest.raises(jmsish.InvalidDestinationError):
        await producer.send(stream=[b"late"])
    with pytest.raises(jmsish.InvalidDestinationError):
        await anonymous.send("late", destination=queue)
    with pytest.raises(jmsish.InvalidDestinationError):
        await env.session.create_producer(queue)


async def test_delete_waits_for_each_transaction_that_read_it(api: Api) -> None:
    env = await create_client(api)
    queue = await env.session.create_temporary_queue()
    sessions = [await read_in_transaction(env.connection, queue) for _ in range(2)]
    await queue.delete()
    for session in sessions:
        await api.round_trip(env.connection)
        await session.commit()
    assert list_temporary(api) == []


async def test_reconnect_does_not_restore_a_queue_whose_deletion_waits(api: Api) -> None:
    connection = await api.connect(f"failover:({api.url})")
    queue = await (await connection.create_session()).create_temporary_queue()
    session = await read_in_transaction(connection, queue)
    await queue.delete()
    cut(unwrap(connection))
    with pytest.raises((jmsish.TransactionRolledBackError, jmsish.TransactionInDoubtError)):
        await session.commit()
    await connection.create_session()
    await api.eventually(lambda: not list_temporary(api), lambda: f"{list_temporary(api)} still exist")
