"""The spans and metrics of a worker."""

import asyncio
import subprocess
import sys

import pytest

import jmsish
from jmsish import otel
from tests.support.app import run_until

SENT = "messaging.client.sent.messages"


def test_second_telemetry_of_a_provider_keeps_the_metrics(recorder):
    second = otel.Telemetry(meter_provider=recorder.meters)
    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url, tracing=second) as connection:
        session = connection.create_session()
        session.create_consumer("idle")
        workers = [jmsish.Worker(broker.url, tracing=each) for each in (recorder.telemetry, second)]
        for worker in workers:
            worker.listener("in")(lambda message: None)
            session.create_producer("in").send("a")
            run_until(worker, processed=1)
        assert recorder.total("jmsish.worker.processed.messages") == 2
        assert len(recorder.points("jmsish.client.prefetched.messages")) == 1


@pytest.mark.extended
def test_global_provider_may_be_set_between_two_calls():
    program = """
import jmsish, jmsish.otel
from opentelemetry import metrics
from opentelemetry.sdk.metrics import MeterProvider, export
jmsish.otel.instrument()
metrics.set_meter_provider(MeterProvider([reader := export.InMemoryMetricReader()]))
jmsish.otel.instrument()
with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
    connection.create_session().create_consumer("q")
    print(reader.get_metrics_data())
"""
    assert b"jmsish.client.prefetched.messages" in subprocess.check_output([sys.executable, "-c", program], timeout=60)


async def run_until_paused(worker):
    async with worker:
        while not worker.health.listeners[0].paused:
            await asyncio.sleep(0.01)


@pytest.mark.parametrize("worker_class", [jmsish.Worker, jmsish.aio.Worker], ids=["sync", "aio"])
def test_refused_send_counts_as_failed(recorder, worker_class):
    def forward(message, context):
        context.send("free", "a")
        context.send("full", "a")

    with jmsish.EmbeddedBroker(profile="rabbitmq") as broker, jmsish.JMSTemplate(broker.url) as jms:
        broker.declare_queue("in")
        broker.declare_queue("free")
        broker.declare_queue("full", max_messages=1, overflow="reject")
        jms.send("full", "a")
        jms.send("in", "a")
        worker = worker_class(broker.url, tracing=recorder.telemetry)
        worker.listener("in")(forward)
        if worker_class is jmsish.Worker:
            run_until(worker, paused=1)
        else:
            asyncio.run(asyncio.wait_for(run_until_paused(worker), 30))
    points = [point.attributes for point in recorder.points(SENT)]
    failed = {(each["messaging.destination.name"], "error.type" in each) for each in points}
    assert failed == {("free", False), ("full", True)}
    refused = recorder.spans("send full")[0]
    assert not refused.status.is_ok
    assert refused.end_time <= recorder.spans("process in")[0].end_time
