"""Connection errors name the host, port, stage and cause, and count as one failed attempt."""

from __future__ import annotations

import logging
import socket
import ssl
import struct
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import trustme

import jmsish
from jmsish.broker import read_bearer
from jmsish.drivers.transports.tls import TlsCodec
from jmsish.testing import cut
from tests.support.cli import servers
from tests.support.jms.api import Api, tcp_only
from tests.support.jms.blocking import Blocking
from tests.support.jms.steps import connect_timeout_error, result_or_error, send


@tcp_only
@pytest.mark.parametrize(
    ("scheme", "server", "expected"),
    [
        ("amqp", servers.amqp_091, "speaks AMQP 0-9-1, not AMQP 1.0 (stage: SASL)"),
        ("amqp", servers.http, "speaks HTTP, not AMQP 1.0 (stage: SASL)"),
        ("amqp", servers.closing, "(stage: SASL)"),
        ("amqp", servers.silent, "did not answer within {} s (stage: SASL)"),
        ("amqps", servers.amqp_091, "TLS: the peer speaks AMQP without TLS"),
        ("amqps", servers.http, "TLS: the peer speaks HTTP without TLS"),
        ("amqps", servers.ssh, "TLS: the peer does not speak TLS"),
        ("amqps", servers.closing, "TLS: "),
        ("amqps", servers.silent, "TLS: no answer within {} s; if the port has no TLS, use amqp://"),
        ("amqpws", servers.amqp_091, "WebSocket: the peer speaks AMQP without WebSocket"),
        ("amqpws", servers.ssh, "WebSocket: the handshake failed: the peer does not speak HTTP"),
        ("amqpws", servers.http, "WebSocket: the server answered HTTP 400 Bad Request"),
        ("amqpws", servers.closing, "WebSocket: "),
        ("amqpws", servers.silent, "WebSocket: no answer within {} s"),
        ("amqpwss", servers.ssh, "TLS: the peer does not speak TLS"),
    ],
)
async def test_non_amqp_server_error_names_the_stage(api: Api, scheme: str, server: Any, expected: str) -> None:
    with servers.serving(server) as address:
        url = f"{scheme}://{address}"
        if server is servers.silent:
            error: Any = await connect_timeout_error(api, url, expected)
        else:
            error = await result_or_error(api.connect(url, connect_timeout=10))
            assert expected in str(error)
    assert isinstance(error, jmsish.ConnectionLostError) and address in str(error)


@pytest.fixture
def close_notify_server(tmp_path: Path) -> Iterator[str]:
    """Yield the URL of a server that sends a TLS close_notify but keeps the socket open."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("localhost").configure_cert(context)

    def serve() -> None:
        client, _ = listener.accept()
        codec = TlsCodec(context, server_side=True)
        with suppress(OSError), client:
            plaintext = b""
            while not plaintext:
                plaintext = codec.receive(client.recv(4096))
                client.sendall(codec.take())
            codec.close()
            client.sendall(codec.take())
            while client.recv(4096):
                pass

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"amqps://localhost:{listener.getsockname()[1]}?jms.tls_ca={tmp_path / 'ca.pem'}"


@tcp_only
async def test_tls_close_notify_ends_the_attempt(api: Api, close_notify_server: str) -> None:
    """No data can follow a close_notify (RFC 8446, 6.1)."""
    error = await result_or_error(api.connect(close_notify_server, connect_timeout=10))
    assert isinstance(error, jmsish.ConnectionLostError)
    assert "peer closed" in str(error) and "handshake" in str(error)


async def cut_and_wait(api: Api, connection: Any) -> None:
    log = api.log()
    connection.event_listener = lambda event: log.add(type(event).__name__)
    cut(connection.raw if isinstance(connection, Blocking) else connection)
    await log.wait_for("ConnectionRestored")


@pytest.fixture
def stalled_broker() -> Iterator[str]:
    """Yield the address of a broker that completes SASL but never sends its open frame."""

    def sasl(body: bytes) -> bytes:
        return struct.pack(">IBBH", 8 + len(body), 2, 1, 0) + body

    mechanisms = b"\x00\x53\x40\xc0\x0c\x01\xa3\x09ANONYMOUS"
    outcome_ok = b"\x00\x53\x44\xc0\x03\x01\x50\x00"

    def serve(client: socket.socket) -> None:
        try:
            client.recv(8)
            client.sendall(b"AMQP\x03\x01\x00\x00" + sasl(mechanisms))
            client.recv(4096)
            client.sendall(sasl(outcome_ok) + b"AMQP\x00\x01\x00\x00")
            while client.recv(4096):
                pass
        except OSError:
            pass
        client.close()

    def accept() -> None:
        try:
            while True:
                threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()
        except OSError:
            pass

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        with suppress(OSError):  # Linux needs this to end the accept; elsewhere it fails, and the close does that
            listener.shutdown(socket.SHUT_RDWR)


@tcp_only
@pytest.mark.parametrize("url", ["amqp://{}", "failover:(amqp://{})?failover.startupMaxReconnectAttempts=1"])
async def test_missing_open_frame_times_out(api: Api, stalled_broker: str, url: str) -> None:
    expected = f"{stalled_broker} accepted the connection and did not answer within {{}} s (stage: open)"
    error = await connect_timeout_error(api, url.format(stalled_broker), expected)
    assert isinstance(error, jmsish.ConnectionLostError)


@tcp_only
async def test_rejected_open_names_the_stage(api: Api) -> None:
    api.start_broker(config={"vhosts": {"$default": {"max_connections": 0, "groups": {"all": {"users": ["*"]}}}}})
    error = await result_or_error(api.connect())
    assert isinstance(error, jmsish.ResourceAllocationError) and "(stage: open)" in str(error)
    assert str(api.listener.port) in str(error)


@tcp_only
@pytest.mark.parametrize("bad_token", [None, "", 7, b"bytes", "a token", LookupError("secret")], ids=repr)
async def test_token_failure_on_reconnect_is_retried(
    api: Api, bad_token: Any, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING, "jmsish.client")

    def authenticate(mechanism: str, response: bytes | None) -> str | None:
        return "somebody" if read_bearer(mechanism, response).token == "good" else None

    tokens: list[Any] = ["good", bad_token, bad_token]

    def token() -> Any:
        value = tokens.pop(0) if tokens else "good"
        if isinstance(value, Exception):
            raise value
        return value

    api.start_broker(authenticator=authenticate)
    connection = await api.connect(f"failover:({api.url})", token=token, reconnect_delay=0)
    await cut_and_wait(api, connection)
    await send(connection, "orders", "m1")
    await api.observe("orders").wait_for_depth(1)
    records = [record for record in caplog.records if record.name == "jmsish.client"]
    assert not [record for record in records if record.exc_info], "the client logged an internal error"
    refused = [record.getMessage() for record in records if "could not connect" in record.getMessage()]
    assert len(refused) == 1 and "(stage: SASL)" in refused[0] and "secret" not in caplog.text


@tcp_only
async def test_missing_ca_file_on_reconnect_is_retried(api: Api, tmp_path: Path) -> None:
    """The file can be briefly absent during certificate rotation."""
    authority = trustme.CA()
    ca, server = tmp_path / "ca.pem", tmp_path / "server.pem"
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(server)
    listener = api.broker.listen(certificate=str(server))
    url = f"failover:(amqps://localhost:{listener.port})"
    log = api.log()
    connection = await api.connect(url, tls_ca=str(ca), reconnect_delay=0.01)
    logger = logging.getLogger("jmsish.client")

    class RestoreCaFile(logging.Filter):
        """Restores the file when the client logs the failed attempt."""

        def filter(self, record: logging.LogRecord) -> bool:
            if "could not connect" in record.getMessage():
                log.add(record.getMessage())
                authority.cert_pem.write_to_path(ca)
            return True

    restorer = RestoreCaFile()
    logger.addFilter(restorer)
    try:
        ca.unlink()
        await cut_and_wait(api, connection)
        await send(connection, "orders", "m1")
    finally:
        logger.removeFilter(restorer)
    assert len(log.items) == 1 and "tls_ca=" in log.items[0] and "(stage: TLS)" in log.items[0]


@tcp_only
async def test_missing_ca_file_on_first_connect_is_an_error(api: Api, closed_port: int) -> None:
    with pytest.raises(ValueError, match="tls_ca='no-such-file.pem'"):
        await api.connect(f"failover:(amqps://127.0.0.1:{closed_port})", tls_ca="no-such-file.pem")


@pytest.mark.parametrize("api", ["aio-tcp"], indirect=True)
async def test_token_callback_times_out(api: Api) -> None:
    import asyncio

    async def never() -> str:
        await asyncio.Event().wait()
        return ""

    error = await connect_timeout_error(api, api.url, "did not return within {} s", token=never)
    assert isinstance(error, jmsish.JMSSecurityError)
