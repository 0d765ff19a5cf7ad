"""What a closing session or consumer leaves in an Artemis queue stays ahead of a new message, and at what cost."""

import pytest

from jmsish import AcknowledgeMode, OperationTimeoutError
from jmsish.client.commit import commit, rollback
from tests.protocol.client.test_artemis_order import AUTO, CLIENT, receive, start

TRANSACTED = AcknowledgeMode.TRANSACTED


def receive_in_next_session(peer, count):
    """Let a new message arrive together with the next session's first credit."""
    peer.script(credit=[1])
    return receive(peer, peer.consumer(peer.session(AUTO)), count)


def test_unacknowledged_message_is_first_for_the_next_session():
    peer, session, _ = start(CLIENT, sent=1)
    peer.run(session.close())
    assert peer.take_writes() == "drain | failed 0, drain | detach, end"
    assert receive_in_next_session(peer, 2) == "1* 2"


def test_unacknowledged_message_of_a_closed_consumer_is_first_for_the_next_session():
    peer, session, consumer = start(CLIENT, sent=1)
    peer.run(consumer.close())
    peer.run(session.close())
    assert receive_in_next_session(peer, 2) == "1* 2"


def test_message_that_a_close_before_the_commit_has_released_is_first_for_the_next_session():
    peer, session, consumer = start()
    peer.run(consumer.close())
    assert receive_in_next_session(peer, 2) == "2 3"
    peer.run(commit(session))


@pytest.mark.parametrize("closes_consumers", [False, True])
def test_message_that_a_commit_has_released_is_first_for_the_next_session(closes_consumers):
    peer, session, first = start()
    second = peer.consumer(session)
    peer.run(commit(session))
    for consumer in (first, second) if closes_consumers else ():
        peer.run(consumer.close())
    peer.run(session.close())
    assert receive_in_next_session(peer, 2) == "2 3"


def test_close_whose_last_fetch_goes_unanswered_times_out_and_ends_the_session():
    peer, session, _ = start(CLIENT, sent=1)
    peer.requeues = lambda entry: False
    closing = peer.begin(session.close())
    peer.pump()
    peer.answers_drains = False
    with pytest.raises(OperationTimeoutError):
        peer.run(closing)
    assert peer.take_log()[-1] == "end"


# The frames are those of release 1.0.2.
@pytest.mark.parametrize(
    ("mode", "sent", "call", "frames"),
    [
        (TRANSACTED, 1, "commit", "commit, declare"),
        (TRANSACTED, 3, "commit", "commit, declare"),
        (TRANSACTED, 1, "rollback", "drain | rollback, declare | credit 10"),
        (TRANSACTED, 3, "rollback", "drain | rollback, declare | released 1-2, credit 10"),
        (TRANSACTED, 1, "session", "drain | rollback | end"),
        (TRANSACTED, 3, "session", "drain | rollback | detach, end"),
        (TRANSACTED, 1, "commit, consumer, session", "commit, declare | drain | detach | rollback | end"),
        (
            TRANSACTED,
            3,
            "commit, consumer, session",
            "commit, declare | drain | detach | attach | detach | rollback | end",
        ),
        (TRANSACTED, 1, "consumer, commit, session", "drain | commit, declare | detach | rollback | end"),
        (CLIENT, 3, "session", "drain | failed 0, detach, end"),
        (AUTO, 1, "session", "drain | end"),
        (AUTO, 3, "session", "drain | detach, end"),
        (AUTO, 1, "consumer, session", "drain | detach | end"),
        (AUTO, 3, "consumer, session", "drain | detach | attach | detach | end"),
    ],
)
def test_ordinary_calls_pay_nothing_for_the_order(mode, sent, call, frames):
    peer, session, consumer = start(mode, sent=sent)
    calls = {"commit": commit(session), "rollback": rollback(session)}
    calls |= {"consumer": consumer.close(), "session": session.close()}
    for name in call.split(", "):
        peer.run(calls[name])
    assert peer.take_writes() == frames
