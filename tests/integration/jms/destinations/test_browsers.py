"""Queue browsers."""

from __future__ import annotations

import time
from typing import Any

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.colours import BLUE, RED, send_coloured
from tests.support.jms.steps import create_env, describe, expect, numbered, result_or_error


async def browse(browser: Any) -> list[str]:
    return [describe(message) async for message in browser]


@pytest.mark.parametrize("mode", ["auto", "client", "dups_ok", "individual", "transacted"])
async def test_browsing_does_not_consume(api: Api, mode: str) -> None:
    env = await create_env(api, mode, numbered(1, 5))
    browser = await env.session.create_browser(env.destination)
    for _ in range(3):
        assert await browse(browser) == numbered(1, 5).split()
    await env.queue.assert_depth(5, acquired=0)
    await browser.close()
    if env.session.transacted:
        await env.session.rollback()
    await expect(await env.consumer(), f"{numbered(1, 5)} none")


async def test_empty_queue(api: Api) -> None:
    env = await create_env(api, "auto")
    assert await browse(await env.session.create_browser(env.destination)) == []


async def test_browse_beyond_prefetch(api: Api) -> None:
    env = await create_env(api, "auto", numbered(1, 20), browser_prefetch=3)
    assert await browse(await env.session.create_browser(env.destination)) == numbered(1, 20).split()
    no_prefetch = await create_env(api, "auto", browser_prefetch=0)
    assert await browse(await no_prefetch.session.create_browser(env.destination)) == numbered(1, 20).split()


async def test_selector(api: Api) -> None:
    env = await create_env(api, "auto")
    await send_coloured(env, "r1 b2 r3 x4")
    red = await env.session.create_browser(env.destination, RED)
    assert await browse(red) == ["r1", "r3"]
    assert red.selector == RED and red.queue == env.destination
    assert await browse(await env.session.create_browser(env.destination, BLUE)) == ["b2"]
    assert await browse(await env.session.create_browser(env.destination, "colour IS NULL")) == ["x4"]


async def test_each_iteration_shows_current_contents(api: Api) -> None:
    env = await create_env(api, "client", "m1 m2 m3")
    browser = await env.session.create_browser(env.destination)
    assert await browse(browser) == ["m1", "m2", "m3"]
    other = await env.another("auto")
    await expect(consumer := await other.consumer(prefetch=1), "m1")
    await consumer.close()
    await env.send("m4")
    assert await browse(browser) == ["m2", "m3", "m4"]


async def test_iterations_are_independent(api: Api) -> None:
    env = await create_env(api, "auto", numbered(1, 3))
    browser = await env.session.create_browser(env.destination)
    pairs = [(describe(one), describe(two)) async for one in browser async for two in browser]
    assert pairs == [(one, two) for one in ("m1", "m2", "m3") for two in ("m1", "m2", "m3")]


async def test_close_during_iteration(api: Api) -> None:
    env = await create_env(api, "auto", numbered(1, 5), browser_prefetch=2)
    browser = await env.session.create_browser(env.destination)
    received = []
    async for message in browser:
        received.append(describe(message))
        if len(received) == 3:
            await browser.close()
    assert received == ["m1", "m2", "m3"]
    with pytest.raises(jmsish.IllegalStateError):
        await browse(browser)
    await browser.close()
    await env.queue.assert_depth(5, acquired=0)


async def test_browse_on_stopped_connection(api: Api) -> None:
    env = await create_env(api, "auto", "m1", start=False)
    assert await browse(await env.session.create_browser(env.destination)) == ["m1"]
    await env.queue.assert_depth(1, acquired=0)


async def test_expired_messages_are_skipped(api: Api) -> None:
    """Unlike Qpid JMS, the client checks expiry for browsers too."""
    ahead = [0.0]
    env = await create_env(api, "auto", clock=lambda: time.time() + ahead[0])
    producer = await env.session.create_producer(env.destination)
    await producer.send("short", time_to_live=1000)
    await producer.send("long")
    browser = await env.session.create_browser(env.destination)
    assert await browse(browser) == ["short", "long"]
    ahead[0] = 1001
    assert await browse(browser) == ["long"]
    await env.queue.assert_depth(2, acquired=0)


async def test_acknowledge_does_not_consume_browsed_message(api: Api) -> None:
    env = await create_env(api, "client", "m1 m2")
    consumer = await env.consumer(prefetch=0)
    await expect(consumer, "m1")
    browser = await env.session.create_browser(env.destination)
    (message,) = [message async for message in browser]
    assert describe(message) == "m2"
    await message.acknowledge()
    await env.queue.assert_depth(1, acquired=0)
    await expect(consumer, "m2 none")


async def test_invalid_destination_or_closed_session(api: Api) -> None:
    env = await create_env(api, "auto")
    session: Any = env.session
    for destination in (session.create_topic("t"), None, object()):
        assert isinstance(await result_or_error(session.create_browser(destination)), jmsish.InvalidDestinationError)
    with pytest.raises(jmsish.InvalidDestinationError):
        await session.create_browser("topic://orders")
    await session.close()
    assert isinstance(await result_or_error(session.create_browser(env.destination)), jmsish.IllegalStateError)


async def test_repr(api: Api) -> None:
    env = await create_env(api, "auto")
    browser = await env.session.create_browser(env.destination)
    assert repr(browser) == f"<QueueBrowser of {env.destination}>"
    await browser.close()
    assert repr(browser) == f"<QueueBrowser of {env.destination} closed>"
