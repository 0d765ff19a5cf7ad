"""The broker frees closed connections by reference counting alone, on every transport."""

from __future__ import annotations

import socket
import ssl
import struct
import threading
import weakref
from collections.abc import Callable

import pytest
import trustme

from jmsish.broker.server.connection import ServerConnection
from jmsish.embedded import EmbeddedBroker
from jmsish.embedded.server import connection as outlets
from tests.support.broker.client_frames import CLOSE, opening, receiver, sender

TIMEOUT = 20
LINKS = opening("c") + sender("q") + receiver("q", 1, 5)
UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: amqp\r\n\r\n"
)
TRANSPORTS = ["vm", "tcp", "tls", "ws", "wss"]


class InstanceCounter:
    """Counts the broker's connections and sockets as they are created and freed."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.created = self.freed = 0
        self._changed = threading.Condition()
        for cls in (ServerConnection, outlets.SocketOutlet):
            monkeypatch.setattr(cls, "__init__", self._counting(cls.__init__))

    def _counting(self, initialise: Callable[..., None]) -> Callable[..., None]:
        def counting_init(created: object, *arguments: object, **options: object) -> None:
            initialise(created, *arguments, **options)
            tracked = created.engine if isinstance(created, ServerConnection) else created._pending  # type: ignore[attr-defined]
            with self._changed:
                self.created += 1
            weakref.finalize(tracked, self._on_freed)

        return counting_init

    def _on_freed(self) -> None:
        with self._changed:
            self.freed += 1
            self._changed.notify_all()

    def all_freed(self, minimum: int) -> bool:
        """Wait until at least `minimum` objects were created and all of them are freed."""
        with self._changed:
            return self._changed.wait_for(lambda: self.freed == self.created >= minimum, TIMEOUT)


@pytest.fixture
def counter(uncollected: None, monkeypatch: pytest.MonkeyPatch) -> InstanceCounter:
    monkeypatch.setattr(outlets, "LINGER", 0.05)
    return InstanceCounter(monkeypatch)


class Client:
    """A raw socket client with optional TLS and WebSocket framing."""

    def __init__(self, port: int, transport: str, context: ssl.SSLContext) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), TIMEOUT)
        if transport in ("tls", "wss"):
            self._socket = context.wrap_socket(self._socket, server_hostname="localhost")
        self._framed = transport in ("ws", "wss")
        if self._framed:
            self._socket.sendall(UPGRADE)
            assert b"101" in self._socket.recv(4096)

    def send(self, data: bytes) -> None:
        if self._framed:  # A binary frame with an all-zero mask.
            data = b"\x82\xfe" + struct.pack(">H", len(data)) + bytes(4) + data
        self._socket.sendall(data)

    def receive(self) -> bytes:
        return self._socket.recv(1 << 16)

    def read_to_eof(self) -> None:
        while self.receive():
            pass

    def reset(self) -> None:
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    def close(self) -> None:
        self._socket.close()


def closes(client: Client, broker: EmbeddedBroker) -> None:
    client.send(LINKS)
    client.send(CLOSE)
    client.read_to_eof()


def disconnects(client: Client, broker: EmbeddedBroker) -> None:
    client.send(LINKS)
    client.receive()


def resets(client: Client, broker: EmbeddedBroker) -> None:
    client.send(LINKS)
    client.receive()
    client.reset()


def sends_nothing(client: Client, broker: EmbeddedBroker) -> None:
    pass


def sends_http(client: Client, broker: EmbeddedBroker) -> None:
    client.send(b"GET / HTTP/1.1\r\n\r\n")
    client.read_to_eof()


def is_closed_by_broker(client: Client, broker: EmbeddedBroker) -> None:
    client.send(LINKS)
    client.receive()
    core = broker._broker
    broker._call(lambda: [each.close(None) for each in list(core._connections)])
    client.send(CLOSE)
    client.read_to_eof()


ENDS = [closes, disconnects, resets, sends_nothing, sends_http, is_closed_by_broker]


@pytest.mark.parametrize("end", ENDS, ids=lambda end: end.__name__)
@pytest.mark.parametrize("transport", TRANSPORTS[1:])
def test_socket_connection_is_freed(
    counter: InstanceCounter, authority: trustme.CA, transport: str, end: Callable[[Client, EmbeddedBroker], None]
) -> None:
    server, client = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH), ssl.create_default_context()
    authority.issue_cert("localhost").configure_cert(server)
    authority.configure_trust(client)
    secured = server if transport in ("tls", "wss") else None
    with EmbeddedBroker() as broker:
        port = broker.listen(ssl_context=secured, protocol="ws" if transport in ("ws", "wss") else "amqp").port
        for _ in range(3):
            peer = Client(port, transport, client)
            end(peer, broker)
            peer.close()
        assert counter.all_freed(3)


def test_connection_is_freed_after_handshake_timeout(counter: InstanceCounter, authority: trustme.CA) -> None:
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("localhost").configure_cert(server)
    with EmbeddedBroker(config={"limits": {"handshake_timeout": 0.2}}) as broker:
        port = broker.listen(ssl_context=server).port
        with socket.create_connection(("127.0.0.1", port), TIMEOUT) as silent:
            assert silent.recv(1) == b""
        assert counter.all_freed(1)


@pytest.mark.parametrize("chunks", [[], [LINKS], [LINKS, CLOSE], [b"AMQP\3\1\0\0"]])
def test_in_memory_connection_is_freed(counter: InstanceCounter, chunks: list[bytes]) -> None:
    with EmbeddedBroker() as broker:
        for _ in range(3):
            pipe = broker._driver.connect("me")
            for data in chunks:
                pipe.send(data)
            pipe.close()
            del pipe
        assert counter.all_freed(3)
