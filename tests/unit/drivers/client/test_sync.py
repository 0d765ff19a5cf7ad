"""The blocking driver with a real client and broker: timeouts, connection loss, interrupts and leaks."""

from __future__ import annotations

import contextlib
import gc
import os
import signal
import sys
import threading
import warnings
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import jmsish
from jmsish.testing import cut
from tests.support.drivers.calls import SHORT_TIMEOUT, TIMEOUT, Threads, in_thread, join_all, queue_of, result_or_error
from tests.support.drivers.mute import MutableProxy
from tests.support.hurry import hurried
from tests.support.platforms import WINDOWS, interrupt_when_blocked

# Unresponsive peers.


def test_session_close_times_out_during_blocked_send(proxy: MutableProxy) -> None:
    connection = jmsish.connect(proxy.url, close_timeout=SHORT_TIMEOUT)
    session = connection.create_session()
    producer = session.create_producer(queue_of(session))
    proxy.mute()
    sending = in_thread(lambda: producer.send("m1"))
    while not session._exclusive._depth:
        threading.Event().wait(0.001)
    assert isinstance(result_or_error(session.close), jmsish.OperationTimeoutError)
    result_or_error(connection.close)
    assert isinstance(sending.exception(TIMEOUT), jmsish.ConnectionLostError)


@pytest.mark.parametrize("call", ["commit", "rollback", "receive_no_wait"])
def test_session_is_usable_after_request_timeout(broker: jmsish.EmbeddedBroker, proxy: MutableProxy, call: str) -> None:
    """The response arrives after the timeout."""
    connection = jmsish.connect(proxy.url)
    session = connection.create_session(transacted=True)
    consumer = session.create_consumer(queue_of(session))
    producer = session.create_producer(queue_of(session))
    producer.send("m1")
    session.commit()
    assert consumer.receive(timeout=TIMEOUT) is not None
    with delayed(broker), hurried(connection, request_timeout=SHORT_TIMEOUT):
        error = result_or_error(getattr(consumer if call == "receive_no_wait" else session, call))
    assert isinstance(error, jmsish.OperationTimeoutError | jmsish.TransactionInDoubtError)
    producer.send("m2")
    session.commit()
    while (message := consumer.receive(timeout=TIMEOUT)).text != "m2":
        assert call == "rollback" and message.delivery_count == 2
    session.commit()
    connection.close()


@contextlib.contextmanager
def delayed(broker: jmsish.EmbeddedBroker) -> Iterator[None]:
    """Hold the broker lock for the duration of the block."""
    entered, left = threading.Event(), threading.Event()
    busy = in_thread(lambda: broker._call(lambda: (entered.set(), left.wait())))
    entered.wait()
    try:
        yield
    finally:
        left.set()
        busy.result(TIMEOUT)


# Connection loss.


def test_loss_ends_all_waiters_and_threads(url: str, broker: jmsish.EmbeddedBroker) -> None:
    broker.declare_queue("full", max_messages=1, overflow="block")
    threads = Threads()
    connection = jmsish.connect(url)
    calls = []
    for number in range(3):
        session = connection.create_session(transacted=number == 1)
        consumer = session.create_consumer(session.create_queue(f"q{number}"))
        calls.append(in_thread(consumer.receive, f"receiver {number}"))
    listening = connection.create_session()
    listening.create_consumer(listening.create_queue("l")).listener = print
    cut(connection)
    errors = [call.exception(TIMEOUT) for call in calls]
    assert {str(error) for error in errors} == {str(connection._core.failure)}
    assert result_or_error(connection.close) is None
    join_all(threads.new_library_threads())


def test_loss_during_detach_completes_close(proxy: MutableProxy) -> None:
    connection = jmsish.connect(proxy.url)
    session = connection.create_session()
    consumer = session.create_consumer(queue_of(session), prefetch=0)
    producer = session.create_producer(queue_of(session))
    proxy.mute()
    closes = [in_thread(consumer.close), in_thread(producer.close)]
    driver = connection._driver
    while len(connection._core.notifier.waiting_calls) < 2:
        driver.call(lambda: None)
    cut(connection)
    assert [close.result(TIMEOUT) for close in closes] == [None, None]
    connection.close()


def test_session_close_fails_send_waiting_for_credit(broker: jmsish.EmbeddedBroker, url: str) -> None:
    connection = jmsish.connect(url)
    session = connection.create_session()
    producer = session.create_producer(queue_of(session))
    driver = connection._driver
    driver.call(lambda: setattr(producer._core.link, "credit", 0))
    sending = in_thread(lambda: producer.send("m1"))
    while producer._core.send_waiter is None:
        driver.call(lambda: None)
    assert result_or_error(session.close) is None
    assert isinstance(sending.exception(TIMEOUT), jmsish.IllegalStateError)
    connection.close()


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_connections_leak_no_threads_or_descriptors(url: str) -> None:

    def one(number: int) -> None:
        connection = jmsish.connect(url)
        session = connection.create_session(transacted=bool(number % 2))
        session.create_producer(queue_of(session)).send("m")
        session.create_consumer(queue_of(session)).receive(timeout=0)
        if number % 3 == 0:
            cut(connection)
        connection.close()

    threads = Threads()
    one(0)
    join_all(threads.new_library_threads())
    files = len(os.listdir("/proc/self/fd"))
    for number in range(200):
        one(number)
    join_all(threads.new_library_threads())
    assert len(os.listdir("/proc/self/fd")) <= files + 2


def test_unclosed_connection_warns_when_collected(broker: jmsish.EmbeddedBroker, url: str) -> None:
    connection = jmsish.connect(url)
    session = connection.create_session()
    consumer = session.create_consumer(queue_of(session))
    standby = connection._driver._standby
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        del connection, session, consumer
        gc.collect()
    assert any(w.category is ResourceWarning and "without close" in str(w.message) for w in caught)
    join_all([standby])


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_fork_invalidates_connection_only_in_child(url: str) -> None:
    connection = jmsish.connect(url)
    session = connection.create_session()
    producer = session.create_producer(queue_of(session))
    waiting = in_thread(connection.create_session().create_consumer(jmsish.Queue("other")).receive)
    child = os.fork()
    if not child:
        code = 1
        try:
            try:
                producer.send("from the child")
            except jmsish.ConnectionLostError:
                connection.close()
                code = 0
        finally:
            os._exit(code)
    assert os.waitpid(child, 0)[1] == 0
    producer.send("from the parent")
    assert not waiting.done()
    connection.close()
    assert waiting.result(TIMEOUT) is None


# -- interrupts -------------------------------------------------------------------------------------------------------


@pytest.fixture
def interrupt() -> Iterator[Callable[[], None]]:
    """Yield a function that raises KeyboardInterrupt in the main thread once it blocks on the broker."""

    def press() -> None:
        if WINDOWS:
            signal.raise_signal(signal.SIGINT)
        else:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield lambda: interrupt_when_blocked("_wait", "_wait_for_reader", interrupt=press)
    signal.signal(signal.SIGINT, before)


@pytest.mark.parametrize("other_reader", [False, True])
def test_interrupted_receive_leaves_connection_usable(
    url: str, interrupt: Callable[[], None], other_reader: bool
) -> None:
    """Either this thread or another one is reading the transport."""
    connection = jmsish.connect(url)
    other = connection.create_session().create_consumer(jmsish.Queue("other"))
    waiting = in_thread(other.receive) if other_reader else None
    session = connection.create_session(transacted=True)
    consumer = session.create_consumer(queue_of(session))
    interrupt()
    with pytest.raises(KeyboardInterrupt):
        consumer.receive()
    session.create_producer(queue_of(session)).send("m1")
    session.commit()
    assert consumer.receive(timeout=TIMEOUT).text == "m1"
    session.commit()
    assert result_or_error(connection.close) is None
    assert waiting is None or waiting.result(TIMEOUT) is None


def test_interrupted_commit_leaves_the_session_usable(
    broker: jmsish.EmbeddedBroker, proxy: MutableProxy, interrupt: Callable[[], None]
) -> None:
    connection = jmsish.connect(proxy.url)
    session = connection.create_session(transacted=True)
    producer = session.create_producer(queue_of(session))
    producer.send("m1")
    with delayed(broker):
        interrupt()
        with pytest.raises(KeyboardInterrupt):
            session.commit()
    producer.send("m2")
    session.commit()
    consumer = session.create_consumer(queue_of(session))
    assert [consumer.receive(timeout=TIMEOUT).text for _ in range(2)] == ["m1", "m2"]
    session.commit()
    connection.close()


class Interrupting:
    """A transport whose writes raise KeyboardInterrupt."""

    def __init__(self, inner: Any) -> None:
        self.inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def send(self, data: bytes, deadline: float | None = None, listening: bool = False) -> None:
        raise KeyboardInterrupt


def test_interrupted_write_fails_connection(url: str) -> None:
    """An unknown part of the frame was written, so the stream cannot continue."""
    connection = jmsish.connect(url)
    waiting = in_thread(connection.create_session().create_consumer(jmsish.Queue("other")).receive)
    session = connection.create_session()
    producer = session.create_producer(queue_of(session))
    connection._driver.transport = Interrupting(connection._driver.transport)  # type: ignore[assignment]
    with pytest.raises(KeyboardInterrupt):
        producer.send("m1")
    assert isinstance(waiting.exception(TIMEOUT), jmsish.ConnectionLostError)
    assert isinstance(result_or_error(lambda: producer.send("m2")), jmsish.ConnectionLostError)
    assert result_or_error(connection.close) is None


def test_internal_error_fails_all_waiters(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    connection = jmsish.connect(url)
    waiting = in_thread(connection.create_session().create_consumer(jmsish.Queue("other")).receive)
    session = connection.create_session()
    producer = session.create_producer(queue_of(session))

    def fail(*args: Any) -> None:
        raise RuntimeError("an error inside the client")

    monkeypatch.setattr(connection._core, "_on_disposition", fail)
    sending = in_thread(lambda: producer.send("m1"))
    errors = [sending.exception(TIMEOUT), waiting.exception(TIMEOUT)]
    assert any(isinstance(error, jmsish.ConnectionLostError) for error in errors)
    assert all("an error inside the client" in str(error) for error in errors)
    result_or_error(connection.close)


# -- listeners and callbacks ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt, RuntimeError])
def test_any_listener_exception_causes_redelivery(url: str, kind: type[BaseException]) -> None:
    connection = jmsish.connect(url)
    session = connection.create_session()
    seen: list[tuple[str, int]] = []
    all_seen = threading.Event()

    def listen(message: Any) -> None:
        seen.append((message.text, message.delivery_count))
        if message.delivery_count == 1:
            raise kind
        if message.text == "m2":
            all_seen.set()

    session.create_consumer(queue_of(session)).listener = listen
    sender = connection.create_session()
    producer = sender.create_producer(queue_of(sender))
    producer.send("m1")
    producer.send("m2")
    assert all_seen.wait(TIMEOUT)
    connection.close()
    assert seen == [("m1", 1), ("m1", 2), ("m2", 1), ("m2", 2)]


def test_callback_thread_survives_system_exit(url: str) -> None:
    connection = jmsish.connect(url)
    session = connection.create_session()
    producer = session.create_producer(queue_of(session))
    done = threading.Event()

    def leave(message: Any, error: Any) -> None:
        raise SystemExit

    producer.send("m1", on_completion=leave)
    producer.send("m2", on_completion=lambda message, error: done.set())
    assert done.wait(TIMEOUT)
    connection.close()


def test_receive_waits_for_idle_listener_thread(url: str) -> None:
    """The thread entered the session for a listener that was then removed. This is not concurrent use."""
    connection = jmsish.connect(url)
    session = connection.create_session()
    consumer = session.create_consumer(queue_of(session))
    session.create_producer(queue_of(session)).send("m")
    entered, proceed = threading.Event(), threading.Event()
    seen: list[str] = []
    deliver = jmsish.sync.listeners.ListenerThread._deliver

    def delayed(self: Any) -> Any:
        entered.set()
        proceed.wait(TIMEOUT)
        return deliver(self)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(jmsish.sync.listeners.ListenerThread, "_deliver", delayed)
        connection.start()
        consumer.listener = lambda message: seen.append(message.text)
        assert entered.wait(TIMEOUT)
        consumer.listener = None
        received = in_thread(lambda: consumer.receive(TIMEOUT))
        assert not received.done()
        proceed.set()
        assert received.result(TIMEOUT).text == "m" and not seen
    connection.close()


def test_removing_listener_loses_no_message(broker: jmsish.EmbeddedBroker, url: str) -> None:
    connection = jmsish.connect(url)
    session = connection.create_session()
    consumer = session.create_consumer(queue_of(session))
    sender = connection.create_session()
    producer = sender.create_producer(queue_of(sender))
    seen: list[str] = []
    for number in range(200):
        producer.send(f"m{number}")
    for _ in range(50):
        consumer.listener = lambda message: seen.append(message.text)
        consumer.listener = None
    session._listeners.wait_until_idle()  # type: ignore[union-attr]
    while (message := consumer.receive_no_wait()) is not None:
        seen.append(message.text)
    connection.close()
    assert seen == [f"m{number}" for number in range(200)]
