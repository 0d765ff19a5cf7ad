"""Exchanges and subscribers on real RabbitMQ."""

import pytest

from tests.interop.support import on_brokers
from tests.support.app import take_bodies
from tests.support.scenarios.subscriber_scenarios import DeadLetterScenarios, PriorityScenarios


@on_brokers("rabbitmq:quorum")
class TestRabbitMQ(DeadLetterScenarios, PriorityScenarios):
    @pytest.fixture
    def url(self, server):
        return server.url

    def test_priority_queue_ranks_a_stated_4_in_its_place_and_an_unstated_one_last(self, url, jms, name):
        jms.declare_queue(name, arguments={"x-queue-type": "classic", "x-max-priority": 9})
        for priority in (None, 1, 3, 4, 5):
            jms.send(name, str(priority), priority=priority)
        assert take_bodies(url, name, 5) == ["5", "4", "3", "1", "None"]
