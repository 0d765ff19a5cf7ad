"""A message that cannot be decoded is reported and returned as failed and undeliverable here.

It is neither lost nor redelivered to the same consumer.
"""

from __future__ import annotations

import logging
from typing import Any

import pytest

import jmsish
from jmsish.codec import encode, encode_described
from jmsish.codec.message import AMQP_SEQUENCE, AMQP_VALUE, DATA, Header, ReceivedMessage, encode_message
from jmsish.types import Byte, Symbol
from tests.support.jms.api import Api
from tests.support.jms.foreign import ForeignClient
from tests.support.jms.log import Log
from tests.support.jms.steps import Env, create_env, expect


def typed_message(number: int, body: tuple[int, Any]) -> bytes:
    return encode_message(annotations={"x-opt-jms-msg-type": Byte(number)}, body=body)


def section(code: int, value: Any) -> bytes:
    return encode_described(code, encode(value))


TEXT = section(AMQP_VALUE, "x")

UNREADABLE: dict[str, bytes] = {
    "unknown message type": typed_message(6, (AMQP_VALUE, "x")),
    "non-numeric message type": encode_message(annotations={"x-opt-jms-msg-type": "text"}, body=(AMQP_VALUE, "x")),
    "unknown section after the body": TEXT + b"\x00\x53\x24\x45",
    "two bodies": TEXT + TEXT,
    "two properties sections": section(0x73, ["ID:0"]) + section(0x73, ["ID:1"]) + TEXT,
    "truncated body": TEXT[:-1],
    "invalid UTF-8 in text": b"\x00\x53\x77\xa1\x02\xff\xfe",
    "invalid UTF-8 in long text": b"\x00\x53\x77\xb1\x00\x00\x00\x02\xff\xfe",
    "duplicate map key": b"\x00\x53\x77\xc1\x0b\x04\xa1\x01a\x54\x01\xa1\x01a\x54\x02",
    "text for a map": typed_message(2, (AMQP_VALUE, "x")),
    "numeric map keys": typed_message(2, (AMQP_VALUE, {1: 2})),
    "bytes for a stream": typed_message(4, (DATA, b"x")),
    "a map for a stream": typed_message(4, (AMQP_VALUE, {"a": 1})),
    "text for bytes": typed_message(3, (AMQP_VALUE, "x")),
    "a sequence for bytes": typed_message(3, (AMQP_SEQUENCE, [1])),
    "a number for text": typed_message(5, (AMQP_VALUE, 5)),
    "invalid UTF-8 in bytes": typed_message(5, (DATA, b"\xff")),
    "non-binary data section": section(DATA, "x"),
    "invalid UTF-8 in subject": b"\x00\x53\x73\xc0\x08\x04\x40\x40\x40\xa1\x02\xff\xff" + TEXT,
    "truncated properties": b"\x00\x53\x73\xc0\x04\x05\x40\x40\x40" + TEXT,
    "numeric property names": section(0x74, {5: 5}) + TEXT,
    "invalid UTF-8 in application properties": b"\x00\x53\x74\xc1\x07\x02\xa1\x01a\xa1\x01\xff" + TEXT,
    "truncated footer": TEXT + b"\x00\x53\x78\xc1\x05\x00",
}


async def env_with_payloads(api: Api, mode: str, *payloads: bytes, **options: Any) -> tuple[Env, Log]:
    """Enqueue the payloads and then a valid message. Also return the log of the exception listener."""
    env = await create_env(api, mode, **options)
    errors = api.log()
    env.connection.exception_listener = errors.add
    with ForeignClient(api) as client:
        client.put("orders", *payloads, section(AMQP_VALUE, "good"))
    return env, errors


@pytest.mark.parametrize("payload", UNREADABLE.values(), ids=UNREADABLE)
async def test_returned_unchanged_and_reported_once(api: Api, payload: bytes) -> None:
    env, errors = await env_with_payloads(api, "auto", payload)
    consumer = await env.consumer()
    await expect(consumer, "good none none")
    (error,) = await errors.wait_for_count(1)
    assert isinstance(error, jmsish.MessageFormatError)
    assert "queue://orders" in str(error) and "returned" in str(error)
    if payload in (UNREADABLE["truncated body"], UNREADABLE["truncated footer"]):
        await env.queue.wait_for_depth(0, acquired=0)
        with ForeignClient(api) as client:
            (dead_letter,) = client.take("DLQ")
        assert dead_letter.endswith(payload)
        return
    await env.queue.assert_depth(1, acquired=0)
    with ForeignClient(api) as client:
        (data,) = client.take("orders")
    received = ReceivedMessage(data)
    assert received.header() == Header(delivery_count=1) and data.endswith(payload)
    await expect(consumer, "none")
    assert len(errors.items) == 1


MODES = ["auto", "dups_ok", "client", "individual", "transacted"]


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("prefetch", [0, 1, 1000])
async def test_stays_on_the_queue_in_every_mode(api: Api, mode: str, prefetch: int) -> None:
    bad = UNREADABLE["text for a map"]
    env, errors = await env_with_payloads(api, mode, bad, bad)
    consumer = await env.consumer(prefetch=prefetch)
    (message, _) = await expect(consumer, "good none")
    assert len(await errors.wait_for_count(2)) == 2
    if mode in ("client", "transacted"):
        await env.rollback_or_recover()
        (message, _) = await expect(consumer, "good[R2] none")
    await env.settle(message)
    await env.session.close()
    await env.queue.wait_for_depth(2, acquired=0)
    assert len(errors.items) == 2


async def test_presettled_message_is_only_reported(api: Api) -> None:
    env, errors = await env_with_payloads(api, "auto", UNREADABLE["a number for text"])
    session = await env.connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.NONE)
    await expect(await session.create_consumer(env.destination), "good none")
    (error,) = await errors.wait_for_count(1)
    assert "skipped" in str(error)
    await env.queue.assert_depth(0)


async def test_listener_gets_the_next_message(api: Api) -> None:
    env, errors = await env_with_payloads(api, "auto", UNREADABLE["unknown message type"])
    consumer = await env.consumer()
    received = api.log()
    consumer.listener = lambda message: received.add(message.body)
    assert await received.wait_for_count(1) == ["good"]
    assert len(await errors.wait_for_count(1)) == 1
    await env.queue.wait_for_depth(1, acquired=0)
    consumer.listener = None


async def test_browser_skips_and_reports(api: Api) -> None:
    env, errors = await env_with_payloads(api, "auto", UNREADABLE["a number for text"])
    browser = await env.session.create_browser(env.destination)
    assert [message.body async for message in browser] == ["good"]
    (error,) = await errors.wait_for_count(1)
    assert "skipped" in str(error)
    await env.queue.assert_depth(2, acquired=0)


async def test_dead_lettered_at_the_delivery_limit(api: Api) -> None:
    api.start_broker(config={"queues": {"orders": {"max_delivery_attempts": 2}}})
    env, errors = await env_with_payloads(api, "auto", UNREADABLE["two bodies"])
    await expect(await env.consumer(), "good none")
    await env.queue.assert_depth(1, acquired=0)
    other = await env.another("auto")
    await expect(await other.consumer(), "none")
    await env.queue.assert_depth(0)
    await api.observe("DLQ").assert_depth(1)
    (dead_letter,) = api.broker.queue("DLQ").messages()
    assert isinstance(dead_letter, jmsish.BytesMessage) and dead_letter.data.endswith(UNREADABLE["two bodies"])
    assert len(await errors.wait_for_count(1)) == 1


async def test_logged_without_exception_listener(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    env = await create_env(api, "auto")
    with ForeignClient(api) as client:
        client.put("orders", UNREADABLE["text for a map"])
    with caplog.at_level(logging.WARNING, "jmsish.client"):
        await expect(await env.consumer(), "none")
    assert "returned" in caplog.text


async def test_binary_content_is_not_validated(api: Api) -> None:
    env = await create_env(api, "auto")
    payload = encode_message(properties=[None] * 6 + [Symbol("image/png")], body=(DATA, b"\xff\x00\xfe"))
    with ForeignClient(api) as client:
        client.put("orders", payload, payload + section(DATA, b"more"))
    consumer = await env.consumer()
    first, second = await consumer.receive(timeout=30), await consumer.receive(timeout=30)
    assert first is not None and first.body == b"\xff\x00\xfe"
    assert second is not None and second.body == b"\xff\x00\xfemore"
