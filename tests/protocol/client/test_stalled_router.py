"""Behind Qpid Dispatch, a drain that Artemis answers in the middle of a message never ends. The client says so."""

import pytest

from jmsish.client.receive import receive
from jmsish.engine.transfers import OutgoingStream
from jmsish.errors import OperationTimeoutError
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import Peer

DISPATCH = {"product": "qpid-dispatch-router", "version": "1.19.0"}


def poll_unanswered(properties, arrivals):
    """Let a poll's drain be repeated once for each item, after that many bytes of one message. Return the frames."""
    peer = Peer(properties=properties)
    consumer = peer.consumer(peer.session(AcknowledgeMode.CLIENT))
    peer.answers_drains = False
    peer.take_log()
    poll = peer.begin(receive(consumer, None, wait=False))
    peer.pump()
    stream = OutgoingStream(peer.links[0], state=None, settled=False, context=None) if any(arrivals) else None
    for size in arrivals:
        if size:
            stream.put(bytes(size), last=False)
        peer.pump()
        poll.throw(OperationTimeoutError("the time for a repeat has come"))
    frames = peer.take_log()
    poll.close()
    return frames


def test_message_that_stops_behind_a_router_gets_one_warning_with_the_cure_and_no_frame(caplog):
    frames = poll_unanswered(DISPATCH, [100, 0, 0, 0])
    (warning,) = caplog.messages
    assert "queue://q" in warning
    assert "set maxFrameSize on the connector" in warning
    assert frames == ["drain"] * 5


@pytest.mark.parametrize(
    ("properties", "arrivals"),
    [(DISPATCH, [100, 100, 100, 100]), (DISPATCH, [0, 0, 0, 0]), (None, [100, 0, 0, 0])],
    ids=["slow message", "slow router", "no router"],
)
def test_other_slow_drains_get_no_warning(caplog, properties, arrivals):
    poll_unanswered(properties, arrivals)
    assert caplog.messages == []
