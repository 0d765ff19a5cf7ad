"""Helpers for tests of streamed message bodies."""

import io
from typing import Any

from tests.support.jms.api import Api
from tests.support.jms.steps import create_env

BODY = bytes(range(256)) * 12_000
"""Three megabytes, which is more than the session window of a streaming connection."""

SMALL = 50_000
"""The stream threshold in bytes."""


async def read_all(body: Any) -> bytes:
    chunks = []
    async with body:
        while chunk := await body.read(100_000):
            chunks.append(bytes(chunk))
    return b"".join(chunks)


async def partly_read(api: Api, mode: str, data: bytes = BODY, **options: Any) -> tuple[Any, Any, Any]:
    """Send a large message followed by `m2`, and read the start of the large one."""
    setup = await create_env(api, mode, stream_threshold=SMALL, **options)
    other = await setup.another("auto")
    producer = await other.session.create_producer(setup.destination)
    await producer.send(stream=io.BytesIO(data))
    await producer.send("m2")
    consumer = await setup.consumer()
    message: Any = await consumer.receive(timeout=30)
    body = message.open()
    assert await body.read(100) == BODY[:100]
    return setup, consumer, (message, body)
