"""JMS 3.1 requirements for acknowledgement, recovery, transactions and failing listeners."""

from __future__ import annotations

import logging
from typing import Any

import pytest

import jmsish
from jmsish.testing import VirtualClock
from tests.support.jms.api import Api
from tests.support.jms.steps import Env, create_env, describe, expect, numbered, redelivered, result_or_error

EXPLICIT_MODES = ("client", "transacted")
"""Modes in which the application requests redelivery, with recover or rollback."""


async def start_failing_listener(api: Api, mode: str, sequence: str, times: int = 1) -> tuple[Env, Any]:
    """Start a listener that raises on the first message `times` times, and log its deliveries."""
    env = await create_env(api, mode, sequence, start=False)
    consumer = await env.consumer()
    await env.prefetch_and_stop(len(sequence.split()))
    log = api.log()
    first = sequence.split()[0]
    failed = [0]

    async def on_message(message: Any) -> None:
        log.add(describe(message))
        if message.body == first and failed[0] < times:
            failed[0] += 1
            raise ValueError(f"{first} is refused")

    consumer.listener = on_message
    await env.connection.start()
    return env, log


# AUTO, DUPS_OK, CLIENT


async def test_auto_acknowledges_when_receive_returns(api: Api) -> None:
    env = await create_env(api, "auto", "m1 m2")
    consumer = await env.consumer(prefetch=1)
    await expect(consumer, "m1")
    await env.queue.wait_for_depth(1)


async def test_auto_acknowledges_when_listener_returns(api: Api) -> None:
    env = await create_env(api, "auto", "m1", start=False)
    consumer = await env.consumer()
    await env.prefetch_and_stop(1)
    depths: list[int] = []
    log = api.log()

    async def on_message(message: Any) -> None:
        depths.append(env.queue.depth)
        log.add(describe(message))

    consumer.listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(1) == ["m1"]
    await env.queue.wait_for_depth(0)
    assert depths == [1], "acknowledged before the listener returned"


async def test_auto_redelivers_only_unread_after_crash(api: Api) -> None:
    env = await create_env(api, "auto", numbered(1, 5), cuttable=True)
    consumer = await env.consumer()
    await env.queue.wait_prefetched(5)
    await expect(consumer, "m1 m2 m3")
    await env.queue.wait_for_depth(2)
    api.cut(env.connection)
    await env.queue.wait_for_depth(2, acquired=0)
    other = await env.another("auto")
    # The broker cannot know whether the application saw the prefetched messages, so it marks them redelivered.
    await expect(await other.consumer(), redelivered("m4 m5") + " none")


async def test_dups_ok_redelivers_last_batch_after_crash(api: Api) -> None:
    """DUPS_OK acknowledges in batches of ten."""
    clock = VirtualClock()  # Keeps the acknowledgement timer from firing.
    env = await create_env(api, "dups_ok", numbered(1, 12), cuttable=True, clock=clock)
    consumer = await env.consumer()
    await expect(consumer, numbered(1, 12))
    await env.queue.wait_for_depth(2)
    api.cut(env.connection)
    other = await env.another("auto")
    await expect(await other.consumer(), redelivered("m11 m12") + " none")


async def test_acknowledge_covers_the_whole_session(api: Api) -> None:
    env = await create_env(api, "client", "m1 m2 m3")
    session = env.session
    producer = await session.create_producer(session.create_queue("others"))
    await producer.send("o1")
    first = await env.consumer()
    second = await session.create_consumer(session.create_queue("others"))
    messages = await expect(first, "m1 m2")
    await expect(second, "o1")
    await messages[0].acknowledge()
    await env.queue.wait_for_depth(1)
    await api.observe("others").wait_for_depth(0)
    await session.recover()
    await expect(first, "m3 none")


@pytest.mark.parametrize("mode", ["auto", "dups_ok", "transacted"])
@pytest.mark.usefixtures("no_ack_delay")
async def test_acknowledge_is_ignored_in_other_modes(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "m1 m2")
    consumer = await env.consumer()
    (message,) = await expect(consumer, "m1")
    await message.acknowledge()
    if mode == "transacted":
        await env.session.rollback()
        await expect(consumer, "m1[R2] m2 none")
        await env.session.commit()
    else:
        await expect(consumer, "m2 none")
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("mode", ["auto", "dups_ok", "client", "individual", "transacted"])
async def test_acknowledged_message_is_not_redelivered(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "m1 m2")
    consumer = await env.consumer()
    (message,) = await expect(consumer, "m1")
    await env.settle(message)
    await result_or_error(env.rollback_or_recover())
    await expect(consumer, "m2 none")
    await env.connection.close()
    other = await env.another("auto")
    next_message = await (await other.consumer()).receive_no_wait()
    assert next_message is None or next_message.body == "m2"


# Recover


async def test_recover_restarts_at_first_unacknowledged(api: Api) -> None:
    env = await create_env(api, "client", numbered(1, 4))
    consumer = await env.consumer()
    messages = await expect(consumer, "m1")
    await messages[0].acknowledge()
    await expect(consumer, "m2 m3")
    await env.session.recover()
    await expect(consumer, redelivered("m2 m3") + " m4 none")


async def test_recover_fails_in_transacted_session(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    with pytest.raises(jmsish.IllegalStateError):
        await env.session.recover()
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_recover_skips_individually_acknowledged(api: Api) -> None:
    env = await create_env(api, "individual", numbered(1, 4))
    consumer = await env.consumer()
    messages = await expect(consumer, "m1 m2 m3")
    await messages[1].acknowledge()
    await env.session.recover()
    await expect(consumer, redelivered("m1 m3") + " m4 none")


@pytest.mark.parametrize("mode", EXPLICIT_MODES)
async def test_each_redelivery_increments_the_count(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "m1 m2")
    consumer = await env.consumer()
    await expect(consumer, "m1 m2")
    for count in range(2, 6):
        await env.rollback_or_recover()
        await expect(consumer, redelivered("m1 m2", count) + " none")


async def test_recover_applies_priority_and_expiry(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "client", clock=clock)
    await env.send("expiring", time_to_live=10)
    await env.send("m1")
    consumer = await env.consumer()
    await expect(consumer, "expiring m1")
    await env.send("urgent", priority=9)
    clock.advance(11)
    await env.session.recover()
    await expect(consumer, "urgent m1[R2] none")


@pytest.mark.parametrize("mode", EXPLICIT_MODES)
async def test_redelivery_discards_local_changes(api: Api, mode: str) -> None:
    env = await create_env(api, mode)
    session = env.session
    message = session.create_map_message({"a": 1})
    message.properties["colour"] = "red"
    producer = await session.create_producer(env.destination)
    await producer.send(message)
    if session.transacted:
        await session.commit()
    consumer = await env.consumer()
    received: Any = await consumer.receive(timeout=30)
    received.clear_body()
    received.clear_properties()
    received.set_int("b", 2)
    received.properties["colour"] = "blue"
    received.jms_type = "edited"
    await env.rollback_or_recover()
    received = await consumer.receive(timeout=30)
    assert received.body == {"a": 1} and received.properties["colour"] == "red" and received.jms_type is None


@pytest.mark.parametrize("mode", EXPLICIT_MODES)
async def test_redelivered_flag_matches_delivery_count(api: Api, mode: str) -> None:
    env = await create_env(api, mode, numbered(1, 4))
    consumer = await env.consumer()
    await expect(consumer, "m1 m2")
    await env.rollback_or_recover()
    for message in await expect(consumer, redelivered("m1 m2") + " m3 m4"):
        assert message.jms_redelivered == (message.properties["JMSXDeliveryCount"] >= 2)


@pytest.mark.parametrize("mode", ["auto", "dups_ok", "client", "individual", "transacted"])
async def test_first_delivery_is_not_marked_redelivered(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "m1")
    (message,) = await expect(await env.consumer(), "m1")
    assert message.jms_redelivered is False and message.properties["JMSXDeliveryCount"] == 1


# Transactions


async def test_transactions_are_chained(api: Api) -> None:
    env = await create_env(api, "transacted", numbered(1, 4))
    consumer = await env.consumer()
    await expect(consumer, "m1")
    await env.session.commit()
    await expect(consumer, "m2")
    await env.session.rollback()
    await expect(consumer, "m2[R2] m3")
    await env.session.commit()
    await env.session.commit()
    await env.queue.assert_depth(1)


@pytest.mark.parametrize("ending", ["commit", "rollback"])
async def test_sends_and_receives_are_atomic(api: Api, ending: str) -> None:
    env = await create_env(api, "transacted", numbered(1, 3))
    results = api.observe("results")
    producer = await env.session.create_producer(env.session.create_queue("results"))
    consumer = await env.consumer()
    await expect(consumer, "m1 m2")
    await producer.send("r1")
    await getattr(env.session, ending)()
    if ending == "commit":
        await env.queue.assert_depth(1)
        assert results.bodies == ["r1"]
        await expect(consumer, "m3 none")
    else:
        await env.queue.assert_depth(3)
        assert results.depth == 0
        await expect(consumer, redelivered("m1 m2") + " m3 none")


async def test_sends_are_invisible_before_commit(api: Api) -> None:
    env = await create_env(api, "transacted")
    producer = await env.session.create_producer(env.destination)
    own = await env.consumer()
    other = await (await env.another("auto")).consumer()
    await producer.send("m1")
    await api.barrier()
    await expect(own, "none")
    await expect(other, "none")
    await own.close()
    await env.session.commit()
    await expect(other, "m1")


@pytest.mark.parametrize("call", ["commit", "rollback"])
@pytest.mark.parametrize("mode", ["auto", "client", "dups_ok", "individual"])
async def test_commit_and_rollback_require_a_transaction(api: Api, mode: str, call: str) -> None:
    env = await create_env(api, mode)
    with pytest.raises(jmsish.IllegalStateError):
        await getattr(env.session, call)()


async def test_commit_to_full_queue_rolls_back(api: Api) -> None:
    api.start_broker().declare_queue("full", max_messages=1)
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    producer = await env.session.create_producer(env.session.create_queue("full"))
    for body in ("f1", "f2"):
        await producer.send(body)
    with pytest.raises(jmsish.TransactionRolledBackError):
        await env.session.commit()
    assert api.observe("full").depth == 0
    await expect(consumer, "m1[R2] none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_commit_fails_after_connection_loss(api: Api) -> None:
    env = await create_env(api, "transacted", "m1", cuttable=True)
    await expect(await env.consumer(), "m1")
    api.cut(env.connection)
    error = await result_or_error(env.session.commit())
    assert isinstance(error, (jmsish.TransactionInDoubtError, jmsish.TransactionRolledBackError,
                              jmsish.ConnectionLostError))  # fmt: skip


# Receiving, and listeners that raise


async def test_blocking_and_non_blocking_receive(api: Api) -> None:
    env = await create_env(api, "auto")
    consumer = await env.consumer()
    assert await consumer.receive_no_wait() is None
    assert await consumer.receive(timeout=0) is None
    sender = await env.another("auto")
    waiting = await api.spawn(consumer.receive(), "receiver")
    await sender.send("m1")
    message = await waiting
    assert describe(message) == "m1"


async def test_delayed_message_is_hidden_until_due(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    await env.send("later", delivery_delay=60)
    await env.send("now")

    async def browse() -> list[str]:
        browser = await env.session.create_browser(env.destination)
        found = [message.body async for message in browser]
        await browser.close()
        return found

    assert await browse() == ["now"]
    consumer = await env.consumer()
    await expect(consumer, "now none")
    clock.advance(60)
    await expect(consumer, "later none")


@pytest.mark.parametrize("prefetch", [0, 1000])
async def test_expired_message_is_not_delivered(api: Api, prefetch: int) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    consumer = await env.consumer(prefetch=prefetch)
    await env.send("expiring", time_to_live=1)
    await env.send("m1")
    clock.advance(2)
    await expect(consumer, "m1 none")


@pytest.mark.parametrize("mode", ["auto", "dups_ok"])
async def test_listener_error_redelivers_in_auto_modes(api: Api, mode: str) -> None:
    env, log = await start_failing_listener(api, mode, "a b", times=2)
    assert await log.wait_for_count(4) == ["a", "a[R2]", "a[R3]", "b"]
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("mode", ["client", "transacted"])
async def test_listener_error_redelivers_in_explicit_modes(api: Api, mode: str) -> None:
    env, log = await start_failing_listener(api, mode, "a b")
    assert await log.wait_for_count(3) == ["a", "a[R2]", "b"]
    await env.connection.close()
    other = await env.another("auto")
    await expect(await other.consumer(), "a[R3] b[R2] none")


@pytest.mark.parametrize("mode", ["auto", "client"])
async def test_listener_error_is_logged(api: Api, mode: str, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING, logger="jmsish"):
        env, log = await start_failing_listener(api, mode, "a b")
        await log.wait_for_count(2)
        await env.connection.close()
    assert any("a is refused" in record.getMessage() or (record.exc_info and "a is refused" in str(record.exc_info[1]))
               for record in caplog.records)  # fmt: skip
