"""The probes and metrics of workers, in Prometheus and OpenTelemetry."""

import json
import re
import threading

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from sqlalchemy import create_engine

import jmsish
from jmsish.contrib.sqlalchemy import Outbox
from jmsish.monitoring import MonitoringServer
from jmsish.otel import Telemetry
from tests.support.app import blocking_api, wait_for
from tests.support.docs.pages import code_blocks, read
from tests.support.monitoring import fetch, probes, report, scrape

ORDERS = ("queue://orders", "bill")


def send(broker, *bodies):
    with jmsish.JMSTemplate(broker.url) as jms:
        for body in bodies:
            jms.send("orders", body)


def bill(body: str):
    if body == "bad":
        raise KeyError("password=hunter2")


def create_worker(broker, api=jmsish, **options):
    worker = api.Worker(broker.url, **options)
    worker.listener("orders", max_attempts=2, backoff=0)(bill)
    return worker


def test_worker_without_its_broker_is_alive_but_not_ready(broker):
    worker = create_worker(broker)
    with MonitoringServer("127.0.0.1:0", worker) as server:
        assert probes(server.url) == (200, 503)
        with worker:
            wait_for(lambda: probes(server.url) == (200, 200))
            broker.stop()
            wait_for(lambda: probes(server.url) == (200, 503))
            assert scrape(server.url)["jmsish_worker_connected",] == 0
            broker.start()
            wait_for(lambda: probes(server.url) == (200, 200))


def test_overdue_handler_fails_liveness_and_names_its_message(broker):
    worker, release, ids = jmsish.Worker(broker.url), threading.Event(), []

    @worker.listener("orders", time_limit=0.05)
    def hang(message: jmsish.Message):
        ids.append(message.jms_message_id)
        release.wait(60)

    with MonitoringServer("127.0.0.1:0", worker, create_worker(broker)) as server, worker:
        try:
            send(broker, "a")
            wait_for(lambda: fetch(server.url, "/livez")[0] == 503 and ids)
            state, series = report(server.url), scrape(server.url)
        finally:
            release.set()
        wait_for(lambda: fetch(server.url, "/livez")[0] == 200)
    (listener,) = state["workers"][0]["listeners"]
    labels = ("queue://orders", listener["name"])
    assert listener["held"] == ids[:1]
    assert series["jmsish_worker_alive",] == 0
    assert series[("jmsish_worker_in_flight", *labels)] == 1
    assert series[("jmsish_worker_oldest_handler_age_seconds", *labels)] > 0.05
    documented = json.loads(code_blocks("docs/how-to/monitoring.md", "json")[0])["workers"][0]
    assert (list(documented), list(documented["listeners"][0])) == (list(state["workers"][0]), list(listener))


def test_paused_worker_shows_its_message_but_not_the_body_or_error_text(broker):
    worker, ids = jmsish.Worker(broker.url), []

    @worker.listener("orders", pause_on=ConnectionError)
    def save(message: jmsish.Message):
        ids.append(message.jms_message_id)
        raise ConnectionError(f"postgres://shop:hunter2@db refused {message.body}")

    with MonitoringServer("127.0.0.1:0", worker) as server, worker:
        send(broker, "card 4111-1111")
        wait_for(lambda: ids and probes(server.url) == (200, 503))
        (listener,) = report(server.url)["workers"][0]["listeners"]
        series = scrape(server.url)
        pages = "".join(fetch(server.url, path)[1] for path in ("/livez", "/readyz", "/metrics"))
    assert (listener["blocked"], listener["held"]) == (True, ids[:1])
    for name in ("jmsish_worker_paused_total", "jmsish_worker_blocked"):
        assert series[name, "queue://orders", listener["name"]] == 1
    assert not re.search("hunter2|4111-1111", pages)


@pytest.mark.parametrize("api", ["sync", "aio"])
def test_prometheus_opentelemetry_and_health_agree(broker, api):
    reader = InMemoryMetricReader()
    telemetry = Telemetry(meter_provider=MeterProvider(metric_readers=[reader], shutdown_on_exit=False))
    with blocking_api(api) as module:
        worker = create_worker(broker, module, tracing=telemetry)
        with MonitoringServer("127.0.0.1:0", getattr(worker, "_target", worker)) as server, worker:
            send(broker, "good", "bad", "good", "good")
            wait_for(lambda: worker.health.processed == 3 and not worker.health.listeners[0].in_flight)
            series, health = scrape(server.url), worker.health
            (scope,) = reader.get_metrics_data().resource_metrics[0].scope_metrics
    points = {metric.name: metric.data.data_points for metric in scope.metrics}
    for name, count in {"processed": 3, "retried": 1, "dead_lettered": 1, "paused": 0}.items():
        assert getattr(health, name) == count
        assert series[(f"jmsish_worker_{name}_total", *ORDERS)] == count
        assert [point.value for point in points[f"jmsish.worker.{name}.messages"]] == [count]
    assert series["jmsish_worker_failures_total", "queue://orders", "KeyError", "bill"] == 2
    assert [(point.value, dict(point.attributes)) for point in points["jmsish.worker.failed.attempts"]] == [
        (2, {"jmsish.listener": "bill", "messaging.destination.name": "orders", "error.type": "KeyError"})
    ]
    assert series["jmsish_worker_handler_duration_seconds_bucket", "queue://orders", "+Inf", "bill"] == 5
    assert series[("jmsish_worker_handler_duration_seconds_sum", *ORDERS)] == health.listeners[0].duration_sum
    for name in ("jmsish.worker.in_flight.messages", "jmsish.worker.oldest_handler.age"):
        assert [point.value for point in points[name]] == [0]


def test_workers_with_the_same_listener_share_its_series(broker):
    workers = create_worker(broker), create_worker(broker)
    with MonitoringServer("127.0.0.1:0", *workers) as server, workers[0], workers[1]:
        send(broker, *"abcdef")
        wait_for(lambda: scrape(server.url)[("jmsish_worker_processed_total", *ORDERS)] == 6)


def test_reference_lists_exactly_the_metrics_that_are_served(tmp_path):
    with jmsish.EmbeddedBroker(store=tmp_path, config={"limits": {"max_memory": 1 << 24}}) as broker:
        relay = Outbox(create_engine(f"sqlite:///{tmp_path}/shop.db")).relay(broker.url)
        with MonitoringServer("127.0.0.1:0", broker, create_worker(broker), relay) as server:
            served = re.findall(r"^# TYPE (jmsish_\w+)", fetch(server.url, "/metrics")[1], re.MULTILINE)
    documented = read("docs/reference/observability.md").partition("## Prometheus")[2]
    # Only the parent of --processes serves the restarts.
    assert set(re.findall(r"`(jmsish_\w+)`", documented)) == {*served, "jmsish_worker_restarts_total"}
