"""When a drain is complete: only once nothing is in flight, and without a needless request."""

import pytest

from jmsish import AcknowledgeMode, JMSError, OperationTimeoutError
from jmsish.client.receive import receive
from jmsish.codec.states import AmqpError
from jmsish.engine.transfers import OutgoingStream
from tests.support.protocol.peer import Peer, message

TIMEOUT = OperationTimeoutError("the time for a repeat has come")
FIRST_HALF = b"\x00Su\xb0\x00\x00\x07\xd0" + bytes(1000)


def start(prefetch=1, **options):
    """Return a peer that answers no drain by itself, and a consumer that has received m1."""
    peer = Peer(**options)
    consumer = peer.consumer(peer.session(AcknowledgeMode.CLIENT), prefetch)
    peer.enqueue(1)
    peer.receive(consumer, 1)
    peer.answers_drains = False
    peer.take_log()
    return peer, consumer


def send_half(peer):
    stream = OutgoingStream(peer.links[0], state=None, settled=False, context=None)
    stream.put(FIRST_HALF, last=False)
    peer.pump()
    return stream


@pytest.mark.parametrize(
    ("stream_threshold", "begins_first", "drains"),
    [(None, True, "drain"), (100, True, ""), (100, False, "drain")],
    ids=["buffered", "streamed", "streamed during the drain"],
)
def test_half_received_message_goes_back_with_the_others(stream_threshold, begins_first, drains):
    peer, consumer = start(stream_threshold=stream_threshold)
    stream = send_half(peer) if begins_first else None
    recovering = consumer.session.recover()
    wakeup, _ = next(recovering)
    stream = stream or send_half(peer)
    assert peer.take_writes() == drains
    assert not wakeup.done()
    stream.put(bytes(1000), last=True)
    peer.answers_drains = True
    peer.pump()
    peer.run(recovering)
    assert peer.take_writes() == "failed 0, released 1, credit 1"


def respond_in_the_middle(peer, consumer):
    """Begin a drain, to which the broker responds within a message. The broker is silent after that message."""
    draining = peer.begin(consumer.credit.drain_once())
    stream = send_half(peer)
    peer.links[0].drained()
    peer.pump()
    stream.put(bytes(1000), last=True)
    peer.pump()
    return draining


@pytest.mark.parametrize(("profile", "counted_again"), [("artemis", 1), ("unknown", 0)])
def test_repeat_leaves_one_credit_after_a_response_in_the_middle_of_a_message(profile, counted_again):
    peer, consumer = start(profile=profile)
    draining = respond_in_the_middle(peer, consumer)
    peer.links[0].credit -= counted_again
    for _ in range(2):
        draining.throw(TIMEOUT)
        peer.pump()
        assert peer.links[0].credit == consumer.link.credit == 1


def test_later_drain_does_not_correct_a_count_that_the_broker_has_confirmed():
    peer, consumer = start(profile="artemis")
    draining = respond_in_the_middle(peer, consumer)
    peer.links[0].drained()
    peer.pump()
    draining.close()
    peer.receive(consumer, 1)
    peer.begin(consumer.credit.drain_once()).throw(TIMEOUT)
    peer.pump()
    assert peer.links[0].credit == consumer.link.credit == 1


def test_discarded_body_gets_more_credit_only_if_it_stalls_after_the_response():
    peer, consumer = start(prefetch=2, stream_threshold=100)
    stream = send_half(peer)
    recovering = peer.begin(consumer.session.recover())
    recovering.throw(TIMEOUT)
    assert peer.take_writes() == "drain"
    peer.links[0].drained()
    stream.put(bytes(500), last=False)
    peer.pump()
    peer.core.start()
    recovering.throw(TIMEOUT)
    assert peer.take_writes() == ""
    recovering.throw(TIMEOUT)
    recovering.throw(TIMEOUT)
    assert peer.take_writes() == "credit 1"
    peer.links[0].session.write_link_flow(peer.links[0])
    assert peer.take_writes() == ""
    stream.put(bytes(500), last=True)
    peer.answers_drains = True
    assert peer.take_writes() == "drain"
    peer.run(recovering)
    assert peer.take_writes() == "failed 0, released 1, credit 2"


def test_discarded_body_that_has_used_the_last_credit_gets_no_more():
    peer, consumer = start(stream_threshold=100)
    send_half(peer)
    recovering = peer.begin(consumer.session.recover())
    recovering.throw(TIMEOUT)
    assert peer.take_writes() == ""


@pytest.mark.parametrize(("is_answered", "expected"), [(True, "credit 1"), (False, "")])
def test_reader_of_a_body_gets_the_credit_that_a_response_in_its_middle_has_taken(is_answered, expected):
    peer, consumer = start(prefetch=0, stream_threshold=100)
    polling = peer.begin(receive(consumer, None, wait=False))
    peer.take_log()
    send_half(peer)
    if is_answered:
        peer.links[0].session.write_link_flow(peer.links[0])
    peer.pump()
    peer.run(polling)
    assert peer.take_writes() == expected


def test_half_received_message_gets_no_credit_outside_a_drain():
    peer, consumer = start(stream_threshold=100)
    stream = send_half(peer)
    consumer.receive_now()
    peer.take_log()
    stream.put(bytes(1000), last=True)
    OutgoingStream(peer.links[0], state=None, settled=False, context=None).put(FIRST_HALF[:50], last=False)
    assert peer.take_writes() == ""


def test_classic_keeps_its_credit_while_a_message_is_half_received():
    peer, consumer = start(prefetch=10, profile="activemq")
    polling = peer.begin(receive(consumer, None, wait=False))
    send_half(peer)
    for _ in range(2):
        polling.throw(TIMEOUT)
        assert "credit 0" not in peer.take_log()


def test_rabbitmq_3_must_confirm_that_the_credit_is_withdrawn():
    peer, consumer = start(prefetch=10, profile="rabbitmq-3")
    recovering = consumer.session.recover()
    wakeup, _ = next(recovering)
    peer.links[0].send(message(2))
    peer.core.receive(peer.engine.take_output())
    assert not wakeup.done()
    peer.run(recovering)
    assert peer.take_writes() == "credit 0 | released 0-1, credit 10"


def test_drain_that_ends_just_after_the_timeout_has_succeeded():
    peer, consumer = start(request_timeout=0.1)
    recovering = peer.begin(consumer.session.recover())
    peer.pump()
    peer.links[0].drained()
    peer.pump()
    with pytest.raises(StopIteration):
        recovering.throw(TIMEOUT)


def test_drain_that_fails_just_after_a_wait_has_ended_is_no_success():
    peer, consumer = start()
    recovering = peer.begin(consumer.session.recover())
    peer.links[0].detach(closed=True, error=AmqpError("amqp:resource-deleted"))
    peer.pump()
    with pytest.raises(JMSError):
        recovering.throw(TIMEOUT)


@pytest.mark.parametrize(
    ("profile", "expected"),
    [
        ("unknown", "drain | credit 1"),
        ("activemq", "drain | credit 1, drain | credit 1"),
        ("artemis", "drain | credit 1, attach | detach | drain | credit 1"),
    ],
)
def test_empty_poll_is_repeated_only_if_the_broker_may_have_answered_early(profile, expected):
    peer, consumer = start(profile=profile)
    peer.answers_drains = True
    assert peer.run(receive(consumer, None, wait=False)) is None
    peer.answers_drains = False
    peer.messages.append(message(2))
    peer.receive(consumer, 1)
    peer.take_log()
    peer.answers_drains = True
    assert peer.run(receive(consumer, None, wait=False)) is None
    assert peer.take_writes() == expected
