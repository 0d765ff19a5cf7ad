"""Selectors on consumers and browsers. The unit tests cover the selector language itself."""

from __future__ import annotations

from typing import Any

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.colours import BLUE, RED, send_coloured
from tests.support.jms.steps import create_env, describe, expect, receive_all, redelivered, result_or_error
from tests.support.jms.topics import SUBSCRIPTION_TYPES, create_client


async def test_unmatched_messages_stay_on_the_queue(api: Api) -> None:
    env = await create_env(api, "auto")
    await send_coloured(env, "r1 b2 x3 r4 b5")
    await expect(await env.consumer(selector=BLUE), "b2 b5 none")
    await env.queue.wait_for_depth(3)
    await expect(await env.consumer(selector=RED, prefetch=0), "r1 r4 none")
    await expect(await env.consumer(), "x3 none")


async def test_different_selectors_in_one_session(api: Api) -> None:
    env = await create_env(api, "transacted")
    red, blue = await env.consumer(selector=RED), await env.consumer(selector=BLUE)
    await send_coloured(env, "r1 b2 r3 b4 x5")
    await expect(blue, "b2")
    await expect(red, "r1 r3 none")
    await expect(blue, "b4 none")
    await env.session.rollback()
    await expect(red, redelivered("r1 r3") + " none")
    await expect(blue, redelivered("b2 b4") + " none")
    await env.session.commit()
    await env.queue.assert_depth(1, acquired=0)
    assert red.selector == RED and blue.selector == BLUE


@pytest.mark.parametrize("selector", [None, "", "  \t\n"])
async def test_blank_selector_matches_everything(api: Api, selector: str | None) -> None:
    env = await create_env(api, "auto", "m1")
    consumer = await env.consumer(selector=selector)
    assert consumer.selector is None
    await expect(consumer, "m1 none")
    await consumer.close()
    await env.send("m2")
    browser = await env.session.create_browser(env.destination, selector)
    assert [describe(message) async for message in browser] == ["m2"]


INVALID = ("colour = ", "= 'red'", "colour LIKE 5", "(a = 1", "colour = 'red", "NOT", "a IN ()", "1 + ")


@pytest.mark.parametrize("selector", INVALID)
async def test_syntax_error_is_raised_on_creation(api: Api, selector: str) -> None:
    env = await create_env(api, "auto", "m1")
    queue = env.destination
    for call in (env.session.create_consumer, env.session.create_browser):
        error = await result_or_error(call(queue, selector))
        assert isinstance(error, jmsish.InvalidSelectorError)
        assert "^" in str(error)
    await expect(await env.consumer(), "m1 none")


@pytest.mark.parametrize("subscription_type", SUBSCRIPTION_TYPES)
async def test_syntax_error_creates_no_subscription(api: Api, subscription_type: str) -> None:
    env = await create_client(api, "alice")
    error = await result_or_error(env.subscribe(subscription_type, selector="colour = "))
    assert isinstance(error, jmsish.InvalidSelectorError)
    assert not list(api.broker.exchange("amq.topic").bindings())


async def test_selector_must_be_a_string(api: Api) -> None:
    env = await create_env(api, "auto")
    for selector in (1, b"a = 1", True):
        with pytest.raises(TypeError):
            await env.consumer(selector=selector)


async def test_huge_selector_is_rejected(api: Api) -> None:
    env = await create_env(api, "auto")
    for selector in ("(" * 10_000 + "a = 1" + ")" * 10_000, "a = '" + "x" * 1_000_000 + "' AND"):
        assert isinstance(await result_or_error(env.consumer(selector=selector)), jmsish.InvalidSelectorError)


async def test_select_on_headers(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    low: Any = env.session.create_text_message("low")
    low.jms_type, low.jms_correlation_id = "order", "c-1"
    await producer.send(low, priority=1)
    await producer.send("high", priority=8, delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)
    for selector, expected in (
        ("JMSPriority > 4", "high"),
        ("JMSType = 'order'", "low"),
        ("JMSCorrelationID = 'c-1'", "low"),
        ("JMSDeliveryMode = 'NON_PERSISTENT'", "high"),
        (f"JMSMessageID = '{low.jms_message_id}'", "low"),
        (f"JMSTimestamp <= {low.jms_timestamp} AND JMSPriority < 4", "low"),
        ("JMSXDeliveryCount = 1 AND JMSType IS NULL", "high"),
    ):
        browser = await env.session.create_browser(env.destination, selector)
        assert [describe(message) async for message in browser] == [expected], selector


@pytest.mark.parametrize("mode", ["auto", "client", "transacted"])
async def test_close_restores_order_of_selected_messages(api: Api, mode: str) -> None:
    env = await create_env(api, mode)
    await send_coloured(env, "r1 b2 r3 b4 r5")
    red = await env.consumer(selector=RED)
    await env.queue.wait_prefetched(3)
    await red.close()
    await env.queue.assert_depth(5, acquired=0)
    await expect(blue := await env.consumer(selector=BLUE), "b2")
    await blue.close()
    await api.barrier()
    other = await env.another("auto")
    await expect(await other.consumer(), "r1 r3 b4 r5 none")


async def test_short_lived_consumers_receive_everything(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    received: list[str] = []
    for batch in range(10):
        for number in range(10):
            await producer.send(f"m{batch}-{number}", properties={"number": number})
        consumers = [await env.consumer(selector=f"number = {number}") for number in range(batch, 10)]
        for consumer in consumers:
            received += await receive_all(consumer)
            await consumer.close()
    for number in range(10):
        received += await receive_all(await env.consumer(selector=f"number = {number}"))
    assert sorted(received) == sorted(f"m{batch}-{number}" for batch in range(10) for number in range(10))
    await env.queue.wait_for_depth(0)


async def test_selector_sees_updated_delivery_count(api: Api) -> None:
    env = await create_env(api, "client", "m1 m2")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    await env.session.recover()
    await consumer.close()
    await expect(await env.consumer(selector="JMSXDeliveryCount > 1"), "m1[R2] none")
