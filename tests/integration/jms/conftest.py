"""Fixtures for the JMS tests."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator

import pytest

from tests.support.jms.hooks import api as api
from tests.support.jms.hooks import pytest_pyfunc_call as pytest_pyfunc_call
from tests.support.relay import vacant_port


@pytest.fixture
def no_ack_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make DUPS_OK acknowledge an incomplete batch immediately instead of after one second."""
    monkeypatch.setattr("jmsish.client.delivery_tracker.LAZY_SECONDS", 0.0)
    monkeypatch.setattr("jmsish.drivers.client.threaded.TICK", 0.01)
    monkeypatch.setattr("jmsish.drivers.client.aio.TICK", 0.01)


@pytest.fixture
def closed_port() -> Iterator[int]:
    """Reserve a loopback port that refuses connections."""
    with vacant_port() as port:
        yield port


@pytest.fixture
def unresolvable_host(monkeypatch: pytest.MonkeyPatch) -> str:
    """Return a host name that fails to resolve without a DNS query."""
    if os.environ.get("JMSISH_TEST_LOOP") == "uvloop":
        pytest.skip("uvloop does not resolve names through socket.getaddrinfo")
    name, resolve = "no-such-host.invalid", socket.getaddrinfo

    def getaddrinfo(host, *args, **kwargs):
        if host == name:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return resolve(host, *args, **kwargs)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return name


@pytest.fixture
def bind_to_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    """Bind listeners to the loopback interface even if they are configured with a wildcard address."""
    bind = socket.socket.bind

    def bind_locally(sock, address):
        bind(sock, ("::1" if sock.family == socket.AF_INET6 else "127.0.0.1", address[1]))

    monkeypatch.setattr(socket.socket, "bind", bind_locally)
