"""Helpers that pass messages through the broker, to and from JMS and plain AMQP clients."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from jmsish.codec.message import ReceivedMessage
from tests.support.jms.api import Api
from tests.support.jms.blocking import unwrap
from tests.support.jms.foreign import ForeignClient
from tests.support.jms.steps import Env


async def send_and_receive(env: Env, *messages: Any, **options: Any) -> list[Any]:
    """Send messages or bodies and return the received messages."""
    producer = await env.session.create_producer(env.destination)
    for message in messages:
        await producer.send(message, **options)
    return await receive_messages(env, len(messages))


async def receive_messages(env: Env, count: int = 1) -> list[Any]:
    consumer = await env.consumer()
    messages: list[Any] = [await consumer.receive(timeout=30) for _ in range(count)]
    await consumer.close()
    assert None not in messages
    return messages


async def receive_from_foreign(api: Api, env: Env, *payloads: bytes) -> list[Any]:
    """Send encoded messages from a plain AMQP client and receive them through the JMS API."""
    with ForeignClient(api) as client:
        client.put(env.queue.name, *payloads)
    return await receive_messages(env, len(payloads))


async def send_to_foreign(api: Api, env: Env, message: Any, queue: str = "out") -> ReceivedMessage:
    """Send a message through the JMS API and return it as a plain AMQP client receives it."""
    producer = await env.session.create_producer(env.session.create_queue("out"))
    await producer.send(message)
    with ForeignClient(api) as client:
        (data,) = client.take(queue)
    return ReceivedMessage(data)


def types(values: Iterable[Any]) -> list[type]:
    return [type(value) for value in values]


def class_name(message: Any) -> str:
    return type(unwrap(message)).__name__
