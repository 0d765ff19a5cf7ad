"""Limits on connections that have not completed the open handshake."""

from __future__ import annotations

import logging
import socket
import struct
from contextlib import ExitStack

import pytest

from jmsish import EmbeddedBroker, connect
from jmsish.embedded.server.accept import PendingConnections, raise_descriptor_limit
from tests.support.drivers.server import TIMEOUT


def fill(pending: PendingConnections[str], *names: str) -> None:
    for now, name in enumerate(names):
        pending.add(name, name[0], float(now))


def test_no_eviction_below_limits() -> None:
    pending: PendingConnections[str] = PendingConnections(3, 2)
    assert pending.choose_eviction("a") is None
    fill(pending, "a1", "b1")
    assert pending.choose_eviction("a") is None and pending.choose_eviction("c") is None and len(pending) == 2


def test_host_limit_rejects_new_connection() -> None:
    pending: PendingConnections[str] = PendingConnections(10, 2)
    fill(pending, "a1", "a2", "b1")
    assert pending.choose_eviction("a") is False and pending.choose_eviction("b") is None
    pending.discard("a1")
    assert pending.choose_eviction("a") is None and pending.count_for("a") == 1


def test_total_limit_evicts_oldest_of_busiest_host() -> None:
    pending: PendingConnections[str] = PendingConnections(4, 3)
    fill(pending, "c1", "a1", "a2", "b1")
    assert pending.choose_eviction("d") == "a1"
    pending.discard("a1")
    pending.add("d1", "d", 9.0)
    pending.add("b2", "b", 10.0)
    assert pending.choose_eviction("e") == "b1"


@pytest.mark.parametrize(("limit", "per_host"), [(0, 0), (0, 5), (5, 0)])
def test_zero_is_no_limit(limit: int, per_host: int) -> None:
    pending: PendingConnections[str] = PendingConnections(limit, per_host)
    fill(pending, *(f"a{number}" for number in range(5)))
    evicted = pending.choose_eviction("a")
    assert evicted is (False if per_host else None) or evicted == "a0"


def test_discard_is_idempotent() -> None:
    pending: PendingConnections[str] = PendingConnections()
    fill(pending, "a1")
    pending.discard("a1")
    pending.discard("a1")
    pending.discard("nobody")
    assert len(pending) == 0 and not pending._hosts


def test_accepted_before() -> None:
    pending: PendingConnections[str] = PendingConnections()
    fill(pending, "a0", "b1", "a2", "c3")
    assert list(pending.accepted_before(2.0)) == ["a0", "b1", "a2"]
    assert list(pending.accepted_before(-1.0)) == []


# Over sockets.


def is_closed(client: socket.socket) -> bool:
    """Wait for the broker to close the socket."""
    client.settimeout(TIMEOUT)
    try:
        return client.recv(1) == b""
    except ConnectionResetError:
        return True


def test_host_limit_spares_established_connections(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.WARNING, "jmsish.broker")
    with EmbeddedBroker(config={"limits": {"max_opening_per_host": 3}}) as broker, ExitStack() as stack:
        listener = broker.listen()
        good = stack.enter_context(connect(listener.url))
        silent = [socket.create_connection((listener.host, listener.port)) for _ in range(5)]
        stack.callback(lambda: [client.close() for client in silent])
        assert is_closed(silent[3]) and is_closed(silent[4])
        with good.create_session() as session:
            session.create_producer(session.create_queue("q")).send("works")
        assert [r.getMessage() for r in caplog.records] == [
            "too many pending connections from 127.0.0.1 (max_opening_per_host): rejecting a new one"
        ]
        silent[0].close()
        silent[1].close()
        stack.enter_context(connect_soon(listener.url))


def connect_soon(url: str) -> object:
    """Retry until the broker has noticed the disconnects and freed a slot."""
    from jmsish.errors import ConnectionLostError

    while True:
        try:
            return connect(url)
        except ConnectionLostError:
            continue


def test_new_connection_evicts_silent_one() -> None:
    with EmbeddedBroker(config={"limits": {"max_opening": 4}}) as broker, ExitStack() as stack:
        listener = broker.listen()
        silent = [socket.create_connection((listener.host, listener.port)) for _ in range(4)]
        stack.callback(lambda: [client.close() for client in silent])
        with connect(listener.url) as connection:
            assert is_closed(silent[0])
            assert len(broker.connections()) == 1
            with connection.create_session() as session:
                session.create_producer(session.create_queue("q")).send("works")


def test_stalled_consumer_is_dropped_and_messages_requeued(caplog: pytest.LogCaptureFixture) -> None:
    with EmbeddedBroker(config={"limits": {"stall_timeout": 0.3}}) as broker:
        listener = broker.listen()
        with connect(broker.url) as near:
            session = near.create_session()
            producer = session.create_producer(session.create_queue("q"))
            for _ in range(100):
                producer.send(bytes(200_000))
            hog = socket.create_connection((listener.host, listener.port))
            hog.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            hog.sendall(_consumer_frames())
            hog.settimeout(TIMEOUT)
            while not any("the peer has read nothing for 0.3 s" in record.getMessage() for record in caplog.records):
                producer.send("tick")
            while broker.queue("q").acquired:
                producer.send("tick")
            assert broker.queue("q").available == broker.queue("q").depth
            assert next(broker.queue("q").messages()).delivery_count == 2
            hog.close()


def _consumer_frames() -> bytes:
    from tests.support.protocol.frames import RECEIVER, composite, write

    return b"".join((
        b"AMQP\x00\x01\x00\x00",
        write("open", container_id="hog", max_frame_size=100_000),
        write("begin", 0, next_outgoing_id=0, incoming_window=100_000, outgoing_window=1),
        write("attach", 0, name="l", handle=0, role=RECEIVER, source=composite("source", address="q"),
              target=composite("target")),
        write("flow", 0, handle=0, delivery_count=0, link_credit=1000, next_incoming_id=0, incoming_window=100_000,
              next_outgoing_id=0, outgoing_window=1),
    ))  # fmt: skip


def test_repeated_resets_leak_nothing() -> None:
    with EmbeddedBroker() as broker:
        listener = broker.listen()
        for _ in range(200):
            client = socket.create_connection((listener.host, listener.port))
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            client.close()
        with connect(listener.url):
            reactor = broker._reactor
            assert reactor is not None
        while reactor._outlets or len(reactor._pending) or broker._driver._entries:
            pass


def test_descriptor_limit_is_raised_up_to_hard_limit() -> None:
    resource = pytest.importorskip("resource")

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, hard))
        assert raise_descriptor_limit(300) == 300 and resource.getrlimit(resource.RLIMIT_NOFILE) == (300, hard)
        assert raise_descriptor_limit(200) == 300
        if hard != resource.RLIM_INFINITY:
            assert raise_descriptor_limit(hard + 1) == hard
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
