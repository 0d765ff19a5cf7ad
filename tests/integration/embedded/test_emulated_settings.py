"""An emulation honours explicit queue settings, the access policy and an application's own property names."""

import pytest

import jmsish


def test_setting_that_equals_the_bundled_default_is_kept():
    with jmsish.EmbeddedBroker(profile="qpidd") as broker:
        assert broker.declare_queue("grouped", message_groups=True).settings.message_groups
        assert not broker.declare_queue("plain").settings.message_groups


def test_property_may_begin_like_an_unsupported_extension():
    with jmsish.EmbeddedBroker(profile="rabbitmq") as broker:
        with jmsish.JMSTemplate(broker.url, declare=True, validate_property_names=False) as jms:
            jms.send("orders", "order", properties={"x-ccy": "EUR"})
        assert broker.queue("orders").depth == 1


def receive_under_policy(access, topic):
    group = {"users": ["*"], "remote_hosts": ["*"], "targets": ["*"], **access}
    config = {"vhosts": {"$default": {"groups": {"all": group}}}}
    with jmsish.EmbeddedBroker(profile="rabbitmq-3", config=config) as broker, jmsish.connect(broker.url) as connection:
        session = connection.create_session()
        consumer = session.create_consumer(jmsish.Topic(topic))
        session.create_producer("topic://eu.fr.paris").send("news")
        return consumer.receive(timeout=5)


def test_permission_for_one_word_does_not_allow_any_number():
    with pytest.raises(jmsish.JMSSecurityError, match="every topic"):
        receive_under_policy({"source_pattern": "/topic/eu.*"}, "eu.#")


@pytest.mark.parametrize(
    ("access", "topic"),
    [
        ({"source_pattern": "/topic/eu.#"}, "eu.#"),
        ({"source_pattern": "/topic/#.paris"}, "#.paris"),
        ({"sources": ["/topic/eu.%23"]}, "eu.#"),
        ({"sources": ["/topic/*"]}, "#"),
    ],
)
def test_permitted_wildcard_subscription_receives(access, topic):
    assert receive_under_policy(access, topic) is not None
