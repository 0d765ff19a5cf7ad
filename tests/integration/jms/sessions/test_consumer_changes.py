"""Opening and closing a consumer in the modes that do not acknowledge each message as it is received."""

import pytest

from tests.support.jms.api import TIMEOUT, Api
from tests.support.jms.failover import FailoverClient
from tests.support.jms.steps import create_env, expect


@pytest.mark.parametrize("settings", [{}, {"profile": "activemq"}], ids=["bundled", "activemq"])
async def test_second_consumer_leaves_presettled_messages_with_the_first(api: Api, settings: dict) -> None:
    api.start_broker(**settings)
    env = await create_env(api, "none", "m1 m2 m3")
    first = await env.consumer()
    await expect(first, "m1")
    await api.barrier()
    second = await env.consumer(selector="urgent = TRUE")
    await env.send("m4", properties={"urgent": True})
    await expect(second, "m4")
    await expect(first, "m2 m3 none")


async def test_listener_leaves_presettled_messages_with_an_idle_consumer(api: Api) -> None:
    env = await create_env(api, "none", "m1 m2 m3")
    first = await env.consumer()
    await expect(first, "m1")
    await api.barrier()
    log = api.log()

    async def record(message) -> None:
        log.add(message.body)

    (await env.consumer()).listener = record
    await env.send("m4")
    await log.wait_for("m4")
    await env.connection.stop()
    first.listener = record
    await env.connection.start()
    await log.wait_for("m3")
    assert log.items == ["m4", "m2", "m3"]


async def test_dups_ok_subscription_can_be_deleted_right_after_its_consumer_closes(api: Api) -> None:
    session = (await create_env(api, "dups_ok", client_id="shop")).session
    consumer = await session.create_durable_consumer("topic://prices", "audit")
    producer = await session.create_producer("topic://prices")
    await producer.send("m1")
    await producer.send("m2")
    await expect(consumer, "m1")
    await consumer.close()
    await session.unsubscribe("audit")
    await expect(await session.create_durable_consumer("topic://prices", "audit"), "none")


async def share_a_link(api: Api, mode: str, sequence: str = "", second_prefetch: int = 0, **options):
    """Return an environment on the emulation of Artemis, and two equal consumers."""
    api.start_broker(profile="artemis")
    env = await create_env(api, mode, sequence, **options)
    return env, await env.consumer(), await env.consumer(prefetch=second_prefetch)


@pytest.mark.parametrize("mode", ["none", "auto", "dups_ok", "client", "individual", "transacted"])
async def test_equal_consumers_get_the_messages_in_order(api: Api, mode: str) -> None:
    env, first, second = await share_a_link(api, mode, "m1 m2 m3 m4")
    await expect(second, "m1")
    await expect(first, "m2")
    await first.close()
    assert (first.is_closed, second.is_closed) == (True, False)
    await expect(second, "m3")
    await expect(await env.consumer(), "m4 none")


async def test_close_of_an_equal_consumer_ends_its_receive_and_leaves_the_other_open(api: Api) -> None:
    env, first, second = await share_a_link(api, "auto")
    receiving = await api.spawn(first.receive())
    await api.wait_until_receiving(first)
    await first.close()
    assert await receiving is None
    await env.send("m1")
    await expect(second, "m1")


async def test_equal_listeners_share_the_messages_and_one_may_close_itself(api: Api) -> None:
    env, first, second = await share_a_link(api, "auto", "m1 m2 m3 m4", second_prefetch=10)
    log = api.log()

    async def record(message) -> None:
        log.add(f"first {message.body}")

    async def record_and_close(message) -> None:
        await second.close()
        log.add(f"second {message.body}")

    await env.queue.wait_for_depth(4, acquired=4)
    await env.connection.stop()
    first.listener, second.listener = record, record_and_close
    await env.connection.start()
    await log.wait_for("first m4")
    assert log.items == ["first m1", "second m2", "first m3", "first m4"]


async def test_equal_consumers_follow_a_temporary_queue_through_a_reconnect(api: Api) -> None:
    api.start_broker(profile="artemis")
    failover = FailoverClient(api)
    session = await (await failover.connect()).create_session()
    queue = await session.create_temporary_queue()
    consumers = [await session.create_consumer(queue) for _ in range(2)]
    await failover.cut_and_wait()
    consumers.append(await session.create_consumer(queue))
    producer = await session.create_producer(queue)
    for body in ("m1", "m2", "m3"):
        await producer.send(body)
    for consumer, body in zip(reversed(consumers), ("m1", "m2", "m3"), strict=True):
        await expect(consumer, body)


async def test_equal_consumer_goes_on_after_the_unread_rest_of_a_streamed_body(api: Api) -> None:
    env, first, second = await share_a_link(api, "transacted", stream_threshold=1000)
    sender = await (await env.another()).session.create_producer(env.destination)
    await sender.send(bytes(500_000))
    await env.send("m2")
    assert await first.receive(TIMEOUT) is not None
    await first.close()
    await expect(second, "m2")
    await env.session.commit()
    await env.queue.wait_for_depth(0)
