"""How long a listener waits before it subscribes again after a lost connection."""

import math

import pytest

from jmsish.app.clock import Clock
from jmsish.testing import cut
from tests.support.app import wait_for


@pytest.fixture
def delays(monkeypatch):
    """The waits that a worker has asked for. None of them is served, and every loss counts as an early one."""
    delays = []
    monkeypatch.setattr(Clock, "to_reconnect_delay", lambda self, seconds, is_first: delays.append(seconds) or 0.0)
    set_min_uptime(monkeypatch, 3600)
    return delays


def set_min_uptime(monkeypatch, seconds):
    for api in ("sync", "aio"):
        monkeypatch.setattr(f"jmsish.{api}.worker.unit.MIN_UPTIME_SECONDS", seconds)


def lose_connection(worker, delays):
    """Cut the connection of an idle worker, and wait until it is idle again."""
    supervisor, count = worker._supervisor, len(delays)
    wait_for(supervisor.read_idle)
    cut(getattr(worker, "_target", worker))  # The asyncio worker is inside a blocking wrapper.
    wait_for(lambda: len(delays) > count and worker.health.healthy)


@pytest.mark.slow
@pytest.mark.parametrize("template", ["{}", "failover:({})"])
def test_wait_grows_up_to_its_maximum_while_connections_die_young(app, broker, delays, template):
    worker = app.Worker(template.format(broker.url))
    worker.listener("in")(lambda message: None)
    with worker:
        for _ in range(8):
            lose_connection(worker, delays)
    assert delays[0] == 0.1
    assert min(delays[-2:]) >= 2.5
    assert max(delays) <= 5


@pytest.mark.slow
def test_finished_message_resets_the_wait(worker, jms, delays):
    worker.listener("in")(lambda message: None)
    with worker:
        for _ in range(4):
            lose_connection(worker, delays)
        jms.send("in", "order")
        wait_for(lambda: worker.health.processed)
        lose_connection(worker, delays)
    assert delays[-1] == 0.1


@pytest.mark.slow
def test_connection_that_has_lasted_resets_the_wait(worker, delays, monkeypatch):
    worker.listener("in")(lambda message: None)
    with worker:
        for _ in range(4):
            lose_connection(worker, delays)
        set_min_uptime(monkeypatch, -math.inf)
        lose_connection(worker, delays)
    assert delays[-1] == 0.1


@pytest.mark.slow
def test_listener_that_would_miss_messages_does_not_back_off(worker, delays):
    worker.listener("topic://news")(lambda message: None)
    with worker:
        for _ in range(4):
            lose_connection(worker, delays)
    assert delays == [0.1] * 4
