"""A requeue whose caller has left, beside a broker that answers its drain late or never."""

import pytest

from jmsish.client.commit import commit, roll_back_nowait, rollback
from jmsish.client.receive import receive
from jmsish.codec.states import ACCEPTED
from jmsish.errors import JMSError, OperationTimeoutError, TransactionRolledBackError
from tests.support.protocol.peer import Peer


@pytest.fixture
def peer():
    return Peer(request_timeout=10)


@pytest.fixture
def consumer(peer):
    """A consumer whose rollback of m1 was interrupted in its drain, while m2 was unread."""
    consumer = peer.consumer(peer.session())
    peer.enqueue(2)
    peer.receive(consumer, 1)
    peer.answers_drains = False
    peer.take_log()
    steps = rollback(consumer.session)
    next(steps)
    with pytest.raises(KeyboardInterrupt):
        steps.throw(KeyboardInterrupt())
    return consumer


def test_rollback_is_written_at_once_and_the_release_waits_for_the_drain(peer, consumer):
    assert peer.take_log() == ["drain", "rollback", "declare"]


def test_late_arrivals_are_held_until_a_repeated_drain_is_answered(peer, consumer):
    peer.take_log()
    peer.enqueue(2, 3)
    assert peer.run(receive(consumer, 1.0)) is None
    peer.answers_drains = True
    peer.core.tick(1)
    assert peer.take_log() == ["drain", "released 1-3", "credit 10"]


def test_drain_that_is_never_answered_ends_with_one_release(peer, consumer):
    peer.take_log()
    for second in range(1, 4):
        peer.enqueue(1, 2 + second)
        peer.core.tick(second)
    peer.core.tick(11)
    assert [line for line in peer.take_log() if line != "drain"] == ["released 1-4", "credit 10"]
    peer.enqueue(1)
    assert peer.run(receive(consumer, None)).context.body == "m1"


def test_silent_broker_does_not_end_the_drain(peer, consumer):
    peer.core.tick(20)
    peer.core.tick(40)
    assert "credit 10" not in peer.take_log()


def test_lost_connection_ends_the_drain(peer, consumer):
    peer.core.receive_eof()
    assert consumer.find_pause() is None


def test_close_that_ends_in_its_drain_writes_the_rollback(peer):
    consumer = peer.consumer(peer.session())
    peer.enqueue(1)
    peer.receive(consumer, 1)
    peer.answers_drains = False
    close = consumer.session.close()
    next(close)
    with pytest.raises(KeyboardInterrupt):
        close.throw(KeyboardInterrupt())
    assert peer.take_log()[-2:] == ["rollback", "end"]


def test_drain_that_a_rollback_joins_grants_no_credit_before_its_response():
    peer = Peer(cancel_on_commit="always")
    consumer = peer.consumer(peer.session())
    peer.enqueue(2)
    peer.receive(consumer, 1)
    peer.take_log()
    peer.answer = None
    steps = commit(consumer.session)
    next(steps)
    with pytest.raises(KeyboardInterrupt):
        steps.throw(KeyboardInterrupt())
    roll_back_nowait(consumer.session)
    assert peer.take_log() == ["drain", "rollback", "declare"]
    answer_discharge(peer)
    assert peer.take_log() == ["released 1", "credit 10"]


def answer_discharge(peer):
    session = peer.coordinators[0].session
    for delivery in list(session.incoming.values()):
        if delivery.link is peer.coordinators[0]:
            session.disposition(delivery, ACCEPTED, True)


def interrupt_rollback(peer, session):
    steps = peer.begin(rollback(session))
    with pytest.raises(KeyboardInterrupt):
        steps.throw(KeyboardInterrupt())


def time_out_rollback(peer, session):
    with pytest.raises(OperationTimeoutError):
        peer.run(rollback(session))


def refuse_commit(peer, session):
    session.transaction.set_rollback_only(JMSError("a send was refused"))
    with pytest.raises(TransactionRolledBackError):
        peer.run(commit(session))


@pytest.mark.parametrize("end", [interrupt_rollback, time_out_rollback, refuse_commit])
def test_unread_messages_go_back_once_after_the_discharge_and_credit_comes_last(peer, end):
    consumer = peer.consumer(peer.session())
    peer.enqueue(3)
    peer.receive(consumer, 1)
    peer.take_log()
    peer.answer = None
    end(peer, consumer.session)
    assert sorted(peer.take_log()) == ["declare", "drain", "rollback"]
    answer_discharge(peer)
    assert peer.take_log() == ["released 1-2", "credit 10"]
