"""The probes and metrics of a broker."""

import pytest

import jmsish
from jmsish.monitoring import MonitoringServer, broker_metrics
from tests.support.app import wait_for
from tests.support.monitoring import fetch, probes, scrape

TEMPORARY = "jmsish.temporary.*"


@pytest.fixture
def broker(clock):
    with jmsish.EmbeddedBroker(clock=clock, config={"limits": {"max_memory": 1 << 24}}) as broker:
        yield broker


@pytest.fixture
def url(broker):
    with MonitoringServer("127.0.0.1:0", broker) as server:
        yield server.url


def of_queue(series, name):
    return {key[0].removeprefix("jmsish_queue_"): value for key, value in series.items() if key[1:] == (name,)}


def test_broker_is_ready_while_it_runs(broker, url):
    assert probes(url) == (200, 200)
    broker.stop()
    assert probes(url) == (200, 503)
    broker.start()
    broker.declare_queue("after")
    assert probes(url) == (200, 200)
    assert scrape(url)["jmsish_queue_depth", "after"] == 0


def test_queue_metrics(broker, clock, url):
    with jmsish.connect(broker.url, prefetch=0) as connection:
        session = connection.create_session(transacted=True)
        producer = session.create_producer(jmsish.Queue("orders"))
        for delay in (0, 0, 0, 0, 86400):
            producer.send("a private body", delivery_delay=delay)
        session.commit()
        consumer = session.create_consumer(jmsish.Queue("orders"))
        consumer.receive(timeout=10)
        session.commit()
        consumer.receive(timeout=10)
        clock.advance(7)
        series = scrape(url)
    assert of_queue(series, "orders") == {
        "depth": 4, "acquired": 1, "delayed": 1, "bytes": broker.queue("orders").bytes, "consumers": 1,
        "oldest_message_age_seconds": pytest.approx(7), "enqueued_total": 5, "dequeued_total": 1,
        "redelivered_total": 0, "dead_lettered_total": 0, "expired_total": 0, "dropped_total": 0,
    }  # fmt: skip
    assert series["jmsish_broker_connections",] == 1
    assert broker.queue("orders").bytes < series["jmsish_broker_memory_used_bytes",] < 1 << 16
    assert series["jmsish_broker_memory_limit_bytes",] == 1 << 24
    assert ("jmsish_broker_store_bytes",) not in series
    assert "private" not in fetch(url, "/metrics")[1]


def test_store_metrics(tmp_path):
    with jmsish.EmbeddedBroker(store=tmp_path) as broker, MonitoringServer("127.0.0.1:0", broker) as server:
        before = scrape(server.url)
        with jmsish.JMSTemplate(broker.url) as jms:
            jms.send("orders", bytes(1 << 20))
        wait_for(lambda: scrape(server.url)["jmsish_broker_store_bytes",] > 1 << 20)
        after = scrape(server.url)
    for name in ("jmsish_broker_store_sync_seconds_count", "jmsish_broker_store_sync_seconds_sum"):
        assert after[name,] > before[name,]
    assert after["jmsish_broker_store_write_failures_total",] == 0


def test_names_stay_text(broker, url):
    names = ['a"} 1\njmsish_forged{x="', "back\\slash\\", "注文 🎉", "# HELP x"]
    for name in names:
        broker.declare_queue(name)
    series = scrape(url)
    assert [key[1] for key in series if key[0] == "jmsish_queue_depth"] == [*names, TEMPORARY]


def test_temporary_queues_add_no_series(broker, url):
    with jmsish.connect(broker.url, client_id="shop") as connection:
        session = connection.create_session()
        session.create_durable_consumer(jmsish.Topic("news"), "daily")
        before = scrape(url)
        for number in range(3):
            session.create_producer(session.create_temporary_queue()).send("reply")
            session.create_consumer(jmsish.Topic("news"))
            session.create_shared_consumer(jmsish.Topic("news"), f"shared-{number}")
        after = scrape(url)
    assert after.keys() == before.keys()
    assert (after["jmsish_queue_depth", TEMPORARY], after["jmsish_queue_consumers", TEMPORARY]) == (3, 6)
    assert after["jmsish_queue_consumers", "jmsish.subscription.durable/shop/daily"] == 1


def test_traffic_continues_during_a_scrape(broker, url, monkeypatch):
    """At each pause of the scrape, a message goes through the broker. That would deadlock under the broker's lock."""
    for number in range(250):
        broker.declare_queue(f"q{number}")
    with jmsish.JMSTemplate(broker.url) as jms:
        monkeypatch.setattr(broker_metrics, "sleep", lambda seconds: jms.send("q249", "a"))
        series = scrape(url)
    assert series["jmsish_queue_depth", "q249"] == 2  # read in the third batch
    assert broker.queue("q249").depth > 2  # formatting pauses too


def test_router_reports_its_connections():
    with jmsish.EmbeddedBroker(config={"router": {"id": "A", "mode": "interior"}}) as router:
        with MonitoringServer("127.0.0.1:0", router) as server, jmsish.connect(router.url):
            assert probes(server.url) == (200, 200)
            assert scrape(server.url)["jmsish_broker_connections",] == 1
