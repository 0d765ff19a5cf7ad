"""The client against the frames that qpidd 1.39.0 sends. Other products must not get its allowances."""

from dataclasses import replace

import pytest

from jmsish.client.consumer import ClientConsumer
from jmsish.client.errors import is_target_unavailable
from jmsish.client.subscriptions import Subscription
from jmsish.codec.states import AmqpError
from jmsish.codec.termini import Source, Target
from jmsish.destination import Queue, Topic
from jmsish.errors import UnsupportedFeatureError
from jmsish.modes import AcknowledgeMode
from jmsish.types import Described, Symbol, ULong
from tests.support.protocol.peer import Peer

QPIDD = "qpid-cpp"
DURABLE = Subscription("mail", durable=True, shared=False)


def connect(product, answer_attach=None):
    peer = Peer(properties={"product": product, "version": "1.39.0"}, client_id="shop")
    peer.answer_attach = answer_attach or peer.answer_attach
    return peer


def subscribe(peer, destination, **settings):
    session = peer.session(AcknowledgeMode.AUTO)
    peer.run(session.add_consumer(ClientConsumer(session, destination, prefetch=1, **settings)))
    return peer.links[-1].remote_source


def test_empty_target_confirms_only_qpidds_coordinator():
    def answer(link):
        link.attach(source=Source(), target=Target())

    peer = connect(QPIDD, answer)
    peer.session()
    assert peer.declared == 1
    with pytest.raises(UnsupportedFeatureError):
        connect("other", answer).session()


@pytest.mark.parametrize(
    ("product", "destination", "subscription", "timeout"),
    [
        (QPIDD, Topic("news"), DURABLE, 2**31 - 1),
        (QPIDD, Topic("news"), None, 1),
        (QPIDD, Queue("orders"), None, 0),
        ("other", Topic("news"), DURABLE, 0),
        ("other", Topic("news"), None, 0),
    ],
)
def test_source_timeout(product, destination, subscription, timeout):
    assert subscribe(connect(product), destination, subscription=subscription).timeout == timeout


def test_only_qpidd_may_leave_no_local_unconfirmed():
    def answer(link):
        applied = {Symbol("default-subject-filter"): Described(ULong(0x468C00000001), "#")}
        link.attach(source=replace(link.remote_source, filter=applied))

    assert "no-local" in subscribe(connect(QPIDD, answer), Topic("news"), no_local=True).filter
    with pytest.raises(UnsupportedFeatureError):
        subscribe(connect("other", answer), Topic("news"), no_local=True)
    with pytest.raises(UnsupportedFeatureError):
        subscribe(connect(QPIDD, answer), Topic("news"), selector="n = 1")


@pytest.mark.parametrize(("product", "extra"), [(QPIDD, ("topic",)), ("other", ())])
def test_temporary_topic_capabilities(product, extra):
    requested = []

    def answer(link):
        requested.append(link.remote_target.capabilities)
        link.attach(target=Target(address="temporary"))

    peer = connect(product, answer)
    peer.run(peer.core.temporary.create(topic=True))
    assert requested == [("temporary-topic", *extra)]


@pytest.mark.parametrize(
    ("description", "is_full"),
    [("resource-limit-exceeded: Maximum depth exceeded on q: current=[count: 1]", True), ("invalid-argument", False)],
)
def test_detach_reports_a_full_queue(description, is_full):
    links = []

    def answer(link):
        links.append(link)
        link.attach()

    peer = connect(QPIDD, answer)
    producer = peer.producer(peer.session(AcknowledgeMode.AUTO))
    links[0].detach(closed=True, error=AmqpError("amqp:precondition-failed", description))
    peer.pump()
    assert is_target_unavailable(producer.failure) is is_full
