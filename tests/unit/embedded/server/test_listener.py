"""Socket listeners: addresses, misbehaving and slow peers, and shutdown."""

from __future__ import annotations

import errno
import logging
import os
import socket
import struct
import threading
from collections.abc import Callable

import pytest

from jmsish.drivers.transports.tcp import connect_tcp
from jmsish.embedded.server.connection import SocketOutlet
from jmsish.embedded.server.listener import SocketReactor
from jmsish.errors import IllegalStateError, ResourceAllocationError
from tests.support.drivers.calls import Threads
from tests.support.drivers.server import TIMEOUT, LineReader, ToyServer, server_context
from tests.support.drivers.toy import OUTPUT_LIMIT


def connect_raw(toy: ToyServer) -> socket.socket:
    """Connect a plain socket and read the banner."""
    client = socket.create_connection(("127.0.0.1", toy.port), timeout=TIMEOUT)
    assert client.recv(100) == b"hello\n"
    return client


def wait_until(toy: ToyServer, condition: Callable[[], bool]) -> None:
    """Make round trips through the I/O thread until the condition holds."""
    with socket.create_connection(("127.0.0.1", toy.port), timeout=TIMEOUT) as client:
        lines = client.makefile("rb")
        assert lines.readline() == b"hello\n"
        while not condition():
            client.sendall(b"echo turn\n")
            assert lines.readline() == b"turn\n"
        lines.close()


def read_to_eof(client: socket.socket) -> bytes:
    """Read until EOF. A reset raises an error."""
    data = b""
    while part := client.recv(1 << 16):
        data += part
    client.close()
    return data


# Addresses.


def test_url_names_the_real_port(net: ToyServer) -> None:
    assert net.listener is not None and net.port > 0
    scheme = {"tcp": "amqp", "tls": "amqps", "wss": "amqpwss"}[net.kind]
    assert net.listener.url == f"{scheme}://127.0.0.1:{net.port}"
    assert net.listener.host == "127.0.0.1"
    assert net.listener.url in repr(net.listener)


def test_ipv6(tcp: ToyServer) -> None:
    try:
        listener = tcp.reactor.listen("::1", 0)
    except ResourceAllocationError as error:
        pytest.skip(f"no IPv6 here: {error}")
    assert listener.url == f"amqp://[::1]:{listener.port}"
    transport = connect_tcp("::1", listener.port, timeout=TIMEOUT)
    assert transport.recv(TIMEOUT) == b"hello\n" and transport.peer == f"[::1]:{listener.port}"
    assert tcp.broker.connections[0].peer.startswith("[::1]:")
    transport.close()


def test_second_listener_by_host_name(tcp: ToyServer) -> None:
    listener = tcp.reactor.listen("localhost", 0)
    transport = connect_tcp("localhost", listener.port, timeout=TIMEOUT)
    assert transport.recv(TIMEOUT) == b"hello\n"
    assert tcp.connect().peer == f"127.0.0.1:{tcp.port}"
    transport.close()


def test_port_in_use(tcp: ToyServer) -> None:
    with pytest.raises(ResourceAllocationError, match=rf"cannot listen on 127\.0\.0\.1:{tcp.port}: ") as raised:
        tcp.reactor.listen("127.0.0.1", tcp.port)
    assert raised.value.__cause__.errno == errno.EADDRINUSE


def test_unresolvable_host(tcp: ToyServer, failing_resolver: None) -> None:
    with pytest.raises(ResourceAllocationError, match="cannot listen on no.such.host.invalid:0"):
        tcp.reactor.listen("no.such.host.invalid", 0)


def test_close_frees_port_and_keeps_connections(tcp: ToyServer) -> None:
    transport = tcp.connect()
    assert tcp.listener is not None
    tcp.listener.close()
    tcp.listener.close()
    with pytest.raises(OSError):
        socket.create_connection(("127.0.0.1", tcp.port), timeout=TIMEOUT)
    transport.send(b"echo still here\n")
    assert transport.recv(TIMEOUT) == b"still here\n"
    tcp.listener = tcp.reactor.listen("127.0.0.1", tcp.port)
    tcp.connect()


# Bad peers.


def test_garbage_closes_only_its_connection(tcp: ToyServer) -> None:
    good, bad = tcp.connect(), connect_raw(tcp)
    bad.sendall(os.urandom(100).replace(b"\n", b"") + b"\n" + b"more" * 1000)
    assert read_to_eof(bad) == b"wrong\nbye\n"
    good.send(b"echo well\n")
    assert good.recv(TIMEOUT) == b"well\n"


def test_late_input_does_not_discard_final_output(tcp: ToyServer, monkeypatch: pytest.MonkeyPatch) -> None:
    """Closing a socket with unread input sends a reset, which discards data the peer has not read."""
    monkeypatch.setattr("jmsish.embedded.server.connection.LINGER", TIMEOUT)
    bad = connect_raw(tcp)
    bad.sendall(b"nonsense\n")
    wait_until(tcp, lambda: tcp.broker.connections[0].closed)
    for _ in range(50):
        bad.sendall(b"x" * 10_000)
    assert read_to_eof(bad) == b"wrong\nbye\n"


def test_lingering_peer_is_disconnected(tcp: ToyServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsish.embedded.server.connection.LINGER", 0.02)
    bad = connect_raw(tcp)
    bad.sendall(b"nonsense\n")
    wait_until(tcp, lambda: len(tcp.reactor._outlets) == 1)  # the probing connection
    bad.close()


def test_reset_is_treated_as_eof(tcp: ToyServer) -> None:
    client = connect_raw(tcp)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()
    wait_until(tcp, lambda: tcp.broker.connections[0].eof)
    wait_until(tcp, lambda: len(tcp.reactor._outlets) == 1)


def test_half_close_receives_pending_output(tcp: ToyServer) -> None:
    client = connect_raw(tcp)
    client.sendall(b"echo one\necho two\n")
    client.shutdown(socket.SHUT_WR)
    assert read_to_eof(client) == b"one\ntwo\n"


def test_reset_during_output(tcp: ToyServer) -> None:
    client = connect_raw(tcp)
    client.sendall(b"flood 30000 1000\n")
    assert client.recv(100)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()
    wait_until(tcp, lambda: tcp.broker.connections[0].eof and len(tcp.reactor._outlets) == 1)
    flooded = tcp.driver.call(lambda: [each for each in tcp.driver._entries if each.flood])  # type: ignore[attr-defined]
    assert not flooded


def test_io_thread_survives_broker_error(tcp: ToyServer, caplog: pytest.LogCaptureFixture) -> None:
    client = connect_raw(tcp)
    with caplog.at_level(logging.ERROR, "jmsish.broker"):
        client.sendall(b"fault\n")
        assert read_to_eof(client) == b""
    assert "an error inside the toy" in caplog.text
    tcp.connect()


def test_accept_retries_when_out_of_descriptors(tcp: ToyServer, monkeypatch: pytest.MonkeyPatch, caplog) -> None:
    assert tcp.listener is not None
    monkeypatch.setattr("jmsish.embedded.server.listener._ERROR_PAUSE", 0.01)
    real, failures = tcp.listener._socket, [OSError(errno.EMFILE, "Too many open files")] * 2

    class FailingSocket:
        def accept(self):
            if failures:
                raise failures.pop()
            return real.accept()

        def __getattr__(self, name):
            return getattr(real, name)

    monkeypatch.setattr(tcp.listener, "_socket", FailingSocket())
    with caplog.at_level(logging.WARNING, "jmsish.broker"):
        connect_raw(tcp).close()
    assert not failures and "Too many open files" in caplog.text


# Slow peers.


def test_slow_reader_is_bounded_and_isolated(net: ToyServer) -> None:
    slow, other, count = net.connect(), net.connect(), 30_000
    slow.send(b"flood %d 1000\n" % count)
    for _ in range(100):
        other.send(b"echo untroubled\n")
        assert other.recv(TIMEOUT) == b"untroubled\n"
    connection = net.broker.connections[0]
    assert connection.flood and connection.largest_output <= 2 * OUTPUT_LIMIT
    lines = LineReader(slow)
    for number in range(count):
        assert int(lines.next()[:8]) == number


def test_many_slow_readers_at_once(tcp: ToyServer) -> None:
    count, clients = 8000, [tcp.connect() for _ in range(5)]
    got: list[int] = []

    def read(client) -> None:
        lines = LineReader(client)
        client.send(b"flood %d 500\n" % count)
        got.append(sum(int(lines.next()[:8]) == number for number in range(count)))

    readers = [threading.Thread(target=read, args=(client,)) for client in clients]
    for reader in readers:
        reader.start()
    for reader in readers:
        reader.join(60)
    assert got == [count] * 5


def test_one_byte_at_a_time(tcp: ToyServer) -> None:
    client = connect_raw(tcp)
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for byte in b"echo slowly\nbye\n":
        client.send(bytes([byte]))
    assert read_to_eof(client) == b"slowly\nbye\n"


def test_connection_timers_over_sockets(net: ToyServer) -> None:
    transport = net.connect()
    transport.send(b"beat 0.01\n")
    lines = LineReader(transport)
    assert [lines.next() for _ in range(3)] == [b"beat"] * 3


# Memory and TCP on one broker.


def test_pipe_and_socket_exchange_messages(net: ToyServer) -> None:
    far, near = net.connect("far"), net.driver.connect("vm://toy")
    assert near.recv(0) == b"hello\n"
    near.send(b"name near\n")
    for turn in range(200):
        near.send(b"say far %d\n" % turn)
        assert far.recv(TIMEOUT) == b"%d\n" % turn
        far.send(b"say near %d\n" % turn)
        assert near.recv(TIMEOUT) == b"%d\n" % turn
    near.close()


def test_stream_from_pipe_to_socket_and_back(net: ToyServer) -> None:
    far, near, count = net.connect("far"), net.driver.connect("vm://toy"), 5000
    near.send(b"name near\n")

    def relay() -> None:
        lines = LineReader(far)
        for _ in range(count):
            far.send(b"say near " + lines.next() + b"\n")

    relaying = threading.Thread(target=relay)
    relaying.start()
    lines = LineReader(near)
    assert lines.next() == b"hello"
    for turn in range(count):
        near.send(b"say far %d\n" % turn)
    for turn in range(count):
        assert lines.next() == b"%d" % turn
    relaying.join(TIMEOUT)
    near.close()


# Shutdown.


def test_stop_closes_all_connections_gracefully(net: ToyServer) -> None:
    transports = [net.connect() for _ in range(5)]
    received: list[bytes] = []
    readers = [
        threading.Thread(target=lambda end=end: received.append(end.recv(TIMEOUT) + end.recv(TIMEOUT)))
        for end in transports
    ]
    for reader in readers:
        reader.start()
    net.reactor.close_listeners()
    net.driver.stop()
    net.reactor.stop()
    for reader in readers:
        reader.join(TIMEOUT)
    assert received == [b"bye\n"] * 5
    with pytest.raises(IllegalStateError, match="stopped"):
        net.reactor.listen("127.0.0.1", 0)
    with pytest.raises(OSError):
        socket.create_connection(("127.0.0.1", net.port), timeout=TIMEOUT)


def test_stop_does_not_wait_for_stalled_peer(tcp: ToyServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsish.embedded.server.listener._STOP_GRACE", 0.02)
    stalled = connect_raw(tcp)
    stalled.sendall(b"flood 30000 1000\n")
    wait_until(tcp, lambda: tcp.broker.connections[0].flood != [])
    tcp.stop()
    assert not tcp.reactor._outlets
    stalled.close()


def test_stop_leaks_no_threads_or_descriptors() -> None:
    before = set(os.listdir("/proc/self/fd")) if os.path.isdir("/proc/self/fd") else set()
    threads = Threads()
    for kind in ("tcp", "tls"):
        toy = ToyServer(kind)
        for _ in range(5):
            toy.connect().send(b"echo unread\n")
        toy.stop()
        toy.stop()
    assert not threads.new()
    if before:
        assert len(os.listdir("/proc/self/fd")) <= len(before)


def test_unused_reactor_stops() -> None:
    toy = ToyServer("pipe")
    toy.stop()
    assert toy.reactor._thread is None


def test_stopped_broker_rejects_connections(tcp: ToyServer) -> None:
    tcp.driver.stop()
    client = socket.create_connection(("127.0.0.1", tcp.port), timeout=TIMEOUT)
    try:
        assert client.recv(100) == b""
    except ConnectionResetError:
        pass
    client.close()


def test_outlet_repr_shows_tls(tls: ToyServer) -> None:
    tls.connect()
    (outlet,) = tls.reactor._outlets
    assert isinstance(outlet, SocketOutlet) and repr(outlet).endswith(", TLS>")
    assert isinstance(tls.reactor, SocketReactor)


def test_plain_and_tls_listeners_coexist(tcp: ToyServer) -> None:
    listener = tcp.reactor.listen("127.0.0.1", 0, server_context())
    assert listener.url.startswith("amqps://") and tcp.listener is not None and tcp.listener.url.startswith("amqp://")


def test_close_during_backlog_keeps_final_output(tcp: ToyServer, monkeypatch: pytest.MonkeyPatch) -> None:
    """Reading is paused during a backlog and must resume when the broker closes the connection."""
    monkeypatch.setattr("jmsish.embedded.server.connection.LINGER", 3 * TIMEOUT)
    monkeypatch.setattr(tcp.driver, "_slice", lambda: 0.0)
    monkeypatch.setattr("jmsish.embedded.server.driver.ROUND", 0.0)
    client = connect_raw(tcp)
    client.sendall(b"echo x\n" * 2000 + b"bye\n" + b"echo y\n" * 30_000)
    for _ in range(200):
        client.sendall(b"echo y\n" * 10_000)
    client.shutdown(socket.SHUT_WR)
    assert read_to_eof(client).endswith(b"x\nbye\n")
