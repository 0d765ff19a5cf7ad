"""An asyncio listener's failure does not end the task that delivers the session's messages."""

import asyncio
import gc
import sys

import pytest

import jmsish
from tests.support.jms.blocking import TIMEOUT


class Abort(BaseException):
    pass


async def fail(error=ValueError):
    raise error


async def fail_in_task_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(fail())


async def await_cancelled_future():
    future = asyncio.Future()
    future.cancel()
    await future


async def receive_after(*failures):
    pending = list(failures)
    received = asyncio.Queue()

    async def listener(message):
        if pending:
            await pending.pop(0)()
        received.put_nowait(message)

    async with jmsish.EmbeddedBroker() as broker, jmsish.aio.connect(broker.url) as connection:
        session = await connection.create_session()
        await (await session.create_producer("orders")).send("m1")
        (await session.create_consumer("orders")).listener = listener
        return await asyncio.wait_for(received.get(), TIMEOUT)


def test_base_exception_redelivers_the_message():
    assert asyncio.run(receive_after(lambda: fail(Abort))).delivery_count == 2


@pytest.mark.skipif(sys.version_info < (3, 11), reason="needs TaskGroup")
def test_earlier_task_group_does_not_count_as_a_cancellation():
    assert asyncio.run(receive_after(fail_in_task_group, await_cancelled_future)).delivery_count == 3


def test_exit_ends_the_program():
    with pytest.raises(SystemExit):
        asyncio.run(receive_after(lambda: fail(SystemExit)))
    gc.collect()  # asyncio logs the task's exception, which must not happen during another test
