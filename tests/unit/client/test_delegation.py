"""The reader of a transaction's last outcome sends the discharge, and the caller of the commit waits once."""

import pytest

from jmsish.client.commit import commit
from jmsish.client.delegation import Delegation
from jmsish.client.operations import StepFuture
from jmsish.codec.states import ACCEPTED, AmqpError, Rejected, TransactionalState
from jmsish.errors import (
    ConnectionLostError,
    OperationTimeoutError,
    TransactionInDoubtError,
    TransactionRolledBackError,
)
from tests.support.protocol.peer import Peer, message


class SlowPeer(Peer):
    """Has a commit that waits for the outcomes of two sends."""

    def __init__(self):
        self.unanswered = []
        super().__init__()
        self.transacted = self.session()
        producer = self.producer(self.transacted)
        for number in (1, 2):
            self.run(producer.send(message(number), None))
        self.take_log()
        self.commit = self.core.delegate(self.core.track(commit(self.transacted)))
        self.wakeup, _ = next(self.commit)

    def _delivered(self, link, delivery):
        if link in self.coordinators:
            super()._delivered(link, delivery)
        else:
            self.unanswered.append(delivery)

    def answer_sends(self, *outcomes):
        for outcome in outcomes:
            delivery = self.unanswered.pop(0)
            delivery.link.session.disposition(delivery, TransactionalState(delivery.remote_state.txn_id, outcome), True)

    def finish(self, wait=None):
        self._started[self.commit] = wait or (self.wakeup, None)
        return self.run(self.commit)


@pytest.fixture
def peer():
    return SlowPeer()


def test_discharge_follows_the_last_outcome_without_the_caller(peer):
    peer.answer_sends(ACCEPTED)
    assert peer.take_log() == []
    peer.answer_sends(ACCEPTED)
    peer.core.receive(peer.engine.take_output())
    assert not peer.wakeup.done()
    assert peer.take_log() == ["commit", "declare"]
    assert peer.wakeup.done()
    with pytest.raises(StopIteration):
        peer.commit.send(None)
    assert peer.transacted.is_ready


def test_refusal_is_followed_by_a_rollback(peer):
    peer.answer_sends(ACCEPTED, Rejected(AmqpError("amqp:resource-limit-exceeded", "full")))
    assert peer.take_log() == ["rollback", "declare"]
    with pytest.raises(TransactionRolledBackError, match="full"):
        peer.finish()


def test_input_behind_the_last_outcome_still_prevents_the_commit(peer):
    link = peer.unanswered[0].link
    peer.answer_sends(ACCEPTED, ACCEPTED)
    link.detach(closed=True, error=AmqpError("amqp:resource-deleted", "gone"))
    assert "commit" not in peer.take_log()
    with pytest.raises(TransactionRolledBackError, match="gone"):
        peer.finish()


def test_error_that_the_delegated_step_raises_does_not_reach_the_listener(peer):
    peer.core.notifier.exception_listener = print
    peer.answer_sends(ACCEPTED, ACCEPTED)
    peer.engine.close(AmqpError("amqp:connection:forced", "bye"))
    assert "commit" not in peer.take_log()
    with pytest.raises(ConnectionLostError, match="bye"):
        peer.finish()
    assert not peer.core.calls


def test_no_commit_follows_a_timeout(peer):
    wait = peer.commit.throw(OperationTimeoutError("late"))
    peer.answer_sends(ACCEPTED, ACCEPTED)
    with pytest.raises(TransactionRolledBackError, match="did not confirm 2 send"):
        peer.finish(wait)
    assert peer.take_log() == ["rollback", "declare"]


def test_no_commit_follows_an_interrupt(peer):
    with pytest.raises(KeyboardInterrupt):
        peer.commit.throw(KeyboardInterrupt())
    peer.answer_sends(ACCEPTED, ACCEPTED)
    assert peer.take_log() == []


def test_timeout_of_the_first_wait_does_not_end_the_second(peer):
    peer.answer_sends(ACCEPTED, ACCEPTED)
    peer.core.receive(peer.engine.take_output())
    peer.finish(peer.commit.throw(OperationTimeoutError("late")))
    assert peer.take_log() == ["commit", "declare"]


def test_unanswered_discharge_is_in_doubt(peer):
    peer.answer = None
    peer.answer_sends(ACCEPTED, ACCEPTED)
    with pytest.raises(TransactionInDoubtError):
        peer.finish()


def test_failure_outside_a_read_wakes_the_caller(peer):
    peer.core.fail(ConnectionLostError("cut"))
    assert peer.wakeup.done()
    with pytest.raises(ConnectionLostError, match="cut"):
        peer.finish()


def start(procedure, first):
    """Return a delegated procedure whose first future has completed in a read, its wake-up and the delegation."""
    delegation = Delegation()
    call = delegation.delegate(procedure)
    wakeup, _ = next(call)
    delegation.is_reading = True
    first.set_result(None)
    return call, wakeup, delegation


@pytest.mark.parametrize("first, second, sleeps_on", [(5, 9, True), (5, None, True), (5, 4, False), (None, 9, False)])
def test_caller_wakes_for_an_earlier_deadline(first, second, sleeps_on):
    futures = StepFuture(), StepFuture()
    _, wakeup, delegation = start((wait for wait in zip(futures, (first, second), strict=True)), futures[0])
    delegation.take_steps()
    assert wakeup.done() != sleeps_on


def test_interrupt_of_the_reader_leaves_the_commit_in_doubt():
    first = StepFuture()

    def interrupted():
        yield first, None
        raise KeyboardInterrupt

    call, wakeup, delegation = start(interrupted(), first)
    with pytest.raises(KeyboardInterrupt):
        delegation.take_steps()
    assert wakeup.done()
    with pytest.raises(TransactionInDoubtError):
        call.send(None)


def test_late_outcome_does_not_step_a_procedure_that_has_timed_out():
    """The procedure is in another wait by then, such as for its rollback, and would take the outcome for its end."""
    first, rollback, steps = StepFuture(), StepFuture(), []

    def commit():
        try:
            yield first, 5
        except OperationTimeoutError:
            yield rollback, 9
            steps.append("rolled back")

    call, _, delegation = start(commit(), first)
    assert call.throw(OperationTimeoutError("late")) == (rollback, 9)
    delegation.take_steps()
    assert steps == []
