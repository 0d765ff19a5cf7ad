"""Opening and closing a consumer in the modes that do not acknowledge each message as it is received."""

import pytest

from tests.support.jms.api import Api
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
