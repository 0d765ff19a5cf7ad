"""The client skips messages that expired in transit or in the prefetch buffer."""

from __future__ import annotations

import pytest

from jmsish.client.browser import ClientBrowser
from jmsish.client.consumer import ClientConsumer
from jmsish.client.held import HeldDeliveries
from jmsish.client.receive import receive
from jmsish.codec.message import encode_message
from jmsish.codec.message.sections import Header
from jmsish.destination import Queue, Topic
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import Peer, message

NOW = 1_700_000_000_000


def expiring(number: int, after: int) -> bytes:
    """Encode a message that expires `after` milliseconds from now."""
    return properties(NOW + after) + message(number)


def properties(expiry: int) -> bytes:
    """Encode a properties section with only absolute-expiry-time (Part 3, 3.2.4)."""
    fields = b"\x40" * 8 + b"\x83" + expiry.to_bytes(8, "big")
    return b"\x00\x53\x73\xc0" + bytes([len(fields) + 1, 9]) + fields


def expired(first: int, last: int) -> list[bytes]:
    return [expiring(number, -1) for number in range(first, last + 1)]


def bodies(peer: Peer, consumer: ClientConsumer, wait: bool = False) -> list[int]:
    received = []
    while (delivery := peer.run(receive(consumer, None, wait=wait))) is not None:
        received.append(int(delivery.payload.rpartition(b"m")[2]))
    return received


@pytest.mark.parametrize("destination", [Queue("q"), Topic("t")])
def test_expired_messages_are_returned_as_undeliverable_here(destination: Queue | Topic, caplog) -> None:
    peer = Peer()
    session = peer.session(AcknowledgeMode.AUTO)
    consumer = ClientConsumer(session, destination, prefetch=10)
    peer.run(session.add_consumer(consumer))
    peer.messages = [*expired(1, 2), expiring(3, 1), expiring(4, 0), message(5)]
    assert bodies(peer, consumer) == [3, 5]
    states = [str(frame.fields["state"]) for frame in peer.frames if frame.name == "disposition"]
    undeliverable = [state for state in states if state.count("True") == 2]
    assert len(undeliverable) == 2 and len(states) == 4, "expected dispositions for 0-1, 2, 3 and 4"
    assert caplog.messages[0].startswith("discarded 1 expired")


@pytest.mark.parametrize("prefetch", [0, 1, 4])
def test_receive_no_wait_skips_many_expired_messages(prefetch: int) -> None:
    peer = Peer()
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO), prefetch=prefetch)
    peer.messages = [*expired(1, 9), *(message(number) for number in range(10, 14))]
    assert bodies(peer, consumer) == [10, 11, 12, 13]
    assert not peer.messages and not consumer.buffer


@pytest.mark.parametrize(
    ("product", "name", "expected"),
    [
        ("ActiveMQ", "ActiveMQ.DLQ", [1, 2]),
        ("ActiveMQ", "ActiveMQ.DLQ.Queue.orders", [1, 2]),
        ("ActiveMQ", "orders", [2]),
        ("other", "ActiveMQ.DLQ", [1, 2]),
        ("other", "orders_DLQ", [1, 2]),
        ("other", "orders/$deadletterqueue", [1, 2]),
        ("other", "IDLQ", [2]),
    ],
)
def test_only_dead_letter_queues_deliver_expired_messages(product, name, expected) -> None:
    peer = Peer(properties={"product": product})
    session = peer.session(AcknowledgeMode.AUTO)
    consumer = ClientConsumer(session, Queue(name), prefetch=10)
    peer.run(session.add_consumer(consumer))
    peer.messages = [*expired(1, 1), message(2)]
    assert bodies(peer, consumer) == expected


@pytest.mark.parametrize(
    ("record", "header", "is_delivered"),
    [
        ("x-last-death-reason", Header(), True),
        ("x-opt-ORIG-QUEUE", Header(), True),
        ("x-opt-other", Header(), False),
        # Forwarded with a new time to live.
        ("x-last-death-reason", Header(ttl=5, first_acquirer=True), False),
        ("x-opt-ORIG-QUEUE", Header(ttl=5), False),
    ],
)
def test_brokers_record_shows_a_dead_letter(record, header, is_delivered) -> None:
    peer = Peer()
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    peer.messages = [encode_message(header=header, annotations={record: "expired"}) + expiring(1, -1)]
    delivery = peer.run(receive(consumer, None, wait=False))
    assert (delivery and delivery.context.jms_expiration) == (0 if is_delivered else None)


@pytest.mark.parametrize(("is_worker", "expiration"), [(False, NOW - 1), (True, 0)])
def test_local_expiry_can_be_disabled(is_worker, expiration) -> None:
    peer = Peer(local_message_expiry=False)
    consumer = peer.consumer(peer.session(AcknowledgeMode.CLIENT))
    if is_worker:
        HeldDeliveries(consumer, on_loss=lambda: None)
    peer.messages = expired(1, 1)
    assert peer.run(receive(consumer, None, wait=False)).context.jms_expiration == expiration


@pytest.mark.parametrize("payload", [expiring(1, 5), encode_message(header=Header(ttl=5)) + message(1)])
def test_worker_sees_when_a_message_will_expire(payload) -> None:
    peer = Peer()
    consumer = peer.consumer(peer.session(AcknowledgeMode.CLIENT))
    HeldDeliveries(consumer, on_loss=lambda: None)
    peer.messages = [payload]
    assert peer.run(receive(consumer, None, wait=False)).context.jms_expiration == NOW + 5


def test_zero_prefetch_replaces_an_expired_message() -> None:
    peer = Peer()
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO), prefetch=0)
    receiving = peer.begin(receive(consumer, None))
    peer.messages = [*expired(1, 1), message(2)]
    delivery = peer.run(receiving)
    assert delivery is not None and delivery.payload == message(2)
    assert peer.take_log().count("credit 1") == 2


def test_browser_skips_expired_messages() -> None:
    peer = Peer()
    session = peer.session(AcknowledgeMode.AUTO)
    browser = ClientBrowser(session, Queue("q"), prefetch=2)
    peer.run(session.add_consumer(browser))
    peer.messages = [*expired(1, 5), message(6), *expired(7, 7), message(8)]
    received = []
    while (delivery := peer.run(browser.browse())) is not None:
        received.append(delivery.payload)
    assert received == [message(6), message(8)]
