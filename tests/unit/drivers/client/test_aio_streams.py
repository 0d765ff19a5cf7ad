"""Cancelling a streamed send or read corrupts nothing and leaves the session usable."""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import AsyncIterator
from typing import Any

import pytest

import jmsish
from jmsish import aio
from tests.support.drivers.aio import cancelled_after, run_scenario

CHUNK = bytes(range(256)) * 200
CHUNK_COUNT = 30
ITERATIONS = range(0, 90, 3)


async def chunks() -> AsyncIterator[bytes]:
    for _ in range(CHUNK_COUNT):
        yield CHUNK
        await asyncio.sleep(0)


def test_cancelled_streamed_send_is_atomic(url: str) -> None:

    async def scenario() -> None:
        async with aio.connect(url, stream_threshold=10_000) as connection:
            session = await connection.create_session()
            queue = session.create_queue("q")
            producer, consumer = await session.create_producer(queue), await session.create_consumer(queue)
            for iterations in ITERATIONS:
                await cancelled_after(iterations, producer.send(stream=chunks()))
                await producer.send("after it")
                message: Any = await consumer.receive(timeout=30)
                if isinstance(message, jmsish.BytesMessage):
                    async with message.open() as body:
                        assert await body.read() == CHUNK * CHUNK_COUNT
                    message = await consumer.receive(timeout=30)
                assert message.body == "after it" and await consumer.receive_no_wait() is None

    run_scenario(scenario())


def test_cancelled_read_loses_no_bytes(url: str) -> None:

    async def scenario() -> None:
        async with aio.connect(url, stream_threshold=10_000) as connection:
            session = await connection.create_session()
            queue = session.create_queue("q")
            producer, consumer = await session.create_producer(queue), await session.create_consumer(queue)
            await producer.send(stream=chunks())
            message: Any = await consumer.receive(timeout=30)
            read = bytearray()
            async with message.open() as body:
                for iterations in ITERATIONS:
                    read += await cancelled_after(iterations % 5, body.read(10_000)) or b""
                read += await body.read()
            assert bytes(read) == CHUNK * CHUNK_COUNT
            assert await consumer.receive_no_wait() is None

    run_scenario(scenario())


@pytest.mark.parametrize("cancel", [False, True])
def test_stalled_source_does_not_block_other_sessions(url: str, cancel: bool) -> None:

    async def scenario() -> None:
        more = asyncio.Event()

        async def slowly() -> AsyncIterator[bytes]:
            yield CHUNK
            await more.wait()
            yield CHUNK

        async with aio.connect(url) as connection:
            session, other = await connection.create_session(), await connection.create_session()
            producer = await session.create_producer(session.create_queue("q"))
            sending = asyncio.ensure_future(producer.send(stream=slowly()))
            await (await other.create_producer(other.create_queue("q"))).send("meanwhile")
            consumer = await other.create_consumer(other.create_queue("q"))
            first: Any = await consumer.receive(timeout=30)
            assert first.body == "meanwhile" and not sending.done()
            if cancel:
                sending.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await sending
                assert await consumer.receive_no_wait() is None
            else:
                more.set()
                await sending
                second: Any = await consumer.receive(timeout=30)
                assert second.body == CHUNK * 2

    run_scenario(scenario())


class Pausing:
    """An asynchronous file that returns None partway through."""

    def __init__(self) -> None:
        self.results = iter([b"one", None, b"two", b""])

    async def read(self, size: int) -> Any:
        return next(self.results)


@pytest.mark.parametrize("source", [Pausing, lambda: Pausing().results])
def test_source_returning_none_aborts_send(url: str, source: Any) -> None:
    """Treating None as EOF would send a truncated message."""

    async def scenario() -> None:
        async with aio.connect(url) as connection:
            session = await connection.create_session()
            queue = session.create_queue("q")
            producer, consumer = await session.create_producer(queue), await session.create_consumer(queue)
            with pytest.raises((BlockingIOError, TypeError), match="no data|NoneType"):
                await producer.send(stream=source())
            assert await consumer.receive_no_wait() is None

    run_scenario(scenario())


def test_incomplete_message_cannot_be_pickled(url: str) -> None:

    async def scenario() -> None:
        async with aio.connect(url, stream_threshold=10_000) as connection:
            session = await connection.create_session()
            queue = session.create_queue("q")
            producer, consumer = await session.create_producer(queue), await session.create_consumer(queue)
            await producer.send(stream=chunks())
            message: Any = await consumer.receive(timeout=30)
            with pytest.raises(jmsish.IllegalStateError, match="still arriving"):
                pickle.dumps(message)
            assert await message.open().read() == CHUNK * CHUNK_COUNT

    run_scenario(scenario())
