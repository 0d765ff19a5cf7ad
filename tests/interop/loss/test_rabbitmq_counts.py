"""Delivery counts on RabbitMQ, whose rules change with 4.3."""

import pytest

from tests.interop.brokers import rabbitmq_release
from tests.interop.support import on_brokers
from tests.support.scenarios.rabbitmq_count_scenarios import ClassicQueueScenarios

pytestmark = on_brokers("rabbitmq")


@pytest.fixture
def url(server):
    return server.url


class TestClassicQueue(ClassicQueueScenarios):
    @pytest.fixture
    def counts(self):
        return rabbitmq_release.CLASSIC_QUEUES_COUNT
