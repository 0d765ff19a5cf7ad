"""Each delivery gets one outcome, in the right order, and only on the connection that it came from."""

import gc
import weakref

import pytest

from jmsish import AcknowledgeMode, Topic
from jmsish.client.dispatch import next_for_listener
from jmsish.client.held import HeldDeliveries
from tests.support.client.cutting import CuttingRig
from tests.support.client.rig import decode, encode
from tests.support.protocol.peer import Peer, message


def start(mode, count=2, **options):
    """Return a peer, a session and a consumer that has `count` messages in its buffer."""
    peer = Peer(prefetch_bytes=None, **options)
    session = peer.session(mode)
    consumer = peer.consumer(session, prefetch=20)
    peer.enqueue(count)
    peer.take_log()
    return peer, session, consumer


@pytest.mark.parametrize(
    ("mode", "call", "expected"),
    [
        (AcknowledgeMode.DUPS_OK, None, ("", "accepted 0")),
        (AcknowledgeMode.DUPS_OK, "close", ("accepted 0, detach", "")),
        (AcknowledgeMode.AUTO, "recover", ("", "")),
    ],
)
def test_return_of_a_listener_settles_only_what_cannot_wait_and_is_still_due(mode, call, expected):
    peer, session, consumer = start(mode)
    consumer.set_listening(True)
    assert next_for_listener(session)
    if call:
        peer.run(consumer.close() if call == "close" else session.recover())
    peer.take_log()
    session.deliveries.listener_returned()
    at_once = peer.take_writes()
    peer.core.tick(2)
    assert (at_once, peer.take_writes()) == expected


def test_acknowledge_has_no_effect_in_a_transaction_and_is_reported(caplog):
    peer, session, consumer = start(AcknowledgeMode.TRANSACTED, profile="activemq")
    session.deliveries.acknowledge(consumer.receive_now())
    assert peer.take_writes() == ""
    peer.run(session.close())
    assert "acknowledge() has no effect" in caplog.text


def test_worker_no_longer_holds_a_presettled_message_that_it_has_acknowledged():
    peer, session, consumer = start(AcknowledgeMode.CLIENT, count=0)
    held = HeldDeliveries(consumer, on_loss=lambda: None)
    peer.links[0].send(message(1), settled=True)
    peer.pump()
    delivery = held.take_unread()
    assert held.accept([delivery])
    session.deliveries.acknowledge(None)
    assert not held.holds(delivery)


@pytest.mark.usefixtures("uncollected")
def test_session_does_not_keep_a_closed_consumer_alive():
    peer, session, _ = start(AcknowledgeMode.CLIENT, count=0)
    consumer = peer.consumer(session, source=Topic("t"))
    peer.links[1].send(message(1))
    peer.receive(consumer, 1)
    session.deliveries.acknowledge(None)
    peer.run(consumer.close())
    reference = weakref.ref(consumer)
    del consumer
    gc.collect()
    assert reference() is None


def test_messages_go_back_in_order_when_their_ids_wrap_around():
    peer, session, consumer = start(AcknowledgeMode.CLIENT, count=0)
    peer.links[0].session.next_delivery_id = 2**32 - 1
    peer.enqueue(3)
    peer.receive(consumer, 1)
    peer.take_log()
    peer.run(session.recover())
    assert peer.take_writes() == f"drain | failed {2**32 - 1}, released 0-1, credit 20"


def hold_first_of_two():
    """Return a rig, and a consumer that has not acknowledged m1."""
    rig = CuttingRig()
    producer = rig.producer(rig.session())
    for text in ("m1", "m2"):
        rig.run(producer.send(encode(text), None))
    consumer = rig.consumer(rig.session(AcknowledgeMode.CLIENT))
    assert decode(consumer.receive_now()) == "m1"
    return rig, consumer
