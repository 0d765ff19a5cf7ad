"""Driver threads survive errors, and a failed thread start is retried."""

from __future__ import annotations

import logging
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from time import monotonic, time
from types import FrameType

import pytest

import jmsish
from jmsish.drivers import threads as wakeup
from jmsish.drivers.client.callbacks import CallbackThread
from jmsish.drivers.frame_trace import _Trace
from jmsish.drivers.transports import base as transport
from jmsish.drivers.transports.websocket import ServerWebSocket
from jmsish.embedded.server import connection as outlet
from jmsish.embedded.server import connector, listener
from jmsish.embedded.server import driver as driver_module
from jmsish.embedded.server.alarm import Alarm
from jmsish.embedded.server.driver import BrokerDriver
from jmsish.embedded.server.listener import SocketReactor
from jmsish.embedded.server.worker_pool import _MAX_THREADS, WorkerPool
from jmsish.errors import ConnectionLostError, IllegalStateError, ResourceAllocationError
from tests.support.drivers.calls import in_thread
from tests.support.drivers.server import TIMEOUT, ToyServer
from tests.support.drivers.toy import ToyBroker

NoThreads = Callable[[int], None]


@pytest.fixture
def no_threads(monkeypatch: pytest.MonkeyPatch) -> NoThreads:
    """Return a function that makes the next n thread starts fail."""
    left = [0]
    start = threading.Thread.start

    def failing_start(thread: threading.Thread) -> None:
        if left[0] and not thread.name.startswith("pytest"):
            left[0] -= 1
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", failing_start)
    return lambda times: left.__setitem__(0, times)


def test_alarm_retries_thread_start(no_threads: NoThreads) -> None:
    class Owner:
        rung = threading.Event()

        def ring(self) -> None:
            self.rung.set()

    owner = Owner()
    alarm = Alarm(owner.ring, "alarm")
    no_threads(1)
    alarm.set(0.0)
    alarm.set(monotonic())
    assert owner.rung.wait(TIMEOUT)
    alarm.stop()
    alarm.join(TIMEOUT)


def test_worker_pool_retries_thread_start(no_threads: NoThreads) -> None:
    pool, done = WorkerPool("toy"), threading.Semaphore(0)
    no_threads(_MAX_THREADS)
    for _ in range(_MAX_THREADS):
        pool.submit(lambda: done.release() and None)
    pool.submit(lambda: done.release() and None)
    assert all(done.acquire(timeout=TIMEOUT) for _ in range(_MAX_THREADS + 1))
    pool.stop()


def test_callbacks_retry_thread_start(no_threads: NoThreads) -> None:
    callbacks, called = CallbackThread("callbacks"), []
    calls = [(called.append, (1,))]
    no_threads(1)
    callbacks.take(calls)
    calls.append((called.append, (2,)))
    callbacks.take(calls)
    callbacks.finish(None)
    assert called == [1, 2] and not calls
    callbacks.end()


def test_trace_retries_thread_start(no_threads: NoThreads, caplog: pytest.LogCaptureFixture) -> None:
    trace = _Trace(False)
    observe = trace.create_observer("one")
    no_threads(1)
    with caplog.at_level(logging.DEBUG, "jmsish.frames"):
        observe("->", b"AMQP\x00\x01\x00\x00")
        observe("->", b"\x00\x00\x00\x08\x02\x00\x00\x00")
        trace.stop(TIMEOUT)
    assert sum(record.name == "jmsish.frames" and record.levelno == logging.DEBUG for record in caplog.records) == 2


def test_listen_reports_thread_start_failure(no_threads: NoThreads) -> None:
    with jmsish.EmbeddedBroker() as broker:
        no_threads(1)
        with pytest.raises(ResourceAllocationError, match="cannot start thread"):
            broker.listen()
        assert not broker.listeners
        with jmsish.connect(broker.listen().url):
            pass


def test_connect_cleans_up_after_thread_start_failure(no_threads: NoThreads) -> None:
    with jmsish.EmbeddedBroker() as broker:
        no_threads(100)
        with pytest.raises(ResourceAllocationError, match="can't start new thread"):
            jmsish.connect(broker.url)
        assert not broker._driver._entries


# Errors.


class FailingHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        raise RuntimeError("the disk is full")


@pytest.fixture
def failing_log() -> Iterator[None]:
    log, handler = logging.getLogger("jmsish"), FailingHandler()
    log.addHandler(handler)
    yield
    log.removeHandler(handler)


def is_responsive(toy: ToyServer) -> bool:
    client = toy.connect()
    client.send(b"echo well\n")
    return client.recv(TIMEOUT) == b"well\n"


def test_broker_survives_failing_log_handler(toy: ToyServer, failing_log: None) -> None:
    victim = toy.connect("victim")
    victim.send(b"fault\n")
    assert victim.recv(TIMEOUT) == b""
    assert is_responsive(toy)


def test_workers_survive_failing_log_handler(failing_log: None) -> None:
    def fail() -> None:
        raise ValueError

    callbacks, pool, reached = CallbackThread("callbacks"), WorkerPool("toy"), threading.Event()
    calls = [(fail, ()), (reached.set, ())]
    callbacks.take(calls)
    assert reached.wait(TIMEOUT)
    callbacks.end()
    reached.clear()
    for _ in range(_MAX_THREADS):
        pool.submit(fail)
    pool.submit(reached.set)
    assert reached.wait(TIMEOUT)
    pool.stop()


def test_io_thread_survives_internal_error(tcp: ToyServer, monkeypatch: pytest.MonkeyPatch) -> None:
    failed = threading.Event()
    process_backlog = tcp.driver.process_backlog

    def fail() -> float | None:
        monkeypatch.setattr(tcp.driver, "process_backlog", process_backlog)
        failed.set()
        raise RuntimeError("a fault")

    monkeypatch.setattr(tcp.driver, "process_backlog", fail)
    tcp.reactor.post(lambda: None)
    assert failed.wait(TIMEOUT)
    assert is_responsive(tcp)


@pytest.mark.parametrize("kind", ["pipe", "tcp"])
def test_timers_recover_from_clock_error(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsish.embedded.server.driver._RETRY_DELAY", 0.01)
    toy = ToyServer(kind)
    try:
        client = toy.connect()
        failing = [3]

        def clock() -> float:
            if failing[0]:
                failing[0] -= 1
                raise RuntimeError("clock error")
            return time()

        monkeypatch.setattr(toy.driver, "_clock", clock)
        client.send(b"echo well\n")
        assert client.recv(TIMEOUT) == b"well\n"
        client.send(b"at 0.01 later\n")
        assert client.recv(TIMEOUT) == b"later\n"
        assert not failing[0]
    finally:
        toy.stop()


def test_listener_survives_tls_context_error(tcp: ToyServer) -> None:
    contexts = iter([RuntimeError("application error")])

    def context() -> None:
        for error in contexts:
            raise error

    other = tcp.reactor.listen("127.0.0.1", 0, context)  # type: ignore[arg-type]
    tcp.listener = other
    with pytest.raises(Exception):  # noqa: B017, PT011 - the error depends on which side closes first
        tcp.connect()
    assert not other.closed and is_responsive(tcp)


def test_error_in_deferred_read_closes_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reading is paused at that point, so the connection would otherwise hang."""
    receive = ServerWebSocket.receive

    def fail(codec: ServerWebSocket, data: bytes) -> bytes:
        if not data:
            raise TypeError("library error")
        return receive(codec, data)

    toy = ToyServer("ws")
    try:
        monkeypatch.setattr(ServerWebSocket, "receive", fail)
        victim = toy.connect()
        layer = victim._layer  # type: ignore[attr-defined]
        for _ in range(100):
            layer.send(b"echo well\n")
        with suppress(ConnectionLostError):
            victim.send(b"echo well\n")
            while victim.recv(TIMEOUT):
                pass
        assert is_responsive(toy)
    finally:
        toy.stop()


def test_listen_racing_with_stop_closes_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    driver = BrokerDriver(ToyBroker(time), name="toy", clock=time)
    reactor = SocketReactor(driver)
    reactor.listen("127.0.0.1", 0)
    created = []
    begin = reactor.start

    def stopped_meanwhile() -> None:
        begin()
        reactor.stop()

    monkeypatch.setattr(reactor, "start", stopped_meanwhile)
    monkeypatch.setattr(
        "jmsish.embedded.server.listener.Listener.close_socket", lambda self: created.append(self._socket.close())
    )
    with pytest.raises(IllegalStateError, match="is stopped"):
        reactor.listen("127.0.0.1", 0)
    assert len(created) == 2
    driver.stop()


@pytest.mark.parametrize("again", [False, True])
def test_connector_racing_with_stop_is_discarded(monkeypatch: pytest.MonkeyPatch, again: bool) -> None:
    """The connection must not be handed to a restarted broker either."""
    broker = jmsish.EmbeddedBroker("r", config={"router": {"id": "r", "mode": "interior"}})
    dialled, stopped = threading.Event(), threading.Event()
    connect = connector.connect_socket

    def slowly(*given: object) -> socket.socket:
        created = connect(*given)  # type: ignore[arg-type]
        dialled.set()
        assert stopped.wait(TIMEOUT)
        return created

    with socket.create_server(("127.0.0.1", 0)) as there:
        broker.start()
        monkeypatch.setattr(connector, "connect_socket", slowly)
        broker.connector(f"amqp://127.0.0.1:{there.getsockname()[1]}", role="inter-router")
        assert dialled.wait(TIMEOUT)
        monkeypatch.setattr(connector, "connect_socket", connect)
        peer, _ = there.accept()
        broker.stop()
        if again:
            broker.start()
            broker.listen()
        stopped.set()
        peer.settimeout(TIMEOUT)
        assert peer.recv(100) == b""
        assert again or broker._reactor is None
        peer.close()
        broker.stop()


# Interrupts.


def interrupting(number: int) -> Callable[..., None]:
    """Return a profiler that raises KeyboardInterrupt at the nth signal check in the drivers."""
    left = [number]
    places = {module.__file__ for module in (listener, outlet, driver_module, transport, wakeup)}

    def profile(frame: FrameType, event: str, argument: object) -> None:
        if event in ("call", "c_return") and frame.f_code.co_filename in places:
            left[0] -= 1
            if not left[0]:
                sys.setprofile(None)
                raise KeyboardInterrupt

    return profile


@pytest.mark.parametrize("burst", [-1.0, float("inf")])
def test_interrupt_during_socket_write_blocks_no_peer(
    tcp: ToyServer, monkeypatch: pytest.MonkeyPatch, burst: float
) -> None:
    """An in-process sender either writes to the recipient's socket itself or wakes the I/O thread."""
    monkeypatch.setattr(logging.getLogger("jmsish.broker"), "disabled", True)
    monkeypatch.setattr(outlet, "MIN_WRITE_INTERVAL", burst)
    for number in count(1):
        mine = tcp.driver.connect("vm://toy")
        other = tcp.connect("other")
        reading = in_thread(lambda: other.recv(TIMEOUT))  # noqa: B023
        turned, interrupted = threading.Event(), False
        tcp.reactor.post(turned.set)
        assert turned.wait(TIMEOUT)  # the I/O thread has finished writing
        sys.setprofile(interrupting(number))
        try:
            mine.send(b"say other one\n")
            mine.send(b"say other two\n")
        except KeyboardInterrupt:
            interrupted = True
        finally:
            sys.setprofile(None)
        last = tcp.connect("last")
        last.send(b"say other three\necho well\n")
        assert last.recv(TIMEOUT) == b"well\n", number
        received = reading.result(TIMEOUT).split()
        assert received == [each for each in (b"one", b"two", b"three") if each in received], number
        for each in (mine, other, last):
            each.close()
        if not interrupted:
            break
    assert number > 30
    monkeypatch.setattr(tcp, "_transports", [])
