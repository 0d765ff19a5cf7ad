"""CallbackTask isolates asyncio callbacks from each other."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from jmsish.drivers.client.aio_callbacks import CallbackTask

TIMEOUT = 30.0


def run_scenario(scenario: Callable[[CallbackTask], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        await asyncio.wait_for(scenario(CallbackTask(asyncio.get_running_loop())), TIMEOUT)

    asyncio.run(main())


def test_cancelled_callback_does_not_stop_others() -> None:
    async def scenario(callbacks: CallbackTask) -> None:
        cancelled = asyncio.get_running_loop().create_future()
        cancelled.cancel()
        called: list[int] = []

        async def call(number: int) -> None:
            called.append(number)
            await cancelled

        callbacks.take([(call, (number,)) for number in range(3)])
        await callbacks.finish()
        assert called == [0, 1, 2]

    run_scenario(scenario)


def test_finish_awaited_by_callback_does_not_deadlock() -> None:
    async def scenario(callbacks: CallbackTask) -> None:
        ended: list[str] = []

        async def call() -> None:
            await asyncio.gather(callbacks.finish())
            ended.append("call")

        callbacks.take([(call, ())])
        await callbacks.finish()
        assert ended == ["call"]

    run_scenario(scenario)


def test_finish_in_detached_task_waits_for_later_callbacks() -> None:
    async def scenario(callbacks: CallbackTask) -> None:
        events: list[str] = []
        started: list[asyncio.Task[None]] = []
        proceed = asyncio.get_running_loop().create_future()

        async def finish() -> None:
            await proceed
            await callbacks.finish()
            events.append("finished")

        async def first() -> None:
            started.append(asyncio.create_task(finish()))

        async def second() -> None:
            proceed.set_result(None)
            for _ in range(5):
                await asyncio.sleep(0)
            events.append("called")

        callbacks.take([(first, ()), (second, ())])
        await callbacks.finish()
        await started[0]
        assert events == ["called", "finished"]

    run_scenario(scenario)


def test_base_exception_in_a_callback_does_not_hold_up_the_next() -> None:
    def fail() -> None:
        raise BaseException

    async def scenario(callbacks: CallbackTask) -> None:
        called = asyncio.Event()
        callbacks.take([(fail, ()), (called.set, ())])
        assert await called.wait()

    run_scenario(scenario)


def test_finish_does_not_wait_for_callbacks_that_are_queued_later() -> None:
    async def scenario(callbacks: CallbackTask) -> None:
        async def queue_another() -> None:
            await asyncio.sleep(0)
            callbacks.take([(queue_another, ())])

        callbacks.take([(queue_another, ())])
        await callbacks.finish()

    run_scenario(scenario)


def test_eagerly_started_callback_that_causes_another_runs_once() -> None:
    async def scenario(callbacks: CallbackTask) -> None:
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        called: list[str] = []

        async def call(name: str) -> None:
            called.append(name)
            if called == ["first"]:
                callbacks.take([(call, ("second",))])
            await asyncio.sleep(0)

        callbacks.take([(call, ("first",))])
        await callbacks.finish()
        assert called == ["first", "second"]

    run_scenario(scenario)
