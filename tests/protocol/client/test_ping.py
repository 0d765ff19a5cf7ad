"""A ping proves that the broker has answered after the call began."""

from tests.support.protocol.peer import Peer


def test_ping_is_not_answered_by_a_round_trip_that_began_before_it():
    peer = Peer()
    first, second = (peer.begin(peer.core.administration.ping()) for _ in range(2))
    peer.run(first)
    peer.frames.clear()
    peer.run(second)
    assert len(peer.frames) > 0
