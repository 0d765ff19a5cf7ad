"""Each way into a rollback discards the same work, returns the same messages and leaves a usable session."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import jmsish
from jmsish.client.commit import commit, roll_back_nowait, rollback
from jmsish.client.consumer import ClientConsumer
from jmsish.client.dispatch import next_for_listener
from jmsish.client.receive import receive
from jmsish.codec.states import ACCEPTED, AmqpError, Rejected
from tests.support.protocol.peer import Peer, message
from tests.support.transactions.calls import play

ARTEMIS = {"product": "apache-activemq-artemis"}
CLASSIC = {"product": "ActiveMQ"}
DISPATCH = {"product": "qpid-dispatch-router", "version": "1.19.0"}


def receive_one_of_three(properties=None):
    peer = Peer(properties=properties, request_timeout=10)
    consumer = peer.consumer(peer.session())
    peer.enqueue(3)
    peer.receive(consumer, 1)
    peer.take_log()
    return peer, consumer, consumer.session


def interrupt(steps):
    next(steps)
    with pytest.raises(KeyboardInterrupt):
        steps.throw(KeyboardInterrupt())


def forbid_commit(session):
    session.transaction.request_rollback(jmsish.JMSError("a rollback was requested elsewhere"))


def roll_back(peer, session):
    play(peer, rollback(session))


def roll_back_without_caller(peer, session):
    roll_back_nowait(session)
    peer.pump()


def fail_commit(peer, session):
    forbid_commit(session)
    with pytest.raises(jmsish.TransactionRolledBackError):
        play(peer, commit(session))


def interrupt_failing_commit(peer, session):
    forbid_commit(session)
    interrupt(commit(session))


WAYS = [roll_back, roll_back_without_caller, fail_commit]


@pytest.mark.parametrize("end", WAYS)
@pytest.mark.parametrize("is_lost", [False, True])
def test_unread_messages_go_back_after_the_received_one(end, is_lost):
    """Only after a loss is it unknown which queues the transaction has read, so that the idle one is drained too."""
    peer, _, session = receive_one_of_three()
    peer.run(session.add_consumer(ClientConsumer(session, jmsish.Queue("idle"), prefetch=7)))
    producer = peer.producer(session)
    if is_lost:
        peer.coordinators[0].detach(closed=True, error=AmqpError("amqp:transaction:timeout"))
    peer.take_log()
    end(peer, session)
    expected = ["released 1-2", "credit 10", "credit 7"] if is_lost else ["rollback", "released 1-2", "credit 10"]
    assert [line for line in peer.take_log() if line not in ("drain", "declare")] == expected
    play(peer, producer.send(message(9), None))
    play(peer, commit(session))
    assert peer.take_log()[-3:] == ["transfer", "commit", "declare"]


@pytest.mark.parametrize("end", [*WAYS, interrupt_failing_commit])
def test_received_message_is_the_next_one_on_classic(end):
    peer, consumer, session = receive_one_of_three(CLASSIC)
    end(peer, session)
    redelivered = peer.run(receive(consumer, None, wait=False)).context
    assert (redelivered.body, redelivered.delivery_count) == ("m1", 2)


def test_failing_commit_waits_only_once_for_a_silent_classic():
    peer, _, session = receive_one_of_three(CLASSIC)
    forbid_commit(session)
    peer.answer = None
    with pytest.raises(jmsish.TransactionRolledBackError):
        play(peer, commit(session), jmsish.OperationTimeoutError)


@pytest.mark.parametrize(
    ("end", "expected"),
    [
        (roll_back, ["released 1-2", "rollback", "declare", "credit 10"]),
        (roll_back_without_caller, ["released 1-2", "attach", "detach", "credit 10"]),
    ],
)
def test_round_trip_separates_the_releases_from_the_credit_behind_a_router(end, expected):
    peer, _, session = receive_one_of_three(DISPATCH)
    end(peer, session)
    assert peer.take_log()[-4:] == expected


@pytest.mark.parametrize("properties", [None, DISPATCH], ids=["broker", "router"])
def test_unread_messages_wait_for_a_drain_that_has_timed_out(properties):
    peer, _, session = receive_one_of_three(properties)
    peer.answers_drains = False
    with pytest.raises(jmsish.OperationTimeoutError):
        peer.run(rollback(session))
    assert [line for line in peer.take_log() if line != "drain"] == ["rollback", "declare"]
    peer.answers_drains = True
    assert "released 1-2" in peer.take_log()


@pytest.mark.parametrize("ending", [KeyboardInterrupt, jmsish.OperationTimeoutError])
def test_rollback_that_ends_early_leaves_the_discharge_to_a_close_in_progress(ending):
    peer = Peer(request_timeout=0.01)
    session = peer.session()
    peer.enqueue(1)
    peer.receive(peer.consumer(session), 1)
    peer.take_log()
    peer.answers_drains = False
    with pytest.raises(ending):
        play(peer, rollback(session), lambda: peer.begin(session.close()), ending)
    assert peer.take_log() == ["drain"]


@pytest.mark.parametrize(
    ("calls", "is_delayed"),
    [([rollback], True), ([commit], False), ([commit, rollback], False)],
)
def test_listener_is_delayed_only_if_its_message_keeps_going_back(calls, is_delayed):
    peer = Peer()
    session = peer.session()
    producer = peer.producer(session)
    peer.consumer(session).set_listening(True)
    for _ in range(4):
        peer.enqueue(1)
        assert next_for_listener(session)
        for call in calls:
            peer.run(producer.send(message(9), None))
            peer.run(call(session))
        session.deliveries.listener_returned()
    peer.enqueue(1)
    assert (next_for_listener(session) is None) == is_delayed


# --- A commit that rolls back


@pytest.mark.parametrize(
    ("has_received", "answers_declares", "expected"),
    [
        (True, True, ["commit", "rollback", "released 1-2"]),
        (True, False, ["commit", "released 1-2"]),
        (False, True, ["commit", "released 1-2"]),
    ],
)
def test_rollback_confirms_that_artemis_has_requeued_after_a_refused_commit(has_received, answers_declares, expected):
    peer, _, session = receive_one_of_three(ARTEMIS)
    if not has_received:
        peer.run(commit(session))
        peer.run(peer.producer(session).send(message(9), None))
        peer.take_log()
    peer.answers_declares = answers_declares
    peer.answer = lambda is_rollback: ACCEPTED if is_rollback else Rejected(None)
    with pytest.raises(jmsish.TransactionRolledBackError):
        peer.run(commit(session))
    assert [line for line in peer.take_log() if line in ("commit", "rollback", "released 1-2")] == expected


def test_commit_after_an_interrupted_refusal_raises_too():
    peer, _, session = receive_one_of_three()
    interrupt_failing_commit(peer, session)
    with pytest.raises(jmsish.TransactionRolledBackError, match="requested elsewhere"):
        peer.run(commit(session))


@pytest.mark.parametrize("unanswered", ["rollback", "drain"])
def test_failing_commit_reports_that_the_connection_has_ended(unanswered):
    peer, _, session = receive_one_of_three()
    forbid_commit(session)
    if unanswered == "rollback":
        peer.run(peer.producer(session).send(message(9), None))
        peer.answer = None
    peer.answers_drains = False
    with pytest.raises(jmsish.ConnectionLostError):
        play(peer, commit(session), peer.core.receive_eof)


@pytest.mark.parametrize("does_sender_commit", [True, False])
def test_rollback_during_the_send_of_another_thread_fails_only_the_commit_of_that_thread(does_sender_commit):
    is_sending, may_end = threading.Event(), threading.Event()

    def chunks():
        is_sending.set()
        may_end.wait(30)
        yield b"invoice"

    def send():
        producer.send(stream=chunks())
        if does_sender_commit:
            with pytest.raises(jmsish.TransactionRolledBackError):
                session.commit()

    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection, ThreadPoolExecutor() as pool:
        session = connection.create_session(transacted=True)
        producer = session.create_producer("invoices")
        producer.send("header")
        sending = pool.submit(send)
        assert is_sending.wait(30)
        with pytest.raises(jmsish.ConcurrencyError):
            session.rollback()
        may_end.set()
        sending.result()
        producer.send("next")
        session.commit()
        assert [each.body for each in broker.queue("invoices").messages()] == ["next"]


def test_commit_discards_the_work_that_has_followed_an_unannounced_rollback():
    peer, _, session = receive_one_of_three()
    session.transaction.fail_next_commit(jmsish.JMSError("a part was rolled back"))
    with pytest.raises(jmsish.TransactionRolledBackError, match="a part was rolled back"):
        play(peer, commit(session))
    assert peer.take_log()[0] == "rollback"
