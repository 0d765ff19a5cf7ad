"""The client against the frames of brokers that we cannot run, as their sources and published traces show them."""

import pytest

import jmsish
from jmsish import AcknowledgeMode, Queue, Topic
from jmsish.client.producer import ClientProducer
from tests.support.client.rig import new_consumer
from tests.support.protocol.peer import Peer

# --- Solace, from https://github.com/Azure/amqpnetlite/issues/351 and https://github.com/Azure/amqpnetlite/issues/595

SOLACE_PREFIXES = {"topic-prefix": "topic://", "queue-prefix": "queue://"}


@pytest.mark.parametrize(
    ("platform", "version"), [("Solace PubSub+ Standard", "8.13.1.30"), ("Solace PubSub+ 3560", "10.4.1.189")]
)
def test_solace_is_recognised_by_its_platform(platform, version):
    properties = {**SOLACE_PREFIXES, "platform": platform, "version": version}
    peer = Peer(properties=properties, offers=("ANONYMOUS-RELAY", "sole-connection-for-container"))
    with pytest.raises(jmsish.UnsupportedFeatureError, match="Solace has no transactions"):
        peer.session()
    peer.consumer(peer.session(AcknowledgeMode.AUTO))
    assert peer.links[0].remote_source.address == "queue://q"


def test_a_known_product_takes_precedence_over_the_platform():
    assert Peer(properties={"product": "ActiveMQ", "platform": "Solace"}).core.profile.name == "activemq"


# --- IBM MQ


def test_ibm_mq_is_asked_for_no_transaction_or_selector():
    peer = Peer(profile="ibmmq")
    with pytest.raises(jmsish.UnsupportedFeatureError, match="IBM MQ has no transactions"):
        peer.session()
    session = peer.session(AcknowledgeMode.AUTO)
    with pytest.raises(jmsish.UnsupportedFeatureError, match="IBM MQ has no selectors"):
        peer.run(session.add_consumer(new_consumer(session, Queue("q"), prefetch=1, selector="a = 1")))
    assert peer.take_log() == ["header", "open", "begin"]


def test_ibm_mq_never_gets_the_outcome_modified():
    peer = Peer(profile="ibmmq")
    session = peer.session(AcknowledgeMode.CLIENT)
    consumer = peer.consumer(session)
    peer.enqueue(1)
    peer.receive(consumer, 1)
    peer.run(session.recover())
    assert "released 0" in peer.take_log() and "modified" not in str(peer.frames)


# --- Azure Service Bus


@pytest.mark.parametrize("word", ["Subscriptions", "subscriptions", "SUBSCRIPTIONS"])
def test_servicebus_subscription_belongs_to_its_topic_in_any_letter_case(word):
    peer = Peer(profile="servicebus")
    session = peer.session()
    peer.run(ClientProducer(session, Topic("prices")).attach())
    peer.run(session.add_consumer(new_consumer(session, Queue(f"prices/{word}/audit"), prefetch=0)))
    assert peer.links[0].remote_source.address == f"prices/{word}/audit"
