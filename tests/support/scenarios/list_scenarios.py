"""A listener with `list_size`, without a database. These run on any broker.

A subclass provides the fixtures `app` and `site`.
"""

import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

import jmsish
from jmsish.engine.link import ReceiverLink
from tests.support.app import TIMEOUT, run_until, take, take_bodies, wait_for
from tests.support.scenarios.shared_commit_scenarios import begin_stop, numbers
from tests.support.worker_time import WorkerTime

CRASHING_WORKER = Path(__file__).parents[1] / "crashing_list_worker.py"


def collect(site, worker, act=lambda bodies, context: None, **options):
    """Add a listener, and return the list of each of its calls."""
    calls = []

    @site.listen(worker, **{"list_size": 8} | options)
    def store(bodies: list[str], context):
        calls.append(bodies)
        return act(bodies, context)

    return calls


def fail_on(guilty, error=KeyError):
    def act(bodies, context):
        if guilty in bodies:
            raise error(guilty)

    return act


def report(guilty, error=KeyError):
    """Return a handler that passes each of the guilty bodies to `context.fail`."""

    def act(bodies, context):
        for index, body in enumerate(bodies):
            if body in guilty:
                context.fail(index, error(body))

    return act


def spell(calls):
    return " ".join("".join(call) for call in calls)


def send_backlog(site, bodies):
    with jmsish.connect(site.url) as connection:
        producer, outcomes = connection.create_session().create_producer(site.source), []
        for body in bodies:
            producer.send(body, on_completion=lambda message, error: outcomes.append(error))
    assert outcomes == [None] * len(bodies)


@contextmanager
def run_on_virtual_time(worker):
    time = WorkerTime(worker)
    with worker:
        yield time


def wait_until_in_flight(worker, count):
    wait_for(lambda: worker.health.listeners[0].in_flight == count)


class ListScenarios:
    @pytest.mark.parametrize("size", [7, 300])
    def test_backlog_gives_full_lists_in_order(self, site, app, size):
        worker = app.Worker(site.url)
        calls = collect(site, worker, list_size=size)
        send_backlog(site, bodies := numbers(3 * size + 2))
        run_until(worker, processed=len(bodies))
        assert ([len(call) for call in calls], sum(calls, [])) == ([size, size, size, 2], bodies)
        take(site.url, site.source, 0)

    def test_full_list_has_asked_for_all_of_the_next_before_its_call(self, site, app, monkeypatch):
        """A list that had to ask for the rest, with a drain, would wait one more round trip."""
        is_drain, flow = [], ReceiverLink.flow

        def record(link, credit, drain=False, **options):
            is_drain.append(drain)
            flow(link, credit, drain=drain, **options)

        def wait_for_the_next(bodies, context):
            (unit,) = worker._supervisor.units
            if len(calls) in (6, 7):  # On RabbitMQ, the prefetch grows with the first acknowledgements.
                wait_for(lambda: len(unit._receiver._core.buffer) == 20)
            drains.append(sum(is_drain))

        worker, drains = app.Worker(site.url), []
        calls = collect(site, worker, wait_for_the_next, list_size=20)
        send_backlog(site, numbers(160))
        monkeypatch.setattr(ReceiverLink, "flow", record)
        run_until(worker, processed=160)
        assert drains[5:] == [drains[5]] * 3

    def test_failed_list_is_halved_in_order_and_only_the_guilty_uses_attempts(self, site, app):
        worker, attempts = app.Worker(site.url), []

        def act(bodies, context):
            attempts.append(context.attempt)
            fail_on("f")(bodies, context)

        calls = collect(site, worker, act, max_attempts=2)
        send_backlog(site, "abcdefghij")
        run_until(worker, processed=9, dead_lettered=1)
        assert spell(calls) == "abcdefgh abcd efgh ef e f f gh ij"
        assert (attempts, worker.health.failures, worker.health.retried) == ([1, 1, 1, 1, 1, 1, 2, 1, 1], 2, 1)
        assert take_bodies(site.url, site.dead) == ["f"] and take(site.url, site.source, 0) == []

    def test_outage_pauses_the_first_message_and_the_rest_follows_as_a_list(self, site, app):
        worker = app.Worker(site.url)

        def act(bodies, context):
            if len(calls) <= 3:
                raise jmsish.DependencyDown

        calls = collect(site, worker, act, max_attempts=1)
        send_backlog(site, "abcde")
        run_until(worker, processed=5)
        assert (spell(calls), worker.health.failures, worker.health.paused) == ("abcde a a a bcde", 0, 1)

    def test_reported_failures_are_retried_alone_and_the_others_are_not_repeated(self, site, app):
        worker = app.Worker(site.url)
        calls = collect(site, worker, report("af"), max_attempts=2)
        send_backlog(site, "abcdefghij")
        run_until(worker, processed=8, dead_lettered=2)
        assert spell(calls) == "abcdefgh a f ij"
        assert worker.health.failures == 4
        assert take_bodies(site.url, site.dead, 2) == ["a", "f"]
        take(site.url, site.source, 0)

    def test_stop_gives_back_only_the_reported_failures_in_order(self, site, app):
        def act(bodies, context):
            report("b")(bodies, context)
            # A pause is shorter than the backoff, so the stop finds the worker waiting for this later message.
            report("e", jmsish.DependencyDown)(bodies, context)

        worker = app.Worker(site.url)
        collect(site, worker, act, backoff=3600, max_backoff=3600)
        send_backlog(site, "abcdefghij")
        with run_on_virtual_time(worker) as time:
            wait_for(lambda: worker.health.processed == 6)
            time.wait_until_idle()
        assert take_bodies(site.url, site.source, 4) == [*"beij"]

    def test_reported_failure_keeps_its_attempt_through_a_lost_connection(self, site, app):
        def act(bodies, context):
            if len(calls) == 1:
                site.cut_and_wait(worker)
            report("b")(bodies, context)

        worker = app.Worker(site.relay_url)
        calls = collect(site, worker, act, max_attempts=2)
        send_backlog(site, "abc")
        run_until(worker, processed=2, dead_lettered=1)
        assert spell(calls) == "abc a b c"

    def test_redelivery_goes_alone(self, site, app):
        worker = app.Worker(site.url)
        calls = collect(site, worker)
        send_backlog(site, "abcdef")
        site.fail_deliveries(1, count=2)
        run_until(worker, processed=6)
        assert spell(calls) == "a b cdef"

    def test_list_waits_from_its_first_message_until_it_is_full_or_due(self, site, app):
        worker = app.Worker(site.url)
        calls = collect(site, worker, list_size=3, list_wait=60)
        with run_on_virtual_time(worker) as time:
            site.send("a")
            wait_until_in_flight(worker, 1)
            assert time.wait_until_idle().until == 60
            time.jump_to(59)
            site.send("b")
            wait_until_in_flight(worker, 2)
            assert (time.wait_until_idle().until, calls) == (60, [])
            time.jump_to(60)
            wait_for(lambda: worker.health.processed == 2)
            site.send(*"cde")
            wait_for(lambda: worker.health.processed == 5)
        assert spell(calls) == "ab cde"

    def test_stop_ends_the_wait_and_handles_the_list(self, site, app):
        worker = app.Worker(site.url)
        calls = collect(site, worker, list_wait=3600)
        with worker:
            site.send(*"abc")
            wait_until_in_flight(worker, 3)
        assert (spell(calls), worker.health.processed, take(site.url, site.source, 0)) == ("abc", 3, [])

    def test_stop_gives_back_the_rest_of_a_failed_list_in_order(self, site, app):
        worker = app.Worker(site.url)
        calls = collect(site, worker, fail_on("c"), backoff=3600, max_backoff=3600)
        send_backlog(site, "abcdefghij")
        run_until(worker, retried=1)
        assert spell(calls) == "abcdefgh abcd ab cd c" and take_bodies(site.url, site.source, 8) == [*"cdefghij"]

    def test_successor_of_a_clean_stop_has_full_lists_at_once(self, site, app):
        old, new, may_end = app.Worker(site.url), app.Worker(site.url), threading.Event()
        # On RabbitMQ, the prefetch reaches the size of a list only after four of them.
        old_calls = collect(site, old, lambda *_: len(old_calls) < 6 or may_end.wait(TIMEOUT), list_size=20)
        new_calls = collect(site, new, list_size=20)
        send_backlog(site, bodies := numbers(200))
        with old:
            wait_for(lambda: len(old_calls) == 6)
            begin_stop(old)
            may_end.set()
        run_until(new, processed=200 - old.health.processed)
        assert sum(old_calls + new_calls, []) == bodies and len(old_calls) <= 7
        assert {len(call) for call in new_calls[:-1]} == {20}

    def test_lost_connection_repeats_each_message_alone_and_loses_none(self, site, app):
        worker, has_cut = app.Worker(site.relay_url), threading.Event()

        def cut_once(bodies, context):
            if not has_cut.is_set():
                has_cut.set()
                site.cut_and_wait(worker)

        calls = collect(site, worker, cut_once, list_size=4, max_attempts=1)
        send_backlog(site, "abcd")
        run_until(worker, processed=4)
        assert calls[0] == sum(calls[1:], []) == [*"abcd"] and worker.health.failures == 0

    @pytest.mark.extended_on_brokers
    def test_only_the_message_that_crashes_the_process_is_dead_lettered(self, site, tmp_path):
        bodies = [*numbers(30), "crash", *numbers(60)[30:]]
        send_backlog(site, bodies)
        names = [getattr(each, "name", each) for each in (site.source, site.dead)]
        command = [sys.executable, CRASHING_WORKER, site.url, *names, tmp_path / "stored", "60"]
        for _ in range(30):
            if (result := subprocess.run(command, stderr=subprocess.DEVNULL, timeout=2 * TIMEOUT)).returncode != 70:
                break
        assert result.returncode == 0 and take_bodies(site.url, site.dead) == ["crash"]
        assert set((tmp_path / "stored").read_text().split()) == set(numbers(60))
