"""Closing a connection with many sessions on Artemis, which delays its responses to their ends."""

import pytest

import jmsish
from tests.interop.support import TIMEOUT, drain_queue, fill, on_brokers


@pytest.mark.extended
@on_brokers("artemis")
def test_close_of_many_sessions_keeps_sends_and_acknowledgements(server, queue):
    """At a second for each session, the close would time out."""
    bodies = [str(number) for number in range(100)]
    target = server.create_queue()
    outcomes = []
    fill(server.url, queue, bodies)
    with jmsish.connect(server.url, prefetch=0, close_timeout=30) as connection:
        for _ in bodies:
            session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.DUPS_OK)
            body = session.create_consumer(queue).receive(TIMEOUT).body
            session.create_producer(target).send(body, on_completion=lambda message, error: outcomes.append(error))
    assert outcomes == [None] * len(bodies)
    assert drain_queue(server.url, queue) == []
    assert sorted(drain_queue(server.url, target, len(bodies))) == sorted(bodies)
