"""An asyncio listener's failure does not end the task that delivers the session's messages."""

import asyncio
import gc
from contextlib import asynccontextmanager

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


def test_earlier_task_group_does_not_count_as_a_cancellation():
    assert asyncio.run(receive_after(fail_in_task_group, await_cancelled_future)).delivery_count == 3


def test_exit_ends_the_program():
    with pytest.raises(SystemExit):
        asyncio.run(receive_after(lambda: fail(SystemExit)))
    gc.collect()  # asyncio logs the task's exception, which must not happen during another test


def test_cancelled_future_redelivers_the_message():
    assert asyncio.run(receive_after(await_cancelled_future)).delivery_count == 2


def test_eager_task_delivers_messages():
    async def scenario():
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        return await receive_after(fail)

    assert asyncio.run(scenario()).delivery_count == 2


@asynccontextmanager
async def waiting_listener(error_on_cancellation):
    """Yield the task of a listener that waits for ever."""
    running = asyncio.Queue()

    async def listener(message):
        if not message.jms_redelivered:
            running.put_nowait(asyncio.current_task())
            try:
                await asyncio.Future()
            finally:
                raise error_on_cancellation

    async with jmsish.EmbeddedBroker() as broker, jmsish.aio.connect(broker.url) as connection:
        session = await connection.create_session()
        await (await session.create_producer("orders")).send("m1")
        (await session.create_consumer("orders")).listener = listener
        yield await asyncio.wait_for(running.get(), TIMEOUT)


async def cancel_and_list_survivors(tasks):
    for task in tasks:
        task.cancel()
    _, pending = await asyncio.wait(tasks, timeout=TIMEOUT)
    return list(pending)


def test_application_can_cancel_the_task():
    async def scenario():
        async with waiting_listener(asyncio.CancelledError) as task:
            return await cancel_and_list_survivors([task])

    assert asyncio.run(scenario()) == []


@pytest.mark.parametrize("reverse", [False, True])
def test_cancelling_all_tasks_ends_a_listener_whose_clean_up_fails(reverse):
    async def scenario():
        async with waiting_listener(OSError):
            others = asyncio.all_tasks() - {asyncio.current_task()}
            return await cancel_and_list_survivors(sorted(others, key=asyncio.Task.get_name, reverse=reverse))

    assert asyncio.run(scenario()) == []


def test_closed_connection_leaves_no_task_in_the_loop():
    loop = asyncio.new_event_loop()
    try:
        loop.run_until_complete(receive_after())
        assert asyncio.all_tasks(loop) == set()
    finally:
        loop.close()


def test_context_creates_a_consumer_while_a_listener_has_a_backlog():
    handled = []

    async def create_second_consumer():
        is_working = asyncio.Event()

        async def listener(message):
            is_working.set()
            await asyncio.sleep(0)
            handled.append(message.body)

        async with jmsish.EmbeddedBroker() as broker, await jmsish.aio.create_context(broker.url) as context:
            producer = await context.create_producer()
            for number in range(20):
                await producer.send("orders", number)
            (await context.create_consumer("orders")).listener = listener
            await is_working.wait()
            await context.create_consumer("invoices")
            return len(handled)

    assert asyncio.run(create_second_consumer()) < 20


def test_listener_goes_on_at_once_after_a_discarded_message(monkeypatch):
    monkeypatch.setattr("jmsish.drivers.client.aio.TICK", 3600)
    received = asyncio.Queue()

    async def listener(message):
        if message.body == "bad":
            raise ValueError
        received.put_nowait(message.body)

    async def receive_good_message():
        options = {"max_redeliveries": 1, "prefetch": 0, "idle_timeout": 3600}
        async with jmsish.EmbeddedBroker() as broker, jmsish.aio.connect(broker.url, **options) as connection:
            session = await connection.create_session()
            producer = await session.create_producer("orders")
            for body in ("bad", "bad", "good"):
                await producer.send(body)
            (await session.create_consumer("orders")).listener = listener
            return await asyncio.wait_for(received.get(), TIMEOUT)

    assert asyncio.run(receive_good_message()) == "good"
