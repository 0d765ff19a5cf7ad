"""What follows the harness's clock, and what stays real."""

import asyncio
import time
from contextlib import AsyncExitStack
from datetime import timedelta

import pytest
from sqlalchemy import text

import jmsish
from jmsish.testing import AsyncHarness, Harness, VirtualClock
from tests.support.docs.pages import run_python


@pytest.mark.parametrize(
    "error, options, times",
    [
        (ValueError(), {"backoff": 120, "max_backoff": 300, "max_attempts": 4}, [0, 120, 360, 660]),
        (ValueError(), {"backoff": 0.1, "max_attempts": 4}, [0, 0.1, 0.3, 0.7]),
        (jmsish.DependencyDown(), {"max_pause": 15}, [0, 1, 3, 7, 12, 17]),
        (jmsish.DependencyDown(retry_after=1800), {}, [0, 1800, 3600]),
    ],
)
def test_worker_waits_in_virtual_time(api, error, options, times):
    clock, worker, calls = VirtualClock(), api.Worker(), []
    start = clock()

    @worker.listener("orders", **options)
    def fail(message):
        calls.append(round(clock() - start, 3))
        raise error

    with api.Harness(clock=clock) as harness:
        harness.start(worker)
        harness.send("orders", "a")
        with pytest.raises(type(error)):
            harness.advance(86400)
        assert clock() == start
        harness.advance(times[-1] - 0.01, raise_errors=False)
        assert calls == times[:-1]
        harness.advance(0.01, raise_errors=False)
        assert calls == times
        assert len(harness.sent("orders.dead")) == 1


@pytest.mark.parametrize("profile", [None, "servicebus"])
def test_each_delay_counts_from_its_send(api, profile):
    worker = api.Worker()

    @worker.listener("hourly")
    def repeat(message, context):
        context.send("hourly", "again", delivery_delay=timedelta(hours=1))

    with api.Harness(profile=profile, config={"queues": {"hourly": {}}}) as harness:
        harness.start(worker)
        harness.advance(timedelta(days=30))
        harness.send("hourly", "first")
        harness.advance(timedelta(hours=3, seconds=-1))
        assert worker.health.processed == 3
        harness.advance(1)
        assert worker.health.processed == 4


def test_message_that_would_expire_in_its_backoff_is_dead_lettered():
    worker = jmsish.Worker()
    worker.listener("orders", backoff=120)(lambda message: 1 / 0)
    with Harness(profile="artemis") as harness:
        harness.start(worker)
        harness.send("orders", "a", time_to_live=60)
        harness.send("unread", "b", time_to_live=60)
        harness.advance(59, raise_errors=False)
        assert "expired before the next attempt" in harness.sent("orders.dead")[0].properties["jmsish_error"]
        assert harness.sent("ExpiryQueue") == []
        harness.advance(1)
        assert [message.body for message in harness.sent("ExpiryQueue")] == ["b"]


def test_plain_connection_has_the_time_of_day_and_real_timeouts():
    async def scenario():
        async with AsyncHarness() as harness, jmsish.aio.connect(harness.url) as connection:
            await harness.advance(timedelta(days=1))
            session = await connection.create_session()
            await (await session.create_producer("orders")).send("a", delivery_delay=3600)
            receiving = asyncio.create_task((await session.create_consumer("orders")).receive(timeout=600))
            await asyncio.sleep(0)
            await harness.advance(3599)
            assert not receiving.done()
            await harness.advance(1)
            assert (await receiving).body == "a"

    asyncio.run(scenario())


@pytest.mark.parametrize("order", ["all", "group"])
@pytest.mark.parametrize("profile", [None, "rabbitmq", "broker-j"])
def test_outbox_row_is_delayed_in_virtual_time(shop, profile, order):
    with Harness(profile=profile) as harness:
        orders = harness.broker.declare_queue("orders")
        harness.advance(timedelta(days=30))
        shop.send("orders", "a", delivery_delay=3600)
        harness.start(shop.outbox.relay(order=order))
        harness.advance(3599.99)
        assert orders.available == 0
        harness.advance(0.01)
        assert orders.available == 1


@pytest.mark.parametrize("order", ["all", "group"])
@pytest.mark.parametrize("queue, seconds", [("missing", 3), ("full", 3600)])
def test_refused_row_is_set_aside_in_virtual_time(shop, order, queue, seconds):
    config = {"policy": {"auto_create": False}, "queues": {"full": {"max_messages": 1}}}
    relay = shop.outbox.relay(order=order)
    with Harness(config=config) as harness:
        harness.start(relay)
        harness.send("full", "a")
        shop.send(queue, "b")
        harness.advance(seconds - 1)
        assert queue in relay.health.problem and relay.health.backlog == 1
        with pytest.raises(jmsish.JMSError, match=f"set aside .* to queue://{queue}"):
            harness.advance(1)
        assert relay.health.set_aside == 1


@pytest.mark.parametrize("order", ["all", "group"])
def test_refused_rows_are_sent_as_room_appears(shop, order):
    worker = jmsish.Worker()
    worker.listener("orders")(lambda message: None)
    with Harness(config={"queues": {"orders": {"max_messages": 1}}}) as harness:
        for body in "abc":
            shop.send("orders", body)
        harness.start(shop.outbox.relay(order=order))
        harness.wait_until_idle()
        harness.start(worker)
        harness.wait_until_idle()
        assert worker.health.processed == 3


def test_lease_and_later_rows_keep_real_time(shop):
    with Harness() as harness:
        harness.advance(timedelta(days=30))
        harness.start(shop.outbox.relay())
        with shop.engine.connect() as db:
            assert db.scalar(text("SELECT lease_until FROM jmsish_state")) / 1000 < time.time() + 60
    shop.send("orders", "a")
    with shop.engine.connect() as db:
        assert db.scalar(text("SELECT created_at FROM jmsish_outbox")) / 1000 <= time.time()


def test_time_limit_stays_real():
    worker = jmsish.aio.Worker()

    @worker.listener("orders", time_limit=0.01)
    async def hang(message):
        await asyncio.Event().wait()

    async def scenario():
        async with AsyncHarness() as harness:
            await harness.start(worker)
            await harness.send("orders", "a")
            with pytest.raises(TimeoutError, match="time_limit"):
                await harness.wait_until_idle()

    asyncio.run(scenario())


def test_deadline_stays_where_a_test_sets_it_when_frozen_time_moves():
    freezegun = pytest.importorskip("freezegun")
    with freezegun.freeze_time("2020-01-01") as frozen:
        context = jmsish.ListenerContext()
        context.deadline = time.monotonic() + 5
        frozen.tick(10)
        assert context.deadline == time.monotonic() - 5


def test_harness_works_and_timeouts_end_under_freezegun(api, shop):
    freezegun = pytest.importorskip("freezegun")
    worker, remaining = api.Worker(), []

    @worker.listener("orders", time_limit=600)
    def handle(message, context):
        remaining.append(context.deadline - time.monotonic())

    with api.Harness(fault="before_commit") as harness, freezegun.freeze_time("2020-01-01"):
        harness.start(worker, shop.outbox.relay())
        shop.send("orders", "a", delivery_delay=60)
        harness.advance(60)
        assert len(remaining) == 2 and min(remaining) > 500
        with pytest.raises(jmsish.OperationTimeoutError):
            harness.broker.queue("orders").wait_for_depth(1, timeout=0.01)
        with jmsish.connect(harness.url) as connection:
            assert connection.create_session().create_consumer("empty").receive(timeout=0.01) is None
        harness.broker.declare_queue("full", max_messages=1, overflow="block")
        harness.send("full", "a")
        shop.send("full", "b")
        with pytest.raises(jmsish.OperationTimeoutError, match="'full' holds 1"):
            harness.wait_until_idle(timeout=0.01)
        harness.broker.queue("full").purge()


@pytest.mark.parametrize("is_frozen_first", [True, False])
@pytest.mark.parametrize("harness_class", [Harness, AsyncHarness])
def test_asyncio_timeouts_end_under_freezegun(harness_class, is_frozen_first):
    freeze = pytest.importorskip("freezegun").freeze_time("2020-01-01")

    async def scenario():
        async with AsyncExitStack() as stack:
            if is_frozen_first:
                stack.enter_context(freeze)
            if harness_class is Harness:
                harness = stack.enter_context(Harness())
            else:
                harness = await stack.enter_async_context(AsyncHarness())
            connection = await stack.enter_async_context(jmsish.aio.connect(harness.url))
            template = await stack.enter_async_context(jmsish.aio.JMSTemplate(harness.url))
            if not is_frozen_first:
                stack.enter_context(freeze)
            consumer = await (await connection.create_session()).create_consumer("empty")
            assert await consumer.receive(timeout=0.01) is None
            with pytest.raises(jmsish.OperationTimeoutError):
                await template.request("unanswered", "a", timeout=0.01)
        assert "time" not in vars(asyncio.get_running_loop())

    asyncio.run(scenario())


def test_hung_asyncio_handlers_end_under_freezegun(monkeypatch):
    freezegun = pytest.importorskip("freezegun")
    monkeypatch.setattr("jmsish.testing.harness.TIMEOUT", 0.01)
    worker = jmsish.aio.Worker()

    async def scenario():
        running = asyncio.Event()

        @worker.listener("limited", time_limit=0.01)
        @worker.listener("unlimited")
        async def hang(message):
            running.set()
            await asyncio.Event().wait()

        async with AsyncHarness() as harness:
            await harness.start(worker)
            await harness.send("limited", "a")
            with pytest.raises(TimeoutError, match="time_limit"):
                await harness.wait_until_idle()
            running.clear()
            await harness.send("unlimited", "a")
            await running.wait()

    with freezegun.freeze_time("2020-01-01"), pytest.raises(jmsish.OperationTimeoutError, match="did not stop"):
        asyncio.run(scenario())


def test_timeouts_end_if_jmsish_is_imported_under_freezegun():
    pytest.importorskip("freezegun")
    program = """
import freezegun
with freezegun.freeze_time("2020-01-01"):
    import jmsish
    with jmsish.testing.Harness() as harness, jmsish.connect(harness.url) as connection:
        assert connection.create_session().create_consumer("empty").receive(timeout=0.01) is None
        harness.send("orders", "a")
        print(harness.sent("orders")[0].jms_timestamp)
"""
    assert run_python("-c", program).stdout.strip() == "1577836800000"
