"""Which session is blamed when the broker closes the connection, as ActiveMQ Classic does for a large message."""

import pytest

from jmsish.codec.conditions import CONNECTION_FORCED, DECODE_ERROR
from jmsish.codec.states import AmqpError
from tests.support.protocol.peer import Peer


@pytest.mark.parametrize(
    ("sizes", "condition", "blamed"),
    [
        ((70_000, 90_000), DECODE_ERROR, [False, True]),
        ((90_000, 90_000), DECODE_ERROR, [True, True]),
        ((100, 60_000), DECODE_ERROR, [False, False]),
        ((70_000, 90_000), CONNECTION_FORCED, [False, False]),
    ],
)
def test_only_the_largest_send_is_blamed_and_only_if_it_is_large(sizes, condition, blamed):
    peer = Peer()
    sessions = [peer.session() for _ in sizes]
    for session, size in zip(sessions, sizes, strict=True):
        assert peer.producer(session).post(bytes(size), None)
    peer.pump()
    peer.engine.close(AmqpError(condition, "Could not process AMQP commands"))
    peer.pump()
    assert peer.core.failure is not None
    assert [session.sends.has_oversized_send for session in sessions] == blamed
