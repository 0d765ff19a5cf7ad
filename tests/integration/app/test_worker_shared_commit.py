"""batch_size="shared" on the bundled broker."""

import itertools
import threading
import time
from collections import Counter
from contextlib import closing, contextmanager

import pytest

import jmsish
import jmsish.testing
from jmsish.app.commit_queue import CommitQueue
from tests.support.app import TIMEOUT, run_until, take, take_bodies, wait_for
from tests.support.relay import UP, Relay
from tests.support.scenarios.blame_scenarios import Site
from tests.support.scenarios.shared_commit_scenarios import (
    UNITS,
    SharedCommitScenarios,
    begin_stop,
    fill_up,
    forward,
    hold_commits,
    numbers,
    send_also,
    stopping_at_exit,
)


@contextmanager
def open_site(**options):
    with jmsish.EmbeddedBroker(**options) as broker, Site(broker.listen().url, "in", "out", "dead") as site:
        for name in ("in", "out", "dead"):
            broker.declare_queue(name)

        def create_full_queue(policy):
            broker.declare_queue("full", max_messages=2, overflow=policy)
            return fill_up(site.url, "full")

        site.broker, site.missing, site.create_full_queue = broker, "missing", create_full_queue
        yield site


@pytest.fixture
def site():
    with open_site(config={"policy": {"auto_create": False}}) as site:
        yield site


class TestBundledBroker(SharedCommitScenarios):
    pass


@pytest.mark.safety
class TestQuickly:
    test_clean_stop = SharedCommitScenarios.test_clean_stop_commits_what_has_finished
    test_stop_in_a_backoff = SharedCommitScenarios.test_stopping_listener_gives_back_a_message_that_waits_for_its_retry
    test_stop_with_groups = (
        SharedCommitScenarios.test_stopping_listener_keeps_only_what_waits_for_a_running_message_of_its_group
    )
    test_group = SharedCommitScenarios.test_next_message_of_a_group_waits_for_the_commit_and_the_observers
    test_reply = SharedCommitScenarios.test_reply_follows_the_commit


class SlowUplink(Relay):
    """Carries about a megabyte a second to the broker."""

    sent = 0

    def relay(self, source, sink, direction):
        while direction == UP and (data := source.recv(65536)):
            self.sent += len(data)
            time.sleep(len(data) / 1e6)
            sink.sendall(data)
        super().relay(source, sink, direction)


def test_large_send_on_a_slow_link_is_not_taken_for_a_full_queue(site, app):
    body = bytes(2_000_000)
    with closing(SlowUplink(("127.0.0.1", site.broker.listen().port))) as uplink:
        worker = app.Worker(uplink.url)
        forward(site, worker, lambda _, context: context.send(site.target, body))
        site.send("large")
        run_until(worker, processed=1)
    assert len(body) < uplink.sent < 2 * len(body)


def count_sessions(worker):
    return len({id(unit._receiver.session) for unit in worker._supervisor.units})


def test_units_need_one_session_between_them(app, caplog):
    with open_site(config={"limits": {"max_sessions": 4}}) as site:
        worker = app.Worker(site.url)
        meeting = threading.Barrier(UNITS + 2, timeout=TIMEOUT)

        def meet(message, context):
            meeting.wait()

        forward(site, worker, meet)
        worker.listener("other", concurrency=2)(meet)
        site.send(*numbers(UNITS))
        with jmsish.JMSTemplate(site.url) as jms:
            jms.send("other", "a")
            jms.send("other", "b")
        run_until(worker, processed=UNITS + 2)
    assert (count_sessions(worker), worker.health.failures, caplog.text) == (3, 0, "")


@pytest.mark.parametrize(("profile", "concurrency", "sessions"), [(None, 1, 1), ("unknown", 3, 3), ("solace", 3, 1)])
def test_elsewhere_it_means_auto(app, profile, concurrency, sessions):
    with open_site() as site:
        worker = app.Worker(site.url, profile=profile)
        forward(site, worker, concurrency=concurrency)
        site.send(*numbers(5))
        run_until(worker, processed=5)
        assert sorted(take_bodies(site.url, "out", 5)) == numbers(5)
    assert count_sessions(worker) == sessions and all(unit._batch.is_automatic for unit in worker._supervisor.units)


@pytest.mark.safety
@pytest.mark.parametrize("batch_size", [1, 5, "auto"])
def test_units_always_share_a_commit_on_a_broker_that_ignores_groups(app, batch_size):
    with open_site() as site:
        worker = app.Worker(site.url, profile="broker-j")
        forward(site, worker, concurrency=3, batch_size=batch_size)
        site.send(*numbers(5))
        run_until(worker, processed=5)
        assert sorted(take_bodies(site.url, "out", 5)) == numbers(5)
    assert count_sessions(worker) == 1
    assert worker.health.transactional


def test_refused_commit_is_bisected_without_calling_a_handler_again(app, monkeypatch):
    with open_site(config={"policy": {"max_transaction_size": 50}}) as site:
        worker = app.Worker(site.url)
        batches = hold_commits(monkeypatch, lambda tickets: len(tickets) >= 16)

        def send_too_many(body, context):
            for _ in range(50 * (body == "7")):
                context.send("out", "too many")

        calls = forward(site, worker, send_too_many, max_pause=0)
        site.send(*numbers(16))
        run_until(worker, processed=15, dead_lettered=1)
        [letter] = take(site.url, "dead")
        assert sorted([*take_bodies(site.url, "out", 15), letter.body], key=int) == numbers(16)
    assert "max_transaction_size" in letter.properties["jmsish_error"] and calls == Counter(numbers(16))
    assert sorted(map(len, batches)) == [1, 1, 1, 2, 2, 4, 4, 8, 8, 16]


def test_unconfirmed_send_holds_up_only_its_own_message(app):
    with open_site() as site:
        site.broker.declare_exchange("gate", type="fanout").bind(site.broker.declare_queue("behind").name)
        worker = app.Worker(site.url)
        calls = forward(site, worker, send_also("gate/key", ["1", "2"]))
        site.send(*numbers(100))
        with worker:
            with site.broker.freeze("gate", max_hold=TIMEOUT):
                wait_for(lambda: worker.health.processed >= 98)
            assert sorted(take_bodies(site.url, "behind", 2)) == ["1", "2"]
        assert Counter(take_bodies(site.url, "out", 100)) == calls == Counter(numbers(100))


@pytest.mark.safety
def test_send_to_a_requester_that_has_gone_fails_no_message(site, app):
    worker = app.Worker(site.url)
    with jmsish.connect(site.url) as connection:
        gone = connection.create_session().create_temporary_queue()
    calls = forward(site, worker, send_also(gone, numbers(10)))
    site.send(*numbers(20))
    run_until(worker, processed=20)
    assert Counter(take_bodies(site.url, "out", 20)) == calls == Counter(numbers(20))


def test_each_send_belongs_to_the_trace_of_its_own_message(site, app, monkeypatch):
    pytest.importorskip("opentelemetry.sdk")
    from tests.support.jms.telemetry import Recorder

    recorder = Recorder()
    worker = app.Worker(site.url, tracing=recorder.telemetry)
    hold_commits(monkeypatch, lambda tickets: len(tickets) == 5)
    forward(site, worker)
    site.send(*numbers(5))
    run_until(worker, processed=5)
    processes = {span.context.span_id for span in recorder.spans("process in")}
    assert {span.parent.span_id for span in recorder.spans("send out")} == processes and len(processes) == 5
    assert (len(recorder.spans("receive in")), len(recorder.spans("commit"))) == (5, 1)


def test_observer_that_exits_stops_the_worker(site):
    worker, counter = jmsish.Worker(site.url), itertools.count()
    forward(site, worker)

    @worker.observer
    def observe(context, error):
        if next(counter) == 0:
            raise SystemExit(3)

    site.send(*numbers(5))
    with pytest.raises(SystemExit), worker:
        wait_for(lambda: not worker.health.alive)


def test_observer_can_stop_the_worker(site):
    worker, stopped = jmsish.Worker(site.url), threading.Event()
    forward(site, worker)
    worker.observer(lambda context, error: (worker.stop(), stopped.set()))
    site.send("a")
    with worker:
        assert stopped.wait(TIMEOUT)
    assert worker.health.processed == 1


def test_harness_waits_for_the_commit_and_advances_through_backoffs():
    with jmsish.testing.Harness() as harness:
        worker = jmsish.Worker(harness.url)

        @worker.listener("in", concurrency=UNITS, batch_size="shared", backoff=60)
        def handle(body: str, context):
            context.send("out", body)
            if body == "3" and context.attempt == 1:
                raise KeyError(body)

        harness.start(worker)
        for body in numbers(30):
            harness.send("in", body)
        harness.wait_until_idle(raise_errors=False)
        assert len(harness.sent("out")) == worker.health.processed == 29
        harness.advance(60, raise_errors=False)
        assert sorted((each.body for each in harness.sent("out")), key=int) == numbers(30)


@contextmanager
def open_slow_target(site):
    """Make the target a bounded queue. Yield a function that takes one message from it, or returns None."""
    site.target = site.broker.declare_queue("bounded", max_messages=2, overflow="block").name
    with jmsish.connect(site.url, prefetch=0) as connection:
        consumer = connection.create_session().create_consumer(site.target)
        yield lambda timeout=TIMEOUT: (message := consumer.receive(timeout)) and message.body


def test_message_that_has_paused_waits_in_line_for_a_target_that_is_read_slowly(site, app):
    worker, arrived = app.Worker(site.url), []

    def pause_once(body, context):
        if body == "9" and calls[body] == 1:
            raise jmsish.DependencyDown

    with open_slow_target(site) as read:
        calls = forward(site, worker, pause_once, concurrency=3, max_pause=0.001)
        site.send(*numbers(40))
        with worker:
            while len(arrived) + worker.health.dead_lettered < 40:
                # Credit is scarce only once the listener has as many messages in line as it may.
                left = 40 - len(arrived) - 2 - worker.health.dead_lettered
                wait_for(lambda left=left: worker.health.listeners[0].in_flight >= min(left, 6) or not worker.health)
                arrived.append(read())
    assert (sorted(arrived, key=int), worker.health.dead_lettered) == (numbers(40), 0)


def test_stop_does_not_wait_for_a_target_that_is_read_slowly(site, app, monkeypatch):
    worker, arrived, may_end = app.Worker(site.url, timeout=1), [], threading.Event()

    def hold_the_first(body, context):
        if body == "0":
            may_end.wait(TIMEOUT)

    with open_slow_target(site) as read:
        forward(site, worker, hold_the_first, concurrency=21)
        batches = hold_commits(monkeypatch, lambda tickets: len(tickets) == 62)
        site.send(*numbers(100))
        with worker, stopping_at_exit(may_end):
            wait_for(lambda: batches)
            begin_stop(worker)
            # The next service takes a message four times in each timeout, so the queue is never blocked.
            while not worker._supervisor.task.done():
                if worker.health.listeners[0].in_flight == 1:  # the others must not wait for the long job
                    may_end.set()
                arrived.append(read(0.1))
                time.sleep(0.25)
        arrived += iter(lambda: read(0), None)
    left = take_bodies(site.url, "in", 100 - worker.health.processed)
    assert sorted(filter(None, arrived + left), key=int) == numbers(100) and worker.health.processed < 40


def test_short_probe_ends_a_stall(app, monkeypatch):
    monkeypatch.setattr("jmsish.app.commit_queue._REST_FACTOR", 1e6)  # no long probe is ever due
    monkeypatch.setattr(CommitQueue, "on_unconfirmed", record_calls(CommitQueue.on_unconfirmed, stalls := []))
    with open_site() as site:
        site.broker.declare_exchange("gate", type="fanout").bind(site.broker.declare_queue("behind").name)
        worker = app.Worker(site.url, timeout=2 * TIMEOUT)
        forward(site, worker, send_also("gate/key", numbers(100)))
        with worker:
            with site.broker.freeze("gate", max_hold=TIMEOUT):
                site.send(*numbers(100))
                wait_for(lambda: stalls)
            # If the destination stayed silent, it would get only one message a second.
            site.broker.queue("behind").wait_for_depth(100, timeout=TIMEOUT)
        assert sorted(take_bodies(site.url, "behind", 100), key=int) == numbers(100)


def record_calls(function, calls):
    def call(*arguments):
        function(*arguments)
        calls.append(arguments)

    return call


def test_observers_keep_their_threads(site):
    worker, threads, observed = jmsish.Worker(site.url), set(), threading.Semaphore(0)
    forward(site, worker, concurrency=3)

    @worker.observer
    def observe(context, error):
        threads.add(threading.current_thread())
        observed.release()

    with worker, jmsish.JMSTemplate(site.url) as jms:
        for body in numbers(12):
            jms.send(site.source, body)
            assert observed.acquire(timeout=TIMEOUT)
            wait_for(lambda: not worker.health.listeners[0].in_flight)
    assert len(threads) <= 3 and not any(thread.is_alive() for thread in threads)


def test_unit_that_waits_for_room_goes_on_while_its_own_message_is_blocked(site, app, monkeypatch):
    worker, full = app.Worker(site.url, timeout=2 * TIMEOUT), site.create_full_queue("block")
    hold_commits(monkeypatch, lambda tickets: len(tickets) == 6)

    def fill_the_last_places(body, context):
        if body in ("4", "5"):  # each unit hands one of these over when there is no room
            wait_for(lambda: len(worker._supervisor.units[0].subscriber.list_handed_over()) >= 4)
            context.send(full, body)

    forward(site, worker, fill_the_last_places, concurrency=2)
    site.send(*numbers(10))
    with worker:
        try:
            assert sorted(take_bodies(site.url, "out", 8)) == [*"01236789"]
        finally:
            site.broker.queue(full).purge()


def test_redelivery_is_committed_before_its_unit_goes_on(site, app, monkeypatch):
    """A crash in the next call would otherwise make it a suspect."""
    worker = app.Worker(site.url)
    batches = hold_commits(monkeypatch, lambda tickets: sum(ticket.done is not None for ticket in tickets) == 2)
    forward(site, worker, concurrency=2)
    site.send(*numbers(8))
    site.fail_deliveries(1, count=2)
    run_until(worker, processed=8)
    assert sorted(batches[0]) == ["0", "1"]
