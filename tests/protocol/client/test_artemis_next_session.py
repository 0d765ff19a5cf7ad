"""What a closing session or consumer leaves in an Artemis queue stays ahead of a new message, and at what cost."""

import pytest

from jmsish import AcknowledgeMode, OperationTimeoutError
from jmsish.client.commit import commit, rollback
from jmsish.client.session import ClientSession
from jmsish.types import UInt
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


def test_several_unacknowledged_messages_are_first_for_the_next_session():
    peer, session, consumer = start(CLIENT, sent=2)
    assert receive(peer, consumer, 1) == "2"
    peer.run(session.close())
    assert receive_in_next_session(peer, 3) == "1* 2* 3"


@pytest.mark.parametrize("end", [ClientSession.close, ClientSession.recover])
def test_closed_consumer_fetches_nothing_once_a_competitor_has_the_first_returned_message(end):
    peer, session, consumer = start(CLIENT, sent=2)
    assert receive(peer, consumer, 1) == "2"
    link = consumer.link
    peer.run(consumer.close())
    delivery_count = link.delivery_count
    peer.requeues = lambda entry: entry.number != 1
    peer.run(end(session))
    assert link.delivery_count == delivery_count


@pytest.mark.parametrize("closes_consumer", [False, True])
def test_message_that_a_consumer_without_prefetch_has_recovered_is_first_for_the_next_session(closes_consumer):
    peer, session, consumer = start(CLIENT, prefetch=0, sent=1)
    peer.run(session.recover())
    if closes_consumer:
        peer.run(consumer.close())
    peer.run(session.close())
    assert receive_in_next_session(peer, 2) == "1* 2"


@pytest.mark.parametrize("closes_consumer", [False, True])
def test_early_answer_to_the_last_fetch_does_not_leave_the_detach_without_a_message(closes_consumer):
    peer, session, consumer = start(CLIENT, prefetch=0, sent=1)
    peer.run(session.recover())
    peer.strands_early = False
    peer.script(early=[1])
    if closes_consumer:
        peer.run(consumer.close())
    peer.run(session.close())
    assert receive_in_next_session(peer, 2) == "1* 2"


def test_second_answer_to_the_first_drain_does_not_leave_the_detach_without_a_message():
    peer, session, _ = start(CLIENT, sent=1)
    peer.strands_early = False
    peer.script(early=[1])
    peer.run(session.close())
    assert receive_in_next_session(peer, 2) == "1* 2"


@pytest.mark.parametrize("end", [ClientSession.close, ClientSession.recover])
def test_unacknowledged_message_of_a_closed_consumer_is_first_for_the_next_session(end):
    peer, session, consumer = start(CLIENT, sent=1)
    peer.run(consumer.close())
    peer.run(end(session))
    assert consumer.link is None
    assert receive_in_next_session(peer, 2) == "1* 2"


@pytest.mark.parametrize("cancel_on_commit", ["auto", "never"])
def test_recover_after_a_close_gives_the_successor_all_messages_in_order(cancel_on_commit):
    peer, session, consumer = start(CLIENT, sent=2, cancel_on_commit=cancel_on_commit)
    assert receive(peer, consumer, 1) == "2"
    peer.run(consumer.close())
    successor = peer.consumer(session)
    peer.run(session.recover())
    assert receive(peer, successor, 2) == "1* 2*"


def test_message_that_a_close_before_the_commit_has_released_is_first_for_the_next_session():
    peer, session, consumer = start()
    peer.run(consumer.close())
    assert receive_in_next_session(peer, 2) == "2 3"
    peer.run(commit(session))


def close_with_unread(mode, *unread):
    """Close a consumer whose message 1 is unfinished. Each further message has the given fields."""
    peer, session, consumer = start(mode, sent=1)
    for fields in unread:
        peer.send(**fields)
    peer.run(consumer.close())
    return peer, session


def list_queue(peer):
    peer.pump()
    return [entry.number for entry in peer.queue]


@pytest.mark.parametrize(
    ("mode", "end", "expected"),
    [
        (TRANSACTED, commit, "2 3"),
        (TRANSACTED, rollback, "1* 2"),
        (TRANSACTED, ClientSession.close, "1* 2"),
        (CLIENT, None, "2 3"),
        (CLIENT, ClientSession.recover, "1* 2"),
        (CLIENT, ClientSession.close, "1* 2"),
    ],
)
def test_unread_message_of_a_group_waits_for_the_detach_and_needs_no_spare(mode, end, expected):
    peer, session = close_with_unread(mode, {"group": "a"})
    assert peer.take_writes() == "drain"
    peer.run(end(session)) if end else session.deliveries.acknowledge(None)
    assert "detach" in peer.take_log()
    assert receive_in_next_session(peer, 2) == expected


def test_close_before_the_commit_releases_what_another_consumer_could_get():
    last = {"group": "b", "sequence": UInt(0xFFFFFFFF)}
    peer, _ = close_with_unread(TRANSACTED, {"group": "a"}, {}, {"group": "b"}, last)
    assert list_queue(peer) == [3, 4, 5]


@pytest.mark.parametrize("commits_first", [False, True])
def test_next_consumer_of_the_session_gets_kept_and_released_messages_in_order(commits_first):
    peer, session = close_with_unread(TRANSACTED, {"group": "a"}, {}, {"group": "a"})
    if commits_first:
        peer.run(commit(session))
    successor = peer.consumer(session)
    peer.send()
    assert receive(peer, successor, 4) == "2 3 4 5"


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
