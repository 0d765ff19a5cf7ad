"""Session.recover in each acknowledge mode."""

from __future__ import annotations

import random
from typing import Any

import pytest

from jmsish.testing import VirtualClock
from tests.support.jms.api import Api
from tests.support.jms.steps import create_env, describe, expect, numbered, redelivered, send


async def test_recovered_messages_precede_unread(api: Api) -> None:
    env = await create_env(api, "client", numbered(1, 5))
    consumer = await env.consumer()
    await env.queue.wait_prefetched(5)
    await expect(consumer, "m1 m2")
    await env.session.recover()
    messages = await expect(consumer, "m1[R2] m2[R2] m3 m4 m5 none")
    await messages[0].acknowledge()
    await env.queue.assert_depth(0)


async def test_acknowledge_covers_later_received_messages(api: Api) -> None:
    env = await create_env(api, "client", numbered(1, 4))
    consumer = await env.consumer()
    messages = await expect(consumer, "m1 m2 m3")
    await messages[1].acknowledge()
    await expect(consumer, "m4")
    await env.session.recover()
    (fourth, _) = await expect(consumer, "m4[R2] none")
    await fourth.acknowledge()
    await env.queue.assert_depth(0)


async def test_acknowledge_covers_all_consumers(api: Api) -> None:
    sequence = numbered(1, 30)
    env = await create_env(api, "client", sequence)
    consumers = [await env.consumer(prefetch=5) for _ in range(3)]
    received: list[Any] = []
    while len(received) < 30:
        batch = [await consumer.receive_no_wait() for consumer in consumers]
        received += [message for message in batch if message is not None]
        assert any(batch), f"stuck after {len(received)}"
    assert sorted(describe(message) for message in received) == sorted(sequence.split())
    await env.queue.assert_depth(30, acquired=30)
    await received[-1].acknowledge()
    await env.queue.assert_depth(0)


async def test_acknowledge_excludes_prefetched_messages(api: Api) -> None:
    env = await create_env(api, "client", "a1", queue="a")
    await send(env.connection, "b", "b1")
    first = await env.consumer()
    second = await env.session.create_consumer(env.session.create_queue("b"))
    await env.queue.wait_prefetched(1)
    (message,) = await expect(second, "b1")
    await message.acknowledge()
    await api.observe("b").assert_depth(0)
    await env.queue.assert_depth(1)
    await env.session.recover()
    (message,) = await expect(first, "a1")
    await message.acknowledge()
    await env.queue.assert_depth(0)


async def test_recover_after_partial_acknowledge(api: Api) -> None:
    env = await create_env(api, "client", numbered(1, 20))
    consumer = await env.consumer()
    eleven = await expect(consumer, numbered(1, 11))
    await eleven[-1].acknowledge()
    await expect(consumer, numbered(12, 20))
    await env.queue.assert_depth(9)
    await env.session.recover()
    messages = await expect(consumer, redelivered(numbered(12, 20)) + " none")
    await messages[0].acknowledge()
    await env.queue.assert_depth(0)


async def test_recover_without_acknowledge(api: Api) -> None:
    sequence = numbered(1, 20)
    env = await create_env(api, "client", sequence)
    consumer = await env.consumer()
    await expect(consumer, sequence)
    await env.session.recover()
    messages = await expect(consumer, redelivered(sequence) + " none")
    await env.queue.assert_depth(20, acquired=20)
    await messages[19].acknowledge()
    await env.queue.assert_depth(0)


async def test_recover_keeps_order_after_acknowledged_prefix(api: Api) -> None:
    env = await create_env(api, "client", numbered(0, 3))
    consumer = await env.consumer()
    (zero,) = await expect(consumer, "m0")
    await zero.acknowledge()
    await expect(consumer, "m1 m2")
    await env.session.recover()
    messages = await expect(consumer, "m1[R2] m2[R2] m3 none")
    await messages[2].acknowledge()
    await env.queue.assert_depth(0)


async def test_recover_in_auto_mode_redelivers_nothing(api: Api) -> None:
    env = await create_env(api, "auto", "one two")
    consumer = await env.consumer()
    await env.queue.wait_prefetched(2)
    await expect(consumer, "one")
    await env.session.recover()
    await expect(consumer, "two none")
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("mode", ["auto", "dups_ok"])
async def test_recover_in_auto_listener_redelivers_current(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "1 2 3", start=False)
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(describe(message))
        if describe(message) == "2":
            await env.session.recover()

    (await env.consumer()).listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(4) == "1 2 2[R2] 3".split()
    await env.connection.close()
    assert len(log.items) == 4
    assert env.queue.depth == 0


async def test_recover_in_client_listener_redelivers_all(api: Api) -> None:
    env = await create_env(api, "client", "1 2 3", start=False)
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(describe(message))
        if describe(message) == "2":
            await env.session.recover()
        if message.body == "3":
            await message.acknowledge()

    (await env.consumer()).listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(5) == "1 2 1[R2] 2[R2] 3".split()
    await env.connection.close()
    assert len(log.items) == 5
    assert env.queue.depth == 0


@pytest.mark.parametrize(
    ("mode", "min_depths"), [("auto", (3, 2, 1, 1)), ("dups_ok", (3, 3, 3, 1))], ids=["auto", "dups_ok"]
)
async def test_message_stays_on_queue_during_listener(api: Api, mode: str, min_depths: tuple[int, ...]) -> None:
    clock = VirtualClock()  # Keeps the DUPS_OK acknowledgement timer from firing.
    env = await create_env(api, mode, "a b c", start=False, clock=clock)
    log = api.log()
    depths: list[int] = []

    async def on_message(message: Any) -> None:
        depths.append(env.queue.depth)
        log.add(describe(message))
        if describe(message) == "c":
            await env.session.recover()

    (await env.consumer()).listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(4) == "a b c c[R2]".split()
    await env.connection.close()
    assert len(log.items) == 4
    assert all(depth >= bound for depth, bound in zip(depths, min_depths, strict=True)), depths
    assert env.queue.depth == 0


async def test_listener_alternates_rollback_and_commit(api: Api) -> None:
    env = await create_env(api, "transacted", "a b c", start=False)
    log = api.log()
    depths: list[int] = []

    async def on_message(message: Any) -> None:
        call_number = len(log.items) + 1
        if call_number in (3, 6):
            await env.session.rollback()
        elif call_number in (5, 7):
            await env.session.commit()
            depths.append(env.queue.depth)
        log.add(describe(message))

    (await env.consumer()).listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(7) == "a b c a[R2] b[R2] c[R2] c[R3]".split()
    assert depths == [1, 0]
    await env.connection.close()
    assert len(log.items) == 7


async def test_recover_flushes_dups_ok_acknowledgements(api: Api) -> None:
    sequence = numbered(1, 20)
    env = await create_env(api, "dups_ok", sequence)
    consumer = await env.consumer()
    await expect(consumer, sequence)
    await env.session.recover()
    await expect(consumer, "none")
    await env.session.close()
    await env.queue.assert_depth(0)


async def test_dups_ok_acknowledges_full_batch_and_on_close(api: Api) -> None:
    env = await create_env(api, "dups_ok", numbered(1, 19))
    consumer = await env.consumer()
    await expect(consumer, numbered(1, 10))
    await env.queue.wait_for_depth(9)
    await expect(consumer, numbered(11, 19))
    await env.session.close()
    await env.queue.assert_depth(0)


async def test_recover_after_acknowledging_everything(api: Api) -> None:
    env = await create_env(api, "client", numbered(1, 20))
    consumer = await env.consumer()
    for word in numbered(1, 20).split():
        (message,) = await expect(consumer, word)
        await message.acknowledge()
    await env.session.recover()
    await expect(consumer, "none")
    await env.queue.assert_depth(0)


async def test_recover_in_individual_mode(api: Api) -> None:
    sequence = numbered(1, 20)
    env = await create_env(api, "individual", sequence)
    consumer = await env.consumer()
    messages = await expect(consumer, sequence)
    for message in messages[::2]:
        await message.acknowledge()
    await env.queue.assert_depth(10)
    await env.session.recover()
    rest = await expect(consumer, redelivered(" ".join(sequence.split()[1::2])) + " none")
    for message in rest[:-1]:
        await message.acknowledge()
    await env.queue.assert_depth(0)


async def test_close_after_out_of_order_acknowledgements(api: Api) -> None:
    words = numbered(1, 20).split()
    env = await create_env(api, "individual", " ".join(words))
    messages = await expect(await env.consumer(), " ".join(words))
    chosen = random.Random(71).sample(range(20), 10)
    for index in chosen:
        await messages[index].acknowledge()
    await env.session.close()
    await env.queue.assert_depth(10, acquired=0)
    other = await env.another("auto")
    remaining = " ".join(word for index, word in enumerate(words) if index not in chosen)
    await expect(await other.consumer(), redelivered(remaining) + " none")
    await env.queue.wait_for_depth(0)


async def test_each_recover_increments_the_count(api: Api) -> None:
    env = await create_env(api, "client", "m1")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    for count in range(2, 8):
        await env.session.recover()
        (message,) = await expect(consumer, f"m1[R{count}]")
    await env.queue.assert_depth(1)
    await message.acknowledge()
    await env.queue.assert_depth(0)


async def test_repeated_recover_in_listener_keeps_order(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    words, times = numbered(1, 20).split(), 10
    monkeypatch.setattr("jmsish.client.listener_backoff._MAX_DELAY", 0.001)
    env = await create_env(api, "client", " ".join(words), start=False)
    log = api.log()
    depths: list[int] = []

    async def on_message(message: Any) -> None:
        if message.delivery_count <= times:
            await env.session.recover()
        else:
            await message.acknowledge()
            depths.append(env.queue.depth)
        log.add(describe(message))

    (await env.consumer()).listener = on_message
    await env.connection.start()
    expected = [f"{word}[R{count}]" if count > 1 else word for word in words for count in range(1, times + 2)]
    assert await log.wait_for_count(len(expected)) == expected
    await env.connection.close()
    assert len(log.items) == len(expected)
    assert all(20 - index - 1 <= depth <= 20 - index for index, depth in enumerate(depths)), depths
    assert env.queue.depth == 0


async def test_close_after_recover_counts_both_deliveries(api: Api) -> None:
    env = await create_env(api, "client", "m1 m2")
    consumer = await env.consumer()
    await env.queue.wait_prefetched(2)
    await expect(consumer, "m1")
    await env.session.recover()
    await expect(consumer, "m1[R2]")
    await consumer.close()
    await env.session.close()
    await env.queue.assert_depth(2, acquired=0)
    other = await env.another("auto")
    await expect(await other.consumer(), "m1[R3] m2 none")
    await env.queue.wait_for_depth(0)
