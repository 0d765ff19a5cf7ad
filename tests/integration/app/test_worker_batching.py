"""Automatic batches, and the round trips that a worker takes."""

import sys
import threading
from dataclasses import replace

import pytest

import jmsish
from jmsish.client import vendors
from jmsish.profiles.table import PROFILES
from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.delay_proxy import DelayProxy

with_and_without_transactions = pytest.mark.parametrize("profile", ["jmsish", "artemis", "solace"])
counts_round_trips = pytest.mark.skipif(sys.platform != "linux", reason="the proxy reads /proc")


@pytest.fixture(autouse=True)
def _handlers_count_as_fast(monkeypatch):
    """Make the size of a batch independent of the machine's speed."""
    monkeypatch.setattr("jmsish.app.batching._MIN_FILL_SECONDS", TIMEOUT)
    monkeypatch.setattr("jmsish.app.batching._MAX_FILL_SECONDS", TIMEOUT)


def forward(body: str, context):
    context.send("out", body)


def fill(broker, count):
    bodies = [str(number) for number in range(count)]
    with jmsish.JMSTemplate(broker.url) as jms, jms.transaction() as transaction:
        for body in bodies:
            transaction.send("in", body)
    return bodies


def count_round_trips(broker, profile, batch_size, count):
    done = threading.Semaphore(0)
    with DelayProxy(broker.listen().port) as proxy:
        worker = jmsish.Worker(proxy.url, profile=profile)
        worker.listener("in", batch_size=batch_size)(forward)
        worker.observer(lambda context, error: done.release())
        with worker:
            for _ in range(2):  # these attach the producer
                fill(broker, 1)
                assert done.acquire(timeout=TIMEOUT)
            with proxy.counting() as counted:
                bodies = fill(broker, count)
                assert all(done.acquire(timeout=TIMEOUT) for _ in bodies)
    assert take_bodies(broker.url, "out", 2 + count) == ["0", "0", *bodies]
    return counted.round_trips


@counts_round_trips
@with_and_without_transactions
def test_lone_message_takes_no_more_round_trips_in_a_batch(broker, profile):
    counts = [count_round_trips(broker, profile, batch_size, 1) for batch_size in (1, 64, "auto")]
    assert counts == 3 * [2 if profile == "artemis" else 1]


@counts_round_trips
@with_and_without_transactions
def test_backlog_takes_few_round_trips(broker, profile):
    assert count_round_trips(broker, profile, "auto", 500) <= 50


@pytest.mark.safety
@with_and_without_transactions
@pytest.mark.parametrize("trouble", ["slow handler", "backoff"])
def test_finished_messages_are_committed_despite_trouble(app, broker, profile, trouble):
    worker, release, out = app.Worker(broker.url, profile=profile), threading.Event(), broker.declare_queue("out")

    @worker.listener("in", batch_size="auto", backoff=3600)
    def handle(body: str, context):
        if body == "25":
            assert trouble == "slow handler"
            release.wait(TIMEOUT)
        context.send("out", body)

    bodies = fill(broker, 40)
    with worker:
        out.wait_for_depth(25, TIMEOUT)
        broker.queue("in").wait_for_depth(15, TIMEOUT)
        release.set()
        expected = bodies if trouble == "slow handler" else bodies[:25]
        assert take_bodies(broker.url, "out", len(expected)) == expected


@pytest.mark.safety
def test_order_is_kept_if_the_commit_beside_a_slow_handler_fails(worker, broker):
    broker.declare_queue("out", max_messages=24, overflow="reject")
    units = []

    @worker.listener("in", batch_size="auto", backoff=0)
    def handle(body: str, context):
        if body == "25":
            units.extend(worker._supervisor.units)
            wait_for(lambda: len(units[0]._jobs) == 1 or units[0]._early_commit_done.is_set())
        context.send("out" if body != "25" else "last", body)
        context.send("order", body)

    bodies = fill(broker, 26)
    with worker:
        wait_for(lambda: worker.health.paused)
        assert take_bodies(broker.url, "out", 25) == bodies[:25]
        assert take_bodies(broker.url, "order", 26) == bodies


def test_prefetch_stays_small_without_a_backlog(worker, jms):
    worker.listener("in", batch_size="auto")(forward)
    with worker:
        for number in range(1, 9):
            jms.send("in", "a")
            wait_for(lambda number=number: worker.health.processed == number)
        assert worker._supervisor.units[0]._batch.prefetch <= 2


@with_and_without_transactions
def test_client_forgets_committed_deliveries(app, broker, profile):
    worker = app.Worker(broker.url, profile=profile)
    worker.listener("in", batch_size="auto")(forward)
    fill(broker, 50)
    with worker:
        wait_for(lambda: worker.health.processed == 50)
        consumer = worker._supervisor.units[0]._receiver.consumer._core
        wait_for(lambda: not consumer.session.engine_session.incoming)
        assert consumer.unsettled == 0


def test_observer_can_stop_the_worker_during_an_early_commit(broker):
    worker, stopped = jmsish.Worker(broker.url), threading.Event()
    worker.listener("in", batch_size="auto")(lambda message: message.body == "25" and stopped.wait(TIMEOUT) or None)

    @worker.observer
    def stop(context, error):
        if context.message.body == "24":
            worker.stop()
            stopped.set()

    fill(broker, 40)
    with worker:
        assert stopped.wait(TIMEOUT)


@pytest.mark.safety
@pytest.mark.parametrize("batch_size", [20, "auto"])
def test_batch_that_is_blocked_by_its_own_sends_shrinks(app, broker, batch_size):
    broker.declare_queue("out", max_messages=5, overflow="block")
    worker = app.Worker(broker.url, profile="artemis", send_timeout=0.05)
    worker.listener("in", batch_size=batch_size, backoff=0, max_pause=None)(forward)
    bodies = fill(broker, 60)
    with worker:
        assert take_bodies(broker.url, "out", 60) == bodies
    assert worker.health.failures == 0


@pytest.mark.safety
def test_batch_stays_within_the_transaction_limit_of_service_bus(broker, monkeypatch):
    vendor = replace(vendors.vendor_of(PROFILES["jmsish"]), max_transaction_messages=100)
    monkeypatch.setitem(vendors._VENDORS, "jmsish", vendor)
    worker, sizes = jmsish.Worker(broker.url), []

    @worker.listener("in", batch_size="auto")
    def handle(body: str, context):
        sizes.append(3 * len(worker._supervisor.units[0]._committer._sent))
        for _ in range(2):
            context.send("out", body)

    bodies = fill(broker, 300)
    with worker:
        assert take_bodies(broker.url, "out", 600)[::2] == bodies
    assert max(sizes) == 99
    assert len(sizes) == 300


@pytest.mark.parametrize(("groups", "retries"), [("AA", 0), ("AB", 2), ((None, None), 2)])
def test_retry_of_a_refused_send_makes_no_call_behind_its_groups_later_calls(broker, worker, jms, groups, retries):
    broker.declare_queue("reminders", delayed_delivery=False)
    calls = []

    @worker.listener("in", batch_size=2, backoff=0, max_attempts=3)
    def apply(step: str, context):
        calls.append(step)
        if step == "open":
            context.send("reminders", step, delivery_delay=60)
        else:
            context.send("out", step)

    for step, group in zip(["open", "pay"], groups, strict=True):
        jms.send("in", step, properties=group and {"JMSXGroupID": group})
    with worker:
        broker.queue("in").wait_for_depth(0)
    assert calls == ["open", "pay"] + retries * ["open"]
    assert [message.body for message in broker.queue("out").messages()] == ["pay"]
    (letter,) = broker.queue("in.dead").messages()
    assert (letter.body, letter.properties["jmsish_attempts"]) == ("open", 3)
