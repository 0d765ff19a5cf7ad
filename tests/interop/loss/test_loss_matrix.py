"""Seven kinds of failure on every broker. `Pipeline.audit` fails if a message is lost."""

import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import jmsish
from tests.interop.brokers import CAPACITY
from tests.interop.loss.applications import (
    SENDERS,
    WORKERS,
    listener,
    running_workers,
    send_batches,
    send_template_batches,
)
from tests.interop.loss.pipeline import Pipeline, interrupt
from tests.interop.support import (
    JAVA_BROKERS,
    REAL_BROKERS,
    TIMEOUT,
    drain_queue,
    failover_url,
    on_brokers,
    wait_until,
)

all_brokers = on_brokers(*REAL_BROKERS, "bundled")
transactional_brokers = on_brokers(*JAVA_BROKERS, "bundled")
refusing_targets = pytest.mark.parametrize("target", ["full", "forbidden", "missing"])


@pytest.fixture(autouse=True)
def _short_listener_delay(monkeypatch):
    """A listener would need over a minute for the attempts that take a message past every broker's limit."""
    monkeypatch.setattr("jmsish.client.listener_backoff._MAX_DELAY", 0.01)


@all_brokers
@refusing_targets
@pytest.mark.parametrize("worker", WORKERS)
def test_worker_keeps_input_when_target_refuses(server, target, worker):
    pipeline = Pipeline(server, target=target)
    inputs = pipeline.feed(3 * CAPACITY)
    with WORKERS[worker](pipeline):
        wait_until(lambda: pipeline.errors or len(pipeline.handled) == len(inputs), pipeline)
    audit = pipeline.audit()
    assert pipeline.errors and audit.queued
    assert bool(audit.processed) == (target == "full")
    assert not audit.duplicates


def check_sender(server, target, sender):
    queue = server.create_queue(target)
    bodies = [f"order {number}" for number in range(4 * CAPACITY)]
    confirmed = []
    with suppress(jmsish.JMSError):
        for body in sender(server, queue, bodies):
            confirmed.append(body)
    if target == "full":
        assert confirmed
        assert drain_queue(server.url, queue, len(confirmed)) == confirmed
    else:
        assert confirmed == []


@all_brokers
@refusing_targets
@pytest.mark.parametrize("sender", SENDERS)
def test_only_stored_sends_are_confirmed(server, target, sender):
    check_sender(server, target, SENDERS[sender])


@transactional_brokers
@refusing_targets
@pytest.mark.parametrize("sender", [send_batches, send_template_batches], ids=["session", "JMSTemplate"])
def test_only_stored_batches_are_committed(server, target, sender):
    check_sender(server, target, sender)


@all_brokers
@refusing_targets
def test_move_command_keeps_input_when_target_refuses(server, target):
    pipeline = Pipeline(server, target=target)
    pipeline.feed(3 * CAPACITY)
    arguments = ["move", server.url, pipeline.source.name, pipeline.target.name, "--batch", "4"]
    result = subprocess.run([sys.executable, "-m", "jmsish", *arguments], capture_output=True, timeout=2 * TIMEOUT)
    audit = pipeline.audit()
    assert result.returncode != 0 and audit.queued
    assert bool(audit.processed) == (target == "full"), result.stderr
    assert not audit.duplicates


def check_poison(server, worker):
    pipeline = Pipeline(server)
    pipeline.poison.update(pipeline.feed(1))
    good = pipeline.feed(30)
    with worker(pipeline):
        pipeline.wait_until_handled()
    audit = pipeline.audit()
    assert pipeline.failures and not pipeline.errors
    assert sorted(body for body in audit.processed if body not in pipeline.poison) == good


@all_brokers
@pytest.mark.parametrize("worker", WORKERS)
def test_poison_message_does_not_harm_those_behind_it(server, worker):
    check_poison(server, WORKERS[worker])


@pytest.mark.extended
@on_brokers("artemis", "rabbitmq:quorum")
def test_raising_listener_reaches_the_delivery_limit(server):
    check_poison(server, lambda pipeline: listener(pipeline, raise_on_poison=True))


@all_brokers
@pytest.mark.parametrize("lifetime", ["connection", "consumer"])
def test_short_lived_consumers_receive_everything(server, lifetime):
    """The last message would be prefetched and returned more often than any default delivery limit allows."""
    pipeline = Pipeline(server)
    inputs = pipeline.feed(30)
    received = []
    with jmsish.connect(server.url) as connection:
        session = connection.create_session()
        for _ in inputs:
            with ExitStack() as stack:
                if lifetime == "connection":
                    session = stack.enter_context(jmsish.connect(server.url)).create_session()
                    consumer = session.create_consumer(pipeline.source)
                else:
                    consumer = stack.enter_context(session.create_consumer(pipeline.source))
                message = consumer.receive(timeout=TIMEOUT)
                assert message is not None, f"{len(inputs) - len(received)} messages lost"
                received.append(message.body)
    assert sorted(received) == inputs


def exit_without_close(pipeline, mode):
    script = Path(__file__).with_name("exit_without_close.py")
    arguments = [pipeline.url, pipeline.source.name, pipeline.target.name, mode]
    subprocess.run([sys.executable, script, *arguments], check=True, timeout=2 * TIMEOUT)


@all_brokers
@pytest.mark.parametrize("mode", ["non-persistent", "callback"])
def test_exit_without_close_flushes_sends_and_acknowledgements(server, mode):
    pipeline = Pipeline(server)
    inputs = pipeline.feed(30)
    exit_without_close(pipeline, mode)
    audit = pipeline.audit()
    assert (audit.processed, sorted(audit.queued)) == (inputs[:20], inputs[20:])


@transactional_brokers
def test_exit_without_close_does_not_commit(server):
    pipeline = Pipeline(server)
    inputs = pipeline.feed(30)
    exit_without_close(pipeline, "uncommitted")
    audit = pipeline.audit()
    assert (audit.processed, sorted(audit.queued)) == ([], inputs)


@all_brokers
def test_broker_killed(server):
    """All workers run at once, because the restart takes most of the time."""

    def crash():
        server.kill()
        server.start()

    with running_workers(server, failover_url(server)) as pipelines:
        interrupt(pipelines, crash)
