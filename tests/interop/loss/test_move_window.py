"""`jmsish move --window` against real brokers."""

import uuid

import pytest

import jmsish
from jmsish.cli.main import main
from tests.interop.brokers import CAPACITY
from tests.interop.loss.pipeline import Pipeline
from tests.interop.support import JAVA_BROKERS, REAL_BROKERS, extended, on_brokers
from tests.support.scenarios.window_scenarios import WindowScenarios, create_route


@on_brokers(*extended(*JAVA_BROKERS))
class TestBetweenBrokers(WindowScenarios):
    @pytest.fixture
    def route(self, server):
        return create_route("between", server.url, server.create_queue().name, server.create_queue().name)


@on_brokers("rabbitmq:quorum", *extended("rabbitmq:classic"))
class TestWithinRabbitMQ(WindowScenarios):
    @pytest.fixture(params=["origin", "target"])
    def route(self, server, request):
        source = f"{uuid.uuid4().hex}.dead"
        with jmsish.JMSTemplate(server.url) as jms:
            jms.declare_queue(source, arguments={"x-queue-type": server.queue_type})
        return create_route(request.param, server.url, source, server.create_queue().name)


@on_brokers(*REAL_BROKERS)
def test_full_target_loses_nothing(server):
    pipeline = Pipeline(server, target="full")
    pipeline.feed(3 * CAPACITY + 20)
    queues = pipeline.source.name, pipeline.target.name
    assert main(["move", server.url, *queues, "--to-url", server.url, "--window", "8"]) == 1
    audit = pipeline.audit()
    assert audit.queued
    assert not audit.duplicates
