"""An AnyIO cancel scope cancels every await inside it, including those of the worker's clean-up."""

import asyncio

import pytest

import jmsish
import jmsish.aio
from tests.support.app import TIMEOUT, take_bodies

anyio = pytest.importorskip("anyio")


@pytest.fixture
def broker():
    with jmsish.EmbeddedBroker() as broker, jmsish.JMSTemplate(broker.url) as jms:
        jms.send("in", "a")
        yield broker


async def call_run(worker):
    await worker.run()


async def use_with(worker):
    async with worker:
        await anyio.sleep_forever()


async def stop_in_finally(worker):
    try:
        await worker.start()
        await anyio.sleep_forever()
    finally:
        await worker.stop()


async def cancel_during_start(worker):
    launch = worker._launch

    def launch_with_a_slow_listener():
        supervisor = launch()
        supervisor.lifecycles[-1].started.wait = anyio.sleep_forever
        return supervisor

    worker._launch = launch_with_a_slow_listener
    await use_with(worker)


@pytest.mark.parametrize("serve", [call_run, use_with, stop_in_finally, cancel_during_start])
def test_running_handler_finishes_before_a_cancelled_scope_ends(broker, serve):
    worker = jmsish.aio.Worker(broker.url)

    async def main():
        with anyio.CancelScope() as scope:

            @worker.listener("in")
            async def handle(body: str, context):
                scope.cancel()
                await worker._supervisor.stopping.wait(TIMEOUT)
                for _ in range(20):  # more turns of the loop than the cancellation takes to leave the scope
                    await asyncio.sleep(0)
                context.send("out", body)

            await serve(worker)
        assert worker.health.processed == 1

    asyncio.run(main())
    assert take_bodies(broker.url, "out") == ["a"]


def test_scope_can_still_limit_the_wait_of_stop(broker):
    worker = jmsish.aio.Worker(broker.url)

    async def main():
        started, release = asyncio.Event(), asyncio.Event()

        @worker.listener("in")
        async def handle(body: str):
            started.set()
            await release.wait()

        async with worker:
            await started.wait()
            with anyio.CancelScope() as scope:
                asyncio.get_running_loop().call_soon(scope.cancel)
                await worker.stop(TIMEOUT)
            release.set()
        assert scope.cancelled_caught

    asyncio.run(main())
