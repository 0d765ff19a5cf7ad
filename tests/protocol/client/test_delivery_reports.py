"""Deliveries that come too early, are malformed, or are taken back by the broker."""

import pytest

from jmsish import AcknowledgeMode, MessageFormatError, Queue
from jmsish.client.browser import ClientBrowser
from jmsish.client.redelivery import with_delivery_count
from jmsish.codec import encode, encode_described
from jmsish.codec.states import RELEASED
from jmsish.types import Long, Symbol, Timestamp
from tests.support.protocol.peer import Peer, message

NOW = 1_700_000_000_000


def delayed(sent, due):
    """Encode a message that was sent and is due the given numbers of seconds from now."""
    annotations = encode_described(0x72, encode({Symbol("x-opt-delivery-time"): Long(NOW + due * 1000)}))
    return annotations + encode_described(0x73, encode([None] * 9 + [Timestamp(NOW + sent * 1000)])) + message(1)


def reports(peer):
    return [arguments[0] for _, arguments in peer.core.calls]


def dispositions(peer):
    return [line for line in peer.take_log() if not line.startswith(("credit", "drain"))]


@pytest.mark.parametrize(
    ("sent", "due", "warnings"),
    [
        pytest.param(0, 60, 1, id="ignored"),
        pytest.param(0, 2, 1, id="short delay ignored"),
        pytest.param(-60, 0, 0, id="on time"),
        pytest.param(-50, 10, 0, id="on time, clock 10 s slow"),
        pytest.param(25, 30, 0, id="on time, clock 30 s slow"),
    ],
)
def test_an_ignored_delay_is_logged_once(caplog, sent, due, warnings):
    peer = Peer(profile="activemq")
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    peer.messages = [delayed(sent, due)] * 3
    peer.receive(consumer, 3)
    assert ["schedulerSupport" in text for text in caplog.messages] == [True] * warnings
    assert caplog.text.count("clock is slow, correct it: a listener with retry='requeue' stalls") == warnings


def test_a_malformed_header_does_not_end_a_connection_with_local_priority():
    peer = Peer(local_priority=True)
    peer.core.notifier.exception_listener = print
    consumer = peer.consumer(peer.session(AcknowledgeMode.AUTO))
    peer.messages = [message(1), encode_described(0x70, encode([True, "high"])) + message(2), message(3)]
    peer.pump()
    assert peer.receive(consumer, 2) == [message(1), message(3)]
    assert [type(error) for error in reports(peer)] == [MessageFormatError]


def take_back_all(peer, settled=False):
    session = peer.links[0].session
    for delivery in list(session.outgoing.values()):
        session.disposition(delivery, RELEASED, settled)
    peer.pump()


@pytest.mark.parametrize("recover", [False, True])
def test_a_received_message_that_rabbitmq_takes_back_is_reported_and_settled(recover):
    peer = Peer(profile="rabbitmq")
    peer.core.notifier.exception_listener = print
    session = peer.session(AcknowledgeMode.CLIENT)
    consumer = peer.consumer(session)
    peer.enqueue(2)
    peer.receive(consumer, 2)
    peer.take_log()
    take_back_all(peer)
    assert ["took back" in str(error) for error in reports(peer)] == [True, True]
    assert dispositions(peer) == []
    if recover:
        peer.run(session.recover())
    else:
        session.deliveries.acknowledge(None)
    assert dispositions(peer) == ["accepted 0-1"]
    assert not consumer.buffer


@pytest.mark.parametrize(("settled", "expected"), [(False, ["released 0-1"]), (True, [])])
def test_unread_messages_that_are_taken_back_never_reach_the_application(settled, expected):
    peer = Peer()
    peer.core.notifier.exception_listener = print
    consumer = peer.consumer(peer.session(AcknowledgeMode.CLIENT), prefetch=2)
    peer.enqueue(3)
    peer.take_log()
    take_back_all(peer, settled)
    assert dispositions(peer) == expected
    assert peer.receive(consumer, 1) == [message(3)]
    assert reports(peer) == []


@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.CLIENT])
def test_browser_judges_no_message_and_disturbs_no_consumer(caplog, mode):
    peer = Peer(profile="activemq", max_redeliveries=0)
    session = peer.session(mode)
    for consumer in (peer.consumer(session), peer.consumer(session)):
        consumer.set_listening(True)
        consumer.set_listening(False)
    peer.take_log()
    browser = ClientBrowser(session, Queue("q"), prefetch=10)
    peer.run(session.add_consumer(browser))
    assert peer.take_writes() == "attach | credit 10"
    shown = [with_delivery_count(message(1), 1), delayed(0, 60)]
    expired = encode_described(0x73, encode([None] * 8 + [Timestamp(1)])) + message(2)
    for payload in (expired, b"unreadable", *shown):
        peer.links[2].send(payload)
    peer.links[2].send(message(3), settled=True)
    peer.pump()
    assert [peer.run(browser.browse()).payload for _ in shown] == shown
    assert dispositions(peer) == ["accepted 0-1", "accepted 2", "accepted 3"]
    peer.run(browser.close())
    peer.run(session.recover())
    first, second = caplog.messages
    assert first.startswith("a browser skipped 1 expired")
    assert "cannot be read and was skipped" in second


@pytest.mark.parametrize("limit", [None, 0])
def test_failure_that_a_harness_has_injected_does_not_count_towards_the_limit(limit):
    peer = Peer(max_redeliveries=limit)
    peer.core.count_injected_failures = lambda delivery: 1
    peer.messages = [with_delivery_count(message(1), 1)]
    assert peer.receive(peer.consumer(peer.session()), 1)


@pytest.mark.parametrize("validates", [True, False])
def test_received_message_validates_property_names_as_its_connection_does(validates):
    peer = Peer(validate_property_names=validates)
    peer.enqueue(1)
    assert peer.consumer(peer.session()).receive_now().context.validate_property_names is validates
