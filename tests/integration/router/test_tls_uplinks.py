"""Edge uplinks over TLS."""

from __future__ import annotations

import logging
import queue
import ssl
from collections.abc import Iterator

import pytest
import trustme

from jmsish import EmbeddedBroker
from tests.support.router.clients import TIMEOUT


class Warnings(logging.Handler):
    """Collects warning messages in a queue."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.messages: queue.SimpleQueue[str] = queue.SimpleQueue()

    def emit(self, record: logging.LogRecord) -> None:
        self.messages.put(record.getMessage())


@pytest.fixture
def warnings() -> Iterator[Warnings]:
    handler = Warnings()
    logging.getLogger("jmsish.broker").addHandler(handler)
    yield handler
    logging.getLogger("jmsish.broker").removeHandler(handler)


def certified() -> tuple[trustme.CA, ssl.SSLContext]:
    """Return a CA and a server context with a certificate for 127.0.0.1."""
    authority, server = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(server)
    return authority, server


def trust(authority: trustme.CA, folder: object, monkeypatch: pytest.MonkeyPatch) -> None:
    authority.cert_pem.write_to_path(f"{folder}/ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", f"{folder}/ca.pem")


def routers() -> tuple[EmbeddedBroker, EmbeddedBroker]:
    """Return an unconnected interior and edge router."""
    interior = EmbeddedBroker(config={"router": {"id": "INT.A", "mode": "interior"}})
    return interior, EmbeddedBroker(config={"router": {"id": "EA1", "mode": "edge"}})


@pytest.mark.parametrize(
    ("trusted", "host", "reason"),
    [
        (False, "127.0.0.1", "TLS: the certificate was not accepted: "),
        (True, "localhost", "TLS: the certificate was not accepted: Hostname mismatch"),
    ],
)
def test_certificate_error_is_reported(
    tmp_path: object, monkeypatch: pytest.MonkeyPatch, warnings: Warnings, trusted: bool, host: str, reason: str
) -> None:
    authority, server = certified()
    if trusted:
        trust(authority, tmp_path, monkeypatch)
    interior, edge = routers()
    with interior, edge:
        listener = interior.listen(role="edge", ssl_context=server)
        url = f"amqps://{host}:{listener.port}"
        connector = edge.connector(url, role="edge")
        message = warnings.messages.get(timeout=TIMEOUT)
        assert message.startswith(f"the router 'EA1' is not connected to {url}: {host}:{listener.port}: {reason}")
        assert not connector.is_up and reason in connector.error


def test_valid_certificate_connects(tmp_path: object, monkeypatch: pytest.MonkeyPatch) -> None:
    authority, server = certified()
    trust(authority, tmp_path, monkeypatch)
    interior, edge = routers()
    with interior, edge:
        listener = interior.listen(role="edge", ssl_context=server)
        edge.connector(f"amqps://127.0.0.1:{listener.port}", role="edge")
        edge.router.wait_for_routers("INT.A", "EA1", timeout=TIMEOUT)


def test_plaintext_listener_is_reported(warnings: Warnings) -> None:
    interior, edge = routers()
    with interior, edge:
        listener = interior.listen(role="edge")
        edge.connector(f"amqps://127.0.0.1:{listener.port}", role="edge")
        message = warnings.messages.get(timeout=TIMEOUT)
        assert f"127.0.0.1:{listener.port}: TLS: the peer speaks AMQP without TLS" in message
