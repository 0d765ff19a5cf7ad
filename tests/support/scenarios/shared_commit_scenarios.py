"""A shared commit keeps the worker's guarantees, and bounds the cost of a failure. These run on any broker that has it.

A subclass provides the fixtures `app` and `site`. The site's `missing` is a destination that the broker refuses. Its
`create_full_queue(policy)` returns a full queue that either rejects further messages or blocks their sender.
"""

import asyncio
import itertools
import json
import subprocess
import sys
import threading
from collections import Counter
from contextlib import contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path

import pytest

import jmsish
from jmsish.app.commit_queue import CommitQueue
from tests.support.app import TIMEOUT, run_until, take, take_bodies, wait_for

UNITS = 10
PROTON = pytest.param("proton", marks=pytest.mark.skipif(not find_spec("proton"), reason="needs Proton"))
CRASHING_WORKER = Path(__file__).parents[1] / "crashing_worker.py"


def numbers(count):
    return [str(number) for number in range(count)]


def hold_commits(monkeypatch, until):
    """Start no commit before `until(tickets)` holds. Return a list that gets the bodies of each batch."""
    take_batch, batches = CommitQueue.take, []

    def take_when_ready(queue, now):
        batch = take_batch(queue, now) if batches or until(queue.tickets) else []
        if batch:
            batches.append([ticket.job.message.body for ticket in batch])
        elif not batches:
            queue.retry_at = now + 0.005
        return batch

    monkeypatch.setattr(CommitQueue, "take", take_when_ready)
    return batches


def fill_up(url, queue):
    with suppress(jmsish.JMSError), jmsish.JMSTemplate(url, timeout=1) as jms:
        for _ in range(5000):
            jms.send(queue, "filler")
        pytest.fail("the queue never became full")
    return queue


def forward(site, worker, act=lambda body, context: None, **options):
    """Add a listener that sends each body to the target. Return the number of calls for each."""
    calls = Counter()

    @site.listen(worker, **{"concurrency": UNITS, "batch_size": "shared"} | options)
    def handle(body: str, context):
        calls[body] += 1
        context.send(site.target, body)
        return act(body, context)

    return calls


def send_also(destination, bodies):
    def act(body, context):
        if body in bodies:
            context.send(destination, body)

    return act


def begin_stop(worker):
    with suppress(jmsish.OperationTimeoutError):
        worker.stop(timeout=0)


@contextmanager
def stopping_at_exit(may_end):
    """Let the slow handlers end, even if the test fails."""
    try:
        yield
    finally:
        may_end.set()


class SharedCommitScenarios:
    def test_units_go_on_before_their_commit_but_only_by_three_messages(self, site, app, monkeypatch):
        worker, is_open, observed = app.Worker(site.url), threading.Event(), []
        batches = hold_commits(monkeypatch, lambda tickets: is_open.is_set())
        calls = forward(site, worker)
        worker.observer(lambda context, error: observed.append(context.message.body))
        site.send(*numbers(100))
        with worker:
            wait_for(lambda: len(worker._supervisor.units[0].subscriber.list_handed_over()) >= 3 * UNITS)
            health = worker.health
            assert (len(calls), health.listeners[0].in_flight, health.processed) == (3 * UNITS, 3 * UNITS, 0)
            assert (observed, health.transactional, take(site.url, site.target, 0)) == ([], True, [])
            is_open.set()
            wait_for(lambda: worker.health.processed == 100)
        assert worker.health.listeners[0].in_flight == 0
        assert max(map(len, batches)) == len(batches[0]) == 3 * UNITS
        assert Counter(take_bodies(site.url, site.target, 100)) == Counter(observed) == calls == Counter(numbers(100))

    def test_only_one_of_the_threads_that_finish_together_gets_the_last_place(self, site, monkeypatch):
        worker, is_open = jmsish.Worker(site.url), threading.Event()
        add, turns, together, waits = CommitQueue.add, itertools.count(1), threading.Barrier(UNITS), []

        def add_together(queue, ticket):
            if 2 * UNITS <= next(turns) < 3 * UNITS:
                together.wait(TIMEOUT)
            is_added = add(queue, ticket)
            waits.append(ticket.done is not None)
            return is_added

        monkeypatch.setattr(CommitQueue, "add", add_together)
        batches = hold_commits(monkeypatch, lambda tickets: is_open.is_set())
        forward(site, worker)
        site.send(*numbers(100))
        with worker, stopping_at_exit(is_open):
            wait_for(lambda: sum(waits) == UNITS and len(waits) >= 3 * UNITS)
            is_open.set()
            wait_for(lambda: worker.health.processed == 100)
        assert max(map(len, batches)) == 3 * UNITS
        assert Counter(take_bodies(site.url, site.target, 100)) == Counter(numbers(100))

    def test_clean_stop_commits_what_has_finished(self, site, app, monkeypatch):
        worker, observed = app.Worker(site.url), []
        hold_commits(monkeypatch, lambda tickets: worker._supervisor.stopping.is_set())
        calls = forward(site, worker)
        worker.observer(lambda context, error: observed.append(context.message.body))
        site.send(*numbers(50))
        with worker:
            wait_for(lambda: len(calls) == 3 * UNITS)
        left = take(site.url, site.source, 50 - 3 * UNITS)
        assert Counter(take_bodies(site.url, site.target, 3 * UNITS)) == Counter(observed) == calls
        assert worker.health.processed == 3 * UNITS and {each.delivery_count for each in left} == {1}

    @pytest.mark.parametrize("busy_units", [1, UNITS])
    def test_stopping_listener_leaves_other_messages_to_its_successor(self, site, app, busy_units):
        old, new, may_end = app.Worker(site.url), app.Worker(site.url), threading.Event()
        slow = [f"slow{number}" for number in range(busy_units)]

        def wait_if_slow(body, context):
            if body in slow:
                may_end.wait(2 * TIMEOUT)

        old_calls = forward(site, old, wait_if_slow)
        attempts = []
        forward(site, new, lambda body, context: attempts.append(context.attempt))
        with old, stopping_at_exit(may_end):
            site.send(*slow)
            wait_for(lambda: len(old_calls) == busy_units)
            site.send(*numbers(20))  # with every unit busy, some of these are read ahead
            begin_stop(old)
            site.send(*numbers(40)[20:])
            with new:
                assert sorted(take_bodies(site.url, site.target, 40), key=int) == numbers(40)
        assert sorted(take_bodies(site.url, site.target, busy_units)) == slow and set(attempts) == {1}

    def test_stopping_listener_gives_back_a_message_that_waits_for_its_retry(self, site, app):
        old, new, may_end = app.Worker(site.url), app.Worker(site.url), threading.Event()

        def act(body, context):
            if body == "failing":
                raise KeyError(body)
            may_end.wait(2 * TIMEOUT)

        calls = forward(site, old, act, backoff=TIMEOUT, max_backoff=TIMEOUT)
        forward(site, new)
        with old, stopping_at_exit(may_end):
            site.send("slow", "failing")
            wait_for(lambda: calls["slow"] and old.health.retried)
            begin_stop(old)
            with new:
                assert take_bodies(site.url, site.target) == ["failing"]
        assert take_bodies(site.url, site.target) == ["slow"]

    def test_stopping_listener_keeps_only_what_waits_for_a_running_message_of_its_group(self, site, app):
        worker, may_end, first_may_end = app.Worker(site.url), threading.Event(), threading.Event()

        def wait(body, context):
            (first_may_end if body == "a1" else may_end).wait(2 * TIMEOUT)

        calls = forward(site, worker, wait, concurrency=2)
        with worker, stopping_at_exit(may_end), stopping_at_exit(first_may_end), jmsish.JMSTemplate(site.url) as jms:
            site.send("a1", "a2", "a3", group="a")
            site.send("b1", group="b")
            site.send("c1", group="c")
            wait_for(lambda: len(calls) == 2 and jms.queue_info(site.source).acquired == 5)
            begin_stop(worker)
            wait_for(lambda: jms.queue_info(site.source).acquired == 4)
            first_may_end.set()
            wait_for(lambda: jms.queue_info(site.source).acquired == 1)
        left = take(site.url, site.source, 3)
        assert sorted((each.body for each in left), key=lambda body: body[0]) == ["a2", "a3", "c1"]
        assert sorted(calls) == ["a1", "b1"] and {each.delivery_count for each in left} == {1}

    def test_next_message_of_a_group_waits_for_the_commit_and_the_observers(self, site, app):
        worker, events = app.Worker(site.url), []
        forward(site, worker, lambda body, context: events.append(body))
        worker.observer(lambda context, error: events.append(context.message.body))
        for group in "abc":
            site.send(*(group + number for number in numbers(10)), group=group)
        run_until(worker, processed=30)
        outputs = take_bodies(site.url, site.target, 30)
        for group in "abc":
            expected = [group + number for number in numbers(10)]
            assert [each for each in outputs if each[0] == group] == expected
            assert [each for each in events if each[0] == group] == sorted(expected * 2)

    def test_slow_observer_holds_up_no_other_message(self, site, app, monkeypatch):
        worker, may_end = app.Worker(site.url), threading.Event()
        hold_commits(monkeypatch, lambda tickets: len(tickets) == 5)
        forward(site, worker)
        first = threading.Lock()

        def observe(context, error):
            if first.acquire(blocking=False):
                return may_end.wait(TIMEOUT) if app is jmsish else asyncio.to_thread(may_end.wait, TIMEOUT)

        worker.observer(observe)
        site.send(*numbers(5))
        with worker:
            wait_for(lambda: worker.health.processed == 4)
            may_end.set()
        assert worker.health.processed == 5

    def test_reply_follows_the_commit(self, site, app, monkeypatch):
        worker, is_open = app.Worker(site.url), threading.Event()
        hold_commits(monkeypatch, lambda tickets: is_open.is_set())
        forward(site, worker, lambda body, context: "done " + body)
        with worker, jmsish.connect(site.url) as connection:
            session = connection.create_session()
            replies = session.create_temporary_queue()
            consumer, producer = session.create_consumer(replies), session.create_producer(site.source)
            for body in numbers(15):
                producer.send(body, reply_to=replies)
            wait_for(lambda: len(worker._supervisor.units[0].subscriber.list_handed_over()) == 15)
            assert consumer.receive_no_wait() is None
            is_open.set()
            assert {consumer.receive(TIMEOUT).body for _ in range(15)} == {"done " + body for body in numbers(15)}

    def test_refused_send_repeats_no_other_handler(self, site, app, monkeypatch):
        worker = app.Worker(site.url)
        batches = hold_commits(monkeypatch, lambda tickets: len(tickets) >= 20)
        calls = forward(site, worker, send_also(site.missing, ["7"]))
        site.send(*numbers(20))
        run_until(worker, processed=19, dead_lettered=1)
        assert sorted(take_bodies(site.url, site.target, 19) + take_bodies(site.url, site.dead), key=int) == numbers(20)
        assert calls == Counter(numbers(20) + ["7"] * 4)
        assert [len(batch) for batch in batches[:2]] == [20, 19] and worker.health.failures == 5

    @pytest.mark.parametrize("policy", ["reject", "block"])
    def test_full_queue_holds_up_only_its_own_messages(self, site, app, policy):
        worker, full = app.Worker(site.url, timeout=2), site.create_full_queue(policy)
        held = ["3", "4", "5"]
        calls = forward(site, worker, send_also(full, held))
        site.send(*numbers(200))
        with worker:
            wait_for(lambda: worker.health.processed >= 197 and worker.health.paused)
            assert "is paused on" in wait_for(lambda: worker.health.problem)
            arrived = []
            with jmsish.connect(site.url) as connection:
                consumer = connection.create_session().create_consumer(full)
                while len(arrived) < 3:
                    arrived += {consumer.receive(TIMEOUT).body} - {"filler"}
            wait_for(lambda: worker.health.processed == 200 and worker.health)
        assert (sorted(arrived), worker.health.failures) == (held, 0)
        assert Counter(take_bodies(site.url, site.target, 200)) == calls == Counter(numbers(200))

    def test_wait_for_credit_does_not_grow_with_the_wait_for_outcomes(self, site, app, monkeypatch):
        """The latter doubles each time that a message with many sends fills a queue by itself."""
        monkeypatch.setattr(CommitQueue, "choose_confirm_seconds", lambda queue, batch: 2 * TIMEOUT)
        worker, full = app.Worker(site.url, timeout=2 * TIMEOUT), site.create_full_queue("block")
        hold_commits(monkeypatch, lambda tickets: len(tickets) == 20)
        forward(site, worker, send_also(full, ["3"]))
        site.send(*numbers(20))
        with worker:
            assert set(take_bodies(site.url, site.target, 19)) == set(numbers(20)) - {"3"}
            with jmsish.connect(site.url) as connection:
                consumer = connection.create_session().create_consumer(full)
                while consumer.receive(TIMEOUT).body != "3":
                    pass
        assert take_bodies(site.url, site.target) == ["3"]

    @pytest.mark.extended_on_brokers
    @pytest.mark.parametrize("engine", ["native", PROTON])
    def test_kills_and_cuts_lose_duplicate_and_reorder_nothing(self, site, engine):
        """Every third message has no group. The others have one of 40."""
        bodies, sent, outputs = numbers(6000), [], []
        group_of = {body: str(int(body) % 40) for body in bodies if int(body) % 3}
        options = json.dumps({"concurrency": 30, "batch_size": "shared"})
        names = [getattr(each, "name", each) for each in (site.source, site.target, site.dead)]
        command = [sys.executable, CRASHING_WORKER, f"{site.relay_url}?jms.engine={engine}", *names, options]
        with jmsish.connect(site.url) as connection:
            session = connection.create_session(transacted=True)
            producer = session.create_producer(site.source)
            consumer = connection.create_session().create_consumer(site.target)

            def forward_more(count):
                """Add to the backlog, and return when half of that has come out."""
                for body in bodies[len(sent) : len(sent) + count]:
                    producer.send(body, properties={"JMSXGroupID": group_of[body]} if body in group_of else None)
                    sent.append(body)
                session.commit()
                while len(outputs) < len(sent) - count // 2:
                    outputs.append(consumer.receive(TIMEOUT).body)

            for _ in range(5):
                with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
                    try:
                        forward_more(600)
                        site.relay.cut()
                        forward_more(600)
                    finally:
                        process.kill()
                site.relay.cut()  # it does not pass on a reset
            with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
                try:
                    outputs += [consumer.receive(TIMEOUT).body for _ in range(len(bodies) - len(outputs))]
                finally:
                    process.terminate()
            assert consumer.receive_no_wait() is None
        assert Counter(outputs) == Counter(bodies) and take(site.url, site.source, 0) == take(site.url, site.dead, 0)
        assert sorted(filter(group_of.get, outputs), key=group_of.get) == sorted(group_of, key=group_of.get)
