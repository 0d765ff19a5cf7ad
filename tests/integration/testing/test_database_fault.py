"""Under the inbox, `before_commit` first loses the database's commit. test_plugin.py has the case for Django."""

import asyncio

import pytest
from sqlalchemy import event, text
from sqlalchemy.ext.asyncio import create_async_engine

import jmsish
from jmsish.contrib.sqlalchemy import Outbox
from jmsish.testing import AsyncHarness, Harness
from tests.support.app import run_until

INSERT = text("INSERT INTO invoices VALUES (:id)")


@pytest.mark.parametrize("fault, calls", [("before_commit", 2), ("after_commit", 1), ("duplicate", 1)])
def test_handler_runs_again_without_using_an_attempt_or_time(api, shop, fault, calls):
    worker, attempts, hooks = api.Worker(), [], []

    @worker.listener("orders", middleware=[shop.outbox.inbox], max_attempts=1, max_pause=0, backoff=600)
    def bill(order: dict, context):
        attempts.append(context.attempt)
        context.state["db"].execute(INSERT, order)
        event.listen(context.state["db"], "after_commit", hooks.append)
        context.send("billed", json=order)

    with api.Harness(fault=fault) as harness:
        harness.start(worker, shop.outbox.relay())
        for number in 1, 2:
            harness.send("orders", json={"id": number}, time_to_live=1)
        harness.wait_until_idle()
        assert attempts == [1] * 2 * calls
        assert shop.read_invoices() == [1, 2]
        assert len(hooks) == len(harness.sent("billed")) == 2
        assert (worker.health.failures, worker.health.retried) == (0, 0)


def test_async_handler_runs_again_and_the_timeline_says_why(shop):
    async def scenario():
        engine = create_async_engine(shop.engine.url.set(drivername="sqlite+aiosqlite"))
        worker = jmsish.aio.Worker()

        @worker.listener("orders", middleware=[Outbox(engine).inbox])
        async def bill(order: dict, context):
            await context.state["db"].execute(INSERT, order)

        async with AsyncHarness(fault="before_commit") as harness:
            await harness.start(worker)
            await harness.send("orders", json={"id": 7})
            await harness.wait_until_idle()
        await engine.dispose()
        return harness._system.record.timeline.render().replace(bill.__qualname__, "bill")

    assert [line.partition(" s  ")[2] for line in asyncio.run(scenario()).splitlines()][2:] == [
        "message 1 is handled by bill, attempt 1",
        "FAULT: the database's commit of message 1 is lost",
        "message 1 is handled by bill, attempt 1",
        "FAULT: the connection is lost before the commit of message 1",
        "message 1 is redelivered from queue://orders",
        "message 1 is skipped by the inbox",
        "the broker applies the commit of message 1",
    ]
    assert shop.read_invoices() == [7]


def test_loss_uses_no_attempt_if_middleware_wraps_it(shop):
    def add_context(context, call_next):
        try:
            call_next()
        except Exception as error:
            raise RuntimeError("the order has failed") from error

    worker = jmsish.Worker()

    @worker.listener("orders", middleware=[add_context, shop.outbox.inbox], max_attempts=1)
    def bill(order: dict, context):
        context.state["db"].execute(INSERT, order)

    with Harness(fault="before_commit") as harness:
        harness.start(worker)
        harness.send("orders", json={"id": 7})
        harness.wait_until_idle()
    assert shop.read_invoices() == [7]


def test_outer_middleware_sees_the_loss_as_it_would_a_real_one(shop):
    published = []

    def publish_events(context, call_next):
        events = context.state["events"] = []
        call_next()
        published.extend(events)

    worker = jmsish.Worker()

    @worker.listener("orders", middleware=[publish_events, shop.outbox.inbox])
    def bill(message, context):
        context.state["events"].append(message.body)

    with Harness(fault="before_commit") as harness:
        harness.start(worker)
        harness.send("orders", "a")
        harness.wait_until_idle()
    assert published == ["a"]


@pytest.mark.parametrize("options", [{}, {"batch_size": 3}, {"concurrency": 3}])
def test_each_subscription_loses_one_commit_for_each_message_and_keeps_its_order(shop, options):
    worker, calls = jmsish.Worker(), {"bill": [], "ship": []}

    def record(number: str, context):
        calls[context.subscription].append(number)

    for name in calls:
        subscription = {"subscription": name, "durable": True, "shared": True}
        worker.listener("topic://orders", middleware=[shop.outbox.inbox], **subscription, **options)(record)
    with Harness(fault="before_commit") as harness:
        harness.start(worker)
        for number in "123":
            harness.send("topic://orders", number, properties={"JMSXGroupID": "ann"})
        harness.wait_until_idle()
    assert calls == {"bill": list("112233"), "ship": list("112233")}


def test_worker_on_another_broker_keeps_its_commit(shop):
    calls = []
    with pytest.warns(UserWarning, match="never happened"), Harness(fault="before_commit"):
        with jmsish.EmbeddedBroker() as other, jmsish.JMSTemplate(other.url) as template:
            worker = jmsish.Worker(other.url)
            worker.listener("orders", middleware=[shop.outbox.inbox])(lambda message: calls.append(message.body))
            template.send("orders", "a")
            run_until(worker, processed=1)
    assert calls == ["a"]
