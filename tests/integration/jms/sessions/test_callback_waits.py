"""A commit or rollback waits for the callbacks of its own session's sends, and for no others."""

import pytest

from tests.support.jms.steps import completion_callback, create_env

HOUR = 3600
each_end = pytest.mark.parametrize("end", ["commit", "rollback"])


async def start_blocked_callback(api, connection, log):
    """Have another session's callback run until the log has "proceed"."""

    async def block(message, error):
        log.add("blocked")
        await log.wait_for("proceed")
        log.add("returned")

    producer = await (await connection.create_session()).create_producer("audit")
    await producer.send("entry", on_completion=completion_callback(api, block))


@each_end
async def test_callback_of_another_session_is_not_awaited(api, end):
    env = await create_env(api, "transacted", request_timeout=HOUR)
    log = api.log()
    producer = await env.session.create_producer("orders")
    await start_blocked_callback(api, env.connection, log)
    await log.wait_for("blocked")
    await producer.send("m1")
    await getattr(env.session, end)()
    log.add("proceed")
    assert await log.wait_for_count(3) == ["blocked", "proceed", "returned"]


@each_end
async def test_own_callback_is_awaited_but_not_the_one_behind_it(api, end):
    env = await create_env(api, "transacted", request_timeout=HOUR)
    log = api.log()
    producer = await env.session.create_producer("orders")

    async def on_completion(message, error):
        await log.wait_for("ending")
        await api.round_trips(3)
        log.add("completed")

    await producer.send("m1", on_completion=completion_callback(api, on_completion))
    await start_blocked_callback(api, env.connection, log)
    await env.connection.create_session()  # a round trip, after which both callbacks are queued
    log.add("ending")
    await getattr(env.session, end)()
    has_completed = "completed" in log.items
    log.add("proceed")
    await log.wait_for("returned")
    assert has_completed


@pytest.mark.parametrize("closed", ["producer", "session"])
async def test_listeners_close_does_not_await_the_callback_of_another_session(api, closed):
    env = await create_env(api, "auto", "m1", close_timeout=HOUR)
    log = api.log()
    await start_blocked_callback(api, env.connection, log)
    await log.wait_for("blocked")

    async def listener(message):
        session = await env.connection.create_session()
        await (session if closed == "session" else await session.create_producer("replies")).close()
        log.add("proceed")

    (await env.consumer()).listener = listener
    await env.connection.start()
    assert await log.wait_for_count(3) == ["blocked", "proceed", "returned"]
