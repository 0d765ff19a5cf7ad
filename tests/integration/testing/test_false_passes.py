"""Mistakes of an application that a harness must not let a test overlook."""

import asyncio
from contextlib import ExitStack, contextmanager

import pytest

import jmsish
from jmsish import AcknowledgeMode
from jmsish.testing import AsyncHarness, Harness
from tests.support.app import TIMEOUT

URL = "vm://started-early"
NAME = URL.removeprefix("vm://")


@contextmanager
def run_worker(api, url=URL):
    worker = api.Worker(url)
    worker.listener("orders")(lambda message: None)
    api.run(worker.start())
    try:
        yield worker
    finally:
        api.run(worker.stop())


def test_worker_that_started_first_is_warned_of(api):
    with run_worker(api), pytest.warns(UserWarning, match=f"a worker on {URL} .* request jms_harness"):
        with Harness(name=NAME):
            pass


def test_relay_that_started_first_is_warned_of(shop):
    with shop.outbox.relay(URL), pytest.warns(UserWarning, match=f"a relay on {URL} .* request jms_harness"):
        with Harness(name=NAME):
            pass


def test_worker_of_an_earlier_harness_is_warned_of(api):
    with ExitStack() as stack:
        with Harness(name=NAME):
            stack.enter_context(run_worker(api))
        with pytest.warns(UserWarning, match="started before the test harness"), Harness(name=NAME):
            pass


@pytest.mark.filterwarnings("error")
def test_stopped_workers_and_those_of_other_brokers_cause_no_warning(api):
    with run_worker(api) as stopped:
        pass
    with run_worker(api, "vm://another"), Harness(name=NAME), run_worker(api):
        del stopped  # it has existed all along


@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK])
def test_listener_meets_its_fault_before_the_wait_ends(mode):
    charges = []
    with Harness(fault="before_commit", sessions=True) as harness:
        with jmsish.connect(f"failover:({harness.url})") as connection:
            consumer = connection.create_session(acknowledge_mode=mode).create_consumer("orders")
            consumer.listener = lambda message: charges.append(message.body)
            harness.send("orders", "order")
            harness.wait_until_idle(timeout=TIMEOUT)
            assert charges == ["order", "order"]
            assert harness.broker.queue("orders").depth == 0


def test_asyncio_listener_meets_its_fault_before_the_wait_ends():
    async def main():
        charges = []
        async with AsyncHarness(fault="before_commit", sessions=True) as harness:
            async with await jmsish.aio.connect(f"failover:({harness.url})") as connection:
                session = await connection.create_session(acknowledge_mode=AcknowledgeMode.DUPS_OK)
                consumer = await session.create_consumer("orders")
                consumer.listener = lambda message: charges.append(message.body)
                await harness.send("orders", "order")
                await harness.wait_until_idle(timeout=TIMEOUT)
                assert charges == ["order", "order"]

    asyncio.run(main())
