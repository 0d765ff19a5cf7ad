"""AMQP over WebSocket, with and without TLS and an HTTP proxy."""

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.steps import connect_error, result_or_error, send
from tests.support.jms.tls import tls_contexts
from tests.support.proxy import Proxy

pytestmark = pytest.mark.parametrize("api", ["sync-tcp", "aio-tcp"], indirect=True)

UrlAndOptions = tuple[str, dict[str, Any]]


def listen(api: Api, secure: bool, **options: Any) -> UrlAndOptions:
    """Start a WebSocket listener and return its URL and connection options."""
    server, client = tls_contexts() if secure else (None, None)
    listener = api.broker.listen(ssl_context=server, protocol="ws", **options)
    scheme = "amqpwss" if secure else "amqpws"
    assert listener.url == f"{scheme}://127.0.0.1:{listener.port}"
    return f"{scheme}://localhost:{listener.port}", {"ssl_context": client}


ws_and_wss = pytest.mark.parametrize("secure", [False, True], ids=["ws", "wss"])


@pytest.fixture
def proxy() -> Iterator[Callable[..., Proxy]]:
    created: list[Proxy] = []

    def create(*response: bytes) -> Proxy:
        created.append(Proxy(*response))
        return created[-1]

    yield create
    for each in created:
        each.close()


async def check_messaging(api: Api, url: str, **options: Any) -> None:
    """Send and receive messages of various sizes in transactions, then close the connection."""
    connection = await api.connect(url, **options)
    session = await connection.create_session(transacted=True)
    queue = session.create_queue("orders")
    producer = await session.create_producer(queue)
    sizes = (1, 200, 70_000, 400_000)
    for size in sizes:
        await producer.send("x" * size)
    await session.commit()
    await connection.start()
    consumer = await session.create_consumer(queue)
    for _ in range(2):
        received = [await consumer.receive(timeout=30) for _ in sizes]
        assert [len(message.body) for message in received if message is not None] == list(sizes)
        await session.rollback()
    await connection.close()
    assert api.broker.queue("orders").depth == len(sizes)
    assert api.broker.connections() == []


@ws_and_wss
async def test_messaging(api: Api, secure: bool) -> None:
    url, options = listen(api, secure)
    await check_messaging(api, url, **options)


@ws_and_wss
@pytest.mark.parametrize("path", ["/", "/$servicebus/websocket", "/a/b?"])
async def test_any_path_and_short_scheme_are_accepted(api: Api, secure: bool, path: str) -> None:
    url, options = listen(api, secure)
    await send(await api.connect(url.removeprefix("amqp") + path, **options), "orders", "m1")


@ws_and_wss
async def test_proxy_with_credentials(api: Api, secure: bool, proxy: Callable[..., Proxy]) -> None:
    url, options = listen(api, secure)
    http_proxy = proxy()
    await check_messaging(api, url, proxy=http_proxy.url, **options)
    [request] = http_proxy.requests
    assert request.startswith(b"CONNECT localhost:") and b"Proxy-Authorization: Basic " in request


async def test_proxy_without_websocket(api: Api, proxy: Callable[..., Proxy]) -> None:
    http_proxy = proxy()
    await check_messaging(api, api.listener.url, proxy=http_proxy.url)
    server, client = tls_contexts()
    secure = api.broker.listen(ssl_context=server)
    await send(
        await api.connect(f"amqps://localhost:{secure.port}", ssl_context=client, proxy=http_proxy.url), "orders", "m1"
    )
    assert len(http_proxy.requests) == 2


async def test_proxy_error_shows_status_but_not_password(
    api: Api, closed_port: int, proxy: Callable[..., Proxy]
) -> None:
    url, options = listen(api, False)
    http_proxy = proxy(b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n")
    text = str(await connect_error(api, url, proxy=http_proxy.url, **options))
    assert "localhost" in text and "proxy" in text and "407 Proxy Authentication Required" in text
    assert "s3cret" not in text
    http_proxy.close()
    assert "127.0.0.1" in str(await connect_error(api, url, proxy=f"http://127.0.0.1:{closed_port}", **options))


async def test_proxy_from_environment(api: Api, proxy: Callable[..., Proxy], monkeypatch: pytest.MonkeyPatch) -> None:
    """It is not used for localhost, for plain AMQP, or with `proxy=""`."""
    url, _ = listen(api, False)
    http_proxy = proxy()
    monkeypatch.setenv("http_proxy", http_proxy.url)
    monkeypatch.setattr("jmsish.drivers.transports.proxy._is_loopback", lambda host: False)
    remote_url = url.replace("localhost", "127.0.0.1")
    await send(await api.connect(remote_url), "orders", "m1")
    assert len(http_proxy.requests) == 1
    await send(await api.connect(remote_url, proxy=""), "orders", "m2")
    await send(await api.connect(url), "orders", "m3")
    await send(await api.connect(), "orders", "m4")
    assert len(http_proxy.requests) == 1


async def test_protocol_mismatch_is_reported(api: Api) -> None:
    url = api.listener.url
    assert "WebSocket" in str(await connect_error(api, url.replace("amqp:", "amqpws:")))
    other, _ = listen(api, False)
    assert "HTTP" in str(await connect_error(api, other.replace("amqpws:", "amqp:")))


async def test_http_error_shows_status_and_body(api: Api) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:

        def serve() -> None:
            peer, _ = listening.accept()
            peer.recv(4096)
            peer.sendall(b"HTTP/1.1 404 Not Found\r\nContent-Length: 10\r\n\r\nwrong path")
            peer.close()

        thread = threading.Thread(target=serve)
        thread.start()
        text = str(await connect_error(api, f"amqpws://127.0.0.1:{listening.getsockname()[1]}/bus"))
        thread.join()
    assert text.endswith("WebSocket: the server answered HTTP 404 Not Found: wrong path")


async def test_untrusted_certificate(api: Api) -> None:
    url, _ = listen(api, True)
    text = str(await connect_error(api, url, ssl_context=ssl.create_default_context()))
    assert "localhost" in text and "TLS" in text


async def test_handshake_timeout(api: Api) -> None:
    with socket.create_server(("127.0.0.1", 0)) as mute:
        text = str(await connect_error(api, f"amqpws://127.0.0.1:{mute.getsockname()[1]}", connect_timeout=0.2))
    assert "127.0.0.1" in text and "0.2 s" in text


async def test_broker_stop_ends_the_connection(api: Api) -> None:
    url, options = listen(api, False)
    connection = await api.connect(url, **options)
    session = await connection.create_session()
    consumer = await session.create_consumer(session.create_queue("orders"))
    await connection.start()
    api.broker.stop()
    result = await result_or_error(consumer.receive(timeout=30))
    assert isinstance(result, jmsish.JMSError) or result is None
    assert isinstance(await result_or_error(connection.create_session()), jmsish.JMSError)
