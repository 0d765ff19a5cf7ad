"""The RabbitMQ emulation applies ``sources`` and ``targets`` to new bindings."""

import pytest

import jmsish


def start(**access):
    everyone = {"users": ["*"], "remote_hosts": ["*"]}
    groups = {"few": {**everyone, "users": ["few"], **access}, "all": {**everyone, "sources": ["*"], "targets": ["*"]}}
    return jmsish.EmbeddedBroker(profile="rabbitmq", config={"vhosts": {"$default": {"groups": groups}}})


def restricted_url(broker):
    return broker.url.replace("//", "//few:secret@")


def bind_and_send(exchange_type, source, target, **access):
    with start(sources=["$management", source], targets=["$management", target], **access) as broker:
        queue = broker.declare_queue("a:q")
        broker.declare_exchange("x", exchange_type)
        with jmsish.JMSTemplate(restricted_url(broker)) as jms:
            jms.bind_queue("a:q", "x", "key")
        with jmsish.JMSTemplate(broker.url) as jms:
            jms.send("/exchanges/x/key", "news")
        return queue.depth


@pytest.mark.parametrize(
    ("exchange_type", "source", "target"),
    [
        ("direct", "x", "a:q"),
        ("direct", "/exchanges/x/key", "/queues/a%3Aq"),
        ("fanout", "/exchanges/x", "/queues/a:q"),
        ("fanout", "/exchanges/x/*", "/queues/*"),
    ],
)
def test_any_address_permits_a_binding(exchange_type, source, target):
    assert bind_and_send(exchange_type, source, target) == 1


@pytest.mark.parametrize(
    ("exchange_type", "source", "target", "text"),
    [
        ("direct", "/queues/*", "*", "read access to exchange 'x'"),
        ("direct", "/exchanges/x/other", "*", "read access"),
        ("fanout", "/exchanges/x/key", "*", "read access"),
        ("direct", "*", "/queues/other", "write access to queue 'a:q'"),
    ],
)
def test_forbidden_binding_is_refused(exchange_type, source, target, text):
    with pytest.raises(jmsish.JMSSecurityError, match=text):
        bind_and_send(exchange_type, source, target)


def test_administrator_may_bind_anything():
    assert bind_and_send("direct", "other", "other", may_manage=True) == 1


def subscribe_and_receive(pattern, topic, durable):
    with (
        start(source_pattern=["$management", "/queues/#", pattern], targets=["$management"]) as broker,
        jmsish.connect(restricted_url(broker), declare=True) as connection,
        jmsish.JMSTemplate(broker.url) as jms,
    ):
        session = connection.create_session()
        if durable:
            consumer = session.create_shared_durable_consumer(jmsish.Topic(topic), "audit")
        else:
            consumer = session.create_consumer(jmsish.Topic(topic))
        jms.send("topic://eu.fr", "news")
        return consumer.receive(timeout=5).body


@pytest.mark.parametrize("durable", [False, True])
@pytest.mark.parametrize(("pattern", "topic"), [("eu.*", "eu.fr"), ("/exchanges/amq.topic/eu.#", "eu.#")])
def test_subscriber_needs_no_target(pattern, topic, durable):
    assert subscribe_and_receive(pattern, topic, durable) == "news"


@pytest.mark.parametrize("durable", [False, True])
@pytest.mark.parametrize(("pattern", "topic"), [("us.*", "eu.fr"), ("/exchanges/amq.topic/eu.*", "eu.#")])
def test_forbidden_topic_is_refused(pattern, topic, durable):
    with pytest.raises(jmsish.JMSSecurityError, match="read access to exchange 'amq.topic'"):
        subscribe_and_receive(pattern, topic, durable)
