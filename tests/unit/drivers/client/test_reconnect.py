"""Connection loss during a reconnect attempt."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import jmsish
import jmsish.aio
from jmsish.events import ConnectionRestored
from jmsish.testing import cut
from tests.support.app import wait_for
from tests.support.drivers.calls import in_thread

TIMEOUT = 30.0


def test_loss_before_first_read_retries_immediately() -> None:
    """The loss must be noticed without waiting for `connect_timeout`."""
    with jmsish.EmbeddedBroker() as broker:
        url = f"failover:({broker.url})"
        connection = jmsish.connect(url, connect_timeout=3600, initial_reconnect_delay=0, reconnect_delay=0.001)
        driver = connection._driver
        connect = driver._connect
        assert connect is not None
        attempts = threading.Semaphore(0)

        def cut_at_once(*to: Any) -> Any:
            created = connect(*to)
            created[0].close()
            attempts.release()
            return created

        driver._connect = cut_at_once
        cut(connection)
        for _ in range(3):
            assert attempts.acquire(timeout=TIMEOUT), "no further attempt"
        driver._connect = connect
        connection.create_session().close()
        connection.close()


def test_failover_connects_with_eager_tasks() -> None:
    async def echo(url: str) -> str:
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        async with jmsish.aio.connect(f"failover:({url})") as connection:
            session = await connection.create_session()
            producer = await session.create_producer("orders")
            await producer.send("order")
            consumer = await session.create_consumer("orders")
            return (await consumer.receive(TIMEOUT)).body

    with jmsish.EmbeddedBroker() as broker:
        assert asyncio.run(echo(broker.url)) == "order"


def test_late_reader_of_the_old_transport_does_not_hold_up_the_reconnect() -> None:
    with jmsish.EmbeddedBroker() as broker:
        connection = jmsish.connect(f"failover:({broker.url})", connect_timeout=3600, reconnect_delay=0.001)
        connection.start()
        driver = connection._driver
        events: list[object] = []
        connection.event_listener = events.append
        consumers = [connection.create_session().create_consumer("orders") for _ in range(3)]
        receives = [in_thread(consumer.receive) for consumer in consumers]
        wait_for(lambda: len(driver._waiters) >= 2 and all(each._core.waiter is not None for each in consumers))
        connection.create_session()  # The standby thread leaves the reading to the others.
        recv, first_transport = driver._recv, driver.transport

        def lose_connection_during_read(transport: Any, timeout: float) -> bytes | None:
            if transport is not first_transport or threading.current_thread() is driver._standby:
                return recv(transport, timeout)
            driver.call(driver.core.on_disconnected, jmsish.ConnectionLostError("lost"))
            driver._wake_standby()
            wait_for(lambda: driver.core.authenticated in list(driver._waiters.values()))  # by the standby thread
            return None

        driver._recv = lose_connection_during_read
        first_transport.interrupt()
        wait_for(lambda: any(isinstance(event, ConnectionRestored) for event in events))
        connection.close()
        assert [receive.result(TIMEOUT) for receive in receives] == [None] * 3
