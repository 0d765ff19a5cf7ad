"""Qpid Dispatch can count the next credit twice if a drain has fetched messages."""

import pytest

from jmsish.client.receive import receive
from jmsish.engine.transfers import OutgoingStream
from jmsish.errors import ConnectionLostError, JMSError, OperationTimeoutError
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import Peer, message

DISPATCH = {"product": "qpid-dispatch-router", "version": "1.19.0"}


def begin_poll(properties=DISPATCH, prefetch=1, **options):
    peer = Peer(properties=properties, **options)
    consumer = peer.consumer(peer.session(AcknowledgeMode.CLIENT), prefetch=prefetch)
    peer.take_log()
    peer.answers_drains = False
    return peer, consumer, peer.begin(receive(consumer, None, wait=False))


def hold_attaches(peer):
    held = []
    peer.answer_attach = held.append
    return held


def test_used_up_drain_ends_with_an_empty_flow_and_a_round_trip():
    peer, consumer, poll = begin_poll()
    held = hold_attaches(peer)
    peer.enqueue(1)
    assert peer.take_log() == ["drain", "credit 0", "attach"]
    assert consumer.drain.is_pending
    held.pop().attach()
    assert peer.run(poll).payload == message(1)
    assert peer.take_log() == ["detach", "credit 1"]


def test_slow_round_trip_does_not_repeat_the_drain():
    peer, _, poll = begin_poll()
    hold_attaches(peer)
    peer.enqueue(1)
    peer.take_log()
    poll.throw(OperationTimeoutError("the time for a repeat has come"))
    assert peer.take_log() == []


def test_refused_round_trip_ends_the_drain_too():
    peer, _, poll = begin_poll()
    peer.answer_attach = lambda link: link.refuse(None)
    peer.enqueue(1)
    assert peer.run(poll).payload == message(1)


@pytest.mark.parametrize("lost", ["link", "connection"])
def test_loss_during_the_round_trip_ends_the_drain(lost):
    peer, consumer, poll = begin_poll()
    hold_attaches(peer)
    peer.enqueue(1)
    if lost == "link":
        peer.links[0].detach(closed=True)
    else:
        peer.core.fail(ConnectionLostError("the router was killed"))
    peer.pump()
    assert not consumer.drain.is_pending
    with pytest.raises(JMSError):
        peer.run(poll)


def test_answered_drain_that_has_fetched_a_message_ends_in_the_same_way():
    peer, _, poll = begin_poll(prefetch=2)
    peer.answers_drains = True
    peer.enqueue(1)
    assert peer.run(poll).payload == message(1)
    assert peer.take_log()[:4] == ["drain", "credit 0", "attach", "detach"]


def test_empty_drain_costs_no_further_frame():
    peer, consumer, poll = begin_poll(prefetch=2)
    peer.answers_drains = True
    peer.messages.append(message(1))
    peer.run(poll)
    peer.take_log()
    assert peer.run(receive(consumer, None, wait=False)) is None
    assert peer.take_log() == ["drain", "credit 2"]


def test_empty_drain_after_a_used_up_one_proves_nothing():
    """Over a link route, Artemis's late response to the first drain can end the second."""
    peer, consumer, poll = begin_poll()
    peer.enqueue(1)
    peer.run(poll)
    peer.answers_drains = True
    poll = peer.begin(receive(consumer, None, wait=False))
    peer.pump()
    peer.messages.append(message(2))
    assert peer.run(poll).payload == message(2)


def test_no_empty_flow_interrupts_a_streamed_delivery():
    peer, _, poll = begin_poll(stream_threshold=100)
    peer.pump()
    stream = OutgoingStream(peer.links[0], state=None, settled=False, context=None)
    stream.put(b"\x00Su\xb0\x00\x01\x00\x00" + bytes(1000), last=False)
    assert not peer.run(poll).complete
    assert peer.take_log() == ["drain", "credit 1"]


@pytest.mark.parametrize("properties", [None, {"product": "skupper-router"}, {"product": "jmsish", "router-id": "a"}])
def test_other_peers_get_no_further_frame(properties):
    peer, _, poll = begin_poll(properties)
    peer.enqueue(1)
    assert peer.run(poll).payload == message(1)
    assert peer.take_log() == ["drain", "credit 1"]
