"""The blocking TCP transport: errors, stalls, forks and descriptors."""

from __future__ import annotations

import errno
import os
import socket
import struct
import threading

import pytest

from jmsish.drivers.transports import tcp as sockets
from jmsish.drivers.transports.tcp import SocketTransport, address_text, connect_tcp
from jmsish.errors import ConnectionLostError
from tests.support.drivers.server import TIMEOUT, ToyServer
from tests.support.platforms import WINDOWS
from tests.support.relay import vacant_port


def pair(silent: socket.socket) -> tuple[SocketTransport, socket.socket]:
    transport = connect_tcp("127.0.0.1", silent.getsockname()[1], timeout=TIMEOUT)
    peer, _ = silent.accept()
    return transport, peer


# Connecting.


def test_refused_names_host_and_port() -> None:
    with vacant_port() as port:
        expected = rf"^cannot connect to 127\.0\.0\.1:{port}: Connection refused \(stage: connect\); is the broker"
        with pytest.raises(ConnectionLostError, match=expected):
            connect_tcp("127.0.0.1", port, timeout=TIMEOUT)


@pytest.mark.skipif(os.name != "posix", reason="Windows has no such limit on sockets")
def test_descriptor_limit_is_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    def socketpair() -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(socket, "socketpair", socketpair)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with pytest.raises(ConnectionLostError, match="Too many open files.*ulimit -n"):
            connect_tcp(*listener.getsockname(), timeout=TIMEOUT)


@pytest.mark.parametrize("host", ["no.such.host.invalid", "a" * 70 + ".invalid"])
@pytest.mark.usefixtures("failing_resolver")
def test_unknown_host(host: str) -> None:
    with pytest.raises(ConnectionLostError, match=rf"^cannot connect to {host}:5672: .*(resolved|invalid host name)"):
        connect_tcp(host, 5672, timeout=TIMEOUT)


def test_timeout_is_shared_between_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    timeouts: list[float | None] = []

    class UnresponsiveSocket(socket.socket):
        def settimeout(self, value: float | None) -> None:
            timeouts.append(value)

        def connect(self, address: object) -> None:
            raise TimeoutError("timed out")

    addresses = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (f"192.0.2.{n}", 5672)) for n in (1, 2)]
    monkeypatch.setattr(sockets.socket, "getaddrinfo", lambda *_, **__: addresses)
    monkeypatch.setattr(sockets.socket, "socket", UnresponsiveSocket)
    expected = r"^cannot connect to swallowing:5672: no answer within 8 s \(stage: connect\)$"
    with pytest.raises(ConnectionLostError, match=expected):
        connect_tcp("swallowing", 5672, timeout=8)
    assert [round(left or 0) for left in timeouts] == [4, 8]


def test_zero_timeout_fails_before_connecting() -> None:
    with vacant_port() as port, pytest.raises(ConnectionLostError, match="no answer within 0 s"):
        connect_tcp("127.0.0.1", port, timeout=0)


def test_address_formatting() -> None:
    assert address_text("broker.example", 5672) == "broker.example:5672"
    assert address_text("::1", 5671) == "[::1]:5671"


# Established connections.


@pytest.mark.skipif(WINDOWS, reason="Wine reports a reset as the end of the input")
def test_reset_error_names_peer(silent: socket.socket) -> None:
    transport, peer = pair(silent)
    peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    peer.close()
    with pytest.raises(ConnectionLostError, match=rf"^the connection to {transport.peer} failed: Connection reset"):
        transport.recv(TIMEOUT)
    assert transport.recv(0) == b"" and "ended" in repr(transport)
    with pytest.raises(ConnectionLostError, match=transport.peer):
        transport.send(b"anybody there")
    transport.close()


def test_stalled_peer_times_out(silent: socket.socket) -> None:
    transport, peer = pair(silent)
    transport.stall_timeout = 0.02
    with pytest.raises(ConnectionLostError, match=r"failed: the peer has read nothing for 0\.02 s"):
        transport.send(bytes(64 << 20))
    transport.close()
    peer.close()


def test_close_wakes_blocked_sender(silent: socket.socket) -> None:
    transport, peer = pair(silent)
    started = threading.Event()
    failures: list[str] = []

    def send() -> None:
        started.set()
        with pytest.raises(ConnectionLostError) as caught:
            transport.send(bytes(64 << 20))
        failures.append(str(caught.value))

    sender = threading.Thread(target=send)
    sender.start()
    assert started.wait(TIMEOUT) and peer.recv(1)
    transport.close()
    sender.join(TIMEOUT)
    assert len(failures) == 1 and "closed" in failures[0] and transport.fileno() == -1
    peer.close()


def test_slow_peer_gets_everything_in_order(silent: socket.socket) -> None:
    transport, peer = pair(silent)
    expected = b"".join(b"%08d" % number for number in range(1 << 20))
    sender = threading.Thread(target=lambda: (transport.send(expected), transport.close()))
    sender.start()
    got = bytearray()
    while part := peer.recv(1 << 16):
        got += part
    sender.join(TIMEOUT)
    assert got == expected
    peer.close()


def test_descriptor_stays_open_during_recv(silent: socket.socket) -> None:
    """Otherwise its number could be reused before the reader returns."""
    transport, peer = pair(silent)
    out: list[tuple[bytes, int]] = []
    reader = threading.Thread(target=lambda: out.append((transport.recv(None), transport.fileno())))
    reader.start()
    while not transport._reading:
        pass
    transport.close()
    reader.join(TIMEOUT)
    assert out == [(b"", -1)]
    peer.close()


def test_stale_wakeup_is_cleared(silent: socket.socket) -> None:
    """Otherwise the next reader would spin."""
    transport, peer = pair(silent)
    transport._wakeup.set()
    with pytest.raises(TimeoutError):
        transport.recv(0.01)
    assert transport._poll.poll(0) == []
    transport.close()
    peer.close()


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_close_in_child_keeps_parent_connection(tcp: ToyServer) -> None:
    transport = tcp.connect()
    child = os.fork()
    if not child:
        transport.close()
        os._exit(0 if transport.closed and transport.fileno() == -1 else 1)
    assert os.waitpid(child, 0)[1] == 0
    transport.send(b"echo mine\n")
    assert transport.recv(TIMEOUT) == b"mine\n"


def test_descriptors_are_not_inheritable(tcp: ToyServer) -> None:
    transport = tcp.connect()
    assert isinstance(transport, SocketTransport)
    is_inheritable = os.get_handle_inheritable if WINDOWS else os.get_inheritable
    assert not is_inheritable(transport.fileno())
    assert tcp.listener is not None and not is_inheritable(tcp.listener.fileno())
