"""Publishing to an exchange on the RabbitMQ emulation."""

import pytest

import jmsish
from jmsish.testing import Harness
from tests.support.app import take_bodies
from tests.support.scenarios.publishing_scenarios import PublishingScenarios, by_anonymous_producer, by_producer

ADDRESS = "/exchanges/amq.direct/New York/ü"


class TestEmulation(PublishingScenarios):
    @pytest.fixture
    def url(self):
        with jmsish.EmbeddedBroker(profile="rabbitmq") as broker:
            yield broker.url


@pytest.mark.parametrize("publish", [by_producer, by_anonymous_producer])
def test_harness_finds_a_send_under_its_plain_key(publish):
    with Harness(profile="rabbitmq") as harness, jmsish.JMSTemplate(harness.url) as jms:
        jms.declare_queue("cities")
        jms.bind_queue("cities", "amq.direct", "New York/ü")
        publish(harness.url, [ADDRESS])
        assert [message.body for message in harness.sent(ADDRESS)] == ["event"]


@pytest.mark.parametrize("publish", [by_producer, by_anonymous_producer])
def test_address_is_not_encoded_for_another_broker(publish):
    with jmsish.EmbeddedBroker(profile="artemis") as broker:
        publish(broker.url, [ADDRESS])
        assert take_bodies(broker.url, ADDRESS) == ["event"]


def test_durable_must_be_a_bool():
    with pytest.raises(TypeError, match="durable must be True or False"):
        jmsish.JMSTemplate("vm://unused").declare_exchange("logs", "fanout", durable="false")
