"""What a worker and the relay do with a send that matches none of an exchange's bindings."""

from contextlib import closing

import pytest

import jmsish
from tests.interop.support import drain_queue, fill, on_brokers
from tests.support.app import blocking_api, run_until, wait_for
from tests.support.outbox.projects import SQLAlchemyProject

pytestmark = on_brokers("rabbitmq")


@pytest.fixture
def exchange(server, queue):
    server.manage("PUT", f"exchanges/%2F/{queue.name}", {"type": "direct"})
    return f"/exchanges/{queue.name}/invoices"


def create_forwarder(server, queue, target, api=jmsish, **options):
    worker = api.Worker(server.url)

    @worker.listener(queue, **options)
    def bill(order: str, context):
        context.send(target, order)

    fill(server.url, queue, [str(number) for number in range(20)])
    return worker


def read_warnings(caplog):
    return [text for text in caplog.messages if "matched no binding" in text]


@pytest.mark.parametrize("api", ["sync", "aio"])
@pytest.mark.parametrize("batch_size", [1, "auto", "shared"])
def test_worker_counts_its_dropped_sends(server, queue, exchange, api, batch_size, caplog):
    with blocking_api(api) as app:
        run_until(create_forwarder(server, queue, exchange, app, batch_size=batch_size, concurrency=2), processed=20)
    first, last = read_warnings(caplog)
    assert exchange in first and "and 20 since its start" in last


def test_running_worker_reports_the_end_of_a_burst(server, queue, exchange, caplog, monkeypatch):
    monkeypatch.setattr("jmsish.app.unrouted_sends.REPORT_SECONDS", 0.5)
    with create_forwarder(server, queue, exchange):
        wait_for(lambda: "and 20 since its start" in caplog.text)


def test_send_to_a_topic_is_dropped_silently(server, queue, exchange, caplog):
    run_until(create_forwarder(server, queue, jmsish.Topic(exchange)), processed=20)
    assert read_warnings(caplog) == []


def test_alternate_exchange_keeps_the_sends(server, queue, caplog):
    kept, name = server.create_queue(), queue.name
    server.manage("PUT", f"exchanges/%2F/{name}-unrouted", {"type": "fanout"})
    server.manage("POST", f"bindings/%2F/e/{name}-unrouted/q/{kept.name}", {})
    arguments = {"alternate-exchange": f"{name}-unrouted"}
    server.manage("PUT", f"exchanges/%2F/{name}", {"type": "direct", "arguments": arguments})
    run_until(create_forwarder(server, queue, f"/exchanges/{name}/invoices"), processed=20)
    assert (len(drain_queue(server.url, kept, 20)), read_warnings(caplog)) == (20, [])


@pytest.mark.parametrize("order", ["all", "group"])
def test_relay_counts_its_dropped_rows_except_for_a_topic(server, exchange, order, tmp_path, caplog):
    with closing(SQLAlchemyProject(f"sqlite:///{tmp_path}/shop.db")) as project:
        project.send(exchange, *map(str, range(20)))
        project.send(jmsish.Topic(exchange), "event")
        with project.relay(server.url, order=order) as relay:
            wait_for(lambda: relay.health.sent == 21)
    first, last = read_warnings(caplog)
    assert exchange in first and "and 20 since its start" in last
