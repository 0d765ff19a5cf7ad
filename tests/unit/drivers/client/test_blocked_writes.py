"""When the peer stops reading, sends time out without corrupting the byte stream."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Iterator
from dataclasses import replace
from time import monotonic
from typing import Any

import pytest

import jmsish
from jmsish import DeliveryMode, aio
from jmsish.drivers.transports.base import InputPending, SendBlocked
from jmsish.drivers.transports.tcp import SocketTransport, connect_tcp
from tests.support.drivers.calls import TIMEOUT, in_thread, queue_of, result_or_error
from tests.support.drivers.mute import MutableProxy
from tests.support.drivers.server import ToyServer
from tests.support.relay import DOWN, UP, Relay

CHUNK = bytes(64_000)
MANY = 900
"""Fewer chunks than the broker's credit, but more than the socket buffers hold."""


@pytest.fixture
def pair() -> Iterator[tuple[SocketTransport, socket.socket]]:
    """Yield a transport and the peer's socket."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        transport = connect_tcp("127.0.0.1", listening.getsockname()[1], timeout=TIMEOUT)
        peer, _ = listening.accept()
        yield transport, peer
        transport.close()
        peer.close()


def test_unsent_bytes_precede_next_write(pair: tuple[SocketTransport, socket.socket]) -> None:
    transport, peer = pair
    sent = b"".join(b"%08d" % number for number in range(1 << 20))
    with pytest.raises(SendBlocked):
        transport.send(sent, monotonic() + 0.01)
    with pytest.raises(SendBlocked):
        transport.send(b"behind it", monotonic())
    read = bytearray()

    def reading() -> None:
        while len(read) < len(sent) + 12:
            read.extend(peer.recv(1 << 20))

    reader = threading.Thread(target=reading)
    reader.start()
    transport.send(b"end", None)
    reader.join(TIMEOUT)
    assert bytes(read) == sent + b"behind it" + b"end"


@pytest.mark.parametrize("is_first", [True, False])
def test_pending_input_interrupts_blocked_write(pair: tuple[SocketTransport, socket.socket], is_first: bool) -> None:
    """The input arrives either before or during the write."""
    transport, peer = pair
    sent = bytes(1 << 24)
    if is_first:
        peer.sendall(b"hello")
    else:
        with pytest.raises(SendBlocked):
            transport.send(sent, monotonic())
        in_thread(lambda: peer.sendall(b"hello"))
    with pytest.raises(InputPending):
        transport.send(sent if is_first else b"", None, True)
    assert transport.recv(TIMEOUT) == b"hello"
    with pytest.raises(SendBlocked):
        transport.send(b"", monotonic() + 0.01, True)
    read = in_thread(lambda: _read(peer, len(sent)))
    transport.send(b"", None, True)
    assert read.result(TIMEOUT) == sent


def _read(peer: socket.socket, size: int) -> bytes:
    read = bytearray()
    while len(read) < size:
        read.extend(peer.recv(1 << 20))
    return bytes(read)


@pytest.mark.parametrize("kind", ["tcp", "tls", "ws", "wss"])
def test_interleaved_reads_and_writes_lose_nothing(kind: str) -> None:
    """The broker stops reading while its output is unread, so each direction depends on the other."""
    toy, requested, lines = ToyServer(kind), 200_000, 600
    try:
        transport = toy.connect()
        transport.send(b"flood %d 10000\n" % lines)
        sent, read = b"echo 1234567\n" * requested, bytearray()
        is_blocked = True
        while len(read) < lines * 10_000 + requested * 8:
            try:
                if is_blocked:
                    transport.send(sent, monotonic() + TIMEOUT, True)
                is_blocked = False
            except InputPending:
                pass
            sent = b""
            read += transport.recv(TIMEOUT)
        assert read.count(b"1234567\n") == requested and read.count(b"x\n") == lines
    finally:
        toy.stop()


class BackpressureRelay(Relay):
    """After `stall`, blocks the client's writes until it has read a given number of bytes."""

    def __init__(self, port: int, size: int) -> None:
        self._flowing = threading.Event()
        self._flowing.set()
        self.left = size
        super().__init__(("127.0.0.1", port))

    def stall(self) -> None:
        self._flowing.clear()

    def relay(self, source: socket.socket, sink: socket.socket, direction: str) -> None:
        while data := source.recv(65536):
            if direction == UP:
                assert self._flowing.wait(3 * TIMEOUT)
            sink.sendall(data)
            if direction == DOWN:
                self.left -= len(data)
                if self.left < 0:
                    self._flowing.set()


def test_blocked_client_keeps_reading_in_background(broker: jmsish.EmbeddedBroker) -> None:
    """The broker stops reading while its output is unread, so the two would otherwise deadlock."""
    piece, count = bytes(200_000), 80
    relay = BackpressureRelay(broker.listen().port, count * len(piece))
    connection = jmsish.connect(relay.url, send_timeout=TIMEOUT, prefetch=2 * count, prefetch_bytes=None)
    session = connection.create_session()
    consumer = session.create_consumer(jmsish.Queue("in"))
    producer = connection.create_session().create_producer(jmsish.Queue("out"))
    with jmsish.connect(broker.url) as other:
        filling = other.create_session().create_producer(jmsish.Queue("in"))
        filling.send("the broker has credit for what follows")
        assert consumer.receive(timeout=TIMEOUT) is not None
        producer.send("and so has the client")
        set_send_timeout(connection, 0.1)
        relay.stall()
        with pytest.raises(jmsish.OperationTimeoutError):
            producer.send(bytes(24_000_000))
        for _ in range(count):
            filling.send(piece)
        taken = in_thread(lambda: relay._flowing.wait(TIMEOUT))
        assert taken.result(2 * TIMEOUT)
    assert all(consumer.receive(timeout=TIMEOUT) is not None for _ in range(count))
    set_send_timeout(connection)
    producer.send("after it")
    assert broker.queue("out").depth == 3
    result_or_error(connection.close)
    relay.close()


def fill(producer: jmsish.MessageProducer, **arguments: Any) -> tuple[int, jmsish.OperationTimeoutError]:
    """Send until a timeout, and return the number of successful sends and the error."""
    for sent in range(MANY):
        try:
            producer.send(CHUNK, **arguments)
        except jmsish.OperationTimeoutError as error:
            return sent, error
    raise AssertionError("the socket buffers never filled")


def set_send_timeout(connection: Any, seconds: float = TIMEOUT) -> None:
    """Change the send timeout, by default to one long enough to flush the backlog."""
    core = connection._core
    core.options = replace(core.options, send_timeout=seconds)


def assert_intact(broker: jmsish.EmbeddedBroker, count: int) -> None:
    bodies = [message.body for message in broker.queue("q").messages()]
    assert len(bodies) == count and all(body == CHUNK for body in bodies)


def test_blocked_write_times_out(proxy: MutableProxy, broker: jmsish.EmbeddedBroker) -> None:
    """The partly written message is in doubt. It arrives when the peer resumes reading."""
    connection = jmsish.connect(proxy.url, send_timeout=0.1)
    session = connection.create_session()
    producer = session.create_producer(queue_of(session))
    proxy.stall()
    result: Any = result_or_error(lambda: fill(producer, delivery_mode=DeliveryMode.NON_PERSISTENT))
    sent, error = result
    assert error.outcome_unknown
    proxy.resume()
    set_send_timeout(connection)
    producer.send(CHUNK)
    assert_intact(broker, sent + 2)
    result_or_error(connection.close)


def test_blocked_persistent_send_times_out(proxy: MutableProxy, broker: jmsish.EmbeddedBroker) -> None:
    """One timeout covers both the write and the wait for the outcome."""
    connection = jmsish.connect(proxy.url, send_timeout=0.1)
    session = connection.create_session()
    producer = session.create_producer(queue_of(session))
    proxy.stall()
    result: Any = result_or_error(lambda: fill(producer))
    sent, error = result
    assert sent <= 1 and error.outcome_unknown  # the relay was in the middle of a read
    proxy.resume()
    set_send_timeout(connection)
    producer.send(CHUNK)
    assert_intact(broker, sent + 2)
    result_or_error(connection.close)


def test_missing_outcome_is_reported_as_unknown(proxy: MutableProxy) -> None:
    connection = jmsish.connect(proxy.url, send_timeout=0.1, close_timeout=0.1)
    session = connection.create_session()
    producer = session.create_producer(queue_of(session))
    proxy.mute()
    for arguments in ({"message_or_body": "m1"}, {"stream": [CHUNK]}):
        error = result_or_error(lambda: producer.send(**arguments))  # noqa: B023 - called at once
        assert isinstance(error, jmsish.OperationTimeoutError) and error.outcome_unknown
    result_or_error(connection.close)


def test_blocked_stream_is_aborted(proxy: MutableProxy, broker: jmsish.EmbeddedBroker) -> None:
    connection = jmsish.connect(proxy.url, send_timeout=0.1)
    session = connection.create_session()
    producer = session.create_producer(queue_of(session))
    given = []

    def chunks() -> Iterator[bytes]:
        for number in range(MANY):
            given.append(number)
            yield CHUNK

    proxy.stall()
    error = result_or_error(lambda: producer.send(stream=chunks()))
    assert isinstance(error, jmsish.OperationTimeoutError) and not error.outcome_unknown and len(given) < MANY
    proxy.resume()
    set_send_timeout(connection)
    producer.send(CHUNK)
    assert_intact(broker, 1)
    result_or_error(connection.close)


def test_blocked_async_send_completes_once(proxy: MutableProxy, broker: jmsish.EmbeddedBroker) -> None:
    connection = jmsish.connect(proxy.url, send_timeout=0.005)
    session = connection.create_session()
    producer = session.create_producer(queue_of(session))
    proxy.stall()
    reported: list[Any] = []
    for _ in range(150):
        producer.send(CHUNK, on_completion=lambda message, error: reported.append(error))
    proxy.resume()
    result_or_error(session.close)
    assert reported == [None] * 150
    assert_intact(broker, 150)
    result_or_error(connection.close)


def test_asyncio_send_times_out_before_buffering(proxy: MutableProxy, broker: jmsish.EmbeddedBroker) -> None:

    async def scenario() -> None:
        async with aio.connect(proxy.url, send_timeout=0.1) as connection:
            session = await connection.create_session()
            producer = await session.create_producer(session.create_queue("q"))
            proxy.stall()
            sent = 0
            with pytest.raises(jmsish.OperationTimeoutError) as caught:
                for sent in range(MANY):  # noqa: B007
                    await producer.send(CHUNK, delivery_mode=DeliveryMode.NON_PERSISTENT)
            assert not caught.value.outcome_unknown
            with pytest.raises(jmsish.OperationTimeoutError):
                await producer.send(stream=[CHUNK] * MANY)
            proxy.resume()
            set_send_timeout(connection)
            await connection._driver.drain(monotonic() + TIMEOUT)
            await producer.send(CHUNK)
            assert_intact(broker, sent + 1)

    asyncio.run(scenario())
