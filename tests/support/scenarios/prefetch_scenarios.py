"""Prefetch and redelivery tests, shared by the embedded broker, router and Artemis suites."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish import aio
from tests.support.jms.api import Api
from tests.support.jms.steps import Env, create_env, describe, expect


async def consumer_with_full_buffer(
    api: Api, mode: str = "transacted", **options: Any
) -> tuple[Env, aio.MessageConsumer]:
    """Create a consumer that has prefetched m1, m2 and m3."""
    env = await create_env(api, mode, "m1 m2 m3", **options)
    first = await env.consumer()
    await env.queue.wait_prefetched(3)
    return env, first


class PrefetchScenarios:
    """Subclass this as `Test...` in a module that has an `api` fixture."""

    async def test_send_receive_commit_then_new_consumer(self, api: Api) -> None:
        connection = await api.connect()
        session = await connection.create_session(transacted=True)
        queue = session.create_queue("orders")
        producer = await session.create_producer(queue)
        for body in ("m1", "m2", "m3"):
            await producer.send(body)
        await session.commit()
        consumer1 = await session.create_consumer(queue)
        message = await consumer1.receive(timeout=30)
        assert message is not None and describe(message) == "m1"
        await session.commit()
        consumer2 = await session.create_consumer(queue)
        await expect(consumer2, "m2 m3 none")
        await session.commit()
        await api.observe("orders").assert_depth(0)

    async def test_new_consumer_gets_prefetched_after_commit(self, api: Api) -> None:
        env, first = await consumer_with_full_buffer(api)
        await expect(first, "m1")
        await env.session.commit()
        second = await env.consumer()
        await expect(second, "m2 m3 none")
        await env.session.commit()
        await env.queue.assert_depth(0)
        await expect(first, "none")

    async def test_first_consumer_continues_after_commit(self, api: Api) -> None:
        env, first = await consumer_with_full_buffer(api)
        await expect(first, "m1")
        await env.session.commit()
        await expect(first, "m2 m3 none")
        await env.session.commit()
        await env.queue.assert_depth(0)

    async def test_first_consumer_closed_after_second_is_created(self, api: Api) -> None:
        env, first = await consumer_with_full_buffer(api)
        await expect(first, "m1")
        await env.session.commit()
        second = await env.consumer()
        await first.close()
        await expect(second, "m2 m3 none")
        await env.session.commit()
        await env.queue.assert_depth(0)

    @pytest.mark.parametrize("policy", ["auto", "always"])
    async def test_existing_consumer_gets_prefetched_after_commit(self, api: Api, policy: str) -> None:
        env = await create_env(api, "transacted", "m1 m2 m3", cancel_on_commit=policy)
        first, second = await env.consumer(), await env.consumer()
        await expect(second, "m1")
        await env.session.commit()
        await expect(first, "m2 m3 none")
        await env.session.commit()
        await env.queue.assert_depth(0)

    async def test_cancel_on_commit_always(self, api: Api) -> None:
        env, first = await consumer_with_full_buffer(api, cancel_on_commit="always")
        await expect(first, "m1")
        await env.session.commit()
        await expect(first, "m2")
        await env.session.commit()
        await first.close()
        await env.queue.assert_depth(1, acquired=0)
        other = await env.another("auto")
        await expect(await other.consumer(), "m3 none")
        await env.queue.wait_for_depth(0)

    async def test_cancel_on_commit_never_keeps_the_buffer(self, api: Api) -> None:
        env, first = await consumer_with_full_buffer(api, cancel_on_commit="never")
        await expect(first, "m1")
        await env.session.commit()
        second = await env.consumer(selector="JMSPriority > 0")  # On Artemis, an equal one would share the buffer.
        await expect(second, "none")
        await expect(first, "m2 m3 none")
        await env.session.commit()
        await env.queue.assert_depth(0)

    async def test_replace_consumer_before_commit(self, api: Api) -> None:
        env = await create_env(api, "transacted", "a b c")
        first = await env.consumer()
        await expect(first, "a")
        await first.close()
        second = await env.consumer()
        await env.session.commit()
        await expect(second, "b c none")
        await env.session.commit()
        await env.queue.assert_depth(0)

    async def test_new_consumer_prefetches_before_commit(self, api: Api) -> None:
        env, first = await consumer_with_full_buffer(api)
        await expect(first, "m1")
        await first.close()
        second = await env.consumer()
        await env.queue.wait_prefetched(3)
        await env.session.commit()
        await expect(second, "m2 m3")
        await env.session.commit()
        await expect(second, "none")
        await env.queue.assert_depth(0)

    async def test_close_then_commit_then_new_consumer(self, api: Api) -> None:
        env, first = await consumer_with_full_buffer(api)
        await expect(first, "m1")
        await first.close()
        await env.queue.assert_depth(3, acquired=1)
        await env.session.commit()
        await env.queue.assert_depth(2, acquired=0)
        second = await env.consumer()
        await expect(second, "m2 m3 none")
        await env.session.commit()
        await env.queue.assert_depth(0)

    async def test_rollback_with_open_consumer(self, api: Api) -> None:
        env, first = await consumer_with_full_buffer(api)
        await expect(first, "m1")
        await env.session.rollback()
        await expect(first, "m1[R2] m2 m3 none")
        await env.session.commit()
        await env.queue.assert_depth(0)

    async def test_rollback_with_closed_consumer(self, api: Api) -> None:
        """Close releases m2 and m3 before the rollback releases m1, yet the order is kept."""
        env, first = await consumer_with_full_buffer(api)
        await expect(first, "m1")
        await first.close()
        await env.queue.assert_depth(3, acquired=1)
        await env.session.rollback()
        await env.queue.assert_depth(3, acquired=0)
        await expect(await env.consumer(), "m1[R2] m2 m3 none")
        await env.session.commit()
        await env.queue.assert_depth(0)

    async def test_recover_with_open_consumer(self, api: Api) -> None:
        env, first = await consumer_with_full_buffer(api, "client")
        await expect(first, "m1")
        await env.session.recover()
        messages = await expect(first, "m1[R2] m2 m3 none")
        await env.queue.assert_depth(3)
        await messages[2].acknowledge()
        await env.queue.assert_depth(0)

    async def test_recover_with_closed_consumer(self, api: Api) -> None:
        env, first = await consumer_with_full_buffer(api, "client")
        await expect(first, "m1")
        await first.close()
        await env.session.recover()
        await env.queue.assert_depth(3, acquired=0)
        messages = await expect(await env.consumer(), "m1[R2] m2 m3 none")
        await messages[2].acknowledge()
        await env.queue.assert_depth(0)

    async def test_consumer_close_does_not_recover(self, api: Api) -> None:
        env, first = await consumer_with_full_buffer(api, "client")
        one = await expect(first, "m1")
        await first.close()
        rest = await expect(await env.consumer(), "m2 m3 none")
        await env.queue.assert_depth(3, acquired=3)
        for message in (one[0], rest[0], rest[1]):
            await message.acknowledge()
        await env.queue.assert_depth(0)

    async def test_consumer_close_releases_unread_messages(self, api: Api) -> None:
        env, first = await consumer_with_full_buffer(api, "auto")
        await first.close()
        await env.queue.assert_depth(3, acquired=0)
        await expect(await env.consumer(), "m1 m2 m3 none")
        await env.queue.wait_for_depth(0)
