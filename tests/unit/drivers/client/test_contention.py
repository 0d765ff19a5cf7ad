"""What a busy thread costs the other threads of its connection, in counts and not in time."""

import threading

import pytest

import jmsish
from jmsish.app.sync.concurrency import Lock
from jmsish.client.operations import StepFuture
from jmsish.drivers.client.threaded import ThreadedDriver
from jmsish.drivers.threads import is_free
from tests.support.app import wait_for
from tests.support.drivers.calls import TIMEOUT, in_thread


class CountingFuture(StepFuture):
    checks = 0

    def done(self):
        self.checks += 1
        return super().done()


@pytest.fixture
def driver(broker):
    """A driver with a thread that reads, so that any other must sleep."""
    with jmsish.connect(broker.url) as connection:
        in_thread(connection.create_session().create_consumer("q").receive)
        wait_for(lambda: connection._driver._reader_future is not None)
        yield connection._driver


def start_waiting(driver, future):
    waiting = in_thread(lambda: driver.wait(future, None))
    wait_for(lambda: future in list(driver._waiters.values()))
    return waiting


def test_step_that_completes_nothing_examines_no_waiter(driver):
    future = CountingFuture()
    waiting = start_waiting(driver, future)
    before = future.checks
    for _ in range(100):
        driver.call(int)
    assert future.checks - before < 10
    driver.call(future.set_result, "done")
    assert waiting.result(TIMEOUT) == "done"


def test_repeated_timeouts_leave_one_callback(driver):
    future = StepFuture()
    for _ in range(5):
        driver._wait_for_reader(future, 0.0)
    assert len(future._callbacks) == 1


def test_thread_that_finds_the_lock_taken_keeps_others_from_blocking_on_it(driver):
    future = StepFuture()
    start_waiting(driver, future)
    with driver.lock:
        callers = [in_thread(lambda: driver.call(str, "called")) for _ in range(3)]
        wait_for(driver._turnstile.locked)
    assert [caller.result(TIMEOUT) for caller in callers] == ["called"] * 3
    driver.call(future.set_result, None)


def test_is_free_leaves_the_lock_as_it_was():
    lock = threading.Lock()
    assert is_free(lock, 0)
    assert lock.acquire(False)
    assert not is_free(lock, 0)
    assert lock.locked()


def test_timeout_of_a_shared_producer_lock_includes_its_turnstile():
    lock = Lock()
    assert lock.acquire(0)
    patient = in_thread(lambda: lock.acquire(TIMEOUT))
    wait_for(lock._turnstile.locked)
    assert not lock.acquire(0.01)
    lock.release()
    assert patient.result(TIMEOUT)


def test_worker_does_not_write_while_it_holds_a_shared_producer(monkeypatch):
    was_locked, flush = [], ThreadedDriver.flush
    with jmsish.EmbeddedBroker(profile="rabbitmq") as broker, jmsish.JMSTemplate(broker.url) as jms:
        for name in ("in", "out"):
            broker.declare_queue(name)
        worker = jmsish.Worker(broker.url)
        worker.listener("in")(lambda body, context: context.send("out", body))

        def forward():
            jms.send("in", "order")
            broker.queue("in").wait_for_depth(0, timeout=TIMEOUT)

        def record(self, *arguments, **keywords):
            if threading.current_thread().name == worker._supervisor.units[0].name:
                was_locked.append(target.lock._lock.locked())
            flush(self, *arguments, **keywords)

        with worker:
            for _ in range(3):  # the first sends attach the producer
                forward()
            (target,) = worker._supervisor.sender._targets.values()
            monkeypatch.setattr(ThreadedDriver, "flush", record)
            monkeypatch.setattr("jmsish.drivers.client.threaded.COALESCE_SECONDS", -1)
            forward()
            monkeypatch.undo()
    assert set(was_locked) == {False}
