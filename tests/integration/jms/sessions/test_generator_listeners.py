"""A generator is refused as a message listener, because calling it runs none of its body."""

import asyncio
import types
from functools import partial
from unittest.mock import AsyncMock, MagicMock

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.blocking import TIMEOUT, unwrap
from tests.support.jms.steps import create_env, expect


def generate(message):
    yield message


async def generate_async(message):
    yield message


class Generating:
    def __call__(self, message):
        yield message


async def test_generator_is_refused_and_takes_no_message(api: Api) -> None:
    consumer = await (await create_env(api, "auto", "m1")).consumer()
    for listener in (generate, generate_async, Generating(), Generating().__call__, partial(Generating())):
        with pytest.raises(TypeError, match="is a generator|is async"):
            unwrap(consumer).listener = listener
    await expect(consumer, "m1")


@pytest.mark.parametrize("kind", ["awaitable generator", partial(MagicMock, spec=unwrap), AsyncMock])
def test_listener_that_only_resembles_a_generator_runs(kind) -> None:
    async def scenario():
        received = asyncio.Queue()

        @types.coroutine
        def record(message):
            yield from received.put(message)

        async with jmsish.EmbeddedBroker() as broker, jmsish.aio.connect(broker.url) as connection:
            session = await connection.create_session()
            await (await session.create_producer("orders")).send("m1")
            consumer = await session.create_consumer("orders")
            consumer.listener = kind(side_effect=received.put_nowait) if callable(kind) else record
            return await asyncio.wait_for(received.get(), TIMEOUT)

    assert asyncio.run(scenario()).body == "m1"
