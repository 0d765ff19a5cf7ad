"""Slow authentication runs in a worker pool, outside the broker lock."""

from __future__ import annotations

import logging
import sys
import threading
from functools import partial

import pytest

import jmsish
from jmsish.embedded.server.worker_pool import _MAX_PER_HOST, WorkerPool
from tests.support.drivers.server import TIMEOUT, ToyServer


def test_slow_task_does_not_block_broker(tcp: ToyServer) -> None:
    started, proceed = threading.Event(), threading.Event()

    def slow() -> bytes:
        started.set()
        assert proceed.wait(TIMEOUT)
        return b"at last"

    tcp.broker.tasks["slow"] = slow
    waiting, other = tcp.connect(), tcp.connect()
    waiting.send(b"ask slow\n")
    assert started.wait(TIMEOUT)
    other.send(b"echo meanwhile\n")
    assert other.recv(TIMEOUT) == b"meanwhile\n"
    assert not tcp.driver._lock.locked()
    proceed.set()
    assert waiting.recv(TIMEOUT) == b"answer at last\n"


def test_disconnect_during_task_is_harmless(tcp: ToyServer) -> None:
    started, proceed = threading.Event(), threading.Event()

    def slow() -> bytes:
        started.set()
        assert proceed.wait(TIMEOUT)
        return b"too late"

    tcp.broker.tasks["slow"] = slow
    gone = tcp.connect()
    gone.send(b"ask slow\n")
    assert started.wait(TIMEOUT)
    gone.close()
    proceed.set()
    other = tcp.connect()
    other.send(b"echo well\n")
    assert other.recv(TIMEOUT) == b"well\n"


def test_task_is_skipped_for_closed_connection(tcp: ToyServer) -> None:
    from jmsish.embedded.server.driver import BlockingTasks

    class ClosedConnection:
        closed = True

    BlockingTasks._authenticate(tcp.driver.tasks, ClosedConnection(), lambda: pytest.fail("asked"))  # type: ignore[arg-type]


def test_exception_becomes_system_error_without_its_text(tcp: ToyServer, caplog: pytest.LogCaptureFixture) -> None:
    def raises() -> bytes:
        raise LookupError("hunter2")

    tcp.broker.tasks["raises"] = raises
    client = tcp.connect()
    with caplog.at_level(logging.DEBUG):
        client.send(b"ask raises\n")
        response = client.recv(TIMEOUT)
    assert b"LookupError" in response and b"code=2" in response
    assert "LookupError at " in caplog.text and "test_worker_pool.py" in caplog.text
    assert "hunter2" not in caplog.text and b"hunter2" not in response


def test_all_tasks_run_on_bounded_threads() -> None:
    pool, done, threads = WorkerPool("test"), threading.Semaphore(0), set()

    def task() -> None:
        threads.add(threading.current_thread().name)
        done.release()

    for _ in range(100):
        pool.submit(task)
    for _ in range(100):
        assert done.acquire(timeout=TIMEOUT)
    assert pool._threads <= 8 and threads == {"jmsish-broker-test-worker"}
    pool.stop()
    pool.submit(task)
    assert not pool._waiting


def test_busy_host_does_not_starve_others() -> None:
    pool, started, proceed, other = WorkerPool("test"), threading.Semaphore(0), threading.Event(), threading.Event()

    def slow() -> None:
        started.release()
        assert proceed.wait(TIMEOUT)

    for _ in range(100):
        pool.submit(slow, "a crowd")
    for _ in range(_MAX_PER_HOST):
        assert started.acquire(timeout=TIMEOUT)
    pool.submit(other.set, "somebody else")
    assert other.wait(TIMEOUT)
    assert not started.acquire(blocking=False)
    proceed.set()
    for _ in range(100 - _MAX_PER_HOST):
        assert started.acquire(timeout=TIMEOUT)
    pool.stop()


def test_hosts_are_served_round_robin(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsish.embedded.server.worker_pool._MAX_THREADS", 1)
    pool, requested = WorkerPool("test"), list[str]()
    started, proceed, done = threading.Event(), threading.Event(), threading.Event()

    def slow() -> None:
        started.set()
        assert proceed.wait(TIMEOUT)

    pool.submit(slow, "a")
    assert started.wait(TIMEOUT)
    for name in ("a1", "a2", "a3", "b1", "c1", "b2"):
        pool.submit(partial(requested.append, name), name[0])
    pool.submit(done.set, "a")
    proceed.set()
    assert done.wait(TIMEOUT)
    assert requested == ["a1", "b1", "c1", "a2", "b2", "a3"]
    pool.stop()


def test_worker_survives_exception(caplog: pytest.LogCaptureFixture) -> None:
    pool, done = WorkerPool("test"), threading.Event()

    def wrong() -> None:
        raise RuntimeError("of ours")

    pool.submit(wrong)
    pool.submit(done.set)
    assert done.wait(TIMEOUT)
    pool.stop()


def test_idle_workers_exit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsish.embedded.server.worker_pool._IDLE_TIMEOUT", 0.001)
    pool, ran = WorkerPool("test"), threading.Event()
    workers: list[threading.Thread] = []

    def task() -> None:
        workers.append(threading.current_thread())
        ran.set()

    for _ in range(2):
        ran.clear()
        pool.submit(task)
        assert ran.wait(TIMEOUT)
        workers[-1].join(TIMEOUT)
        assert not workers[-1].is_alive()
    assert pool._threads == 0


class CountingHandler(logging.Handler):
    """Counts log records."""

    def __init__(self) -> None:
        super().__init__()
        self.records = threading.Semaphore(0)

    def emit(self, record: logging.LogRecord) -> None:
        self.records.release()


def test_worker_survives_system_exit() -> None:
    """Otherwise the pool would run out of threads and block all logins."""
    pool, requested, handler = WorkerPool("b"), threading.Event(), CountingHandler()
    log = logging.getLogger("jmsish.broker")
    log.addHandler(handler)
    try:
        for _ in range(20):
            pool.submit(sys.exit)
        pool.submit(requested.set)
        assert requested.wait(TIMEOUT)
        assert all(handler.records.acquire(timeout=TIMEOUT) for _ in range(20))
    finally:
        log.removeHandler(handler)
        pool.stop()


def test_system_exit_in_authenticator_fails_login() -> None:
    def authenticator(mechanism: str, response: bytes) -> str | None:
        raise SystemExit("hunter2")

    with jmsish.EmbeddedBroker(authenticator=authenticator) as broker:
        with pytest.raises(jmsish.ConnectionLostError, match="a system error at the server"):
            jmsish.connect(broker.listen().url, token=lambda: "hunter2", connect_timeout=TIMEOUT)
