"""Addresses of the Solace emulation."""

import pytest

import jmsish


@pytest.fixture
def session():
    with jmsish.EmbeddedBroker(profile="solace") as broker, jmsish.connect(broker.url) as connection:
        yield connection.create_session()


@pytest.mark.parametrize(
    ("address", "source"), [("queue://a", jmsish.Queue("a")), ("topic://a/b", jmsish.Topic("a/b"))]
)
def test_prefix_selects_the_destination_type(session, address, source):
    consumer = session.create_consumer(source)
    session.create_producer(jmsish.Queue(address)).send("one")
    assert consumer.receive(timeout=5).body == "one"


@pytest.mark.parametrize("name", [">", "a/>", "a/*/c", "a/b*"])
def test_wildcard_subscription_is_refused(session, name):
    with pytest.raises(jmsish.UnsupportedFeatureError, match="wildcards"):
        session.create_consumer(jmsish.Topic(name))
