"""The scenarios leave the messages of others on real brokers."""

import pytest

from tests.interop.support import extended, on_brokers
from tests.support.scenarios.used_queue_scenarios import UsedQueueScenarios


@pytest.fixture
def url(server):
    return server.url


@pytest.fixture
def name(queue):
    return queue.name


@on_brokers("artemis", "rabbitmq:quorum", *extended("classic", "classic-defaults", "broker-j", "rabbitmq:classic"))
class TestUsedQueue(UsedQueueScenarios):
    pass
