"""Monitoring beside an application that listens to SQLAlchemy's pool class."""

import threading
from contextlib import ExitStack

import pytest
from prometheus_client import REGISTRY, Gauge
from sqlalchemy import Pool, create_engine, event, text

import jmsish
from jmsish.monitoring import MonitoringServer, abandoned_connections
from tests.support.app import TIMEOUT, wait_for
from tests.support.monitoring import scrape


@pytest.fixture
def engine(tmp_path):
    """Return an engine in a process whose pools nothing watches yet."""
    if abandoned_connections._are_pools_watched:
        event.remove(Pool, "checkout", abandoned_connections._on_checkout)
        abandoned_connections._are_pools_watched = False
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    yield engine
    engine.dispose()


@pytest.mark.parametrize("is_server_late", [False, True])
def test_first_scrape_fails_no_handler_and_frees_a_gauges_connection(engine, is_server_late):
    is_checking_out, has_scraped = threading.Event(), threading.Event()

    def hold_first_checkout(*_):
        if not is_checking_out.is_set():
            is_checking_out.set()
            has_scraped.wait(TIMEOUT)

    with ExitStack() as stack:
        event.listen(Pool, "checkout", hold_first_checkout)
        stack.callback(event.remove, Pool, "checkout", hold_first_checkout)
        gauge = Gauge("answer", "Leaves its connection open.")
        gauge.set_function(lambda: engine.connect().scalar(text("SELECT 42")))
        stack.callback(REGISTRY.unregister, gauge)
        broker = stack.enter_context(jmsish.EmbeddedBroker())
        worker = jmsish.Worker(broker.url)
        worker.listener("orders", backoff=0)(lambda message: engine.connect().close())
        if not is_server_late:
            server = stack.enter_context(MonitoringServer("127.0.0.1:0", worker))
        stack.enter_context(worker)
        stack.enter_context(jmsish.JMSTemplate(broker.url)).send("orders", "a")
        assert is_checking_out.wait(TIMEOUT)
        if is_server_late:
            server = stack.enter_context(MonitoringServer("127.0.0.1:0", worker))
        assert scrape(server.url)["answer",] == 42
        has_scraped.set()
        wait_for(lambda: worker.health.processed)
    assert worker.health.failures == 0
    assert engine.pool.checkedout() == 0
