"""The retry loops of the tutorial and the example, on the bundled broker."""

import threading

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


@pytest.mark.slow
@pytest.mark.parametrize("loop_class", [TutorialLoop, ExampleLoop, RabbitMQLoop])
def test_loop_outlasts_a_failover_that_is_longer_than_its_receive(loop_class, monkeypatch):
    receive = jmsish.MessageConsumer.receive
    is_interrupted = threading.Event()

    def receive_during_outage(consumer, timeout):
        if is_interrupted.is_set():
            return receive(consumer, 0.01)
        first.stop()
        assert is_interrupted.wait(30)
        assert receive(consumer, 0.01) is None
        second.listen("127.0.0.1", port)

    with jmsish.EmbeddedBroker() as first, jmsish.EmbeddedBroker() as second:
        port = first.listen("127.0.0.1", 0).port
        loop = loop_class(second.url, monkeypatch)
        loop.send(1)
        monkeypatch.setattr(jmsish.MessageConsumer, "receive", receive_during_outage)
        with jmsish.connect(f"failover:(amqp://127.0.0.1:{port})") as connection:
            connection.event_listener = lambda event: is_interrupted.set()
            loop.process(connection)
        assert list(map(loop.read_invoice, loop.take("invoices"))) == [1]
