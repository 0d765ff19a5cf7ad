"""Concurrent operations on an asyncio connection that could wait for each other."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

import pytest

import jmsish
from jmsish import aio
from jmsish.testing import cut
from tests.support.drivers.aio import run_scenario


def test_exception_listener_can_close_from_subtask(url: str) -> None:

    async def scenario() -> None:
        connection = await aio.connect(url)
        await connection.create_session()
        closed: asyncio.Future[jmsish.JMSError] = asyncio.get_running_loop().create_future()

        async def lost(error: jmsish.JMSError) -> None:
            await asyncio.gather(connection.close())
            closed.set_result(error)

        connection.exception_listener = lost
        cut(connection)
        assert isinstance(await closed, jmsish.ConnectionLostError)

    run_scenario(scenario())


def test_completion_subtask_can_close_producer(url: str) -> None:
    """The subtask is not itself a completion callback, so the close is allowed."""

    async def scenario() -> None:
        async with aio.connect(url) as connection:
            session = await connection.create_session()
            producer = await session.create_producer(session.create_queue("orders"))
            closed: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

            async def done(message: Any, error: Any) -> None:
                await asyncio.gather(producer.close())
                closed.set_result(error)

            await producer.send("m1", on_completion=done)
            assert await closed is None
            with pytest.raises(jmsish.IllegalStateError):
                await producer.send("m2")

    run_scenario(scenario())


def test_stopping_driver_wakes_waiters(url: str) -> None:

    async def scenario() -> None:
        connection = await aio.connect(url)
        session = await connection.create_session()
        waiting = asyncio.create_task(connection._driver.wait(session._core.ended, None))
        await asyncio.sleep(0)
        connection._driver.stop()
        await waiting

    run_scenario(scenario())


def test_reconnect_racing_with_close_is_discarded(url: str) -> None:
    async def scenario() -> None:
        connection = await aio.connect(f"failover:({url})?failover.initialReconnectDelay=0")
        driver = connection._driver
        connect = driver._connect
        assert connect is not None
        connecting: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        async def ignore_cancellation(*to: Any) -> Any:
            connecting.set_result(None)
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.get_running_loop().create_future()
            return await connect(*to)

        driver._connect = ignore_cancellation
        cut(connection)
        await connecting
        reconnecting = driver._reconnecting
        assert reconnecting is not None
        await connection.close()
        await asyncio.wait([reconnecting])
        assert reconnecting.cancelled() and driver.transport is None

    run_scenario(scenario())
