"""What one step of a message's handling leaves behind does not decide the next."""

from concurrent.futures import Future

import pytest

import jmsish
from jmsish.app.sync.worker.committer import AcknowledgingCommitter
from jmsish.app.sync.worker.unit import Unit
from tests.generated.accounting.backlog import SETUPS, Backlog
from tests.support.app import TIMEOUT, record_waits, run_until, wait_for

pytestmark = pytest.mark.safety


def test_reply_of_an_attempt_whose_send_was_refused_is_not_sent():
    config = {"policy": {"auto_create": False}, "queues": {"in": {}, "in.dead": {}}}
    with jmsish.EmbeddedBroker(config=config) as broker, jmsish.connect(broker.url) as connection:
        worker, session = jmsish.Worker(broker.url), connection.create_session()

        @worker.listener("in", backoff=0)
        def answer(body: str, context):
            if body == "second":
                return "to the second"
            if context.attempt == 1:
                context.send("missing", body)
                return "rolled back"

        replies = session.create_temporary_queue()
        for body in ("first", "second"):
            session.create_producer("in").send(body, reply_to=replies)
        run_until(worker, processed=2)
        assert session.create_consumer(replies).receive(TIMEOUT).body == "to the second"


def test_slow_call_waits_for_its_own_early_commit_and_not_for_an_earlier_one(broker, monkeypatch):
    monkeypatch.setattr("jmsish.app.batching._MIN_FILL_SECONDS", TIMEOUT)
    monkeypatch.setattr("jmsish.app.batching._MAX_FILL_SECONDS", TIMEOUT)
    commit_early, seemed_finished = Unit.commit_early, []

    def record_and_commit(unit, finished):
        seemed_finished.append(finished.is_set())
        commit_early(unit, finished)

    monkeypatch.setattr(Unit, "commit_early", record_and_commit)
    worker = jmsish.Worker(broker.url)

    @worker.listener("in", batch_size="auto", prefetch=20)
    def outlast_two_early_commits(message):
        count = len(seemed_finished)
        if count < 2 and worker._supervisor.units[0]._loan:
            wait_for(lambda: len(seemed_finished) > count)

    with jmsish.JMSTemplate(broker.url) as jms:
        for _ in range(10):
            jms.send("in", "a")
    run_until(worker, processed=10)
    assert seemed_finished[:2] == [False, False]


def test_wait_that_was_given_up_does_not_cost_a_later_message_its_backoff(monkeypatch):
    """A topic's listener keeps its consumer if the broker takes a message back, here during a blocked send."""
    unanswered, waits, start = [Future()], record_waits(monkeypatch), AcknowledgingCommitter._start

    def leave_the_first_unanswered(committer, job, send):
        return unanswered.pop() if unanswered else start(committer, job, send)

    def fail_once(body, context):
        if body == "b" and context.attempt == 1:
            raise KeyError

    monkeypatch.setattr(AcknowledgingCommitter, "_start", leave_the_first_unanswered)
    setup = SETUPS["single"]._replace(bodies="", profile="solace")
    with Backlog(jmsish, setup, monkeypatch, has_wire=True, send_timeout=0.02) as backlog:
        backlog.broker.declare_exchange("news", type="fanout")
        backlog.listen(fail_once, "topic://news")
        with backlog.worker as worker:
            backlog.send("topic://news", "a")
            wait_for(lambda: worker.health.paused)
            backlog.wire.take_back_first_delivery()
            backlog.send("topic://news", "b")
            wait_for(lambda: "b" in backlog.read("after"))
    assert waits
