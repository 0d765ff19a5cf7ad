"""The error for a commit in doubt has what the application needs to look for the transaction's effects."""

import pytest

from jmsish import TransactionInDoubtError
from jmsish.client.commit import commit
from jmsish.client.streamed_send import StreamedSend
from jmsish.codec.message import AMQP_VALUE, encode_message
from jmsish.codec.states import AmqpError
from jmsish.types import ULong
from tests.support.protocol.peer import Peer
from tests.support.transactions.calls import play

UNREADABLE = b"\x00\x53\x73\xff"


def with_id(message_id):
    return encode_message(properties=[message_id], body=(AMQP_VALUE, "order"))


@pytest.mark.parametrize(
    ("action", "payload", "sent_id", "received_id"),
    [
        ("send", with_id("order-2"), "order-2", None),
        ("stream", with_id("ID:2"), "ID:2", None),
        ("receive", with_id(ULong(2)), None, "ID:AMQP_ULONG:2"),
        ("receive", UNREADABLE, None, None),
    ],
    ids=["sent", "streamed", "received", "unreadable"],
)
def test_error_names_the_cause_and_the_last_messages_of_this_transaction(action, payload, sent_id, received_id):
    peer = Peer()
    session = peer.session()
    consumer, producer = peer.consumer(session), peer.producer(session)
    consumer.include_unreadable = True
    peer.messages += [with_id("earlier"), payload]
    peer.receive(consumer, 1)
    peer.run(producer.send(with_id("earlier"), None))
    peer.run(commit(session))
    if action == "receive":
        peer.receive(consumer, 1)
    elif action == "send":
        peer.run(producer.send(payload, None))
    else:
        stream = StreamedSend(producer, None, head=payload)
        peer.run(stream.begin())
        stream.put(payload, last=True)
    peer.answer = None
    with pytest.raises(TransactionInDoubtError) as raised:
        play(peer, commit(session), lambda: peer.engine.close(AmqpError("amqp:connection:forced", "shutting down")))
    error = raised.value
    assert (error.transaction_id, error.last_sent_id, error.last_received_id) == (b"txn-2", sent_id, received_id)
    assert (error.condition, error.description) == ("amqp:connection:forced", "shutting down")
    assert "closed the connection" in str(error.__cause__)
