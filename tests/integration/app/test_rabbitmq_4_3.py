"""The client against the script for RabbitMQ 4.3. `tests/interop` runs the same scenarios on the real broker."""

from functools import partial

import pytest

import jmsish
from tests.support.rabbitmq_4_3 import mark_after_crash, scripted_4_3
from tests.support.scenarios.rabbitmq_count_scenarios import ClassicQueueScenarios, ExhaustedLetterScenarios

pytestmark = pytest.mark.safety


@pytest.fixture
def broker():
    with scripted_4_3(), jmsish.EmbeddedBroker(profile="rabbitmq") as broker:
        yield broker


@pytest.fixture
def url(broker):
    return broker.listen().url


class TestClassicQueue(ClassicQueueScenarios):
    @pytest.fixture
    def counts(self):
        return True

    @pytest.fixture
    def crash_broker(self, broker):
        return partial(mark_after_crash, broker)


class TestExhaustedLetters(ExhaustedLetterScenarios):
    @pytest.fixture
    def copies(self):
        return True
