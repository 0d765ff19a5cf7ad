"""Who hears of a send's outcome, and who waits for it."""

from functools import partial

import pytest

import jmsish
from jmsish.client.commit import roll_back_nowait
from jmsish.client.errors import error_for_outcome, is_target_unavailable
from jmsish.client.links import MandatoryTopic
from jmsish.client.operations import StepFuture
from jmsish.client.send_tracker import Completion
from jmsish.codec.states import ACCEPTED, RELEASED, AmqpError
from tests.support.protocol.peer import message
from tests.support.protocol.producer_peer import set_session_window
from tests.support.protocol.reconnecting_peer import ReconnectingPeer
from tests.support.transactions.calls import play

BUNDLED = {"product": "jmsish"}
RABBITMQ = {"product": "RabbitMQ", "version": "4.2.5"}
AUTO, TRANSACTED = jmsish.AcknowledgeMode.AUTO, jmsish.AcknowledgeMode.TRANSACTED


def create_producer(mode=AUTO, **options):
    """Return a broker that answers no send by itself, and a producer."""
    peer = ReconnectingPeer(**options)
    peer.core.engine.max_frame_out = 512
    peer.send_outcome = None
    return peer, peer.producer(peer.session(mode))


def answer(peer, delivery, outcome=ACCEPTED):
    delivery.link.session.disposition(delivery, outcome, True)
    peer.pump()


def run_callbacks(peer):
    while peer.core.calls:
        function, arguments = peer.core.calls.pop(0)
        function(*arguments)


def take_reported(peer, action):
    """Return the errors that the exception listener gets because of `action`."""
    errors = []
    peer.core.notifier.exception_listener = errors.append
    action()
    peer.pump()
    run_callbacks(peer)
    return errors


@pytest.mark.parametrize("properties", [None, BUNDLED], ids=["unsettled", "pre-settled"])
def test_commit_can_wait_for_the_callbacks_of_its_sends_and_no_others(properties):
    peer, producer = create_producer(TRANSACTED, properties=properties)
    sends, results = producer.session.sends, []
    assert peer.producer(producer.session).post(message(1), None)
    assert not sends.has_pending_completions
    assert producer.post(message(2), Completion(lambda *result: results.append(result), "m2", producer.session))
    is_unsettled = properties is None
    assert sends.has_pending_completions == sends.has_unconfirmed_sends == is_unsettled
    play(peer, sends.wait_for_completions(), *[lambda: answer(peer, peer.posted[1])] * is_unsettled)
    assert sends.has_callbacks()
    run_callbacks(peer)
    assert results == [("m2", None)]
    assert not sends.has_callbacks()


@pytest.mark.parametrize("mode", [AUTO, TRANSACTED])
def test_commit_waits_for_no_send_outside_its_transaction(mode):
    peer, producer = create_producer(mode)
    assert producer.post(message(1), Completion(lambda *_: None, "m1", producer.session))
    roll_back_nowait(producer.session)
    assert not producer.session.sends.has_pending_completions
    assert not producer.session.sends.has_unconfirmed_sends


def test_refused_send_in_a_transaction_is_reported_by_the_commit_alone():
    peer, producer = create_producer(TRANSACTED)
    assert producer.post(message(1), None)
    peer.pump()
    assert take_reported(peer, partial(answer, peer, peer.posted[0], RELEASED)) == []


def test_end_of_the_session_is_reported_by_a_blocked_send_alone():
    peer, producer = create_producer()
    assert producer.post(message(1), outcome := StepFuture())
    peer.pump()
    assert take_reported(peer, partial(peer.receiver().session.end, AmqpError("amqp:internal-error"))) == []
    assert isinstance(outcome.exception(), jmsish.ConnectionLostError)
    assert outcome.exception().outcome_unknown


def test_detach_is_reported_once_however_many_sends_were_unwritten():
    peer, producer = create_producer()
    set_session_window(peer, False)
    assert producer.post(message(1), None) and producer.post(message(2), None)
    assert len(take_reported(peer, peer.receiver().detach)) == 1


@pytest.mark.parametrize(
    ("destination", "is_accepted"), [(jmsish.Topic("news"), True), (MandatoryTopic("dead"), False)]
)
def test_unheard_publication_succeeds_on_rabbitmq_unless_it_must_be_stored(destination, is_accepted):
    peer = ReconnectingPeer(properties=RABBITMQ, declare=True)
    peer.send_outcome = RELEASED
    peer.run(peer.producer_for(peer.auto_session(), destination).send(message(1), outcome := StepFuture()))
    assert (error_for_outcome(outcome.result()) is None) == is_accepted


def test_anonymous_send_that_a_router_releases_has_an_unavailable_target():
    peer = ReconnectingPeer(properties={"product": "skupper-router"})
    peer.send_outcome = RELEASED
    peer.run(peer.producer_for(peer.auto_session(), None).send(message(1), outcome := StepFuture()))
    assert is_target_unavailable(outcome.exception())


# --- Closing


@pytest.mark.parametrize("is_written", [False, True])
@pytest.mark.parametrize("properties", [None, BUNDLED], ids=["unsettled", "pre-settled"])
def test_close_of_a_producer_does_not_wait_for_another(is_written, properties):
    peer, producer = create_producer(TRANSACTED, properties=properties)
    idle = peer.producer(producer.session)
    set_session_window(peer, is_written)
    assert producer.post(message(1), None)
    play(peer, idle.close())


def test_close_ends_when_a_message_with_an_early_outcome_has_been_written():
    peer, producer = create_producer()
    peer.allow_frames(1)
    assert producer.post(bytes(1000), StepFuture())
    peer.pump()
    (partial_delivery,) = peer.receiver().session.incoming.values()
    answer(peer, partial_delivery)
    play(peer, producer.session.close(), partial(set_session_window, peer, True))


def test_close_of_a_producer_raises_if_the_close_of_its_session_gives_up_on_the_sends():
    peer, producer = create_producer()
    assert producer.post(message(1), None)

    def close_session():
        with pytest.raises(jmsish.OperationTimeoutError):
            peer.run(producer.session.close())

    with pytest.raises(jmsish.ConnectionLostError, match="messages may be lost"):
        play(peer, producer.close(), close_session)


@pytest.mark.parametrize("frames", [0, 1], ids=["unwritten", "partly written"])
def test_each_waiting_send_counts_as_unconfirmed_once(frames):
    peer, producer = create_producer()
    other = peer.producer(producer.session)
    set_session_window(peer, False)
    assert producer.post(message(1), None) and other.post(bytes(1000), None)
    peer.receiver().flow(0)
    peer.allow_frames(frames)
    assert peer.core.unconfirmed_sends == 2


# --- A lost connection


def test_close_waits_for_a_resend_until_an_attempt_to_reconnect_has_failed():
    peer, producer = create_producer()
    set_session_window(peer, False)
    assert producer.post(message(1), outcome := StepFuture())
    peer.core.receive_eof()

    def fail_attempt():
        attempts = peer.core.reconnect()
        next(attempts)
        attempts.throw(jmsish.ConnectionLostError("connection refused"))
        attempts.close()

    play(peer, producer.session.close(), fail_attempt)
    assert isinstance(outcome.exception(), jmsish.ConnectionLostError)
