"""Three redelivery guarantees, tested for every way of releasing a message.

Unread messages keep their delivery count, received messages gain exactly one, and later messages never overtake
released ones.
"""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.jms.api import Api
from tests.support.jms.steps import Env, create_env, describe, expect, numbered, receive_all, send

RELEASE_ACTIONS = [
    "consumer close",
    "session close",
    "connection close",
    "commit and a new consumer",
    "rollback",
    "rollback and close",
    "recover",
    "a new consumer",
    "stop and close",
]


async def release_unread(action: str, env: Env, consumer: Any) -> Any:
    """Release the consumer's prefetched messages and return the consumer to read next."""
    if action == "rollback" or action == "recover":
        await env.rollback_or_recover()
        return consumer
    if action == "a new consumer":
        return await env.consumer()
    if action == "commit and a new consumer":
        await env.session.commit()
        return await env.consumer()
    if action == "rollback and close":
        await env.session.rollback()
        await consumer.close()
    elif action == "stop and close":
        await env.connection.stop()
        await env.connection.close()
    else:
        await {"consumer": consumer, "session": env.session, "connection": env.connection}[action.split()[0]].close()
    await env.queue.assert_depth(4, acquired=0)
    return await (await env.another("client")).consumer()


@pytest.mark.parametrize("action", RELEASE_ACTIONS)
async def test_unread_messages_keep_their_delivery_count(api: Api, action: str) -> None:
    mode = "client" if action == "recover" else "transacted"
    env = await create_env(api, mode, numbered(1, 4))
    for _ in range(2):
        reader = await env.consumer()
        await env.queue.wait_prefetched(4)
        if action in ("session close", "connection close", "stop and close"):
            break
        await reader.close()
    consumer = await env.consumer() if action not in ("session close", "connection close", "stop and close") else reader
    await env.queue.wait_prefetched(4)
    reader = await release_unread(action, env, consumer)
    await expect(reader, numbered(1, 4) + " none")


@pytest.mark.parametrize(
    "action",
    ["rollback", "session close", "connection close", "consumer close, rollback", "consumer close, session close"],
)
async def test_rolled_back_message_gains_exactly_one(api: Api, action: str) -> None:
    await send(await api.connect(), "orders", "m1 m2")
    for count in range(1, 5):
        env = await create_env(api, "transacted")
        consumer = await env.consumer()
        await env.queue.wait_prefetched(2)
        await expect(consumer, "m1" if count == 1 else f"m1[R{count}]")
        for step in action.split(", "):
            if step == "rollback":
                await env.session.rollback()
            else:
                closing: dict[str, Any] = {"consumer": consumer, "session": env.session, "connection": env.connection}
                await closing[step.split()[0]].close()
        await env.connection.close()
        await env.queue.assert_depth(2, acquired=0)
    reader = await (await create_env(api, "auto")).consumer()
    await expect(reader, "m1[R5] m2 none")


@pytest.mark.parametrize("mode", ["transacted", "client"])
@pytest.mark.parametrize("competitor", ["idle", "reading"])
async def test_later_messages_do_not_overtake_released_ones(api: Api, mode: str, competitor: str) -> None:
    env = await create_env(api, mode, numbered(1, 60))
    consumer = await env.consumer(prefetch=20)
    await expect(consumer, numbered(1, 10))
    await api.barrier()
    other = await env.another("client")
    competing = await other.consumer(prefetch=1)
    received = [await competing.receive(timeout=30)] if competitor == "reading" else []
    await api.barrier()
    for _ in range(3):
        await env.rollback_or_recover()
        redelivery: Any = await consumer.receive(timeout=30)
        assert redelivery is not None
    await env.session.close()
    while (message := await competing.receive_no_wait()) is not None:
        received.append(message)
    numbers = [int(message.body[1:]) for message in received if message is not None]
    # Skip the messages that the competing consumer had prefetched before the first release.
    early = 1 + (competitor == "reading")
    assert numbers[early:] == sorted(numbers[early:])
    assert sorted(numbers) == list(range(1, 61))
    await received[-1].acknowledge()  # type: ignore[union-attr]
    await env.queue.assert_depth(0)


async def test_repeated_rollback_under_steady_load(api: Api) -> None:
    env = await create_env(api, "transacted")
    producing = await env.connection.create_session(transacted=True)
    producer = await producing.create_producer(env.destination)
    consumer = await env.consumer(prefetch=7)
    done: list[str] = []
    sent = 0
    for batch_number in range(40):
        for _ in range(5):
            sent += 1
            await producer.send(f"m{sent}")
        await producing.commit()
        batch: list[Any] = [await consumer.receive(timeout=30) for _ in range(5)]
        if batch_number % 2:
            await env.session.rollback()
        else:
            await env.session.commit()
            done += [describe(message) for message in batch]
    done += await receive_all(consumer)
    await env.session.commit()
    assert [word.split("[")[0] for word in done] == numbered(1, sent).split()
    assert {word.split("[")[1] for word in done if "[" in word} == {"R2]"}
    await env.queue.assert_depth(0)
