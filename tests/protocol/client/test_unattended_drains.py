"""A requeue whose caller has left, beside a broker that answers its drain late or never."""

import pytest

from jmsish import AcknowledgeMode, Queue, Topic
from jmsish.client.browser import ClientBrowser
from jmsish.client.commit import commit, roll_back_nowait, rollback
from jmsish.client.failover import FailoverPolicy
from jmsish.client.held import HeldDeliveries
from jmsish.client.receive import receive
from jmsish.codec.states import ACCEPTED, AmqpError
from jmsish.errors import JMSError, OperationTimeoutError, TransactionRolledBackError
from jmsish.options import parse_url
from tests.support.protocol.peer import SESSION_CALLS, Peer, message

AUTO, CLIENT, TRANSACTED = AcknowledgeMode.AUTO, AcknowledgeMode.CLIENT, AcknowledgeMode.TRANSACTED
ARTEMIS = {"profile": "artemis"}
DISPATCH = {"product": "qpid-dispatch-router", "version": "1.19.0"}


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
    peer.interrupt(rollback(consumer.session))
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
    assert consumer.credit.find_pause() is None


def test_close_that_ends_in_its_drain_writes_the_rollback(peer):
    consumer = peer.consumer(peer.session())
    peer.enqueue(1)
    peer.receive(consumer, 1)
    peer.answers_drains = False
    peer.interrupt(consumer.session.close())
    assert peer.take_log()[-2:] == ["rollback", "end"]


def test_drain_that_a_rollback_joins_grants_no_credit_before_its_response():
    peer = Peer(cancel_on_commit="always")
    consumer = peer.consumer(peer.session())
    peer.enqueue(2)
    peer.receive(consumer, 1)
    peer.take_log()
    peer.answer = None
    peer.interrupt(commit(consumer.session))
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
    peer.interrupt(rollback(session))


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


def start(mode, source=None, prefetch=10, **options):
    """Return a peer, and a consumer that has received m1, while m2 is unread and m3 in flight."""
    peer = Peer(**options)
    consumer = peer.consumer(peer.session(mode), prefetch, source)
    peer.enqueue(2)
    peer.receive(consumer, 1)
    peer.take_log()
    peer.messages.append(message(3))
    return peer, consumer


@pytest.mark.parametrize(
    ("mode", "options", "expected"),
    [
        (CLIENT, {}, "drain, failed 0, released 1 | released 2, credit 10"),
        (TRANSACTED, {}, "drain, rollback, declare | released 1-2, credit 10"),
        (TRANSACTED, {"source": Topic("t")}, "drain, rollback, declare | released 1-2, credit 10"),
        # A round trip shows that Artemis has read a drain which m3 has used up.
        (TRANSACTED, ARTEMIS | {"prefetch": 2}, "drain, rollback, declare | attach | detach, released 1-2, credit 2"),
    ],
)
def test_interrupted_requeue_returns_late_arrivals_before_it_grants_credit(mode, options, expected):
    peer, consumer = start(mode, **options)
    peer.answers_drains = "prefetch" not in options
    peer.interrupt(SESSION_CALLS["recover" if mode is CLIENT else "rollback"](consumer.session))
    assert peer.take_writes() == expected


@pytest.mark.parametrize(
    ("mode", "source", "at_once", "after_the_drain"),
    [
        (AUTO, None, "drain, released 1", "released 2, detach"),
        # The link would keep a subscription in use, so it stays only for the received message.
        (AUTO, Topic("t"), "drain, released 1, detach", ""),
        (CLIENT, Topic("t"), "drain, released 1", "released 2"),
        (TRANSACTED, Topic("t"), "drain", "released 1-2"),
    ],
)
def test_interrupted_close_keeps_the_link_only_while_it_is_needed(mode, source, at_once, after_the_drain):
    peer, consumer = start(mode, source)
    peer.answers_drains = False
    peer.interrupt(consumer.close())
    assert peer.take_writes() == at_once
    peer.answers_drains = True
    assert peer.take_writes() == after_the_drain


@pytest.mark.parametrize(
    ("profile", "after", "expected"),
    [
        ("unknown", 0, "drain, released 1, attach | released 2, detach, credit 10"),
        ("unknown", 1, "drain | released 1-2, detach, attach | credit 10"),
        # Artemis requeues at the detach, but only after its response. The second attach is a round trip.
        ("artemis", 0, "drain, detach, attach | attach | detach, credit 10"),
        ("artemis", 1, "drain | detach, attach | attach | detach, credit 10"),
    ],
)
def test_successor_of_an_interrupted_close_gets_credit_once_the_messages_are_back(profile, after, expected):
    peer, consumer = start(AUTO, profile=profile)
    peer.interrupt(consumer.close(), after)
    peer.consumer(consumer.session)
    assert peer.take_writes() == expected


def test_successor_on_artemis_waits_for_a_detach_that_follows_the_unattended_drain():
    peer, consumer = start(CLIENT, profile="artemis")
    peer.interrupt(consumer.close())
    consumer.session.deliveries.acknowledge(None)
    peer.consumer(consumer.session)
    assert peer.take_writes() == "drain, released 1, accepted 0, attach | detach | attach | detach, credit 10"


@pytest.mark.parametrize("wait", [True, False])
def test_receive_that_waits_for_an_unattended_drain_goes_on_after_it(wait):
    peer, closed = start(AUTO)
    peer.answers_drains = False
    peer.interrupt(closed.close())
    receiving = receive(peer.consumer(closed.session, prefetch=0), None, wait)
    wakeup, _ = next(receiving)
    peer.answers_drains = True
    peer.pump()
    assert wakeup.done()
    peer.messages.append(message(2))
    assert peer.run(receiving).payload == message(2)


def test_requeue_of_a_worker_ends_with_its_call_because_the_worker_reads_the_buffer_itself():
    peer, consumer = start(TRANSACTED)
    HeldDeliveries(consumer, on_loss=lambda: None)
    peer.interrupt(rollback(consumer.session))
    assert peer.take_writes() == "drain, rollback, declare, released 1, credit 10"


def test_interrupted_close_of_a_browser_does_not_pause_the_queue():
    peer, consumer = start(AUTO, profile="artemis")
    browser = ClientBrowser(consumer.session, Queue("q"), prefetch=1)
    peer.run(consumer.session.add_consumer(browser))
    peer.interrupt(browser.close())
    assert consumer.receive_now().payload == message(2)


def test_later_commit_drains_its_other_queues_and_waits_for_the_unattended_one():
    peer, first = start(TRANSACTED, cancel_on_commit="always")
    peer.consumer(first.session, prefetch=5, source=Queue("r"))
    peer.answers_drains = False
    peer.interrupt(rollback(first.session))
    peer.take_log()
    committing = peer.begin(commit(first.session))
    assert peer.take_writes() == "drain"
    peer.links[1].drained()
    with pytest.raises(OperationTimeoutError):
        peer.run(committing)
    assert peer.take_writes() == "credit 5"
    peer.links[0].drained()
    assert peer.take_writes() == "released 1-2, credit 10"


def test_rollback_that_joins_after_the_release_still_delays_the_credit():
    peer, consumer = start(TRANSACTED, properties=DISPATCH, cancel_on_commit="always")
    peer.messages.clear()
    round_trips = []
    peer.answer_attach = round_trips.append
    peer.interrupt(commit(consumer.session))
    assert peer.take_writes() == "drain | released 1, attach"
    peer.answer = None
    roll_back_nowait(consumer.session)
    round_trips.pop().attach()
    assert "credit 10" not in peer.take_log()
    answer_discharge(peer)
    assert peer.take_writes() == "credit 10"


def test_drain_is_not_given_up_while_the_broker_writes_without_reading():
    peer, consumer = start(TRANSACTED, request_timeout=10)
    peer.answers_drains = peer.answers_declares = False
    peer.interrupt(rollback(consumer.session))
    peer.pump()
    peer.core.tick(20)
    assert set(peer.take_log()) == {"drain", "rollback", "declare"}


def test_message_from_after_a_lost_transaction_goes_back_at_once_with_the_unread_ones():
    peer, consumer = start(TRANSACTED)
    peer.coordinators[0].detach(closed=True, error=AmqpError("amqp:transaction:timeout"))
    peer.pump()
    peer.receive(consumer, 1)
    peer.take_log()
    roll_back_nowait(consumer.session)
    assert peer.take_writes() == "drain, failed 1, released 2 | credit 10"


def test_close_does_not_wait_for_the_response_to_an_earlier_commit():
    peer, consumer = start(TRANSACTED)
    peer.answer = None
    peer.interrupt(commit(consumer.session))
    peer.run(consumer.close())
    assert "released 1-2" in peer.take_log()


def test_search_for_stranded_messages_that_times_out_pauses_only_its_own_queue():
    peer, first = start(TRANSACTED, profile="artemis", stream_threshold=100)
    second = peer.consumer(first.session, prefetch=1, source=Queue("r"))
    peer.links[1].send(message(4))
    peer.receive(second, 1)
    peer.links[1].send(message(5))
    peer.take_log()
    rolling_back = peer.begin(rollback(first.session))
    peer.pump()
    peer.answers_drains = False
    peer.run(rolling_back)
    assert [line for line in peer.take_log() if line.startswith("credit")] == ["credit 1"]
    peer.answers_drains = True
    assert peer.take_log()[-1] == "credit 10"


def test_reconnect_ends_the_drain():
    peer, consumer = start(CLIENT, profile="artemis")
    peer.core.failover = FailoverPolicy(parse_url("failover:(amqp://a)"))
    peer.interrupt(consumer.session.recover())
    peer.core.receive_eof()
    assert consumer.credit.find_pause() is None
