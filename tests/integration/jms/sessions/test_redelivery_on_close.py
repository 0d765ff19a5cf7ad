"""Redelivery after a consumer, session or connection is closed or the connection is lost."""

from __future__ import annotations

from typing import Any

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.steps import (
    Env,
    create_env,
    describe,
    expect,
    numbered,
    receive_all,
    redelivered,
    result_or_error,
    send,
)


async def test_consumer_close_on_stopped_connection(api: Api) -> None:
    env = await create_env(api, "auto", start=False)
    consumer = await env.consumer()
    await env.send("m1")
    await consumer.close()
    second = await env.consumer()
    await env.connection.start()
    await expect(second, "m1 none")
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("mode", ["transacted", "client", "auto", "dups_ok", "individual"])
async def test_consumer_close_does_not_count_unread(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "m1")
    consumer = await env.consumer()
    await env.queue.wait_prefetched(1)
    await consumer.close()
    await env.queue.assert_depth(1, acquired=0)
    await expect(await env.consumer(), "m1")


async def test_connection_close_does_not_count_unread(api: Api) -> None:
    env = await create_env(api, "auto", "m1")
    await env.consumer()
    await env.queue.wait_prefetched(1)
    await env.connection.close()
    await env.queue.assert_depth(1, acquired=0)
    other = await env.another("auto")
    await expect(await other.consumer(), "m1 none")
    await env.queue.wait_for_depth(0)


async def test_session_close_redelivers_unacknowledged(api: Api) -> None:
    env = await create_env(api, "client", "m1")
    await expect(await env.consumer(), "m1")
    await env.session.close()
    await env.queue.assert_depth(1, acquired=0)
    other = await env.another("auto")
    await expect(await other.consumer(), "m1[R2] none")


async def test_recover_and_close_both_increment_the_count(api: Api) -> None:
    env = await create_env(api, "client", "m1")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    for word in ("m1[R2]", "m1[R3]"):
        await env.session.recover()
        await expect(consumer, word)
    await env.session.close()
    other = await env.another("client")
    await expect(await other.consumer(), "m1[R4] none")


async def test_recover_after_consumer_close(api: Api) -> None:
    env = await create_env(api, "client", numbered(1, 4))
    consumer = await env.consumer()
    await env.queue.wait_prefetched(4)
    await expect(consumer, "m1 m2")
    await consumer.close()
    await env.queue.assert_depth(4, acquired=2)
    await env.session.recover()
    await env.queue.assert_depth(4, acquired=0)
    await expect(await env.consumer(), "m1[R2] m2[R2] m3 m4 none")


async def test_acknowledge_after_consumer_close(api: Api) -> None:
    env = await create_env(api, "client", numbered(1, 5))
    consumer = await env.consumer()
    await env.queue.wait_prefetched(5)
    messages = await expect(consumer, "m1 m2 m3")
    await consumer.close()
    await env.queue.assert_depth(5, acquired=3)
    await messages[2].acknowledge()
    await env.queue.assert_depth(2, acquired=0)
    await expect(await env.consumer(), "m4 m5 none")


async def test_session_close_after_consumer_close(api: Api) -> None:
    env = await create_env(api, "client", numbered(1, 5))
    consumer = await env.consumer()
    await env.queue.wait_prefetched(5)
    messages = await expect(consumer, "m1 m2 m3")
    await consumer.close()
    await env.session.close()
    await env.queue.assert_depth(5, acquired=0)
    assert isinstance(await result_or_error(messages[2].acknowledge()), jmsish.IllegalStateError)
    other = await env.another("auto")
    await expect(await other.consumer(), "m1[R2] m2[R2] m3[R2] m4 m5 none")
    await env.queue.wait_for_depth(0)


async def test_session_close_rolls_back(api: Api) -> None:
    env = await create_env(api, "transacted", numbered(1, 5))
    consumer = await env.consumer()
    await env.queue.wait_prefetched(5)
    await expect(consumer, "m1 m2")
    await env.session.close()
    await env.queue.assert_depth(5, acquired=0)
    other = await env.another("transacted")
    await expect(await other.consumer(), "m1[R2] m2[R2] m3 m4 m5 none")
    await other.session.commit()
    await env.queue.assert_depth(0)


@pytest.mark.parametrize("ending", ["open", "commit", "rollback"])
async def test_connection_close_rolls_back_open_transaction(api: Api, ending: str) -> None:
    sequence = numbered(1, 10)
    env = await create_env(api, "transacted", sequence)
    await expect(await env.consumer(), sequence)
    if ending == "commit":
        await env.session.commit()
    elif ending == "rollback":
        await env.session.rollback()
    await env.connection.close()
    await env.queue.assert_depth(0 if ending == "commit" else 10, acquired=0)
    other = await env.another("auto")
    await expect(await other.consumer(), "none" if ending == "commit" else redelivered(sequence) + " none")
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("mode", ["auto", "transacted", "client", "dups_ok"])
async def test_connection_close_releases_only_unsettled(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "One Two")
    consumer = await env.consumer()
    await env.queue.wait_prefetched(2)
    (message,) = await expect(consumer, "One")
    await env.settle(message)
    await env.connection.close()
    await env.queue.assert_depth(1, acquired=0)
    other = await env.another("auto")
    await expect(await other.consumer(), "Two none")
    await env.queue.wait_for_depth(0)


async def test_order_is_restored_across_connections(api: Api) -> None:
    words = numbered(0, 99).split()
    env = await create_env(api, "transacted", " ".join(words))
    holders = [await env.another("transacted") for _ in range(3)]
    received = set()
    for holder in holders:
        consumer = await holder.consumer(prefetch=10)
        for _ in range(25):
            message: Any = await consumer.receive(timeout=30)
            received.add(message.body)
    assert len(received) == 75
    for holder in reversed(holders):
        await holder.connection.close()
    await env.queue.assert_depth(100, acquired=0)
    expected = " ".join(f"{word}[R2]" if word in received else word for word in words)
    await expect(await env.consumer(), expected + " none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_session_close_does_not_affect_other_session(api: Api) -> None:
    env = await create_env(api, "transacted", "m1 m2 m3")
    other = await env.another("transacted", same_connection=True)
    await expect(await env.consumer(prefetch=0), "m1")
    await expect(await other.consumer(prefetch=0), "m2")
    await env.session.close()
    await env.queue.assert_depth(3, acquired=1)
    await other.session.commit()
    await env.queue.assert_depth(2, acquired=0)
    reader = await env.another("auto")
    await expect(await reader.consumer(), "m1[R2] m3 none")
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("same_connection", [True, False], ids=["same-connection", "other-connection"])
async def test_session_close_wakes_competing_receive(api: Api, same_connection: bool) -> None:
    env = await create_env(api, "client", "m1")
    await expect(await env.consumer(), "m1")
    other = await env.another("client", same_connection=same_connection)
    consumer = await other.consumer()
    waiting = await api.spawn(consumer.receive(timeout=30))
    await api.wait_until_receiving(consumer)
    await env.session.close()
    message = await waiting
    assert message is not None and describe(message) == "m1[R2]"
    await message.acknowledge()
    await env.queue.assert_depth(0)


async def test_next_consumer_gets_unread_messages(api: Api) -> None:
    env = await create_env(api, "auto", numbered(1, 20))
    consumer = await env.consumer(prefetch=5)
    await expect(consumer, "m1 m2 m3")
    await consumer.close()
    other = await env.another("auto")
    await expect(await other.consumer(), numbered(4, 20) + " none")
    await env.queue.wait_for_depth(0)


def close_target(env: Env, consumer: Any, target: str) -> Any:
    return {"consumer": consumer, "session": env.session, "connection": env.connection}[target]


@pytest.mark.parametrize("timeout", [None, 30], ids=["no-timeout", "timed"])
@pytest.mark.parametrize("target", ["consumer", "session", "connection"])
async def test_receive_ended_by_close_takes_no_message(api: Api, target: str, timeout: float | None) -> None:
    env = await create_env(api, "auto")
    consumer = await env.consumer()
    sender = await api.connect()
    waiting = await api.spawn(consumer.receive(timeout=timeout))
    await api.wait_until_receiving(consumer)
    await close_target(env, consumer, target).close()
    assert await waiting is None
    await send(sender, "orders", "m1")
    await env.queue.assert_depth(1, acquired=0)
    other = await env.another("auto")
    await expect(await other.consumer(), "m1 none")
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("target", ["consumer", "session", "connection"])
async def test_message_racing_with_close_is_not_lost(api: Api, target: str) -> None:
    sender = await api.connect()
    for attempt in range(10):
        env = await create_env(api, "auto")
        consumer = await env.consumer()
        waiting = await api.spawn(result_or_error(consumer.receive()))
        sending = await api.spawn(send(sender, "orders", f"m{attempt}"), name="sender")
        await close_target(env, consumer, target).close()
        message: Any = await waiting
        await sending
        if message is None or isinstance(message, jmsish.IllegalStateError):  # the close came first
            other = await env.another("auto")
            await expect(await other.consumer(), f"m{attempt}")
            await other.connection.close()
        else:
            assert describe(message) == f"m{attempt}"
        await env.connection.close()
        await env.queue.wait_for_depth(0, acquired=0)


async def test_stopped_connection_delivers_nothing(api: Api) -> None:
    env = await create_env(api, "auto", "m1 m2")
    consumer = await env.consumer()
    await env.queue.wait_prefetched(2)
    await env.connection.stop()
    await env.send("m3")
    assert await consumer.receive_no_wait() is None
    assert await consumer.receive(timeout=0.01) is None
    await env.connection.start()
    await expect(consumer, "m1 m2 m3 none")
    await env.queue.wait_for_depth(0)


async def test_stop_waits_for_running_listener(api: Api) -> None:
    env = await create_env(api, "auto", "m1 m2", start=False)
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(f"in {message.body}")
        if message.body == "m1":
            await log.wait_for("stopping")
            await api.round_trips(3)
        log.add(f"out {message.body}")

    async def stopped() -> None:
        log.add("stopping")
        await env.connection.stop()
        log.add("stopped")

    (await env.consumer()).listener = on_message
    await env.connection.start()
    await log.wait_for("in m1")
    await (await api.spawn(stopped()))
    await api.round_trips(3)
    assert log.items == ["in m1", "stopping", "out m1", "stopped"]
    await env.connection.start()
    assert (await log.wait_for_count(6))[4:] == ["in m2", "out m2"]
    await env.queue.wait_for_depth(0)


async def test_connection_loss_redelivers_unacknowledged(api: Api) -> None:
    env = await create_env(api, "client", "m1", cuttable=True)
    await expect(await env.consumer(), "m1")
    other = await env.another("auto")
    api.cut(env.connection)
    await env.queue.wait_for_depth(1, acquired=0)
    await expect(await other.consumer(), "m1[R2] none")
    await env.queue.wait_for_depth(0)


async def test_acknowledge_racing_with_connection_loss(api: Api) -> None:
    words = numbered(1, 2000).split()
    env = await create_env(api, "individual")
    session = await env.connection.create_session(transacted=True)
    producer = await session.create_producer(env.destination)
    for word in words:
        await producer.send(word)
    await session.commit()
    doomed = await env.another("individual", cuttable=True)
    consumer = await doomed.consumer()
    messages = [await consumer.receive(timeout=30) for _ in range(1000)]
    log = api.log()

    async def acknowledging() -> None:
        for message in messages:
            assert message is not None
            if isinstance(await result_or_error(message.acknowledge()), jmsish.JMSError):
                return
            log.add(message.body)
            if len(log.items) == 200:
                await api.round_trips(1)  # Let the main task cut the connection.

    racer = await api.spawn(acknowledging())
    await log.wait_for_count(100)
    api.cut(doomed.connection)
    await racer
    await api.observe("orders").wait_all_released()
    remaining = await receive_all(await env.consumer())
    bodies = [word.split("[")[0] for word in remaining]
    assert bodies == sorted(set(bodies), key=lambda word: int(word[1:])), "messages were reordered or duplicated"
    assert set(words) - set(log.items) <= set(bodies), "unacknowledged messages were lost"
    assert set(words[1000:]) <= set(bodies)
    assert env.queue.depth == len(bodies)
