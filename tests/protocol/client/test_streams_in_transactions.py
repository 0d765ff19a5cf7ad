"""The end of a transaction whose last received message is still arriving."""

import pytest

import jmsish
from jmsish.client.commit import commit, rollback
from jmsish.client.receive import receive
from jmsish.engine.transfers import OutgoingStream
from tests.support.protocol.peer import Peer, message
from tests.support.transactions.calls import play


def receive_half(**options):
    """Receive a message with a 2,000-byte body of which half has arrived."""
    peer = Peer(stream_threshold=100, **options)
    session = peer.session()
    consumer = peer.consumer(session)
    stream = OutgoingStream(peer.links[0], state=None, settled=False, context=None)
    stream.put(b"\x00Su\xb0\x00\x00\x07\xd0" + bytes(1000), last=False)
    peer.run(receive(consumer, None))
    peer.take_log()
    return peer, session, stream


@pytest.mark.parametrize("call", [commit, rollback])
def test_rest_of_the_body_is_discarded_while_the_call_waits_for_it(call):
    peer, session, stream = receive_half()
    body = session.streamed_body

    def read_and_finish():
        with pytest.raises(jmsish.IllegalStateError, match="no longer available"):
            body.take(1)
        stream.put(bytes(1000), last=True)

    play(peer, call(session), read_and_finish)
    assert peer.take_log()[0] == "accepted in a transaction 0"


def test_commit_ends_the_body_even_if_it_need_not_wait():
    peer, session, _ = receive_half(properties={"product": "jmsish"})
    body = session.streamed_body
    play(peer, commit(session))
    with pytest.raises(jmsish.IllegalStateError, match="no longer available"):
        body.take(1)


def test_late_body_of_an_earlier_transaction_fails_no_commit_and_delays_no_empty_rollback():
    peer, session, _ = receive_half()
    with pytest.raises(jmsish.TransactionRolledBackError):
        peer.run(commit(session))
    play(peer, rollback(session))
    peer.run(peer.producer(session).send(message(1), None))
    peer.run(commit(session))
