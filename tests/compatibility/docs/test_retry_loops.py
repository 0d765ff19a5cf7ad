"""The retry loops of the manual and the example, on the bundled broker."""

import threading

import pytest

import jmsish
from tests.support.docs.failures import skip_idle_wait
from tests.support.scenarios.retry_loop_scenarios import (
    QUEUES,
    TIMEOUT,
    ExampleLoop,
    ProductionLoop,
    RabbitMQLoop,
    RetryLoopScenarios,
    ServiceLoopScenarios,
    TutorialLoop,
    needs_sigterm,
    wait_for_exit,
)


@pytest.fixture
def broker(loop_class):
    with jmsish.EmbeddedBroker(profile=None if loop_class.is_transacted else "rabbitmq") as broker:
        yield broker


@pytest.fixture
def loop(loop_class, broker, monkeypatch):
    skip_idle_wait(monkeypatch)
    loop = loop_class(broker.listen().url, monkeypatch)
    for name in QUEUES:
        broker.declare_queue(f"{loop.prefix}.{name}")
    return loop


@pytest.mark.parametrize("loop_class", [TutorialLoop, ExampleLoop])
class TestSimpleLoops(RetryLoopScenarios):
    pass


@pytest.mark.parametrize("loop_class", [ProductionLoop, RabbitMQLoop])
class TestServiceLoops(ServiceLoopScenarios):
    @needs_sigterm
    def test_sigterm_ends_the_loop_while_the_broker_is_down(self, loop, broker):
        loop.send(1)
        with loop.start_process() as process:
            try:
                broker.queue(f"{loop.prefix}.invoices").wait_for_depth(1, timeout=TIMEOUT)
                broker.stop()
                process.stderr.readline()  # the client's warning about the interruption
            finally:
                process.terminate()
                log = wait_for_exit(process)
        assert process.returncode == 0, log

    def test_closed_producer_ends_the_loop_without_a_dead_letter(self, loop, broker, monkeypatch):
        send = jmsish.MessageProducer.send

        def close_and_send(producer, *args, **kwargs):
            if "json" in kwargs:
                producer.close()
            send(producer, *args, **kwargs)

        loop.send(1)
        monkeypatch.setattr(jmsish.MessageProducer, "send", close_and_send)
        with pytest.raises(jmsish.IllegalStateError), jmsish.connect(loop.url) as connection:
            loop.process(connection)
        assert broker.queue(f"{loop.prefix}.orders").depth == 1


@pytest.mark.parametrize("loop_class", [ProductionLoop, RabbitMQLoop])
def test_loop_outlasts_a_failover_that_is_longer_than_its_receive(loop_class, monkeypatch):
    receive = getattr(jmsish.MessageConsumer, loop_class.receive_method)
    is_interrupted = threading.Event()

    def receive_during_outage(consumer, *args, timeout, **kwargs):
        if is_interrupted.is_set():
            service["stop"]()
            return receive(consumer, *args, timeout=TIMEOUT, **kwargs)
        first.stop()
        assert is_interrupted.wait(TIMEOUT)
        message = receive(consumer, *args, timeout=0.01, **kwargs)
        second.listen("127.0.0.1", port)
        return message

    with jmsish.EmbeddedBroker() as first, jmsish.EmbeddedBroker() as second:
        port = first.listen("127.0.0.1", 0).port
        loop = loop_class(second.url, monkeypatch)
        loop.send(1)
        service = loop.load()
        monkeypatch.setattr(jmsish.MessageConsumer, loop.receive_method, receive_during_outage)
        with jmsish.connect(f"failover:(amqp://127.0.0.1:{port})") as connection:
            connection.event_listener = lambda event: is_interrupted.set()
            service["process_orders"](connection)
        loop.collect()
        assert loop.invoiced == [1]


@pytest.mark.parametrize("loop_class", [RabbitMQLoop])
def test_loop_does_not_start_without_its_dead_letter_queue(loop, broker):
    broker.delete_queue(f"{loop.prefix}.orders.dead")
    loop.send(1, "not an order")
    with pytest.raises(jmsish.InvalidDestinationError), jmsish.connect(loop.url) as connection:
        loop.process(connection)
    assert [order.delivery_count for order in loop.take("orders")] == [1]
