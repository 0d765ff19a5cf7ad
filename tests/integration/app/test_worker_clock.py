"""The worker's internal clock and its idleness, used as a test harness would."""

import math
from datetime import timedelta

import pytest

import jmsish
import jmsish.testing
from tests.support.app import run_until, wait_for
from tests.support.worker_time import WorkerTime


@pytest.fixture(params=["jmsish", "solace"], ids=["transacted", "acknowledging"])
def worker(request, app, broker):
    return app.Worker(broker.url, profile=request.param)


@pytest.mark.parametrize("concurrency", [1, 3])
@pytest.mark.parametrize(
    ("error", "options", "expected"),
    [
        (KeyError(), {"backoff": 100, "max_backoff": 300}, [0, 100, 300, 600, 900]),
        (jmsish.DependencyDown(), {"max_pause": 15}, [0, 1, 3, 7, 12, 17]),
        (jmsish.DependencyDown(retry_after=0), {"max_pause": 3}, [0, 1, 3]),
        (jmsish.DependencyDown(retry_after=-0.3), {"max_pause": 3}, [0, 1, 3]),
        (jmsish.DependencyDown(retry_after=timedelta(seconds=-1)), {"max_pause": 3}, [0, 1, 3]),
        (jmsish.DependencyDown(retry_after=2000), {}, [0, 2000, 4000]),
    ],
)
def test_waits_pass_from_timer_to_timer(worker, jms, concurrency, error, options, expected):
    time, calls = WorkerTime(worker), []

    @worker.listener("in", concurrency=concurrency, **options)
    def handle(message):
        calls.append(time.now())
        raise error

    jms.send("in", "1")
    with worker:
        time.advance(10_000)
        assert (calls, worker.health.dead_lettered) == (expected, 1)
        assert time.wait_until_idle().until == math.inf


def test_worker_is_busy_until_its_observers_have_returned(worker, jms):
    time, readings = WorkerTime(worker), []
    worker.listener("in", concurrency=2)(lambda message: readings.append(time.read_idle()))
    worker.observer(lambda context, error: readings.append(worker._supervisor.read_idle()))
    with worker:
        before = time.wait_until_idle()
        assert time.read_idle() == before
        jms.send("in", "1")
        wait_for(lambda: readings)
        assert time.wait_until_idle() != before
        assert (readings, worker.health.processed) == ([None, None], 1)


def test_clock_option_leaves_the_backoff_in_real_time(app, broker, jms):
    worker = app.Worker(broker.url, clock=jmsish.testing.VirtualClock())

    @worker.listener("in", backoff=0.01)
    def handle(message, context):
        assert context.attempt == 2

    jms.send("in", "1")
    run_until(worker, processed=1)
    assert worker.health.retried == 1
