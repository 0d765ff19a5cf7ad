"""An operation outlasts the cancellation of its caller, but not that of all tasks."""

import asyncio

import pytest

from jmsish import aio
from jmsish.client.operations import StepFuture
from jmsish.errors import JMSError
from tests.support.drivers.aio import run_scenario


async def start(connection, count=1):
    """Start operations that each wait for a future, and return their tasks, the futures and a list of results."""
    futures, results = [StepFuture() for _ in range(count)], []

    def operation(future):
        results.append((yield future, None))

    tasks = [asyncio.ensure_future(connection._driver.run(operation(future))) for future in futures]
    await asyncio.sleep(0)
    return tasks, futures, results


async def let_tasks_run():
    for _ in range(5):
        await asyncio.sleep(0)


def test_repeated_cancellation_takes_effect_when_the_operation_ends(broker):
    async def scenario():
        async with aio.connect(broker.url) as connection:
            (task, other), futures, results = await start(connection, 2)
            for _ in range(2):
                task.cancel()
                await let_tasks_run()
            assert not task.done()
            for number, future in enumerate(futures):
                future.set_result(number)
            await asyncio.wait([task, other])
            assert results == [0, 1] and task.cancelled() and not other.cancelled()

    run_scenario(scenario())


def test_failure_of_a_cancelled_operation_is_logged(broker, caplog):
    async def scenario():
        async with aio.connect(broker.url) as connection:
            (task,), (future,), _ = await start(connection)
            task.cancel()
            await let_tasks_run()
            future.set_exception(JMSError("refused"))
            await asyncio.wait([task])
            assert task.cancelled()

    run_scenario(scenario())
    assert "a cancelled operation failed: refused" in caplog.text


@pytest.mark.parametrize("was_running", [False, True])
def test_cancelling_all_tasks_ends_operations_at_once(broker, was_running):
    async def scenario():
        async with aio.connect(broker.url) as connection:
            before = asyncio.all_tasks()
            tasks, _, results = await start(connection, 3)
            if was_running:
                await let_tasks_run()
            for task in asyncio.all_tasks() - before:
                task.cancel()
            await asyncio.wait(tasks)
            assert all(task.cancelled() for task in tasks) and not results

            (later,), (future,), results = await start(connection)  # it is protected again
            later.cancel()
            await let_tasks_run()
            future.set_result("done")
            await asyncio.wait([later])
            assert results == ["done"]

    run_scenario(scenario())


def test_operations_share_one_task_and_leave_none(broker):
    async def scenario():
        async with aio.connect(broker.url) as connection:
            before = asyncio.all_tasks()
            tasks, futures, _ = await start(connection, 10)
            assert len(asyncio.all_tasks() - before) == 11
            for future in futures:
                future.set_result(None)
            await asyncio.wait(tasks)

            def operation():
                future = StepFuture()
                asyncio.get_running_loop().call_soon(future.set_result, None)
                yield future, None

            await connection._driver.run(operation())
            assert asyncio.all_tasks() == before

    run_scenario(scenario())


def test_operation_times_out_although_it_is_cancelled_in_every_iteration(broker, caplog):
    async def scenario():
        async with aio.connect(broker.url) as connection:
            driver = connection._driver

            def operation():
                yield StepFuture(), driver.time() + 0.05

            task = asyncio.ensure_future(driver.run(operation()))
            await asyncio.sleep(0)
            give_up_at = driver.time() + 2
            while not task.done() and driver.time() < give_up_at:  # as a cancelled AnyIO scope does
                task.cancel()
                await asyncio.sleep(0)
            assert task.cancelled()

    run_scenario(scenario())
    assert "a cancelled operation failed: timed out" in caplog.text
