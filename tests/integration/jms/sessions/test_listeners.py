"""Message listeners that commit, roll back, recover, close or raise."""

from __future__ import annotations

from typing import Any

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.steps import (
    create_env,
    describe,
    expect,
    numbered,
    redelivered,
    result_or_error,
    retry_until_free,
    send,
)


@pytest.mark.parametrize("mode", ["transacted", "client"])
async def test_redelivery_precedes_buffered_messages(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "a b c", start=False)
    consumer = await env.consumer()
    await env.prefetch_and_stop(3)
    log = api.log()

    async def on_message(message: Any) -> None:
        if describe(message) == "a":
            await env.rollback_or_recover()
        elif message.body == "c":
            await env.settle(message)
        log.add(describe(message))

    consumer.listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(4) == "a a[R2] b c".split()
    await env.connection.close()
    assert len(log.items) == 4
    assert env.queue.depth == 0


async def test_rollback_then_commit_each_message(api: Api) -> None:
    env = await create_env(api, "transacted", "m1 m2", start=False)
    log = api.log()

    async def on_message(message: Any) -> None:
        await (env.session.commit() if message.jms_redelivered else env.session.rollback())
        log.add(describe(message))

    (await env.consumer()).listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(4) == "m1 m1[R2] m2 m2[R2]".split()
    await env.connection.close()
    assert len(log.items) == 4
    assert env.queue.depth == 0


async def test_commit_includes_current_message_and_sends(api: Api) -> None:
    env = await create_env(api, "transacted", "m1 m2 m3", start=False)
    results = api.observe("results")
    producer = await env.session.create_producer(env.session.create_queue("results"))
    log = api.log()

    async def on_message(message: Any) -> None:
        await producer.send(f"r-{message.body}")
        before = (env.queue.depth, results.depth)
        if message.body != "m3":
            await env.session.commit()
        log.add(f"{describe(message)} {before} {(env.queue.depth, results.depth)}")

    (await env.consumer()).listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(3) == ["m1 (3, 0) (2, 1)", "m2 (2, 1) (1, 2)", "m3 (1, 2) (1, 2)"]
    await env.connection.close()
    assert (env.queue.depth, results.depth) == (1, 2)
    other = await env.another("auto")
    await expect(await other.consumer(), "m3[R2] none")


@pytest.mark.parametrize("mode", ["auto", "dups_ok"])
async def test_error_redelivers_immediately_in_auto_modes(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "a b c", start=False)
    consumer = await env.consumer()
    await env.prefetch_and_stop(3)
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(describe(message))
        if describe(message) == "a":
            raise ValueError("the first a is refused")

    consumer.listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(4) == "a a[R2] b c".split()
    await env.connection.close()
    assert len(log.items) == 4
    assert env.queue.depth == 0


@pytest.mark.parametrize(("mode", "calls"), [("transacted", "a b a[R2] b[R2] c"), ("client", "a b b[R2] c")])
async def test_error_redelivers_at_once_in_explicit_modes(api: Api, mode: str, calls: str) -> None:
    env = await create_env(api, mode, "a b c", start=False)
    log, expected = api.log(), [*calls.split(), "settled"]

    async def on_message(message: Any) -> None:
        log.add(describe(message))
        if describe(message) == "b":
            raise ValueError("the first b is refused")
        if message.body == "c":
            await env.settle(message)
            log.add("settled")

    (await env.consumer()).listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(len(expected)) == expected
    await env.connection.close()
    assert log.items == expected
    assert env.queue.depth == 0


async def test_error_discards_the_sends_of_the_listeners_transaction(api: Api) -> None:
    env = await create_env(api, "transacted", "a b", start=False)
    producer, log = await env.session.create_producer("ledger"), api.log()

    async def transfer(message: Any) -> None:
        await producer.send(f"debit-{message.body}")
        if describe(message) == "a":
            raise ValueError("the first a is refused")
        await producer.send(f"credit-{message.body}")
        await env.session.commit()
        log.add(message.body)

    (await env.consumer()).listener = transfer
    await env.connection.start()
    await log.wait_for("b")
    other = await env.another("auto")
    await expect(await other.session.create_consumer("ledger"), "debit-a credit-a debit-b credit-b none")


@pytest.mark.parametrize("mode", ["transacted", "client"])
async def test_error_after_the_listener_has_settled_redelivers_nothing(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "a b", start=False)
    log = api.log()

    async def settle_and_fail(message: Any) -> None:
        await env.settle(message)
        log.add(describe(message))
        raise ValueError("the audit has failed")

    (await env.consumer()).listener = settle_and_fail
    await env.connection.start()
    assert await log.wait_for_count(2) == ["a", "b"]
    await env.connection.close()
    await env.queue.assert_depth(0)


@pytest.mark.parametrize("mode", ["transacted", "client"])
async def test_close_after_error_counts_each_message_once(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "a b c", start=False)
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(describe(message))
        if describe(message) == "a":
            raise ValueError("the first a is refused")

    (await env.consumer()).listener = on_message
    await env.connection.start()
    await log.wait_for_count(4)
    await api.round_trips(3)
    await env.connection.close()
    assert log.items == "a a[R2] b c".split()
    await env.queue.assert_depth(3, acquired=0)
    other = await env.another("auto")
    await expect(await other.consumer(), "a[R3] b[R2] c[R2] none")


@pytest.mark.parametrize("mode", ["auto", "transacted"])
async def test_listener_closes_its_consumer(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "a b", start=False)
    consumer = await env.consumer()
    await env.prefetch_and_stop(2)
    log = api.log()

    async def on_message(message: Any) -> None:
        await consumer.close()
        log.add(describe(message))

    consumer.listener = on_message
    await env.connection.start()
    await log.wait_for_count(1)
    if mode == "auto":
        await env.queue.wait_for_depth(1, acquired=0)
    else:
        await env.queue.wait_for_depth(2, acquired=1)
        await retry_until_free(env.session.commit, api)
        await env.queue.assert_depth(1, acquired=0)
    await env.session.close()
    assert log.items == ["a"]
    other = await env.another("auto")
    await expect(await other.consumer(), "b none")


@pytest.mark.parametrize("order", ["recover-close", "close-recover"])
@pytest.mark.parametrize("mode", ["auto", "dups_ok", "client", "individual"])
async def test_listener_recovers_and_closes(api: Api, mode: str, order: str) -> None:
    env = await create_env(api, mode, "a b", start=False)
    consumer = await env.consumer()
    await env.prefetch_and_stop(2)
    log = api.log()

    async def on_message(message: Any) -> None:
        for step in order.split("-"):
            await (consumer.close() if step == "close" else env.session.recover())
        log.add(describe(message))

    consumer.listener = on_message
    await env.connection.start()
    await log.wait_for_count(1)
    await env.session.close()
    assert log.items == ["a"]
    await env.queue.assert_depth(2, acquired=0)
    other = await env.another("auto")
    await expect(await other.consumer(), "a[R2] b none")


@pytest.mark.parametrize("mode", ["auto", "transacted", "client"])
@pytest.mark.parametrize("target", ["consumer", "session", "connection"])
async def test_close_waits_for_running_listener(api: Api, target: str, mode: str) -> None:
    env = await create_env(api, mode, "m1", start=False)
    consumer = await env.consumer()
    closed: Any = {"consumer": consumer, "session": env.session, "connection": env.connection}[target]
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add("in")
        await log.wait_for("closing")
        await api.round_trips(3)
        log.add("out")

    async def closing() -> None:
        log.add("closing")
        await closed.close()
        log.add("closed")

    consumer.listener = on_message
    await env.connection.start()
    await log.wait_for("in")
    await (await api.spawn(closing()))
    assert log.items == ["in", "closing", "out", "closed"]
    await env.session.close()
    await env.connection.close()
    if mode == "auto":
        await env.queue.assert_depth(0)
    else:
        await env.queue.assert_depth(1, acquired=0)
        other = await env.another("auto")
        await expect(await other.consumer(), "m1[R2] none")


async def test_stop_rollback_and_restart_with_new_listener(api: Api) -> None:
    words = numbered(1, 100).split()
    env = await create_env(api, "transacted", " ".join(words), start=False)
    consumer = await env.consumer()
    first, second = api.log(), api.log()

    async def on_message(message: Any) -> None:
        first.add(describe(message))

    async def on_redelivery(message: Any) -> None:
        if len(second.items) == 99:
            await env.session.commit()
        second.add(describe(message))

    consumer.listener = on_message
    await env.connection.start()
    assert await first.wait_for_count(100) == words
    await env.connection.stop()
    await env.session.rollback()
    await env.queue.assert_depth(100)
    consumer.listener = on_redelivery
    await env.connection.start()
    assert await second.wait_for_count(100) == redelivered(" ".join(words)).split()
    await env.connection.close()
    assert len(first.items) == 100
    assert env.queue.depth == 0


@pytest.mark.parametrize("target", ["session", "connection", "stop"])
async def test_listener_cannot_close_or_stop_its_parents(api: Api, target: str) -> None:
    env = await create_env(api, "auto", "m1 m2", start=False)
    log = api.log()
    errors: list[Any] = []

    async def on_message(message: Any) -> None:
        if target == "stop":
            errors.append(await result_or_error(env.connection.stop()))
        else:
            errors.append(await result_or_error((env.session if target == "session" else env.connection).close()))
        log.add(describe(message))

    (await env.consumer()).listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(2) == ["m1", "m2"]
    assert [type(error) for error in errors] == [jmsish.IllegalStateError] * 2
    await env.queue.wait_for_depth(0)


async def test_receive_fails_until_listener_is_removed(api: Api) -> None:
    env = await create_env(api, "auto", start=False)
    first = await env.consumer()
    second = await env.session.create_consumer(env.session.create_queue("other"))

    async def on_message(message: Any) -> None:
        del message

    first.listener = on_message
    assert first.listener is not None
    assert isinstance(await result_or_error(second.receive_no_wait()), jmsish.IllegalStateError)
    first.listener = None
    await send(env.connection, "other", "m1")
    await env.connection.start()
    await expect(second, "m1 none")


async def test_redelivery_continues_during_backoff(api: Api) -> None:
    """The consumer backs off from the fourth consecutive failure."""
    env = await create_env(api, "auto", "a b", start=False)
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(describe(message))
        if message.body == "a" and message.delivery_count <= 5:
            raise ValueError("refused")

    (await env.consumer()).listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(7) == "a a[R2] a[R3] a[R4] a[R5] a[R6] b".split()
    await env.connection.close()
    assert env.queue.depth == 0


@pytest.mark.parametrize("mode", ["transacted", "client"])
async def test_listener_gets_what_an_idle_sibling_has_prefetched(api: Api, mode: str) -> None:
    env = await create_env(api, mode, "a b c d e f")
    first, second = await env.consumer(), await env.consumer()
    await expect(first, "a b")
    log = api.log()
    second.listener = lambda message: log.add(describe(message))
    assert await log.wait_for_count(4) == "c d e f".split()
