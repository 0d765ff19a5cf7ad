"""Exchanges and subscribers on the RabbitMQ emulation, and what other brokers answer."""

import pytest

import jmsish
from jmsish.app.dead_letters import default_dead_letter_queue
from jmsish.client.vendors import vendor_of
from jmsish.profiles import PROFILES
from tests.support.broker.policies import group
from tests.support.scenarios.subscriber_scenarios import DeadLetterScenarios, PriorityScenarios


@pytest.mark.slow
class TestEmulation(DeadLetterScenarios, PriorityScenarios):
    @pytest.fixture
    def url(self):
        groups = {"few": group(users=["nobody"], may_create=False, may_bind=False, may_delete=False), "all": group()}
        with jmsish.EmbeddedBroker(profile="rabbitmq", config={"vhosts": {"$default": {"groups": groups}}}) as broker:
            yield broker.listen().url


@pytest.mark.parametrize(
    ("profile", "source", "queue"),
    [
        ("rabbitmq", "/exchanges/logs/error", "logs.error.dead"),
        ("rabbitmq", "/exchanges/logs", "logs.dead"),
        ("rabbitmq", "/exchanges/logs/", "logs.dead"),
        ("rabbitmq", "/queues/orders", "/queues/orders.dead"),
        ("rabbitmq-3", "/exchange/logs/error", "logs.error.dead"),
        ("rabbitmq-3", "/topic/news", "news.dead"),
        ("artemis", "/exchanges/logs/error", "/exchanges/logs/error.dead"),
    ],
)
def test_default_dead_letter_queue_changes_only_for_an_exchange(profile, source, queue):
    assert default_dead_letter_queue(jmsish.Topic(source), None, vendor_of(PROFILES[profile])) == jmsish.Queue(queue)
