"""Repeated close, use after close, concurrent use and transaction blocks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.steps import MODES, create_env, describe, expect, result_or_error, send


async def create_resources(api: Api) -> dict[str, Any]:
    env = await create_env(api, "transacted", "m1")
    return {
        "connection": env.connection,
        "session": env.session,
        "consumer": await env.consumer(),
        "producer": await env.session.create_producer(env.destination),
        "browser": await env.session.create_browser(env.destination),
        "queue": env.destination,
    }


@pytest.mark.parametrize("name", ["connection", "session", "consumer", "producer", "browser"])
async def test_close_is_idempotent(api: Api, name: str) -> None:
    resources = await create_resources(api)
    await resources[name].close()
    await resources[name].close()
    await resources["connection"].close()
    await resources[name].close()


USES: dict[str, list[Callable[[dict[str, Any]], Awaitable[Any]]]] = {
    "consumer": [
        lambda it: it["consumer"].receive_no_wait(),
        lambda it: it["consumer"].receive(timeout=0),
        lambda it: it["consumer"].receive(),
    ],
    "producer": [lambda it: it["producer"].send("m2")],
    "session": [
        lambda it: it["session"].commit(),
        lambda it: it["session"].rollback(),
        lambda it: it["session"].create_producer(it["queue"]),
        lambda it: it["session"].create_consumer(it["queue"]),
        lambda it: it["session"].create_browser(it["queue"]),
        lambda it: it["session"].create_temporary_queue(),
    ],
    "connection": [
        lambda it: it["connection"].create_session(),
        lambda it: it["connection"].start(),
        lambda it: it["connection"].stop(),
    ],
}
CHILDREN = {
    "consumer": ["consumer"],
    "producer": ["producer"],
    "session": ["session", "consumer", "producer"],
    "connection": ["connection", "session", "consumer", "producer"],
}


@pytest.mark.parametrize("name", CHILDREN)
async def test_use_after_close_is_illegal_state(api: Api, name: str) -> None:
    resources = await create_resources(api)
    await resources[name].close()
    for child in CHILDREN[name]:
        for use in USES[child]:
            assert isinstance(await result_or_error(use(resources)), jmsish.IllegalStateError), child
    if name in ("session", "connection"):
        assert resources[name].is_closed
    await api.observe("orders").assert_depth(1)


async def test_messages_stay_readable_after_close(api: Api) -> None:
    env = await create_env(api, "auto")
    await send(env.connection, "orders", "m1", properties={"colour": "red"})
    (message,) = await expect(await env.consumer(), "m1")
    created = env.session.create_text_message("made")
    await env.connection.close()
    assert message.body == "m1" and message.properties["colour"] == "red" and message.jms_message_id
    assert created.text == "made"


async def test_racing_receives_raise_concurrency_error(api: Api) -> None:
    env = await create_env(api, "auto")
    first = await env.consumer()
    second = await env.session.create_consumer(env.session.create_queue("other"))
    waiter = await api.spawn(result_or_error(first.receive()), name="the waiter")
    error: Any = None
    while error is None and not waiter.done():
        error = await result_or_error(second.receive_no_wait())
    if error is None:
        error = await waiter  # The spawned receive lost the race.
    assert isinstance(error, jmsish.ConcurrencyError)
    assert "the waiter" in str(error) and api.caller_name() in str(error)
    # The first caller is unaffected, and close is allowed from any thread.
    if not waiter.done():
        sender = await api.connect()
        await send(sender, "orders", "m1")
        message: Any = await waiter
        assert describe(message) == "m1"
    waiter = await api.spawn(result_or_error(first.receive()), name="the waiter")
    await env.session.close()
    assert await waiter is None or isinstance(await waiter, jmsish.IllegalStateError)


async def test_sessions_work_concurrently(api: Api) -> None:
    env = await create_env(api, "auto", " ".join(f"m{n}" for n in range(40)))

    taken: list[str] = []

    async def reading(mode: str) -> None:
        session = await env.connection.create_session(**MODES[mode])
        consumer = await session.create_consumer(env.destination, prefetch=1)
        while len(taken) < 40:
            message = await consumer.receive(timeout=0.05)
            if message is None:
                continue
            taken.append(describe(message))
            if mode == "transacted":
                await session.commit()
            else:
                await message.acknowledge()
        await session.close()

    workers = [await api.spawn(reading(mode), name=mode) for mode in ("auto", "client", "transacted", "dups_ok")]
    for worker in workers:
        await worker
    assert sorted(taken) == sorted(f"m{n}" for n in range(40))
    await env.queue.assert_depth(0)


async def test_transaction_block_commits_or_rolls_back(api: Api) -> None:
    env = await create_env(api, "transacted", "m1 m2")
    consumer = await env.consumer()
    with pytest.raises(ZeroDivisionError):
        async with env.session.transaction():
            await expect(consumer, "m1")
            raise ZeroDivisionError
    async with env.session.transaction():
        await expect(consumer, "m1[R2]")
    await env.queue.assert_depth(1)
    await expect(consumer, "m2 none")


async def test_consumer_is_iterable(api: Api) -> None:
    env = await create_env(api, "auto", "m1 m2 m3")
    consumer = await env.consumer()
    received = []
    async for message in consumer:
        received.append(describe(message))
        if message.body == "m2":
            break
    assert received == ["m1", "m2"]
    await expect(consumer, "m3 none")


async def test_context_managers(api: Api) -> None:
    connection = await api.connect()
    async with connection:
        async with await connection.create_session() as session:
            queue = session.create_queue("orders")
            async with await session.create_producer(queue) as producer:
                await producer.send("m1")
            async with await session.create_browser(queue) as browser:
                assert [message.body async for message in browser] == ["m1"]
            async with await session.create_consumer(queue) as consumer:
                await expect(consumer, "m1 none")
        assert session.is_closed
    assert connection.is_closed


async def test_transaction_blocks_cannot_be_nested(api: Api) -> None:
    """The inner block would commit work that the outer block may still roll back."""
    env = await create_env(api, "transacted")
    producer = await env.session.create_producer(env.destination)
    with pytest.raises(jmsish.IllegalStateError, match="commit"):
        async with env.session.transaction():
            await producer.send("m1")
            async with env.session.transaction():
                raise AssertionError("not reached")
    await env.queue.assert_depth(0)
    async with env.session.transaction():
        await producer.send("m2")
    await env.queue.assert_depth(1)
