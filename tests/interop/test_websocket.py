"""AMQP over WebSocket: rhea as a client of the bundled broker, and as a server for jmsish."""

from __future__ import annotations

import asyncio
import os
import subprocess
from collections.abc import Iterator

import pytest

import jmsish
from jmsish import EmbeddedBroker, aio
from tests.interop import fetch
from tests.interop.clients import EXPECTED, RHEA
from tests.interop.support import PEERS


@pytest.mark.parametrize("scenario", ["outcomes", "large"])
def test_rhea_client(scenario: str) -> None:
    with EmbeddedBroker() as broker:
        assert RHEA.run(broker.listen(protocol="ws").url, scenario, "orders") == EXPECTED[scenario]


@pytest.fixture
def rhea_url() -> Iterator[str]:
    environment = {**os.environ, "NODE_PATH": str(fetch.rhea())}
    command = ["node", str(PEERS / "rhea_websocket_server.js")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
        assert process.stdout is not None
        yield f"amqpws://127.0.0.1:{process.stdout.readline().strip()}/any/path"
        process.kill()


BODIES = ["m1", "x" * 300_000, "m3"]


def test_sync_api_with_rhea_server(rhea_url: str) -> None:
    with jmsish.connect(rhea_url) as connection, connection.create_session() as session:
        orders = session.create_queue("orders")
        producer = session.create_producer(orders)
        for body in BODIES:
            producer.send(body)
        consumer = session.create_consumer(orders)
        received = [consumer.receive(timeout=30) for _ in BODIES]
        assert [message.body for message in received if message] == BODIES


def test_asyncio_api_with_rhea_server(rhea_url: str) -> None:
    async def exchange() -> list[object]:
        async with aio.connect(rhea_url) as connection, await connection.create_session() as session:
            orders = session.create_queue("orders")
            producer = await session.create_producer(orders)
            for body in BODIES:
                await producer.send(body)
            consumer = await session.create_consumer(orders)
            received = [await consumer.receive(timeout=30) for _ in BODIES]
            return [message.body for message in received if message]

    assert asyncio.run(exchange()) == BODIES


@pytest.mark.parametrize("size", [70_000, 2_000_000])
def test_artemis_accepts_messages_above_its_frame_limit(artemis, size):
    body, queue = os.urandom(size), jmsish.Queue(f"websocket-{size}")
    with jmsish.connect(artemis.replace("amqp://", "amqpws://")) as connection:
        session = connection.create_session()
        session.create_producer(queue).send(body)
        assert session.create_consumer(queue).receive(timeout=30).body == body
