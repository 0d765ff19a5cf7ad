"""Gauges that query PostgreSQL through SQLAlchemy, as applications write them."""

import gc
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import cache

import pytest
from prometheus_client import REGISTRY, Gauge, Histogram
from sqlalchemy import event, text
from sqlalchemy.orm import Session, close_all_sessions, scoped_session, sessionmaker

from jmsish.monitoring import MonitoringServer
from tests.support.app import TIMEOUT, wait_for
from tests.support.monitoring import fetch, scrape
from tests.support.outbox.projects import Project

COUNT = text("SELECT count(*) FROM effects")
OPEN_TRANSACTIONS = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND state LIKE 'idle in%'"


@pytest.fixture
def project(postgres):
    with closing(Project(postgres.create_database())) as project:
        yield project


@pytest.fixture
def server(project):
    with MonitoringServer("127.0.0.1:0") as server:
        yield server
    close_all_sessions()  # after a failure, one would block the project's clean-up


@pytest.fixture
def gauge():
    gauge = Gauge("effects", "Effects.")
    yield gauge
    REGISTRY.unregister(gauge)


@pytest.fixture
def count_effects(project, server, gauge):
    """Return a function that scrapes a gauge whose session belongs to its thread, and is never removed."""
    session = scoped_session(sessionmaker(project.engine))
    gauge.set_function(lambda: session.scalar(COUNT))
    return lambda: scrape(server.url)["effects",]


@pytest.fixture
def collections():
    """Return the generations that are collected. As in an idle process, no collection happens by itself."""
    generations = []

    def record(phase, details):
        if phase == "start":
            generations.append(details["generation"])

    gc.disable()
    gc.callbacks.append(record)
    yield generations
    gc.callbacks.remove(record)
    gc.enable()


@pytest.fixture
def large_histogram(gauge):
    """Register, after the gauge, a histogram whose samples make the interpreter collect its young generations."""

    class Samples(list):
        def __iter__(self):
            gc.collect(1)
            return super().__iter__()

    histogram = Histogram("durations", "Durations.")
    metrics = Samples(histogram.collect())
    histogram.collect = lambda: metrics
    yield
    REGISTRY.unregister(histogram)


@pytest.mark.parametrize("is_busy", [False, True])
def test_scoped_session_leaves_no_transaction_to_block_a_migration(project, count_effects, is_busy):
    if is_busy:  # in a busy process, the session can survive a collection of the young generations
        event.listen(project.engine, "after_cursor_execute", lambda *_: gc.collect(1) and None)
    assert count_effects() == 0
    assert project.sql(OPEN_TRANSACTIONS) == []
    project.sql("ALTER TABLE effects ADD COLUMN amount INTEGER")


def test_scoped_session_sees_new_rows_at_repeatable_read(project, count_effects):
    project.engine.update_execution_options(isolation_level="REPEATABLE READ")
    for count in range(1, 21):  # more than the pool's 15 connections
        project.sql("INSERT INTO effects VALUES ('a')")
        assert count_effects() == count


def test_gauge_that_closes_its_session_causes_no_collection(project, server, gauge, large_histogram, collections):
    def count():
        with Session(project.engine) as session:
            return session.scalar(COUNT)

    gauge.set_function(count)
    assert scrape(server.url)["effects",] == 0
    assert collections == [1]  # the histogram's own


def test_histogram_beside_a_scoped_session_causes_no_full_collection(
    project, count_effects, large_histogram, collections
):
    assert count_effects() == 0
    assert project.sql(OPEN_TRANSACTIONS) == []
    assert 2 not in collections


def test_session_that_a_gauge_leaves_open_in_a_helper_thread_is_freed(project, server, gauge, collections):
    def count_with_a_timeout():
        with ThreadPoolExecutor(1) as executor:
            return executor.submit(lambda: Session(project.engine).scalar(COUNT)).result(60)

    gauge.set_function(count_with_a_timeout)
    assert scrape(server.url)["effects",] == 0
    assert project.engine.pool.checkedout() == 0 and 2 not in collections


@pytest.mark.parametrize("outlasts_scrape", [False, True])
def test_old_session_of_a_gauges_own_thread_is_freed(project, server, gauge, collections, outlasts_scrape):
    session = scoped_session(sessionmaker(project.engine))
    executor = ThreadPoolExecutor(1)

    def count_in_a_thread():
        count = executor.submit(session.scalar, COUNT).result(TIMEOUT)
        gc.collect(1)  # as a large result would
        if not outlasts_scrape:
            executor.shutdown()
        return count

    gauge.set_function(count_in_a_thread)
    assert scrape(server.url)["effects",] == 0
    if outlasts_scrape:
        assert 2 not in collections
        executor.shutdown()
        gauge.set_function(lambda: 0)
        scrape(server.url)
    assert project.engine.pool.checkedout() == 0


def test_unclosed_connection_returns_to_its_pool(project, server, gauge, collections):
    gauge.set_function(lambda: project.engine.connect().scalar(COUNT))
    assert scrape(server.url)["effects",] == 0
    assert project.engine.pool.checkedout() == 0


@pytest.mark.parametrize("query", ["SELECT 1 / 0", "SELECT 'not a number'"])
def test_failed_gauge_leaves_no_connection(project, server, gauge, collections, query, caplog):
    sessions = scoped_session(sessionmaker(project.engine))

    def count():
        session = sessions()
        return float(session.scalar(text(query)))

    gauge.set_function(count)
    assert fetch(server.url, "/metrics")[0] == 500
    assert "in count" in caplog.text
    assert project.engine.pool.checkedout() == 0


def test_gauge_that_misses_its_scrape_leaves_no_connection(project, server, gauge, collections, monkeypatch):
    monkeypatch.setattr("jmsish.monitoring.registry.COLLECT_SECONDS", 0.05)
    session = scoped_session(sessionmaker(project.engine))
    has_counted, may_return = threading.Event(), threading.Event()

    def count_slowly():
        count = session.scalar(COUNT)
        has_counted.set()
        may_return.wait(TIMEOUT)
        return count

    gauge.set_function(count_slowly)
    assert ("effects",) not in scrape(server.url)
    assert has_counted.wait(TIMEOUT)
    gc.collect(1)  # the session grows old while the gauge runs
    may_return.set()
    wait_for(lambda: project.engine.pool.checkedout() == 0)


@pytest.mark.parametrize("kind", ["session", "connection"])
def test_transaction_that_the_application_keeps_is_not_ended(project, server, gauge, collections, kind):
    @cache
    def connect():
        return Session(project.engine) if kind == "session" else project.engine.connect()

    gauge.set_function(lambda: connect().scalar(text("SELECT txid_current()")))
    try:
        assert len({scrape(server.url)["effects",] for _ in range(3)}) == 1
    finally:
        connect().close()
    assert collections == [1]


def test_lasting_session_with_a_new_transaction_causes_no_full_collection(project, server, gauge, collections):
    def count_afresh():
        session.rollback()
        return session.scalar(COUNT)

    gauge.set_function(count_afresh)
    with Session(project.engine) as session:
        assert [scrape(server.url)["effects",] for _ in range(2)] == [0, 0]
    assert 2 not in collections
