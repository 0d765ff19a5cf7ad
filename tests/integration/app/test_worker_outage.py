"""`DependencyDown`, with and without `retry_after`."""

import pickle
import threading
import time
from collections import Counter
from datetime import timedelta

import pytest

import jmsish
from tests.support.app import TIMEOUT, run_until, take, take_bodies, wait_for

with_and_without_transactions = pytest.mark.parametrize("profile", ["jmsish", "solace"])


def send(jms, *bodies, **options):
    for body in bodies:
        jms.send("in", body, **options)


def end_outage(worker):
    """Let the time of the listener's outage pass."""
    state = worker._supervisor.units[0].subscriber.dispatcher.state.permits
    state.outage = state.outage._replace(until=0)


def test_exception_is_exported_and_checks_its_duration():
    assert jmsish.DependencyDown is jmsish.aio.DependencyDown is jmsish.app.DependencyDown
    error = pickle.loads(pickle.dumps(jmsish.DependencyDown("429", retry_after=timedelta(minutes=1))))
    assert (str(error), error.retry_after, jmsish.DependencyDown().retry_after) == ("429", 60, None)
    with pytest.raises(ValueError, match="retry_after"):
        jmsish.DependencyDown(retry_after=float("nan"))
    with pytest.raises(TypeError, match="retry_after"):
        jmsish.DependencyDown(retry_after="20")


@with_and_without_transactions
def test_no_call_starts_during_the_wait_and_then_one_tries_alone(app, broker, jms, profile):
    worker, calls, trial_may_end = app.Worker(broker.url, profile=profile), [], threading.Event()

    @worker.listener("in", concurrency=4, max_attempts=1)
    def handle(body: str):
        calls.append(body)
        if len(calls) == 1:
            raise jmsish.DependencyDown("429", retry_after=3600)
        assert trial_may_end.wait(TIMEOUT)

    with worker:
        send(jms, "banned")
        wait_for(lambda: worker.health.paused)
        send(jms, *"123456")
        wait_for(lambda: len(worker._supervisor.units[0].subscriber.dispatcher.state.permits._waiters) == 4)
        assert calls == ["banned"]
        assert "DependencyDown: 429" in worker.health.problem
        end_outage(worker)
        wait_for(lambda: len(calls) > 1)
        send(jms, "7")  # a round trip, in which more calls would start
        assert len(calls) == 2
        assert calls[1] != "banned"
        trial_may_end.set()
        wait_for(lambda: worker.health.processed == 8)
        assert worker.health
    assert (worker.health.failures, worker.health.paused) == (0, 1)


def test_call_is_never_early(worker, jms):
    times = []

    @worker.listener("in", backoff=0)
    def handle(message):
        times.append(time.monotonic())
        if len(times) < 3:
            raise jmsish.DependencyDown(retry_after=0.05)

    send(jms, "1")
    run_until(worker, processed=1)
    assert all(earlier + 0.05 <= later for earlier, later in zip(times, times[1:], strict=False))


def test_stop_ends_the_wait_and_keeps_the_messages(worker, jms, broker):
    @worker.listener("in", concurrency=2)
    def handle(message):
        raise jmsish.DependencyDown(retry_after=3600)

    send(jms, *"123")
    run_until(worker, paused=1)
    assert sorted((each.body, each.delivery_count) for each in take(broker.url, "in", 3)) == [(n, 1) for n in "123"]


@pytest.mark.safety
@with_and_without_transactions
def test_max_pause_caps_the_wait_and_ends_only_the_message_that_raised(app, broker, jms, profile):
    worker = app.Worker(broker.url, profile=profile)

    @worker.listener("in", concurrency=3, max_pause=0.05)
    def handle(body: str):
        if body == "banned":
            raise jmsish.DependencyDown(retry_after=3600)

    send(jms, "banned", *"12345")
    run_until(worker, processed=5, dead_lettered=1)
    assert take_bodies(broker.url, "in.dead") == ["banned"]


@with_and_without_transactions
def test_message_that_always_asks_for_a_wait_blocks_only_its_group(app, broker, jms, profile):
    worker, handled = app.Worker(broker.url, profile=profile), []

    @worker.listener("in", concurrency=3, max_pause=None)
    def handle(body: str):
        if body == "banned":
            raise jmsish.DependencyDown(retry_after=0.01)
        handled.append(body)

    with worker:
        send(jms, "banned", "follower", properties={"JMSXGroupID": "a"})
        wait_for(lambda: worker.health.paused)
        send(jms, *"123456")
        wait_for(lambda: worker.health.processed == 6)
    assert sorted(handled) == list("123456")


def test_finished_messages_of_a_batch_are_committed_before_the_wait(worker, jms, broker):
    calls = Counter()

    @worker.listener("in", concurrency=2, batch_size=5, prefetch=2)
    def handle(body: str):
        calls[body] += 1
        if body == "banned":
            raise jmsish.DependencyDown(retry_after=3600)
        wait_for(lambda: worker.health.paused)

    with worker:
        send(jms, *"123", properties={"JMSXGroupID": "a"})
        wait_for(lambda: calls and broker.queue("in").available == 0)
        send(jms, "banned")  # the first unit's prefetch is full, so the other one gets this
        wait_for(lambda: worker.health.processed == 1)
    assert calls == {"banned": 1, "1": 1}


@pytest.mark.safety
def test_message_that_expires_during_the_wait_is_not_handled(worker, jms, broker):
    calls = []

    @worker.listener("in", concurrency=2)
    def handle(body: str):
        calls.append(body)
        raise jmsish.DependencyDown(retry_after=3600)

    with worker:
        send(jms, "banned")
        wait_for(lambda: worker.health.paused)
        send(jms, "late", time_to_live=0.3)
        wait_for(lambda: worker.health.dead_lettered or broker.queue("in").depth == 1)  # the broker may be faster
    assert calls == ["banned"]


def test_plain_outage_pauses_each_message_by_itself_and_logs_one_traceback(worker, jms, caplog):
    @worker.listener("in", concurrency=5)
    def handle(body: str):
        if body != "good":
            raise jmsish.DependencyDown from ConnectionError("refused")

    send(jms, *"1234", "good")
    run_until(worker, paused=4, processed=1)
    pauses = [record for record in caplog.records if "is paused" in record.getMessage()]
    assert (len(pauses), sum(bool(record.exc_info) for record in pauses)) == (4, 1)
