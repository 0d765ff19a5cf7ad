"""Behind Qpid Dispatch, a drain that Artemis answers in the middle of a message never ends. The client says so."""

import pytest

from jmsish.client.receive import receive
from jmsish.engine.transfers import OutgoingStream
from jmsish.errors import OperationTimeoutError
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import Peer
from tests.support.transactions.calls import play

DISPATCH = {"product": "qpid-dispatch-router", "version": "1.19.0"}


def poll_unanswered(properties, arrivals):
    """Let a poll wait once for each item, after that many bytes of one message have arrived. Return the frames."""
    peer = Peer(properties=properties)
    consumer = peer.consumer(peer.session(AcknowledgeMode.CLIENT))
    peer.answers_drains = False
    peer.take_log()
    poll = receive(consumer, None, wait=False)
    stream = OutgoingStream(peer.links[0], state=None, settled=False, context=None) if any(arrivals) else None
    for number, size in enumerate(arrivals):
        if size:
            stream.put(bytes(size), last=False)
        peer.pump()
        poll.throw(OperationTimeoutError("the time for a repeat has come")) if number else next(poll)
    frames = peer.take_log()
    poll.close()
    return frames


def test_message_that_stops_behind_a_router_gets_one_warning_with_the_cure_and_no_frame(caplog):
    frames = poll_unanswered(DISPATCH, [100, 0, 0, 0])
    (warning,) = caplog.messages
    assert "queue://q" in warning
    assert "set maxFrameSize on the connector" in warning
    assert frames == ["drain"] * 4


@pytest.mark.parametrize(
    ("properties", "arrivals"),
    [(DISPATCH, [100, 100, 100, 100]), (DISPATCH, [100, 0]), (DISPATCH, [0, 0, 0, 0]), (None, [100, 0, 0, 0])],
    ids=["slow message", "brief stop", "slow router", "no router"],
)
def test_other_slow_drains_get_no_warning(caplog, properties, arrivals):
    poll_unanswered(properties, arrivals)
    assert caplog.messages == []


def test_slow_close_during_a_streamed_body_gets_no_warning(caplog):
    peer = Peer(properties=DISPATCH, stream_threshold=100)
    consumer = peer.consumer(peer.session(AcknowledgeMode.CLIENT))
    stream = OutgoingStream(peer.links[0], state=None, settled=False, context=None)
    stream.put(b"\x00Su\xb0\x00\x01\x00\x00" + bytes(1000), last=False)
    peer.pump()
    play(peer, consumer.close(), *[OperationTimeoutError] * 3, stream.abort)
    assert caplog.messages == []
