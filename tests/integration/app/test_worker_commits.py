"""A message and its output take effect once, whatever comes between its handler and its commit."""

import threading
from contextlib import ExitStack, closing

import pytest

import jmsish
from jmsish.testing import Harness, cut
from tests.support.app import TIMEOUT, run_until, take, take_bodies, wait_for
from tests.support.relay import DOWN, UP, Relay
from tests.support.scenarios.blame_scenarios import wait_until_heard
from tests.support.scenarios.shared_commit_scenarios import begin_stop
from tests.support.worker_time import WorkerTime

pytestmark = pytest.mark.slow

TRANSACTED, ACKNOWLEDGING = "broker-j", "solace"
"""Profiles with which a worker waits for the outcome of each send, with and without a transaction."""


def fill(broker, bodies, **options):
    with jmsish.JMSTemplate(broker.url) as jms:
        for body in bodies:
            jms.send("in", body, **options)


def forward(worker, target="out", act=lambda body, context: None, **options):
    """Add a listener that sends each body to the target. Return the bodies of its calls."""
    calls = []

    @worker.listener("in", **{"backoff": 0} | options)
    def handle(body: str, context):
        calls.append(body)
        act(body, context)
        context.send(target, body)

    return calls


def cut_worker(worker):
    cut(getattr(worker, "_target", worker))


def wait_for_unread(worker, count):
    """Wait in a handler until further messages have arrived, so that they join its batch."""
    wait_for(lambda: len(worker._supervisor.units[0]._receiver._core.buffer) >= count)


def has_failed_transaction(worker):
    transaction = worker._supervisor.units[0]._receiver.transaction
    return transaction.loss or transaction.rollback_reason


def list_bodies(broker, queue):
    return [message.body for message in broker.queue(queue).messages()]


class Link(Relay):
    """Records what it carries in each direction, and holds back the broker's data while ``is_open`` is clear."""

    def __init__(self, broker):
        self.is_open = threading.Event()
        self.is_open.set()
        self.seen = {UP: b"", DOWN: b""}
        super().__init__(("127.0.0.1", broker.listen().port))

    def relay(self, source, sink, direction):
        while data := source.recv(65536):
            self.seen[direction] += data
            if direction == DOWN:
                self.is_open.wait(TIMEOUT)
            sink.sendall(data)
        super().relay(source, sink, direction)


class TestUnconfirmedSend:
    @pytest.fixture
    def gate(self, broker):
        """An exchange before the queue "out". While it is frozen, it takes a send and withholds the outcome."""
        gate = broker.declare_exchange("gate", type="fanout")
        gate.bind(broker.declare_queue("out").name)
        return gate

    @staticmethod
    def wait_until_blocked(worker):
        wait_for(lambda: "has not confirmed" in str(worker.health.problem))

    def test_batch_is_rolled_back_and_each_output_arrives_once(self, app, broker, gate):
        worker = app.Worker(broker.url, profile=TRANSACTED, send_timeout=0.02)

        @worker.listener("in", batch_size=3, max_pause=None)
        def handle(body: str, context):
            wait_for_unread(worker, "cba".index(body))
            context.send("gate" if body == "b" else "out", body)

        with worker:
            with gate.freeze():
                fill(broker, "abc")
                wait_for(lambda: worker.health.processed == 1)
            wait_for(lambda: worker.health.processed == 3)
        assert take_bodies(broker.url, "out", 3) == list("abc")
        assert worker.health.failures == 0

    def test_transaction_gives_up_at_max_pause_and_its_output_never_arrives(self, app, broker, gate):
        worker = app.Worker(broker.url, profile=TRANSACTED, send_timeout=0.02)
        forward(worker, "gate", max_pause=0.01)
        with worker, gate.freeze():
            fill(broker, "a")
            wait_for(lambda: worker.health.dead_lettered)
        assert take_bodies(broker.url, "in.dead") == ["a"]
        take(broker.url, "out", 0)

    @pytest.mark.parametrize("profile", [TRANSACTED, ACKNOWLEDGING])
    def test_stop_gives_the_message_back_without_repeating_the_send(self, app, broker, gate, profile):
        with closing(Link(broker)) as link:
            worker = app.Worker(link.url, profile=profile, send_timeout=0.02)
            forward(worker, "gate", max_attempts=1, max_pause=None)
            with worker, gate.freeze():
                fill(broker, ["the order"])
                self.wait_until_blocked(worker)
                worker.stop()
        assert take(broker.url, "in")[0].delivery_count == 1
        assert link.seen[UP].count(b"the order") == 1
        assert worker.health.failures == 0

    def test_lost_connection_costs_no_attempt(self, app, broker, gate):
        worker = app.Worker(broker.url, profile=TRANSACTED, send_timeout=0.02)
        calls = forward(worker, "gate", max_attempts=1)
        with worker:
            with gate.freeze():
                fill(broker, "a")
                self.wait_until_blocked(worker)
                cut_worker(worker)
                wait_for(lambda: len(calls) == 2)
            wait_for(lambda: worker.health.processed)
        assert take_bodies(broker.url, "out") == ["a"]


class TestWithoutTransactions:
    def test_output_is_persistent_because_its_message_is_acknowledged(self, app, broker):
        worker = app.Worker(broker.url, profile=ACKNOWLEDGING)

        @worker.listener("in")
        def handle(body: str, context):
            context.send("out", body, delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)

        fill(broker, "a")
        run_until(worker, processed=1)
        assert take(broker.url, "out")[0].jms_delivery_mode == jmsish.DeliveryMode.PERSISTENT

    def test_send_does_not_overtake_a_refused_one(self, app, broker):
        broker.declare_queue("out")
        broker.declare_queue("full", max_messages=1, overflow="reject")
        worker = app.Worker(broker.url, profile=ACKNOWLEDGING)
        forward(worker, act=lambda body, context: context.send("full", body), backoff=3600, max_backoff=3600)
        fill(broker, "ab")
        run_until(worker, paused=1)
        assert list_bodies(broker, "out") == ["a"]

    @pytest.mark.parametrize(("group", "returned"), [("A", ["refused", "next"]), ("B", ["refused"])])
    def test_message_is_not_acknowledged_ahead_of_its_group(self, app, broker, monkeypatch, group, returned):
        for name in ("_MIN_FILL_SECONDS", "_MAX_FILL_SECONDS"):
            monkeypatch.setattr(f"jmsish.app.batching.{name}", TIMEOUT)
        for api in ("sync", "aio"):
            monkeypatch.setattr(f"jmsish.{api}.worker.unit.SLOW_HANDLER_SECONDS", TIMEOUT)
        broker.declare_queue("full", max_messages=1, overflow="reject")
        worker = app.Worker(broker.url, profile=ACKNOWLEDGING)

        @worker.listener("in", batch_size="auto", prefetch=20, backoff=3600, max_backoff=3600)
        def handle(body: str, context):
            wait_for_unread(worker, 9 if body == "first" else 0)
            context.send("full" if body in ("first", "refused") else "out", body)

        fill(broker, ["first", *"1234567"])  # The batches have 1, 2, 4 and 8 messages.
        fill(broker, ["refused"], properties={"JMSXGroupID": "A"})
        fill(broker, ["next"], properties={"JMSXGroupID": group})
        run_until(worker, paused=1)
        assert take_bodies(broker.url, "in", len(returned)) == returned


@pytest.mark.parametrize("profile", ["jmsish", ACKNOWLEDGING])
def test_send_to_a_requester_that_has_gone_keeps_the_other_output(app, broker, profile):
    with jmsish.connect(broker.url) as connection:
        gone = connection.create_session().create_temporary_queue()
    worker = app.Worker(broker.url, profile=profile)
    calls = forward(worker, act=lambda body, context: context.send(gone, body))
    fill(broker, "ab")
    run_until(worker, processed=2)
    assert take_bodies(broker.url, "out", 2) == calls == ["a", "b"]


@pytest.mark.parametrize("incident", ["lost connection", "deleted target"])
def test_batch_whose_transaction_has_failed_is_not_taken_for_committed(worker, broker, incident):
    observed = []

    def interfere_once(body, context):
        wait_for_unread(worker, 1 if calls == ["a"] else 0)
        if calls == ["a", "b"]:
            if incident == "lost connection":
                cut_worker(worker)
            else:
                broker.delete_queue("out", force=True)
                wait_for(lambda: has_failed_transaction(worker))
            raise KeyError(body)

    calls = forward(worker, act=interfere_once, batch_size=2)
    worker.observer(lambda context, error: observed.append(context.message.body))
    fill(broker, "ab")
    run_until(worker, processed=2)
    assert take_bodies(broker.url, "out", 2) == observed == ["a", "b"]
    take(broker.url, "in", 0)


def test_backoff_outlasts_a_lost_connection_and_only_the_redelivery_is_tried(worker, broker):
    time, tries = WorkerTime(worker), []

    @worker.listener("in", backoff=60, max_backoff=60)
    def handle(message, context):
        tries.append((message.delivery_count, time.now()))
        if len(tries) == 1:
            raise KeyError

    fill(broker, "a")
    with worker:
        wait_for(lambda: worker.health.failures)
        due_at = time.wait_until_idle().until
        cut_worker(worker)
        wait_for(lambda: worker._supervisor.units[0]._receiver.has_ended)
        time.jump_to(1)
        assert time.wait_until_idle().until == due_at
        time.jump_to(due_at)
        wait_for(lambda: worker.health.processed)
    assert tries == [(1, 0), (2, due_at)]


def test_message_that_expires_in_line_does_not_keep_the_paused_one_waiting():
    worker, calls = jmsish.Worker(), []

    @worker.listener("in", concurrency=2)
    def handle(body: str):
        calls.append(body)
        if len(calls) == 1:
            raise jmsish.DependencyDown(retry_after=60)

    with Harness() as harness:
        harness.start(worker)
        harness.send("in", "paused")
        harness.wait_until_idle(raise_errors=False)
        harness.send("in", "expires", time_to_live=10)
        harness.advance(120, raise_errors=False)
    assert calls == ["paused", "paused"]


def test_call_that_outlasts_the_shared_commit_gives_its_message_back_uncounted(broker):
    worker, has_begun, counts = jmsish.Worker(broker.url), threading.Event(), []

    def wait_for_the_end(body, context):
        counts.append(context.message.delivery_count)
        if body == "slow" and not has_begun.is_set():
            commits = worker._supervisor.units[0].subscriber._commits
            has_begun.set()
            wait_for(commits._task.done)
        has_begun.wait(TIMEOUT)

    @worker.observer
    def end_worker(context, error):
        raise SystemExit

    forward(worker, act=wait_for_the_end, concurrency=2, batch_size="shared")
    fill(broker, ["quick", "slow"])
    with pytest.raises(SystemExit), worker:
        wait_for(lambda: not worker.health.alive)
    # The other unit may have subscribed again, and have finished the message before the worker's end.
    left = take(broker.url, "in", broker.queue("in").depth)
    assert list_bodies(broker, "out") + [each.body for each in left] == ["quick", "slow"]
    assert {*counts, *(each.delivery_count for each in left)} == {1}


class TestQuorumQueue:
    @pytest.fixture
    def broker(self):
        with jmsish.EmbeddedBroker(profile="rabbitmq") as broker:
            for name in ("in", "out"):
                broker.declare_queue(name)
            yield broker

    def test_stop_finishes_a_message_on_its_way_if_a_return_would_reorder_its_group(self, app, broker):
        def pause(body, context):
            raise jmsish.DependencyDown(retry_after=3600)

        holder = jmsish.Worker(broker.url, declare=True)
        calls = forward(holder, act=pause)
        fill(broker, ["worn"], properties={"JMSXGroupID": "A"})
        with holder:
            wait_for(lambda: calls)
        with closing(Link(broker)) as link, ExitStack() as running:
            worker = app.Worker(link.url, declare=True)
            forward(worker)
            with holder:
                wait_for(lambda: len(calls) == 2)
                running.enter_context(worker)
                wait_until_heard(worker)
                link.is_open.clear()
            wait_for(lambda: b"worn" in link.seen[DOWN])
            begin_stop(worker)
            link.is_open.set()
        assert list_bodies(broker, "out") == ["worn"]

    def test_dead_letter_queue_is_declared_before_any_letter(self, app, broker):
        """RabbitMQ can lose a queue in its first second."""
        worker = app.Worker(broker.url, declare=True)
        forward(worker)
        with worker:
            assert broker.queue("in.dead").depth == 0
