"""What the copy of an exhausted dead letter costs, and what a silent RabbitMQ 4.3 does to it."""

import pytest

from jmsish import AcknowledgeMode
from jmsish.codec.message import Header, encode_message
from jmsish.message.fields import DATA
from tests.support.protocol.peer import Peer

FIRST_DELIVERY = encode_message(header=Header(first_acquirer=True), body=(DATA, b""))
REDELIVERY = encode_message(header=Header(delivery_count=7), annotations={"x-delivery-count": 7}, body=(DATA, b""))


def encode_letter(queue, reason, count):
    annotations = {"x-last-death-queue": queue, "x-last-death-reason": reason}
    return encode_message(header=Header(delivery_count=count), annotations=annotations, body=(DATA, b""))


EXHAUSTED = encode_letter("work", "delivery_limit", 21)


def hold(version, payload):
    """Return a session that holds two copies of a message, one received and one prefetched."""
    peer = Peer(properties={"product": "RabbitMQ", "version": version})
    session = peer.session(AcknowledgeMode.CLIENT)
    consumer = peer.consumer(session)
    peer.enqueue(8)
    peer.receive(consumer, 8)
    session.deliveries.acknowledge(None)
    peer.messages += [payload, payload]
    consumer.credit.replenish()
    peer.pump()
    peer.receive(consumer, 1)
    peer.take_log()
    return peer, session


@pytest.mark.parametrize(
    ("version", "payload"),
    [
        pytest.param("4.2.5", EXHAUSTED, id="exhausted-on-4.2"),
        pytest.param("4.3.5", FIRST_DELIVERY, id="first-delivery"),
        pytest.param("4.3.5", REDELIVERY, id="redelivery"),
        pytest.param("4.3.5", encode_letter("q.delay.1000", "expired", 0), id="delayed-retry"),
        pytest.param("4.3.5", encode_letter("q", "rejected", 21), id="retry-loop"),
    ],
)
def test_other_returns_cost_no_frame_and_no_round_trip(version, payload):
    peer, session = hold(version, payload)
    peer.run(session.close())
    assert peer.take_writes() == "drain | failed 8, modified 9, detach, end"


def test_close_ends_although_the_broker_never_describes_the_queue():
    peer, session = hold("4.3.5", EXHAUSTED)
    peer.run(session.close())
    outcomes = [
        line for line in peer.take_log() if line.startswith(("accepted", "failed", "modified", "detach", "end"))
    ]
    assert outcomes == ["detach", "end"]
