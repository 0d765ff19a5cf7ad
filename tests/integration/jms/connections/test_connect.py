"""Connecting with invalid URLs, options, hosts, credentials and protocols."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Iterator
from typing import Any

import pytest

import jmsish
from jmsish.sasl.negotiation import SaslServer
from tests.support.jms.api import Api, tcp_only
from tests.support.jms.steps import connect_error, expect, send
from tests.support.jms.tls import tls_contexts
from tests.support.relay import vacant_port


@pytest.mark.parametrize(
    ("url", "suggestion"),
    [
        ("amqpp://{}", "amqp"),
        ("ampq://{}", "amqp"),
        ("amqp://{}?jms.prefech=10", "prefetch"),
        ("amqp://{}?jms.cancel_on_comit=never", "cancel_on_commit"),
    ],
)
async def test_url_typo_gets_a_suggestion(api: Api, url: str, suggestion: str) -> None:
    with pytest.raises(ValueError, match=suggestion), vacant_port() as port:
        await api.connect(url.format(f"127.0.0.1:{port}"))


async def test_invalid_keyword_option_is_named(api: Api) -> None:
    with pytest.raises(ValueError, match="prefetch"):
        await api.connect(prefech=10)
    with pytest.raises(ValueError, match="cancel_on_commit"):
        await api.connect(cancel_on_commit="sometimes")


async def test_refused_connection_names_host_and_port(api: Api) -> None:
    with vacant_port() as port:
        error = await connect_error(api, f"amqp://127.0.0.1:{port}")
    assert "127.0.0.1" in str(error) and str(port) in str(error)


async def test_unresolvable_host_is_named(api: Api, unresolvable_host: str) -> None:
    error = await connect_error(api, f"amqp://{unresolvable_host}:5672")
    assert unresolvable_host in str(error)


async def test_unknown_vm_broker_error_lists_running_brokers(api: Api) -> None:
    name = api.broker.url.removeprefix("vm://")
    error = await connect_error(api, "vm://missing")
    assert "missing" in str(error) and name in str(error)


USERS = {"users": {"alice": {"password": "secret"}}}


@pytest.mark.parametrize(
    "credentials", [{}, {"username": "alice", "password": "wrong"}, {"username": "eve", "password": "secret"}]
)
async def test_wrong_credentials_are_rejected_over_tcp_only(api: Api, credentials: dict[str, Any]) -> None:
    api.start_broker(config=USERS)
    if api.transport == "vm":
        await send(await api.connect(**credentials), "orders", "m1")
    else:
        assert isinstance(await connect_error(api, api.url, **credentials), jmsish.JMSSecurityError)
    authenticated = await api.connect(username="alice", password="secret")
    await send(authenticated, "orders", "m2")


async def test_scram_is_the_default_over_tcp(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    mechanisms = []
    begin = SaslServer.begin
    monkeypatch.setattr(SaslServer, "begin", lambda self, name: mechanisms.append(name) or begin(self, name))
    api.start_broker(config=USERS)
    await send(await api.connect(username="alice", password="secret"), "orders", "m1")
    # In-memory connections need no SCRAM.
    others = ("SCRAM-SHA-256", "PLAIN") if api.transport == "tcp" else ("PLAIN",)
    for name in others:
        await api.connect(username="alice", password="secret", sasl_mechanisms=(name,))
    assert mechanisms == ["SCRAM-SHA-512" if api.transport == "tcp" else "PLAIN", *others]


@tcp_only
async def test_tls(api: Api) -> None:
    server, client = tls_contexts()
    listener = api.broker.listen(ssl_context=server)
    assert listener.url.startswith("amqps://")
    connection = await api.connect(f"amqps://localhost:{listener.port}", ssl_context=client)
    await send(connection, "orders", "m1")
    session = await connection.create_session()
    await expect(await session.create_consumer(session.create_queue("orders")), "m1 none")


@tcp_only
async def test_tls_verifies_by_default(api: Api) -> None:
    server, _ = tls_contexts()
    listener = api.broker.listen(ssl_context=server)
    error = await connect_error(api, f"amqps://localhost:{listener.port}")
    assert "certificate" in str(error).lower()


@tcp_only
async def test_tls_mismatch_is_reported(api: Api) -> None:
    server, client = tls_contexts()
    secure = api.broker.listen(ssl_context=server)
    error = await connect_error(api, api.url.replace("amqp://", "amqps://"), ssl_context=client, connect_timeout=5)
    assert "TLS" in str(error)
    error = await connect_error(api, f"amqp://127.0.0.1:{secure.port}", connect_timeout=5)
    assert "TLS" in str(error)
    await send(await api.connect(), "orders", "m1")


@pytest.fixture
def foreign_server(data: bytes) -> Iterator[int]:
    """Yield the port of a server that responds with `data`, and check that the client closes its socket."""
    listener = socket.create_server(("127.0.0.1", 0))

    def serve() -> None:
        with contextlib.suppress(OSError):
            connection, _ = listener.accept()
            with connection:
                connection.recv(4096)
                connection.sendall(data)
                connection.shutdown(socket.SHUT_WR)
                while connection.recv(4096):
                    pass

    server = threading.Thread(target=serve, daemon=True)
    server.start()
    yield listener.getsockname()[1]
    listener.close()
    server.join(30)
    assert not server.is_alive(), "the client left its socket open"


@tcp_only
@pytest.mark.parametrize(
    ("data", "name"),
    [
        (b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 0\r\n\r\n", "HTTP"),
        (b"AMQP\x00\x00\x09\x01", "AMQP 0-9-1"),
        (b"AMQP\x01\x01\x00\x0a", "AMQP 0-10"),
        (b"\x15\x03\x03\x00\x02\x02\x46", "TLS"),
    ],
    ids=["http", "amqp-0-9-1", "amqp-0-10", "tls"],
)
async def test_wrong_protocol_is_named(api: Api, foreign_server: int, data: bytes, name: str) -> None:
    error = await connect_error(api, f"amqp://127.0.0.1:{foreign_server}", connect_timeout=5)
    assert name in str(error)


@tcp_only
@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"\x16\x03\x01\x00\xa5\x01\x00\x00\xa1\x03\x03" + bytes(32),
        b"AMQP\x00\x00\x09\x01",
        b"AMQP\x00\x01\x00\x00\xff\xff\xff\xff\x02\x00\x00\x00",
        b"AMQP\x00\x01\x00\x00\x00\x00\x00\x04\x02\x00\x00\x00",
        b"AMQP\x00\x01\x00\x00\x00\x00\x00\x10\x02\x00\x00\x00\x00\x53\x10\xc0\x7f\x03\xa1",
        bytes(range(256)),
    ],
    ids=["http", "tls", "amqp-0-9-1", "huge-frame", "short-frame", "truncated-open", "noise"],
)
async def test_invalid_input_affects_only_its_connection(api: Api, data: bytes) -> None:
    connection = await api.connect()
    await send(connection, "orders", "m1")
    with socket.create_connection((api.listener.host, api.listener.port), timeout=10) as noisy:
        noisy.sendall(data)
        noisy.shutdown(socket.SHUT_WR)
        with contextlib.suppress(ConnectionError):
            while noisy.recv(4096):
                pass
    await api.observe("orders").assert_depth(1, acquired=0)
    session = await connection.create_session()
    await expect(await session.create_consumer(session.create_queue("orders")), "m1 none")
    await send(await api.connect(), "orders", "m2")


async def test_failed_connect_leaves_no_broker_connection(api: Api) -> None:
    with pytest.raises(ValueError):
        await api.connect(api.listener.url.replace("amqp:", "amqpp:"))
    await connect_error(api, "vm://missing")
    await api.connect()
    assert len(list(api.broker.connections())) == 1
