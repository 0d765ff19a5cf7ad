"""Two mistakes that raise no error are logged once: a forgotten start, and consumers that are never closed."""

import pytest

from jmsish.client import session as client_session
from jmsish.client import start_reminder
from tests.support.jms.steps import create_env, expect, send

NOT_STARTED = "call connection.start()"
MANY = "open consumers of queue://orders"


@pytest.fixture(autouse=True)
def _low_thresholds(monkeypatch):
    monkeypatch.setattr(start_reminder, "GRACE_SECONDS", 0)
    monkeypatch.setattr(client_session, "_MANY_CONSUMERS", 3)


async def create_unstarted_consumer(api):
    connection = await api.connect(start=False)
    session = await connection.create_session()
    return connection, await session.create_consumer("orders")


def run_timers(connection):
    driver = connection._driver
    for _ in range(3):
        driver.call(connection._core.tick, driver.time())


async def test_timed_receive_without_a_start_warns_once(api, caplog):
    connection, consumer = await create_unstarted_consumer(api)
    await send(connection, "orders", "m1")
    for _ in range(2):
        assert await consumer.receive(timeout=0.001) is None
        assert caplog.text.count(NOT_STARTED) == 1
    await connection.start()
    await expect(consumer, "m1")


async def test_listener_without_a_start_warns_once(api, caplog):
    connection, consumer = await create_unstarted_consumer(api)
    run_timers(connection)
    assert NOT_STARTED not in caplog.text
    consumer.listener = print
    run_timers(connection)
    await api.eventually(lambda: caplog.text.count(NOT_STARTED) == 1, lambda: caplog.text)


async def test_blocked_receive_without_a_start_warns(api, caplog):
    connection, consumer = await create_unstarted_consumer(api)
    receiving = await api.spawn(consumer.receive())
    await api.wait_until_receiving(consumer)
    run_timers(connection)
    await api.eventually(lambda: NOT_STARTED in caplog.text, lambda: caplog.text)
    await consumer.close()
    assert await receiving is None


async def test_stopped_connection_does_not_warn(api, caplog):
    connection, consumer = await create_unstarted_consumer(api)
    await connection.start()
    await connection.stop()
    assert await consumer.receive(timeout=0.001) is None
    consumer.listener = print
    run_timers(connection)
    assert NOT_STARTED not in caplog.text


async def test_many_consumers_of_one_queue_warn_once(api, caplog):
    env = await create_env(api, "auto")
    await env.consumer()
    await env.consumer()
    assert MANY not in caplog.text
    third = await env.consumer()
    await third.close()
    await env.consumer()
    await env.consumer()
    assert caplog.text.count(MANY) == 1


async def test_closed_consumers_and_other_queues_do_not_count(api, caplog):
    env = await create_env(api, "auto")
    for number in range(3):
        await env.session.create_consumer(f"other-{number}")
        consumer = await env.consumer()
        await consumer.close()
    assert "open consumers" not in caplog.text
