"""Fixtures for the toy broker on each transport, and for a real broker with a proxy."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

import jmsish
from tests.support.drivers.mute import MutableProxy
from tests.support.drivers.server import ToyServer


@pytest.fixture(params=["pipe", "tcp", "tls", "ws", "wss"])
def toy(request: pytest.FixtureRequest) -> Iterator[ToyServer]:
    toy = ToyServer(request.param)
    yield toy
    toy.stop()


@pytest.fixture(params=["tcp", "tls", "wss"])
def net(request: pytest.FixtureRequest) -> Iterator[ToyServer]:
    toy = ToyServer(request.param)
    yield toy
    toy.stop()


@pytest.fixture
def tcp() -> Iterator[ToyServer]:
    toy = ToyServer("tcp")
    yield toy
    toy.stop()


@pytest.fixture
def tls() -> Iterator[ToyServer]:
    toy = ToyServer("tls")
    yield toy
    toy.stop()


@pytest.fixture(params=["vm", "tcp"])
def url(request: pytest.FixtureRequest, broker: jmsish.EmbeddedBroker) -> str:
    return broker.url if request.param == "vm" else f"amqp://127.0.0.1:{broker.listen().port}"


@pytest.fixture
def proxy(broker: jmsish.EmbeddedBroker) -> Iterator[MutableProxy]:
    proxy = MutableProxy(broker.listen().port)
    yield proxy
    proxy.close()


@pytest.fixture
def failing_resolver(monkeypatch):
    """Fail every host name lookup without querying DNS."""

    def getaddrinfo(host, *args, **kwargs):
        host.encode("idna")  # the real function rejects malformed names first
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
