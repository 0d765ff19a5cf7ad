"""`list_size` on real brokers."""

import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

import jmsish
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import drain_queue, extended, on_brokers
from tests.support.app import TIMEOUT, run_until, take, wait_for
from tests.support.scenarios.list_scenarios import (
    ListScenarios,
    collect,
    fail_on,
    report,
    run_on_virtual_time,
    send_backlog,
)
from tests.support.scenarios.shared_commit_scenarios import begin_stop, numbers

LARGE = 110_000


@on_brokers("artemis", "classic-defaults", "rabbitmq:quorum", *extended("rabbitmq:classic", "broker-j"))
class TestRealBrokers(ListScenarios):
    @pytest.mark.extended
    def test_only_the_message_that_crashes_the_process_is_dead_lettered(self, server, site, tmp_path):
        if server.name == "rabbitmq" and server.queue_type == "classic":
            pytest.skip("a classic queue does not count deliveries, so no listener can recognise a crash")
        super().test_only_the_message_that_crashes_the_process_is_dead_lettered(site, tmp_path)


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("is_cut", [False, True])
@pytest.mark.parametrize("error", [jmsish.DependencyDown, *extended(KeyError)])
def test_deployment_keeps_the_order_of_an_exclusive_queue(server, site, app, error, is_cut):
    """Stop a worker whose list waits after `error`, and then two healthy successors. Check the order of the queue."""
    site.source = f"exclusive.{uuid.uuid4().hex}"
    with jmsish.JMSTemplate(site.url) as jms:
        jms.declare_queue(site.source, exclusive_consumer=True)
    send_backlog(site, bodies := numbers(60))
    first = app.Worker(site.relay_url)
    collect(site, first, fail_on("0", error), list_size=40, backoff=3600, max_backoff=3600)
    with run_on_virtual_time(first):
        wait_for(lambda: first.health.paused or first.health.retried)
        if is_cut:
            site.cut_and_wait(first)
    handled = []
    for last in ("6", "20", bodies[-1]):
        handled += _run_up_to(site, app.Worker(site.url), last)
    assert handled == bodies


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize(("limit", "kept"), [(1, 9 if rabbitmq_release.COUNTS_CLEAN_RETURNS else 10), (2, 10)])
def test_stops_during_a_pause_spend_no_low_delivery_limit_on_order(server, site, app, limit, kept):
    """With a limit of 1, RabbitMQ 4.2 deletes the message that has paused twice."""
    site.source = f"limited.{uuid.uuid4().hex}"
    with jmsish.JMSTemplate(site.url) as jms:
        jms.declare_queue(site.source, arguments={"x-delivery-limit": limit})
        send_backlog(site, numbers(10))

        def pause(bodies, context):
            raise jmsish.DependencyDown

        for _ in range(limit + 1):
            worker = app.Worker(site.url)
            collect(site, worker, pause, list_size=10, backoff=3600, max_backoff=3600)
            with run_on_virtual_time(worker):
                wait_for(lambda worker=worker: worker.health.paused)
        wait_for(lambda: jms.queue_info(site.source).available == kept)


@on_brokers("rabbitmq:quorum")
def test_stop_during_the_second_retry_returns_the_messages_in_their_order(site, app):
    def fail_and_pause_on_b(bodies, context):
        report(bodies, jmsish.DependencyDown if bodies == ["b"] else KeyError)(bodies, context)

    send_backlog(site, "abc")
    worker = app.Worker(site.url)
    collect(site, worker, fail_and_pause_on_b, list_size=3, list_wait=TIMEOUT)
    run_until(worker, paused=1)
    assert drain_queue(site.url, site.source, 3) == [*"abc"]


def _run_up_to(site, worker, last):
    """Stop a worker during its call for the body `last`, and return the bodies that it has handled."""
    may_end = threading.Event()

    def hold(bodies, context):
        if last in bodies:
            may_end.wait(TIMEOUT)

    calls = collect(site, worker, hold, list_size=40)
    with worker:
        wait_for(lambda: calls and last in calls[-1])
        begin_stop(worker)
        may_end.set()
    return sum(calls, [])


@on_brokers("artemis", "classic-defaults", "rabbitmq:quorum")
@pytest.mark.parametrize("is_live", [False, True])
def test_messages_ahead_of_an_oversized_one_are_finished_before_the_listener_waits(site, app, is_live):
    worker = app.Worker(site.url, max_message_size=20_000)
    calls = collect(site, worker, list_size=50, list_wait=3600)
    bodies = [*numbers(20), "x" * 60_000]
    send_backlog(site, [] if is_live else bodies)
    with run_on_virtual_time(worker) as time:
        site.send(*bodies if is_live else [])
        wait_for(lambda: (idle := time.read_idle()) and idle.until == 5)
    assert sum(calls, []) == numbers(20)
    assert take(site.url, site.source)[0].body == bodies[-1]


def pad(bodies):
    return [body.ljust(LARGE) for body in bodies]


@on_brokers("artemis")
def test_only_the_start_of_a_backlog_of_large_messages_goes_alone(site, app):
    worker = app.Worker(site.url)
    calls = collect(site, worker, list_size=5)
    send_backlog(site, pad(numbers(40)))
    run_until(worker, processed=40)
    assert [len(call) for call in calls] == [1] * 10 + [5] * 6


@on_brokers("artemis")
def test_new_large_messages_make_full_lists(site, app):
    worker = app.Worker(site.url)
    calls = collect(site, worker, list_size=5, list_wait=TIMEOUT)
    with worker:
        site.send(*pad(numbers(10)))
        wait_for(lambda: worker.health.processed == 10)
    assert [len(call) for call in calls] == [5, 5]


@pytest.mark.extended
@on_brokers("artemis")
@pytest.mark.parametrize("processes", [1, 2])
@pytest.mark.parametrize("cause", ["length", "message"])
def test_crashing_lists_of_large_messages_cost_no_good_message(site, tmp_path, cause, processes):
    good = numbers(80)
    send_backlog(site, pad(good if cause == "length" else [*good[:50], "crash", *good[50:]]))
    arguments = [site.url, site.source.name, tmp_path / "stored", "80", "4" if cause == "length" else "10"]
    command = [sys.executable, "-m", "tests.support.large_list_worker", *arguments]

    def count_crashes(_):
        crashes = 0
        while subprocess.run(command, timeout=TIMEOUT).returncode == 70:
            crashes += 1
        return crashes

    with ThreadPoolExecutor(processes) as supervisors:
        assert sum(supervisors.map(count_crashes, range(processes))) > 0
    assert set((tmp_path / "stored").read_text().split()) == set(good)
