"""Collecting the application's metrics."""

import os
import subprocess
import sys
import threading

import pytest

import jmsish
from jmsish.monitoring import MonitoringServer
from tests.support.app import TIMEOUT, wait_for
from tests.support.monitoring import probes, scrape

prometheus_client = pytest.importorskip("prometheus_client")


def test_late_collector_is_served_by_the_next_scrape_and_runs_once_at_a_time(monkeypatch, caplog):
    from jmsish.monitoring import registry

    collectors, calls, release = prometheus_client.CollectorRegistry(target_info={"a": "b"}), [], threading.Semaphore(0)
    monkeypatch.setattr(registry, "REGISTRY", collectors)
    monkeypatch.setattr(registry, "COLLECT_SECONDS", 0.05)
    slow = prometheus_client.Gauge("slow", "Slow.", registry=collectors)
    slow.set_function(lambda: (calls.append(1), release.acquire(timeout=TIMEOUT), len(calls))[2])
    prometheus_client.Gauge("quick", "Quick.", registry=collectors).set(7)
    with MonitoringServer("127.0.0.1:0") as server:
        for _ in range(2):
            wait_for(lambda: scrape(server.url) == {("target_info", "b"): 1, ("quick",): 7})
        assert len(calls) == 1
        release.release()
        wait_for(lambda: scrape(server.url).get(("slow",)) == 1)
        release.release(100)
    assert caplog.text.count("gauge:slow") + caplog.text.count("Gauge(slow)") == 1


@pytest.fixture
def add_gauge(monkeypatch):
    from jmsish.monitoring import registry

    collectors = prometheus_client.CollectorRegistry()
    monkeypatch.setattr(registry, "REGISTRY", collectors)
    monkeypatch.setattr(registry, "_runner", registry.CollectorRunner())
    return lambda name, read: prometheus_client.Gauge(name, "A gauge.", registry=collectors).set_function(read)


def test_collectors_of_a_scrape_share_one_thread_that_ends_with_it(add_gauge):
    threads = []

    def query():
        threads.append(threading.current_thread())
        return 1

    for name in "ab":
        add_gauge(name, query)
    with MonitoringServer("127.0.0.1:0") as server:
        assert [scrape(server.url) for _ in range(2)] == [{("a",): 1, ("b",): 1}] * 2
        assert threads[0] is threads[1] is not threads[2] is threads[3]
        wait_for(lambda: not any(thread.is_alive() for thread in threads))


def test_failed_collector_fails_the_scrape_with_its_own_error(add_gauge):
    from jmsish.monitoring.registry import collect_registry

    add_gauge("broken", lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        collect_registry()


def test_next_scrape_waits_for_a_collector_that_is_still_running_and_takes_a_new_thread():
    from jmsish.monitoring.collector_runner import CollectorRunner

    runner, may_end, events = CollectorRunner(), threading.Event(), []

    class Query:
        def collect(self):
            events.append(threading.current_thread())
            assert may_end.wait(TIMEOUT)
            events.append("end")
            return []

    results = [runner.run([Query()], timeout=0, stuck_after=TIMEOUT) for _ in range(2)]
    may_end.set()
    assert [result.result(TIMEOUT) for each in results for result in each.values()] == [[], []]
    assert events[1::2] == ["end", "end"] and events[0] is not events[2]


def test_stuck_collector_costs_one_thread_and_hides_nothing_else(add_gauge, monkeypatch):
    release = threading.Event()
    threads = []

    def query():
        threads.append(threading.current_thread())
        return 7

    add_gauge("stuck", lambda: query() * release.wait(TIMEOUT))
    add_gauge("quick", query)
    with jmsish.EmbeddedBroker() as broker, MonitoringServer("127.0.0.1:0", broker) as server:
        with monkeypatch.context() as patch:
            patch.setattr("jmsish.monitoring.registry.COLLECT_SECONDS", 0.2)
            assert ("jmsish_broker_connections",) in scrape(server.url)
        assert [scrape(server.url)["quick",] for _ in range(3)] == [7] * 3
        assert probes(server.url) == (200, 200)
        wait_for(lambda: [thread for thread in threads if thread.is_alive()] == threads[:1])
        release.set()
        wait_for(lambda: ("stuck",) in scrape(server.url))
        wait_for(lambda: not any(thread.is_alive() for thread in threads))


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_forked_process_gets_a_thread_of_its_own():
    program = """if True:
        import os
        from jmsish.monitoring.registry import collect_registry

        count = len(collect_registry())
        if os.fork() == 0:
            os._exit(len(collect_registry()) != count)
        assert os.wait()[1] == 0
    """
    subprocess.run([sys.executable, "-c", program], check=True, timeout=TIMEOUT)
