"""Helpers for publishing to topics and creating each type of subscription."""

from __future__ import annotations

from typing import Any

from jmsish import aio
from tests.support.jms.api import Api
from tests.support.jms.steps import MODES, expect

SUBSCRIPTION_TYPES = ("plain", "shared", "durable", "shared durable")
NAMED_TYPES = SUBSCRIPTION_TYPES[1:]
DURABLE_TYPES = SUBSCRIPTION_TYPES[2:]


async def publish(connection: aio.Connection, topic: Any, sequence: str, **arguments: Any) -> None:
    """Publish each word as a text message and wait until all are routed."""
    session = await connection.create_session()
    destination = session.create_topic(topic) if isinstance(topic, str) else topic
    producer = await session.create_producer(destination)
    for body in sequence.split():
        await producer.send(body, **arguments)
    await session.close()


async def subscribe(
    session: aio.Session, subscription_type: str = "plain", topic: Any = "news", name: str = "s", **options: Any
) -> aio.MessageConsumer:
    """Create a topic consumer. A "plain" subscription is neither durable nor shared."""
    destination = session.create_topic(topic) if isinstance(topic, str) else topic
    if subscription_type == "plain":
        return await session.create_consumer(destination, **options)
    if subscription_type == "shared":
        return await session.create_shared_consumer(destination, name, **options)
    if subscription_type == "durable":
        return await session.create_durable_consumer(destination, name, **options)
    return await session.create_shared_durable_consumer(destination, name, **options)


class Client:
    """A connection and a session."""

    def __init__(self, api: Api, connection: aio.Connection, session: aio.Session) -> None:
        self.api = api
        self.connection = connection
        self.session = session

    async def subscribe(
        self, subscription_type: str = "plain", topic: Any = "news", name: str = "s", **options: Any
    ) -> Any:
        return await subscribe(self.session, subscription_type, topic, name, **options)

    async def publish(self, sequence: str, topic: Any = "news", **arguments: Any) -> None:
        await publish(self.connection, topic, sequence, **arguments)

    async def another(self, mode: str = "auto") -> Client:
        """Create another session on the same connection."""
        return Client(self.api, self.connection, await self.connection.create_session(**MODES[mode]))

    async def close(self) -> None:
        await self.connection.close()


async def create_client(api: Api, client_id: str | None = None, mode: str = "auto", **options: Any) -> Client:
    connection = await api.connect(client_id=client_id, **options)
    return Client(api, connection, await connection.create_session(**MODES[mode]))


async def expect_retained(
    api: Api, client_id: str | None, subscription_type: str, sequence: str, **options: Any
) -> None:
    """Assert that a new consumer of a durable subscription receives exactly this sequence."""
    reader = await create_client(api, client_id)
    await expect(await reader.subscribe(subscription_type, **options), f"{sequence} none")
    await reader.close()
