"""Repeating a command or a worker's stop does not use up the delivery limit of a RabbitMQ quorum queue."""

import uuid

import pytest

import jmsish
from jmsish.cli.main import main
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import drain_queue, extended, fill, on_brokers
from tests.support.app import TIMEOUT, run_until, wait_for
from tests.support.scenarios.list_scenarios import collect
from tests.support.scenarios.shared_commit_scenarios import numbers

pytestmark = on_brokers("rabbitmq:quorum")

REPEATS = 25
"""By default, the queue deletes a message at its 21st return."""
BODIES = numbers(30)


def pause(bodies, context):
    raise jmsish.DependencyDown


def test_move_into_a_full_queue_returns_only_the_refused_message(server, queue):
    target = uuid.uuid4().hex
    server.declare_queue(target, queue_type="classic", max_length=0, overflow="reject-publish")
    fill(server.url, queue, BODIES)
    for _ in range(REPEATS):
        assert main(["move", server.url, queue.name, target, "--window", "100"]) == 1
    # The help warns of the one message that each run must try.
    kept = BODIES[1:] if rabbitmq_release.COUNTS_CLEAN_RETURNS else BODIES
    assert drain_queue(server.url, queue, len(kept)) == kept


@pytest.mark.parametrize("name", ["exists", *extended("missing/file")])
def test_receive_fetches_nothing_for_a_file_that_it_cannot_create(server, queue, tmp_path, name):
    (tmp_path / "exists").touch()
    command = ["receive", server.url, queue.name, "--file", str(tmp_path / name)]
    assert main([*command, "--timeout", "0.01"]) == 0
    fill(server.url, queue, BODIES)
    for _ in range(REPEATS):
        assert main(command) == 1
    assert drain_queue(server.url, queue, len(BODIES)) == BODIES


@pytest.mark.parametrize(("setting", "stops"), [("policy", 3), ("argument", 3), ("argument", 14)])
def test_list_listener_survives_stops_under_a_limit_of_three(server, site, setting, stops):
    site.source = name = uuid.uuid4().hex
    if setting == "policy":
        server.manage("PUT", f"policies/%2F/{name}", {"pattern": name, "definition": {"delivery-limit": 3}})
        server.declare_queue(name)
    else:
        server.declare_queue(name, delivery_limit=3)
    fill(site.url, name, BODIES)
    for _ in range(stops):
        worker = jmsish.Worker(site.url)
        collect(site, worker, pause, list_size=10, list_wait=TIMEOUT)
        run_until(worker, paused=1)
    worker = jmsish.Worker(site.url)
    calls = collect(site, worker, list_size=10)
    run_until(worker, processed=len(BODIES))
    assert sorted(sum(calls, []), key=int) == BODIES


@pytest.mark.parametrize("options", [{}, *extended({"concurrency": 4}, {"list_size": 10})], ids=str)
def test_message_that_always_arrives_during_a_stop_is_dead_lettered(site, options):
    worker = jmsish.Worker(site.relay_url)
    site.listen(worker, **options)(pause)
    arrivals = []

    def hold_until_the_stop(source, sink, direction):
        while data := source.recv(65536):
            if b"precious" in data:
                arrivals.append(data)
                assert worker._supervisor.stopping.wait(TIMEOUT)
            sink.sendall(data)

    site.relay.relay = hold_until_the_stop
    site.send("precious")
    # The worker dead-letters a message after 19 returns.
    for _ in range(20):
        arrivals.clear()
        with worker:
            wait_for(lambda: arrivals)
    assert drain_queue(site.url, site.source) == []
    assert drain_queue(site.url, site.dead, 1) == ["precious"]
