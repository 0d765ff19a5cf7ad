"""Threads that share one connection."""

from __future__ import annotations

import contextlib
import socket
import threading
import time

import pytest

import jmsish
from tests.generated.stress import threads as stress
from tests.support.drivers.calls import SHORT_TIMEOUT, TIMEOUT, in_thread, queue_of, result_or_error
from tests.support.relay import onward

# Overhead.


@pytest.mark.parametrize("waiting", [False, True])
def test_idle_connection_sleeps(url: str, waiting: bool) -> None:
    """It wakes only a few times per second, with or without a blocked receive."""
    connection = jmsish.connect(url)
    consumer = connection.create_session().create_consumer(jmsish.Queue("q"))
    receiving = in_thread(consumer.receive) if waiting else None
    sleeps: list[float] = []
    sleep = connection._driver._sleep
    connection._driver._sleep = lambda: (sleeps.append(time.monotonic()), sleep())[1]  # type: ignore[method-assign]
    timer = threading.Event()
    timer.wait(0.2)
    sleeps.clear()
    started = time.monotonic()
    timer.wait(1.0)
    assert len(sleeps) <= 8 * (time.monotonic() - started)
    connection.close()
    assert receiving is None or receiving.result(TIMEOUT) is None


def test_blocked_receive_does_not_delay_other_session(url: str) -> None:
    connection = jmsish.connect(url)
    waiting = in_thread(connection.create_session().create_consumer(jmsish.Queue("other")).receive)
    session = connection.create_session()
    producer = session.create_producer(queue_of(session))
    for number in range(300):
        producer.send(f"m{number}")
    connection.close()
    assert waiting.result(TIMEOUT) is None


def test_standby_reader_does_not_sleep_while_data_arrives(url: str) -> None:
    connection = jmsish.connect(url)
    session = connection.create_session()
    producer = session.create_producer(queue_of(session))
    for _ in range(100):
        producer.send(b"x" * 300_000)
    receiver = jmsish.connect(url, prefetch_bytes=1 << 30)
    consumer = receiver.create_session().create_consumer(jmsish.Queue("q"))
    reads = []
    sleep = receiver._driver._sleep
    receiver._driver._sleep = lambda: (reads.append(1), sleep())[1]  # type: ignore[method-assign]
    started = time.monotonic()
    while len(consumer._core.buffer) < 100:
        assert time.monotonic() - started < TIMEOUT
        threading.Event().wait(0.005)
    assert len(reads) < 20
    receiver.close()
    connection.close()


# Concurrency.


@pytest.mark.parametrize("lossy", [False, True])
@pytest.mark.parametrize("at", ["vm", "tcp"])
@pytest.mark.parametrize("seed", [1, 2])
def test_threads_lose_and_duplicate_nothing(at: str, seed: int, lossy: bool) -> None:
    """A short run of `tests/generated/stress/threads.py`."""
    assert in_thread(lambda: stress.play(at, seed, 6, 80, lossy)).result(3 * TIMEOUT) == []


def test_stalled_peer_fails_send() -> None:
    with jmsish.EmbeddedBroker() as broker, socket.create_server(("127.0.0.1", 0)) as server:
        listener = broker.listen()
        in_thread(lambda: stalling_relay(server, listener.port), "half relay")
        connection = jmsish.connect(f"amqp://127.0.0.1:{server.getsockname()[1]}", close_timeout=SHORT_TIMEOUT)
        connection._driver.transport.stall_timeout = SHORT_TIMEOUT  # type: ignore[attr-defined]
        session = connection.create_session()
        producer = session.create_producer(queue_of(session))
        waiting = in_thread(connection.create_session().create_consumer(jmsish.Queue("other")).receive)
        error = result_or_error(lambda: producer.send(b"x" * 50_000_000))
        assert isinstance(error, jmsish.ConnectionLostError) and "read nothing" in str(error)
        assert isinstance(waiting.exception(TIMEOUT), jmsish.ConnectionLostError)
        assert result_or_error(connection.close) is None


def stalling_relay(server: socket.socket, port: int) -> None:
    """Relay until a large message starts, then stop reading."""
    near, _ = server.accept()
    far = onward(near, ("127.0.0.1", port))

    def back() -> None:
        with contextlib.suppress(OSError):
            while data := far.recv(65536):
                near.sendall(data)

    in_thread(back, "half relay back")
    with contextlib.suppress(OSError):
        while len(data := near.recv(65536)) < 30_000:
            if not data:
                break
            far.sendall(data)
        else:
            threading.Event().wait(TIMEOUT)
    near.close()
    far.close()


def test_listeners_closed_from_other_threads_lose_nothing(url: str) -> None:
    connection = jmsish.connect(url)
    seen: list[str] = []
    sessions = []
    enough = threading.Semaphore(0)
    for number in range(12):
        session = connection.create_session()
        consumer = session.create_consumer(session.create_queue(f"q{number % 4}"))
        consumer.listener = lambda message: (seen.append(message.text), enough.release())[0]
        sessions.append((session, consumer))
    sender = connection.create_session()
    producer = sender.create_producer()
    for number in range(200):
        producer.send(f"m{number}", destination=sender.create_queue(f"q{number % 4}"))
        if number % 20 == 10:
            session, consumer = sessions.pop()
            in_thread((consumer if number % 40 == 10 else session).close).result(TIMEOUT)
        if len(sessions) == 4:
            break
    for _ in range(number + 1):
        assert enough.acquire(timeout=TIMEOUT)
    assert result_or_error(connection.close) is None
    assert sorted(seen) == sorted(f"m{i}" for i in range(number + 1))
