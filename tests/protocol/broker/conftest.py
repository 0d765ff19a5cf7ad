"""Fixtures for the broker under test.

By default each test runs twice against the bundled broker in memory: with whole writes and byte by byte. Set
`JMSISH_WIRE_TARGET=host:port` to test another broker over TCP. It must accept anonymous connections and create
queues on attach.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from jmsish import EmbeddedBroker
from tests.support.protocol.steps import EXTERNAL_TARGET, BrokerUnderTest, Client, memory_broker, socket_broker

TRANSPORTS = ["socket"] if EXTERNAL_TARGET else ["whole", "bytewise"]


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "server" in metafunc.fixturenames:
        over_tcp = metafunc.definition.get_closest_marker("tcp") and not EXTERNAL_TARGET
        metafunc.parametrize("server", [*TRANSPORTS, "tcp"] if over_tcp else TRANSPORTS, indirect=True)


@pytest.fixture
def server(request: pytest.FixtureRequest) -> Iterator[BrokerUnderTest]:
    queue = f"wire.{uuid.uuid4().hex[:12]}"
    with ExitStack() as stack:
        if EXTERNAL_TARGET:
            server = socket_broker(queue, EXTERNAL_TARGET)
        elif request.param == "tcp":
            listener = stack.enter_context(EmbeddedBroker()).listen()
            server = socket_broker(queue, f"{listener.host}:{listener.port}")
        else:
            server = memory_broker(queue, bytewise=request.param == "bytewise")
        yield server
        server.disconnect_all()


@pytest.fixture(params=TRANSPORTS)
def configured(request: pytest.FixtureRequest) -> Callable[[dict[str, Any]], BrokerUnderTest]:
    """A factory for a bundled broker with a given configuration."""

    def create(config: dict[str, Any]) -> BrokerUnderTest:
        if EXTERNAL_TARGET:
            pytest.skip("bundled broker only: needs a custom configuration")
        return memory_broker("q", bytewise=request.param == "bytewise", config=config)

    return create


@pytest.fixture
def client(server: BrokerUnderTest) -> Client:
    """An open connection with a session."""
    return server.client()
