"""Tasks that inherit a failed block's context after its failure: those of leftover tasks, timers and schedulers."""

import asyncio
import gc
import weakref
from contextlib import suppress

import pytest

import jmsish
import jmsish.aio
from jmsish.drivers.client.aio_callbacks import TRANSACTION_BLOCKS
from tests.integration.runtime.test_failed_blocks import fail_soon, list_invoices


async def directly(call):
    await call()


async def with_retries(call):
    for _ in range(3):
        with suppress(jmsish.JMSError):
            await asyncio.create_task(call())
        await asyncio.sleep(0.4)


async def through_wait_for(call):
    await asyncio.wait_for(call(), 5)


async def through_gather(call):
    await asyncio.gather(call(), asyncio.sleep(0))


@pytest.mark.parametrize("start", [directly, with_retries, through_wait_for, through_gather])
@pytest.mark.parametrize("work", ["send", "receive"])
@pytest.mark.parametrize("delay", [0.5, 1.25, 1.75], ids=["between blocks", "after a receive", "in a block"])
def test_work_of_a_leftover_task_is_never_committed(start, work, delay):
    async def program(shop):
        async def leftover():
            await asyncio.sleep(delay)
            await start(lambda: shop.invoices.send("bad") if work == "send" else shop.orders.receive(0.01))

        with suppress(KeyError):
            async with shop.session.transaction():
                await asyncio.gather(leftover(), fail_soon())
        await asyncio.sleep(1)
        while message := await shop.orders.receive(1):
            await asyncio.sleep(0.5)
            with suppress(jmsish.TransactionRolledBackError):
                async with shop.session.transaction():
                    await asyncio.sleep(0.5)
                    await shop.invoices.send(message.body)

    assert list_invoices(program) == ["m1", "m2"]


class Timer:
    """Runs a job each second. Like a scheduler, it has one timer, which anyone can set anew."""

    def __init__(self, job):
        self.errors = []
        self._job = job
        self._handle = None

    def rearm(self):
        if self._handle is not None:
            self._handle.cancel()
        self._handle = asyncio.get_running_loop().call_later(1, self._fire)

    def _fire(self):
        self.rearm()
        self._task = asyncio.create_task(self._run())

    async def _run(self):
        try:
            await self._job()
        except Exception as error:
            self.errors.append(type(error))

    async def run_after_failed_block(self, session):
        with suppress(KeyError):
            async with session.transaction():
                self.rearm()
                raise KeyError
        await asyncio.sleep(5.5)
        self._handle.cancel()


@pytest.mark.parametrize("end", ["block", "commit"])
def test_timer_that_a_failed_block_has_set_goes_on_polling(end):
    async def program(shop):
        async def poll():
            message = await shop.orders.receive(0.1)
            if message and end == "block":
                async with shop.session.transaction():
                    await shop.invoices.send(message.body)
            elif message:
                await shop.invoices.send(message.body)
                await shop.session.commit()

        timer = Timer(poll)
        await timer.run_after_failed_block(shop.session)
        assert timer.errors == []

    assert list_invoices(program) == ["m1", "m2"]


def test_job_that_ends_without_a_commit_costs_the_next_job_one_rollback():
    async def program(shop):
        async def poll():
            if message := await shop.orders.receive(0.1):
                if not timer.errors:
                    raise KeyError
                async with shop.session.transaction():
                    await shop.invoices.send(message.body)

        timer = Timer(poll)
        await timer.run_after_failed_block(shop.session)
        assert timer.errors == [KeyError, jmsish.TransactionRolledBackError]

    assert list_invoices(program) == ["m1", "m2"]


def test_job_that_can_never_commit_stops_taking_messages():
    async def program(shop):
        async def poll():
            message = await asyncio.create_task(shop.orders.receive(0.1))
            async with shop.session.transaction():
                await shop.invoices.send(message.body)

        timer = Timer(poll)
        await timer.run_after_failed_block(shop.session)
        assert timer.errors == [jmsish.TransactionRolledBackError] * 2 + [jmsish.IllegalStateError] * 3
        await shop.bill_the_rest()

    assert list_invoices(program) == ["m1", "m2"]


def test_message_that_a_later_task_leaves_uncommitted_returns_to_its_queue():
    async def program(shop):
        async def leftover():
            await asyncio.sleep(1)
            await asyncio.create_task(shop.orders.receive())

        with suppress(KeyError):
            async with shop.session.transaction():
                await asyncio.gather(leftover(), fail_soon())
        await asyncio.sleep(2)
        await shop.orders.close()
        assert await shop.take_all("orders") == ["m1", "m2"]

    list_invoices(program)


def test_listener_commits_after_a_later_task_has_committed():
    async def program(shop):
        async def report():
            await shop.invoices.send("report")
            await shop.session.commit()

        async def bill(message):
            await shop.invoices.send(f"{message.body}, delivery {message.delivery_count}")
            await shop.session.commit()

        await Timer(report).run_after_failed_block(shop.session)
        shop.orders.listener = bill
        await asyncio.sleep(1)

    assert list_invoices(program) == ["report"] * 5 + ["m1, delivery 1", "m2, delivery 1"]


@pytest.mark.parametrize("fails", [True, False])
def test_chain_of_tasks_keeps_no_closed_session(fails):
    async def program(shop):
        async def job():
            await asyncio.sleep(1)
            async with await connection.create_session(transacted=True) as session:
                sessions.append(weakref.ref(session._core))
                with suppress(KeyError):
                    async with session.transaction():
                        jobs.append(asyncio.create_task(job() if len(sessions) < 10 else count()))
                        if fails:
                            raise KeyError

        async def count():
            await asyncio.sleep(1)
            gc.collect()
            return sum(session() is not None for session in sessions), len(TRANSACTION_BLOCKS.get())

        sessions, jobs = [], []
        async with jmsish.aio.connect(shop.url) as connection:
            await job()
            await asyncio.sleep(20)
        kept_sessions, inherited_blocks = jobs[-1].result()
        assert kept_sessions == 0
        assert inherited_blocks == 1

    list_invoices(program)
