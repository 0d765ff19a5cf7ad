"""How long a listener waits before it subscribes again after a lost connection."""

import itertools
import math
import threading

import pytest

from jmsish.app.clock import Clock
from jmsish.app.flapping import FlappingBackoff
from jmsish.testing import cut
from tests.support.app import TIMEOUT, take_bodies, wait_for


@pytest.fixture
def delays(monkeypatch):
    """The waits that a worker has asked for. None of them is served, and every loss counts as an early one."""
    delays = []
    monkeypatch.setattr(Clock, "to_reconnect_delay", lambda self, seconds, is_first: delays.append(seconds) or 0.0)
    set_min_uptime(monkeypatch, 3600)
    return delays


def set_min_uptime(monkeypatch, seconds):
    monkeypatch.setattr("jmsish.app.flapping.MIN_UPTIME_SECONDS", seconds)


def stop_clock(monkeypatch):
    """Keep a wait from shrinking before a unit begins it."""
    for api in ("sync", "aio"):
        monkeypatch.setattr(f"jmsish.app.{api}.worker.lifecycle.monotonic", itertools.count(0, 1e-9).__next__)


def lose_connection(worker, delays, units=1):
    """Cut the connection of an idle worker, and wait until each unit has noticed that and the worker is healthy."""
    supervisor, count = worker._supervisor, len(delays)
    wait_for(supervisor.read_idle)
    cut(getattr(worker, "_target", worker))  # The asyncio worker is inside a blocking wrapper.
    # Each unit's first wait after a loss is 0.1 seconds. One that has not noticed the loss yet still looks idle.
    wait_for(lambda: delays[count:].count(0.1) >= units and worker.health.healthy)


@pytest.mark.parametrize("template", ["{}", "failover:({})"])
def test_wait_grows_up_to_its_maximum_while_connections_die_young(app, broker, delays, template, monkeypatch):
    stop_clock(monkeypatch)
    worker = app.Worker(template.format(broker.url))
    worker.listener("in")(lambda message: None)
    with worker:
        for _ in range(8):
            lose_connection(worker, delays)
    assert delays[0] == 0.1
    assert min(sorted(delays)[-2:]) > 2.499
    assert max(delays) <= 5


def test_finished_message_resets_the_wait(worker, jms, delays):
    worker.listener("in")(lambda message: None)
    with worker:
        for _ in range(4):
            lose_connection(worker, delays)
        jms.send("in", "order")
        wait_for(lambda: worker.health.processed)
        lose_connection(worker, delays)
    assert delays[-1] == 0.1


def test_connection_that_has_lasted_resets_the_wait(worker, delays, monkeypatch):
    worker.listener("in")(lambda message: None)
    with worker:
        for _ in range(4):
            lose_connection(worker, delays)
        set_min_uptime(monkeypatch, -math.inf)
        lose_connection(worker, delays)
    assert delays[-1] == 0.1


def test_listener_that_would_miss_messages_does_not_back_off(worker, delays):
    worker.listener("topic://news")(lambda message: None)
    with worker:
        for _ in range(4):
            lose_connection(worker, delays)
    assert delays == [0.1] * 4


def test_units_wait_for_the_same_moment(app, broker, jms, delays, monkeypatch):
    """Artemis would tie every group to the units that come first."""
    stop_clock(monkeypatch)
    worker = app.Worker(broker.url)
    worker.listener("in", concurrency=4)(lambda message: None)
    with worker:
        for _ in range(6):
            delays.clear()
            lose_connection(worker, delays, units=4)
        wait_for(worker._supervisor.read_idle)
    longest = sorted(delays)[-4:]
    assert longest[0] > 1
    assert longest == pytest.approx([longest[0]] * 4, abs=1e-4)


def test_unit_in_a_call_joins_the_wait_and_a_stop_ends_it(app, broker, jms, monkeypatch):
    set_min_uptime(monkeypatch, 3600)
    monkeypatch.setattr("jmsish.app.flapping._MIN_SECONDS", 3600)
    monkeypatch.setattr("jmsish.app.flapping._MAX_SECONDS", 3600)
    worker, calls, may_end = app.Worker(broker.url), [], threading.Event()

    @worker.listener("in", concurrency=2)
    def handle(body: str):
        calls.append(body)
        may_end.wait(TIMEOUT)

    with worker:
        units = worker._supervisor.units
        wait_for(worker._supervisor.read_idle)
        cut(getattr(worker, "_target", worker))
        wait_for(lambda: units[0]._state.loss_count == 2 and worker._supervisor.read_idle())
        jms.send("in", "order")
        wait_for(lambda: calls)
        cut(getattr(worker, "_target", worker))
        wait_for(lambda: not worker.health.healthy)
        may_end.set()
        wait_for(lambda: all(unit.state().problem for unit in units))
    assert calls == ["order"]
    assert take_bodies(broker.url, "in") == ["order"]


def test_loss_that_a_unit_notices_late_changes_no_wait():
    backoff = FlappingBackoff()
    backoff.on_lost_connection(subscribed_at=0, now=10)
    backoff.on_lost_connection(subscribed_at=10.1, now=10.2)
    until = backoff.until
    backoff.on_lost_connection(subscribed_at=0, now=10.25)
    assert backoff.until == until > 10.25
