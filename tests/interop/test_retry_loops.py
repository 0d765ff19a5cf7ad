"""The manual's retry limits and migration advice, on real brokers with their default queues."""

import pytest

import jmsish
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import RABBITMQ, TIMEOUT, drain_queue, extended, fill, on_brokers
from tests.support.scenarios.retry_loop_scenarios import (
    QUEUES,
    ExampleLoop,
    ProductionLoop,
    RabbitMQLoop,
    RetryLoopScenarios,
    ServiceLoopScenarios,
    TutorialLoop,
)

INDIVIDUAL = jmsish.AcknowledgeMode.INDIVIDUAL


@on_brokers("artemis", *extended("classic-defaults"))
class TestSimpleLoops(RetryLoopScenarios):
    @pytest.fixture(params=[TutorialLoop, *extended(ExampleLoop)])
    def loop(self, request, server, monkeypatch):
        return request.param(server.url, monkeypatch)


@on_brokers("artemis", *extended("classic-defaults"))
class TestProductionLoop(ServiceLoopScenarios):
    @pytest.fixture
    def loop(self, server, monkeypatch):
        return ProductionLoop(server.url, monkeypatch)


@on_brokers("rabbitmq:quorum", *extended("rabbitmq:classic"))
class TestRabbitMQLoop(ServiceLoopScenarios):
    @pytest.fixture
    def loop(self, server, monkeypatch):
        loop = RabbitMQLoop(server.url, monkeypatch)
        for name in QUEUES:
            server.declare_queue(f"{loop.prefix}.{name}")
        return loop


@pytest.mark.extended
@on_brokers("rabbitmq")
def test_rabbitmq_loop_on_queues_that_the_client_declares(server, monkeypatch):
    loop = RabbitMQLoop(f"{server.url}?jms.declare=true", monkeypatch)
    loop.send(1, "not an order")
    loop.send(2)
    loop.run(2)
    assert loop.invoiced == [2]
    assert loop.dead == [1]


@pytest.mark.extended
@on_brokers("artemis")
@pytest.mark.parametrize("loop_class", [TutorialLoop, ProductionLoop, ExampleLoop])
def test_large_invalid_order_is_dead_lettered_although_artemis_does_not_count_it(server, loop_class, monkeypatch):
    loop = loop_class(server.url, monkeypatch)
    monkeypatch.setattr(loop, "read_dead_letter", lambda message: message.body)
    large = "x" * 200_000
    loop.send(1, large)
    loop.send(2)
    loop.run(2)
    assert loop.invoiced == [2]
    assert loop.dead == [large]


@pytest.mark.extended
@on_brokers("artemis", "classic-defaults")
def test_max_redeliveries_moves_a_rejected_message_to_the_dlq(server, connection, queue):
    connection.create_session().create_producer(queue).send("bad", properties={"run": queue.name})
    fill(server.url, queue, ["good"])
    with jmsish.connect(server.url, max_redeliveries=2, redelivery_outcome="rejected", prefetch=0) as limited:
        session = limited.create_session(transacted=True)
        consumer = session.create_consumer(queue)
        for _ in range(3):
            assert consumer.receive(timeout=TIMEOUT).body == "bad"
            session.rollback()
        assert consumer.receive(timeout=TIMEOUT).body == "good"
        session.commit()
    letters = connection.create_session().create_consumer(server.dead_letter_queue, selector=f"run = '{queue.name}'")
    assert letters.receive(timeout=TIMEOUT).body == "bad"


@pytest.mark.extended
@on_brokers("artemis", "classic-defaults", *RABBITMQ)
def test_none_mode_without_prefetch_takes_one_message(server, queue):
    bodies = [str(number) for number in range(20)]
    fill(server.url, queue, bodies)
    with jmsish.connect(server.url, prefetch=0) as connection:
        consumer = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.NONE).create_consumer(queue)
        assert consumer.receive(timeout=TIMEOUT).body == "0"
    assert drain_queue(server.url, queue, 19) == bodies[1:]


@pytest.mark.extended
@on_brokers("rabbitmq:classic")
@pytest.mark.parametrize("is_streamed", [False, True], ids=["ack-type", "streamed"])
def test_count_on_a_classic_queue_passes_two_only_if_the_queue_counts(server, queue, is_streamed):
    fill(server.url, queue, [bytes(1_500_000 if is_streamed else 1)])
    counts = []
    with jmsish.connect(server.url, stream_threshold=1000, prefetch=0) as connection:
        session = connection.create_session(acknowledge_mode=INDIVIDUAL)
        consumer = session.create_consumer(queue)
        for _ in range(4):
            message = consumer.receive(timeout=TIMEOUT)
            counts.append(message.delivery_count)
            if is_streamed:
                session.recover()
            else:
                message.set_int_property("JMS_AMQP_ACK_TYPE", 4)
                message.acknowledge()
    assert counts == ([1, 2, 3, 4] if rabbitmq_release.CLASSIC_QUEUES_COUNT else [1, 2, 2, 2])
