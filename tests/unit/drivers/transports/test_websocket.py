"""AMQP over WebSocket: framing, handshakes and error reporting."""

from __future__ import annotations

import logging
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
import wsproto
from wsproto.events import (
    AcceptConnection,
    BytesMessage,
    CloseConnection,
    Ping,
    Pong,
    RejectConnection,
    RejectData,
    Request,
    TextMessage,
)

from jmsish import EmbeddedBroker
from jmsish.drivers.transports.layers import LAYER_FAILURES, Layer, SecureWebSocket, combine_layers, describe_failure
from jmsish.drivers.transports.tcp import SocketTransport, connect_tcp
from jmsish.drivers.transports.tls import TlsCodec
from jmsish.drivers.transports.websocket import ClientWebSocket, ServerWebSocket, WebSocketCodec, WebSocketFailure
from jmsish.embedded.server.connection import SocketOutlet
from jmsish.embedded.server.scheduler import ConnectionEntry, RoundRobin
from jmsish.errors import ConnectionLostError
from tests.support.drivers.server import TIMEOUT, ToyServer, client_context, server_context
from tests.support.protocol.frames import AMQP_HEADER, SENDER, composite, read, write


def pair() -> tuple[ServerWebSocket, ClientWebSocket]:
    return ServerWebSocket(), ClientWebSocket("broker:5672", "/amqp")


def handshake(server: Layer, client: Layer) -> None:
    client.start()
    for _ in range(10):
        server.receive(client.take())
        client.receive(server.take())
    assert server.established and client.established


def connected_pair() -> tuple[ServerWebSocket, ClientWebSocket]:
    server, client = pair()
    handshake(server, client)
    return server, client


class ScriptedPeer:
    """A scripted peer that uses wsproto directly."""

    def __init__(self, ours: WebSocketCodec) -> None:
        self.ours = ours
        client = isinstance(ours, ServerWebSocket)
        self.ws = wsproto.WSConnection(wsproto.ConnectionType.CLIENT if client else wsproto.ConnectionType.SERVER)
        if client:
            self.send(Request(host="h", target="/", subprotocols=["amqp"]))
        else:
            ours.start()
            self.events()
            self.send(AcceptConnection(subprotocol="amqp"))
        self.events()

    def send(self, event: object) -> bytes:
        return self.ours.receive(self.ws.send(event))  # type: ignore[arg-type]

    def events(self) -> list[object]:
        self.ws.receive_data(self.ours.take())
        return list(self.ws.events())


BOTH = pytest.mark.parametrize("make", [ServerWebSocket, lambda: ClientWebSocket("h", "/")], ids=["server", "client"])


# Data transfer.


def test_round_trip() -> None:
    server, client = connected_pair()
    client.send(b"x" * 100_000)
    encoded = client.take()
    assert b"xxxx" not in encoded and not client.has_output  # clients must mask (RFC 6455, 5.1)
    assert server.receive(encoded[:50_000]) + server.receive(encoded[50_000:]) == b"x" * 100_000
    server.send(b"answer")
    assert client.receive(server.take()) == b"answer"


@pytest.mark.parametrize("size", [1, 7])
def test_fragmented_input(size: int) -> None:
    server, client = pair()
    client.start()
    client_got = server_got = b""
    for turn in range(3):
        if turn == 2:
            client.send(b"hello")
            server.send(b"world" * 100)
        encoded = client.take()
        for start in range(0, len(encoded), size):
            server_got += server.receive(encoded[start : start + size])
        encoded = server.take()
        for start in range(0, len(encoded), size):
            client_got += client.receive(encoded[start : start + size])
    assert (server_got, client_got) == (b"hello", b"world" * 100)


@BOTH
def test_message_fragments_form_byte_stream(make: Callable[[], WebSocketCodec]) -> None:
    """Message boundaries are ignored (AMQP WebSocket binding, 2.2), and pings may be interleaved."""
    peer = ScriptedPeer(make())
    data = peer.send(BytesMessage(data=b"AM", message_finished=False))
    data += peer.send(Ping(payload=b"there?"))
    data += peer.send(BytesMessage(data=b"", message_finished=False))
    data += peer.send(BytesMessage(data=b"QP", message_finished=True))
    assert data == b"AMQP"
    assert peer.events() == [Pong(payload=b"there?")]


@BOTH
def test_large_frame_is_not_buffered(make: Callable[[], WebSocketCodec]) -> None:
    ours = make()
    ScriptedPeer(ours)
    mask = b"\x00\x00\x00\x00" if isinstance(ours, ServerWebSocket) else b""
    head = b"\x82" + bytes([0x7F | (0x80 if mask else 0)]) + (1 << 30).to_bytes(8, "big") + mask
    assert ours.receive(head + b"a" * 10) == b"a" * 10
    assert ours.receive(b"b" * 10) == b"b" * 10


@BOTH
def test_only_last_ping_is_answered(make: Callable[[], WebSocketCodec]) -> None:
    peer = ScriptedPeer(make())
    for number in range(100):
        peer.send(Ping(payload=b"%d" % number))
    assert peer.events() == [Pong(payload=b"99")]


@BOTH
def test_unsolicited_pong_is_ignored(make: Callable[[], WebSocketCodec]) -> None:
    peer = ScriptedPeer(make())
    assert peer.send(Pong(payload=b"?")) == b"" and peer.events() == []


# Closing.


@BOTH
def test_local_close(make: Callable[[], WebSocketCodec]) -> None:
    peer = ScriptedPeer(make())
    peer.ours.send(b"last")
    peer.ours.close()
    peer.ours.close()
    peer.ours.send(b"too late")
    [message, close] = peer.events()
    assert isinstance(message, BytesMessage) and bytes(message.data) == b"last"
    assert isinstance(close, CloseConnection) and close.code == 1000
    assert peer.send(close.response()) == b"" and peer.ours.ended


@BOTH
def test_remote_close(make: Callable[[], WebSocketCodec]) -> None:
    peer = ScriptedPeer(make())
    assert peer.send(CloseConnection(code=1001)) == b"" and peer.ours.ended
    [response] = peer.events()
    assert isinstance(response, CloseConnection) and response.code == 1001
    peer.ours.send(b"to nobody")
    assert peer.ours.take() == b"" and peer.ours.receive(b"whatever") == b""


@BOTH
def test_abnormal_close_code_is_reported(make: Callable[[], WebSocketCodec]) -> None:
    peer = ScriptedPeer(make())
    with pytest.raises(WebSocketFailure, match=r"^the peer closed with the code 1008: no more$"):
        peer.send(CloseConnection(code=1008, reason="no more"))
    assert peer.ours.ended and len(peer.events()) == 1


@BOTH
def test_close_reason_is_sanitized(
    make: Callable[[], WebSocketCodec],
) -> None:
    peer = ScriptedPeer(make())
    with pytest.raises(WebSocketFailure, match=r"code 1008: \?\[31mred$"):
        peer.send(CloseConnection(code=1008, reason="\x1b[31mred"))


# Protocol errors.


@BOTH
def test_text_is_refused(make: Callable[[], WebSocketCodec]) -> None:
    """RFC 6455 defines code 1003 for unsupported data."""
    peer = ScriptedPeer(make())
    with pytest.raises(WebSocketFailure, match="the peer sent text, but AMQP requires binary messages"):
        peer.send(TextMessage(data="hello"))
    [close] = peer.events()
    assert isinstance(close, CloseConnection) and close.code == 1003


@pytest.mark.parametrize(
    ("frame", "text"),
    [
        (b"\x82\x01x", "unmasked"),
        (b"\x83\x80\x00\x00\x00\x00", "opcode"),
        (b"\xc2\x80\x00\x00\x00\x00", "[Rr]eserved"),
        (b"\x09\x80\x00\x00\x00\x00", "fragment"),
        (b"\x89\xfe\x00\x7e\x00\x00\x00\x00", "125"),
        (b"\x80\x80\x00\x00\x00\x00", "CONTINUATION"),
        (b"\x82\xff\x80\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00", "MSB"),
    ],
    ids=["unmasked", "opcode", "rsv-bit", "fragmented-ping", "long-ping", "lost-continuation", "length"],
)
def test_frames_that_break_the_protocol(frame: bytes, text: str) -> None:
    """Each closes the WebSocket with code 1002 (protocol error)."""
    peer = ScriptedPeer(ServerWebSocket())
    with pytest.raises(WebSocketFailure, match=f"^the peer violated the protocol: .*{text}"):
        peer.ours.receive(frame)
    [close] = peer.events()
    assert isinstance(close, CloseConnection) and close.code == 1002
    assert peer.ours.receive(b"more") == b""


def test_client_rejects_masked_frame() -> None:
    peer = ScriptedPeer(ClientWebSocket("h", "/"))
    with pytest.raises(WebSocketFailure, match="the peer violated the protocol: .*masked"):
        peer.ours.receive(b"\x82\x81\x00\x00\x00\x00x")


# The handshake at the broker.

UPGRADE = (
    b"GET /any/path?x=1 HTTP/1.1\r\nHost: broker:80\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n"
)


def reject(request: bytes, server: ServerWebSocket | None = None) -> tuple[str, bytes]:
    """Return the error text and the HTTP response for a rejected request."""
    server = server or ServerWebSocket()
    with pytest.raises(WebSocketFailure) as failure:
        server.receive(request)
    assert server.ended and not server.established
    return str(failure.value), server.take()


@pytest.mark.parametrize("name", [b"amqp", b"AMQPWSB10", b"mqtt, amqp"])
def test_subprotocol_is_amqp(name: bytes) -> None:
    server = ServerWebSocket()
    server.receive(UPGRADE + b"Sec-WebSocket-Protocol: " + name + b"\r\n\r\n")
    response = server.take()
    assert server.established and response.startswith(b"HTTP/1.1 101 ")
    assert name.rpartition(b" ")[2].lower() in response.lower()
    assert b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo=" in response  # the example of RFC 6455, 1.3


@pytest.mark.parametrize("more", [b"", b"Sec-WebSocket-Protocol: mqtt\r\n"])
def test_subprotocol_is_required(more: bytes) -> None:
    text, response = reject(UPGRADE + more + b"\r\n")
    assert "the subprotocol 'amqp' was not requested" in text
    assert response.startswith(b"HTTP/1.1 400 ") and response.endswith(text.encode() + b"\n")


def test_compression_is_declined() -> None:
    """A small message must not unpack to a large one."""
    server = ServerWebSocket()
    server.receive(UPGRADE + b"Sec-WebSocket-Protocol: amqp\r\nSec-WebSocket-Extensions: permessage-deflate\r\n\r\n")
    assert server.established and b"xtensions" not in server.take()


@pytest.mark.parametrize(
    ("request_", "status", "text"),
    [
        (b"GET / HTTP/1.1\r\nHost: h\r\n\r\n", 400, "Upgrade"),
        (b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 0\r\n\r\n", 400, "GET"),
        (UPGRADE.replace(b"Version: 13", b"Version: 8") + b"\r\n", 426, "Version"),
        (UPGRADE.replace(b"Upgrade: websocket", b"Upgrade: h2c") + b"\r\n", 400, "Upgrade"),
        (b"GET / HTTP/1.1\r\nX: " + b"x" * 100_000, 400, "Bad HTTP"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01", 400, "the peer speaks TLS"),
        (b"AMQP\x00\x01\x00\x00\r\n\r\n", 400, "the peer speaks AMQP without WebSocket"),
    ],
    ids=["plain-get", "post", "version", "other-upgrade", "endless-header", "tls", "amqp"],
)
def test_invalid_upgrade_request_is_rejected(request_: bytes, status: int, text: str) -> None:
    reason, response = reject(request_)
    assert text in reason
    assert response.startswith(b"HTTP/1.1 %d " % status) and b"WebSocket" in response


@pytest.mark.parametrize(
    ("origin", "origins", "allowed"),
    [
        (b"https://broker:80", (), True),
        (b"http://broker:80", (), False),
        (b"http://broker:80", ("http://broker:80",), True),
        (b"https://evil.example", (), False),
        (b"null", (), False),
        (b"https://app.example", ("https://app.example",), True),
        (b"https://evil.example", ("https://app.example",), False),
        (b"https://evil.example", ("*",), True),
    ],
)
def test_origin_check(origin: bytes, origins: tuple[str, ...], allowed: bool) -> None:
    """RFC 6455, 10.2: otherwise any web page could use a broker that the browser can reach."""
    request = UPGRADE + b"Sec-WebSocket-Protocol: amqp\r\nOrigin: " + origin + b"\r\n\r\n"
    server = ServerWebSocket(origins)
    if allowed:
        server.receive(request)
        assert server.established
    else:
        text, response = reject(request, server)
        assert text == f"the origin {origin.decode()} is not allowed" and b" 403 " in response


@pytest.mark.parametrize("size", [1, 7, 10_000])
def test_data_sent_before_upgrade_response_is_kept(size: int) -> None:
    """Clients should wait (RFC 6455, 4.1), but not all do."""
    server = ServerWebSocket()
    data = UPGRADE + b"Sec-WebSocket-Protocol: amqp\r\n\r\n" + b"\x82\x84\0\0\0\0AMQP"
    assert b"".join(server.receive(data[at : at + size]) for at in range(0, len(data), size)) == b"AMQP"
    assert server.established


@pytest.mark.parametrize(
    ("host", "origin", "allowed"),
    [
        (b"127.0.0.1:8080", b"http://127.0.0.1:8080", True),
        (b"[::1]:8080", b"http://[::1]:8080", True),
        (b"localhost:8080", b"http://localhost:8080", True),
        (b"10.0.0.7:8080", b"http://10.0.0.7:8080", True),
        (b"localhost:8080", b"http://localhost:9090", False),
        (b"evil.example:8080", b"http://evil.example:8080", False),
        (b"localhost.evil.example", b"http://localhost.evil.example", False),
        (b" ", b"null", False),
        (b"x", b"http://[", False),
    ],
)
def test_dns_rebinding_is_rejected(host: bytes, origin: bytes, allowed: bool) -> None:
    """Rebinding makes Host and Origin match, so only addresses, localhost and TLS-verified names are trusted."""
    request = UPGRADE.replace(b"Host: broker:80", b"Host: " + host) + b"Sec-WebSocket-Protocol: amqp\r\n"
    server = ServerWebSocket()
    request += b"Origin: " + origin + b"\r\n\r\n"
    if allowed:
        server.receive(request)
    else:
        assert b" 403 " in reject(request, server)[1]
    assert server.established == allowed


# The handshake at the client.


def handshake_error(event: object, *more: object) -> str:
    client = ClientWebSocket("h", "/")
    client.start()
    ws = wsproto.WSConnection(wsproto.ConnectionType.SERVER)
    ws.receive_data(client.take())
    list(ws.events())
    with pytest.raises(WebSocketFailure) as failure:
        client.receive(b"".join(ws.send(each) for each in (event, *more)))  # type: ignore[arg-type]
    assert not client.established
    return str(failure.value)


def test_client_asks_for_path_and_subprotocol() -> None:
    client = ClientWebSocket("bus.example", "/amqp/ws")
    client.start()
    ws = wsproto.WSConnection(wsproto.ConnectionType.SERVER)
    ws.receive_data(client.take())
    [request] = ws.events()
    assert isinstance(request, Request)
    assert (request.host, request.target) == ("bus.example", "/amqp/ws")
    assert request.subprotocols == ["amqp"] and request.extensions == []


@pytest.mark.parametrize("chosen", ["amqp", "AMQPWSB10"])
def test_service_bus_may_choose_either_subprotocol(chosen):
    client = ClientWebSocket("bus", "/$servicebus/websocket")
    server = wsproto.WSConnection(wsproto.ConnectionType.SERVER)
    client.start()
    server.receive_data(client.take())
    assert next(server.events()).subprotocols == ["amqp", "AMQPWSB10"]
    client.receive(server.send(AcceptConnection(subprotocol=chosen)))
    assert client.established


def test_server_must_accept_subprotocol() -> None:
    assert "did not agree to the subprotocol 'amqp'" in handshake_error(AcceptConnection())
    client = ClientWebSocket("h", "/")
    client.start()
    ws = wsproto.WSConnection(wsproto.ConnectionType.SERVER)
    ws.receive_data(client.take())
    list(ws.events())
    response = ws.send(AcceptConnection(subprotocol="amqp")).replace(b": amqp", b": mqtt")
    with pytest.raises(WebSocketFailure, match="the server did not agree to the subprotocol 'amqp': .* mqtt"):
        client.receive(response)


def test_http_error_includes_body() -> None:
    response = RejectConnection(status_code=404, headers=[(b"content-length", b"9")], has_body=True)
    assert handshake_error(response, RejectData(data=b"no\nbus \x1b!")) == (
        "the server answered HTTP 404 Not Found: no bus ?!"
    )


def test_http_error_without_body() -> None:
    assert handshake_error(RejectConnection(status_code=503)) == "the server answered HTTP 503 Service Unavailable"
    assert handshake_error(RejectConnection(status_code=599)) == "the server answered HTTP 599"


def test_redirect_error_includes_location() -> None:
    response = RejectConnection(status_code=301, headers=[(b"location", b"https://other.example/")])
    assert handshake_error(response) == ("the server answered HTTP 301 Moved Permanently: see https://other.example/")


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"AMQP\x03\x01\x00\x00", "the peer speaks AMQP without WebSocket"),
        (b"\x15\x03\x01\x00\x02\x02\x46", "the peer speaks TLS"),
        (b"SSH-2.0-OpenSSH_9\r\n", "the handshake failed: the peer does not speak HTTP"),
        (b"HTTP/1.1 101 Yes\r\nUpgrade: websocket\r\nConnection: upgrade\r\nSec-WebSocket-Accept: x\r\n\r\n", "accept"),
    ],
    ids=["amqp", "tls", "ssh", "wrong-key"],
)
@pytest.mark.parametrize("size", [1, 1000])
def test_non_websocket_server_is_detected(data: bytes, text: str, size: int) -> None:
    """Detection uses the first bytes, since the server may never send a full line."""
    client = ClientWebSocket("h", "/")
    client.start()
    with pytest.raises(WebSocketFailure, match=text):
        for start in range(0, len(data), size):
            client.receive(data[start : start + size])


# In TLS.


def test_websocket_in_tls() -> None:
    server = combine_layers(TlsCodec(server_context(), server_side=True), ServerWebSocket())
    client = combine_layers(TlsCodec(client_context(), server_hostname="localhost"), ClientWebSocket("localhost", "/"))
    assert isinstance(server, SecureWebSocket) and isinstance(client, SecureWebSocket)
    handshake(server, client)
    client.send(b"a" * 50_000)
    assert client.has_output
    encoded = client.take()
    assert server.receive(encoded[:100]) + server.receive(encoded[100:]) == b"a" * 50_000
    server.close()
    assert client.receive(server.take()) == b"" and client.ended and not server.ended
    assert server.receive(client.take()) == b"" and server.ended and server.peer_certificate() is None


def test_failure_names_its_layer() -> None:
    server = combine_layers(TlsCodec(server_context(), server_side=True), ServerWebSocket())
    assert server is not None
    with pytest.raises(LAYER_FAILURES) as failure:
        server.receive(b"GET / HTTP/1.1\r\n\r\n")
    assert describe_failure(failure.value) == "TLS: the peer speaks HTTP without TLS"
    server.close()
    with pytest.raises(LAYER_FAILURES) as failure:
        ServerWebSocket().receive(b"GET / HTTP/1.1\r\n\r\n")
    assert describe_failure(failure.value).startswith("WebSocket: ")


# Batching.

FRAMES = 100
FLOOD = b"".join(b"\x82\x81\0\0\0\0" + bytes([number]) for number in range(FRAMES))
"""One masked frame per byte."""


def batches(codec: Layer, data: bytes) -> list[bytes]:
    """Return the output of each receive call needed to process the data."""
    found = [codec.receive(data)]
    while codec.unread:
        found.append(codec.receive(b""))
    return found


def test_server_limits_frames_per_call() -> None:
    """256 KiB of tiny frames would block other connections for most of a second."""
    server, _ = connected_pair()
    found = batches(server, FLOOD)
    assert b"".join(found) == bytes(range(FRAMES)) and {len(part) for part in found[:-1]} == {server.max_events}
    assert server.receive(FLOOD[:7]) == b"\0" and not server.unread


def test_pings_count_as_frames() -> None:
    peer = ScriptedPeer(ServerWebSocket())
    pings = b"\x89\x80\0\0\0\0" * 50
    assert len(batches(peer.ours, pings)) == 50 // peer.ours.max_events + 1
    assert peer.events() == [Pong(payload=b"")]


def test_frames_after_close_are_ignored() -> None:
    server, client = connected_pair()
    client.send(b"last")
    client.close()
    found = batches(server, FLOOD[:70] + client.take() + FLOOD)
    assert b"".join(found) == bytes(range(10)) + b"last" and server.ended and not server.unread


def test_frame_limit_applies_over_tls() -> None:
    server = combine_layers(TlsCodec(server_context(), server_side=True), ServerWebSocket())
    client = combine_layers(TlsCodec(client_context(), server_hostname="localhost"), ClientWebSocket("localhost", "/"))
    assert isinstance(server, SecureWebSocket) and isinstance(client, SecureWebSocket)
    handshake(server, client)
    client._lower.send(FLOOD)
    found = batches(server, client.take())
    assert b"".join(found) == bytes(range(FRAMES)) and len(found) > 5


def test_client_has_no_frame_limit() -> None:
    server, client = connected_pair()
    for number in range(FRAMES):
        server.send(bytes([number]))
    assert client.receive(server.take()) == bytes(range(FRAMES)) and not client.unread


class FakeReactor:
    """Acts as both reactor and driver, recording posted actions and input."""

    stall_timeout = 0.0

    def __init__(self) -> None:
        self.driver = self
        self.buffer = memoryview(bytearray(1 << 18))
        self.posted: list[Callable[[], None]] = []
        self.watched: dict[SocketOutlet, bool] = {}
        self.enqueued: list[tuple[SocketOutlet, bytes]] = []
        self.layer_reads = RoundRobin(self.post)

    def open(self, outlet: SocketOutlet, **options: object) -> ConnectionEntry:
        return ConnectionEntry(SimpleNamespace(is_open=False), outlet, None)  # type: ignore[arg-type]

    def enqueue(self, entry: ConnectionEntry, data: bytes | None) -> None:
        self.enqueued.append((entry.outlet, data or b""))  # type: ignore[arg-type]

    def is_current(self) -> bool:
        return True

    def post(self, action: Callable[[], None]) -> None:
        self.posted.append(action)

    def watch(self, outlet: SocketOutlet, *, reading: bool, writing: bool) -> None:
        self.watched[outlet] = reading


def flooded(thread: FakeReactor, stack: ExitStack) -> SocketOutlet:
    """Return a connection that has received 100 frames and processed the first batch."""
    near, far = (stack.enter_context(end) for end in socket.socketpair())
    near.setblocking(False)
    server, client = pair()
    outlet = SocketOutlet(thread, near, "peer", server)  # type: ignore[arg-type]
    client.start()
    far.sendall(client.take())
    outlet.readable()
    far.sendall(FLOOD)
    outlet.readable()
    return outlet


def test_io_thread_yields_between_batches() -> None:
    """The socket is not read until the remaining frames are processed."""
    thread = FakeReactor()
    with ExitStack() as stack:
        outlet = flooded(thread, stack)
        while thread.posted:
            assert thread.watched[outlet] is False
            thread.posted.pop(0)()
    raw = [data for _, data in thread.enqueued]
    assert b"".join(raw) == bytes(range(FRAMES)) and len(raw) > 5 and thread.watched[outlet] is True


def test_flooding_connections_alternate() -> None:
    thread = FakeReactor()
    with ExitStack() as stack:
        outlets = [flooded(thread, stack) for _ in range(3)]
        while thread.posted:
            assert len(thread.posted) == 1
            before = len(thread.enqueued)
            thread.posted.pop(0)()
            assert len(thread.enqueued) == before + 1
    assert [outlet for outlet, _ in thread.enqueued[3:9]] == outlets * 2
    for outlet in outlets:
        assert b"".join(data for each, data in thread.enqueued if each is outlet) == bytes(range(FRAMES))


def test_amqp_session_with_one_byte_per_frame() -> None:
    with EmbeddedBroker() as broker:
        listener = broker.listen(protocol="ws")
        client = ClientWebSocket("localhost", "/")
        client.start()
        with socket.create_connection((listener.host, listener.port), timeout=TIMEOUT) as peer:
            peer.sendall(client.take())
            while not client.established:
                client.receive(peer.recv(1000))
            text = AMQP_HEADER + write("open", container_id="x") + write(
                "begin", next_outgoing_id=0, incoming_window=10, outgoing_window=10
            ) + write("attach", name="s", handle=0, role=SENDER, source=composite("source"), initial_delivery_count=0,
                      target=composite("target", address="q"))  # fmt: skip
            for number in range(20):
                text += write("transfer", 0, b"\x00\x53\x77\x40", handle=0, delivery_id=number, delivery_tag=b"t",
                              settled=True)  # fmt: skip
            text += write("close")
            for number in range(len(text)):
                client.send(text[number : number + 1])
            peer.sendall(client.take())
            data = b""
            while part := peer.recv(1 << 16):
                data += client.receive(part)
        assert read(data)[-1].name == "close" and broker.queue("q").depth == 20


# Without the library.


def test_without_wsproto_the_error_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "wsproto", None)
    with pytest.raises(ImportError, match='pip install "wsproto'):
        ClientWebSocket("h", "/")


# Over sockets.


def test_broker_answers_a_browser(caplog: pytest.LogCaptureFixture) -> None:
    """The full HTTP error is written before the socket closes, and the cause is logged."""
    caplog.set_level(logging.INFO, "jmsish.broker")
    toy = ToyServer("ws")
    try:
        with socket.create_connection(("127.0.0.1", toy.port), timeout=TIMEOUT) as browser:
            browser.sendall(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
            response = b""
            while data := browser.recv(4096):
                response += data
        assert response.startswith(b"HTTP/1.1 400 ") and b"AMQP 1.0 over WebSocket" in response
        assert any("WebSocket: the handshake failed" in record.getMessage() for record in caplog.records)
        transport = toy.connect("a")
        assert repr(transport).endswith("open, WebSocket>")
    finally:
        toy.stop()


def test_websocket_client_fails_on_plain_port() -> None:
    toy = ToyServer("tcp")
    try:
        with pytest.raises(ConnectionLostError, match=r"cannot connect to 127\.0\.0\.1:\d+: WebSocket: "):
            connect_tcp("127.0.0.1", toy.port, timeout=TIMEOUT, websocket=ClientWebSocket("h", "/"))
    finally:
        toy.stop()


def test_server_that_hangs_up_in_the_handshake() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        port = listening.getsockname()[1]

        def connect() -> None:
            connect_tcp("127.0.0.1", port, timeout=TIMEOUT, websocket=ClientWebSocket("h", "/"))

        def hang_up() -> None:
            peer, _ = listening.accept()
            peer.recv(4096)
            peer.close()

        thread = threading.Thread(target=hang_up)
        thread.start()
        with pytest.raises(ConnectionLostError, match="WebSocket: the peer ended the connection during the handshake"):
            connect()
        thread.join()


def test_reading_thread_answers_ping() -> None:
    """Servers disconnect idle clients that do not answer pings."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        received: list[object] = []

        def serve() -> None:
            peer, _ = listening.accept()
            ws = wsproto.WSConnection(wsproto.ConnectionType.SERVER)
            ws.receive_data(peer.recv(4096))
            list(ws.events())
            peer.sendall(ws.send(AcceptConnection(subprotocol="amqp")) + ws.send(Ping(payload=b"?")))
            ws.receive_data(peer.recv(4096))
            received.extend(ws.events())
            peer.sendall(ws.send(BytesMessage(data=b"ok")) + ws.send(CloseConnection(code=1000)))
            ws.receive_data(peer.recv(4096))
            received.extend(ws.events())
            peer.close()

        thread = threading.Thread(target=serve)
        thread.start()
        port = listening.getsockname()[1]
        transport = connect_tcp("127.0.0.1", port, timeout=TIMEOUT, websocket=ClientWebSocket("h", "/"))
        assert transport.recv(TIMEOUT) == b"ok"
        assert transport.recv(TIMEOUT) == b""
        thread.join()
        transport.close()
        assert received[0] == Pong(payload=b"?") and isinstance(received[1], CloseConnection)


def test_large_write_is_split_into_frames_that_artemis_accepts():
    _, client = connected_pair()
    data = bytes(range(256)) * 600
    client.send(data)
    peer = wsproto.Connection(wsproto.ConnectionType.SERVER)
    peer.receive_data(client.take())
    payloads = [event.data for event in peer.events()]
    assert [len(payload) for payload in payloads] == [65536, 65536, 22528]
    assert b"".join(payloads) == data


@pytest.mark.parametrize("is_pinged", [False, True])
def test_nothing_follows_an_interrupted_frame(is_pinged: bool) -> None:
    class InterruptedSocket(socket.socket):
        def send(self, data: bytes) -> int:
            if len(data) < 100:
                return super().send(data)
            super().send(data[:-4])
            raise KeyboardInterrupt

    server, client = connected_pair()
    near, far = socket.socketpair()
    transport = SocketTransport(InterruptedSocket(fileno=near.detach()), "broker")
    transport._layer = client
    with far, far.makefile("rb") as written:
        with pytest.raises(KeyboardInterrupt):
            transport.send(b"x" * 100)
        if is_pinged:
            server.send(b"after the ping")
            far.sendall(b"\x89\x00" + server.take())
            transport.recv(TIMEOUT)
        transport.close()
        assert server.receive(written.read()) == b"x" * 96
