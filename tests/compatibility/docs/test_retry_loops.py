"""The retry loops of the tutorial and the example, on the bundled broker."""

import pytest

import jmsish
from tests.support.docs.failures import skip_idle_wait
from tests.support.scenarios.retry_loop_scenarios import (
    QUEUES,
    ExampleLoop,
    RabbitMQLoop,
    RetryLoopScenarios,
    TutorialLoop,
)


@pytest.mark.slow
class TestRetryLoops(RetryLoopScenarios):
    @pytest.fixture(params=[TutorialLoop, ExampleLoop, RabbitMQLoop])
    def loop(self, request, monkeypatch):
        skip_idle_wait(monkeypatch)
        with jmsish.EmbeddedBroker(profile=None if request.param.is_transacted else "rabbitmq") as broker:
            loop = request.param(broker.url, monkeypatch)
            for name in QUEUES:
                broker.declare_queue(f"{loop.prefix}.{name}")
            yield loop
