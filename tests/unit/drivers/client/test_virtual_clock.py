"""A virtual clock that advances after a thread has read the time, and before it begins to wait."""

from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest

import jmsish
from jmsish.drivers.client.threaded import ThreadedDriver
from jmsish.testing import VirtualClock
from tests.support.app import TIMEOUT, wait_for

DAY = 24 * 3600


@pytest.fixture
def url(monkeypatch):
    monkeypatch.setattr(ThreadedDriver, "_run_standby", lambda self: None)  # The test decides which thread reads.
    with jmsish.EmbeddedBroker() as broker:
        yield broker.listen().url


def run_before_next_call(driver, name, action):
    def call(*args):
        delattr(driver, name)
        action()
        return getattr(driver, name)(*args)

    setattr(driver, name, call)


def test_skipped_time_does_not_count_as_silence(url):
    clock = VirtualClock()
    with jmsish.connect(url, clock=clock) as connection:
        driver = connection._driver

        def advance():
            with patch.object(driver, "poll"):  # The waiting thread gets the lock first.
                clock.advance(DAY)

        run_before_next_call(driver, "_read", advance)
        driver.poll()
        driver.poll()
        assert connection.create_session().create_consumer("orders").receive_no_wait() is None


@pytest.mark.parametrize("method", ["_read", "_wait_for_reader"])
def test_receive_times_out(url, method):
    clock = VirtualClock()
    with ThreadPoolExecutor() as pool, jmsish.connect(url, clock=clock, idle_timeout=0) as connection:
        driver = connection._driver
        consumer, other = (connection.create_session().create_consumer("orders") for _ in range(2))
        if method == "_wait_for_reader":
            pool.submit(other.receive)
            wait_for(lambda: driver._reader)

        def advance():
            clock.advance(DAY + 1)
            if method == "_wait_for_reader":
                wait_for(lambda: driver._tick_at and driver._reader)

        with patch.object(driver, "refresh"):  # It would read before the timeout has begun.
            run_before_next_call(driver, method, advance)
            assert pool.submit(consumer.receive, DAY).result(TIMEOUT) is None
