"""Commit with prefetched or unacknowledged messages."""

from __future__ import annotations

from typing import Any

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.steps import create_env, expect, numbered, redelivered, result_or_error, send


async def test_commit_after_consumer_close(api: Api) -> None:
    """Acknowledgements belong to the session, not to the consumer."""
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    await consumer.close()
    await env.queue.assert_depth(1, acquired=1)
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_close_before_commit_releases_unread(api: Api) -> None:
    env = await create_env(api, "transacted", "m1 m2")
    consumer = await env.consumer()
    await env.queue.wait_prefetched(2)
    await expect(consumer, "m1")
    await consumer.close()
    await env.queue.assert_depth(2, acquired=1)
    await env.session.commit()
    await env.queue.assert_depth(1, acquired=0)
    await expect(await env.consumer(), "m2 none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_uncommitted_receive_counts_in_queue_depth(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    await expect(await env.consumer(), "m1")
    await env.queue.assert_depth(1, acquired=1)
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_commit_per_message_with_large_prefetch(api: Api) -> None:
    sequence = numbered(0, 199)
    env = await create_env(api, "transacted", sequence)
    consumer = await env.consumer()
    await env.queue.wait_prefetched(200)
    for word in sequence.split():
        await expect(consumer, word)
        await env.session.commit()
    await expect(consumer, "none")
    await env.queue.assert_depth(0)


async def test_listener_commits_in_batches(api: Api) -> None:
    count = 300
    env = await create_env(api, "transacted", start=False)
    consumer = await env.consumer()
    log = api.log()

    async def on_message(message: Any) -> None:
        if (len(log.items) + 1) % 10 == 0:
            await env.session.commit()
        log.add(message.body)

    consumer.listener = on_message
    await env.connection.start()
    session = await env.connection.create_session(transacted=True)
    producer = await session.create_producer(env.destination)
    for number in range(1, count + 1):
        await producer.send(f"m{number}")
        if number % 10 == 0:
            await session.commit()
    assert await log.wait_for_count(count) == numbered(1, count).split()
    await env.connection.close()
    assert len(log.items) == count
    assert env.queue.depth == 0


async def test_transaction_larger_than_prefetch(api: Api) -> None:
    """Credit is replenished on receive, not on commit."""
    env = await create_env(api, "transacted", "m0 m1 m2 m3 m4")
    consumer = await env.consumer(prefetch=1)
    await expect(consumer, "m0 m1 m2")
    await env.queue.wait_prefetched(4)
    observer = await env.another("auto")
    await expect(await observer.consumer(), "m4 none")
    await env.session.commit()
    await expect(consumer, "m3 none")
    await env.session.commit()
    await env.queue.wait_for_depth(0)


async def test_rollback_with_exhausted_prefetch(api: Api) -> None:
    env = await create_env(api, "transacted", "m0 m1 m2")
    consumer = await env.consumer(prefetch=2)
    await expect(consumer, "m0 m1")
    await env.session.rollback()
    await expect(consumer, "m0[R2] m1[R2]")
    await env.session.commit()
    await expect(consumer, "m2 none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_acknowledge_is_ignored_in_a_transaction(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    (message,) = await expect(consumer, "m1")
    await message.acknowledge()
    await env.queue.assert_depth(1, acquired=1)
    await env.session.rollback()
    await expect(consumer, "m1[R2]")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_empty_commit_and_rollback_succeed(api: Api) -> None:
    env = await create_env(api, "transacted")
    for _ in range(3):
        await env.session.commit()
        await env.session.rollback()
    await send(env.connection, "orders", "m1")
    await expect(await env.consumer(), "m1")
    await env.session.commit()
    await env.queue.assert_depth(0)


@pytest.mark.parametrize("mode", ["auto", "client", "dups_ok"])
async def test_non_transacted_session_allows_only_recover(api: Api, mode: str) -> None:
    env = await create_env(api, mode)
    assert isinstance(await result_or_error(env.session.commit()), jmsish.IllegalStateError)
    assert isinstance(await result_or_error(env.session.rollback()), jmsish.IllegalStateError)
    await env.session.recover()


async def test_rejected_recover_keeps_the_transaction(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    assert isinstance(await result_or_error(env.session.recover()), jmsish.IllegalStateError)
    await env.session.commit()
    await env.queue.assert_depth(0)


@pytest.mark.parametrize("closed", ["session", "connection"])
async def test_commit_rollback_and_recover_fail_after_close(api: Api, closed: str) -> None:
    env = await create_env(api, "transacted", "m1")
    other = await env.connection.create_session()
    await expect(await env.consumer(), "m1")
    if closed == "session":
        await other.close()
        await env.session.close()
    else:
        await env.connection.close()
    for call in (env.session.commit(), env.session.rollback(), other.recover()):
        assert isinstance(await result_or_error(call), jmsish.IllegalStateError)
    await env.queue.assert_depth(1, acquired=0)
    reader = await env.another("auto")
    await expect(await reader.consumer(), redelivered("m1"))
