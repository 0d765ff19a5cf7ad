"""JMS 3.1 requirements for closing connections, sessions, producers and consumers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

import jmsish
from tests.support.jms.api import AioApi, Api, SyncApi
from tests.support.jms.steps import MODES, Env, completion_callback, create_env, describe, expect, result_or_error, send


async def test_connection_close_closes_all_children(api: Api) -> None:
    connection = await api.connect()
    others = await api.connect()
    uses: list[Callable[[], Any]] = []
    for mode in MODES:
        session = await connection.create_session(**MODES[mode])
        queue = session.create_queue(mode)
        producer, consumer = await session.create_producer(queue), await session.create_consumer(queue)
        browser = await session.create_browser(queue)
        uses += [
            lambda producer=producer: producer.send("x"),
            lambda consumer=consumer: consumer.receive_no_wait(),
            lambda browser=browser: first_message(browser),
            lambda session=session: session.create_producer(None),
        ]
    await connection.close()
    for use in uses:
        assert isinstance(await result_or_error(use()), jmsish.IllegalStateError)
    await send(others, "auto", "m1")
    assert api.broker.queue("auto").consumer_count == 0
    assert len(list(api.broker.connections())) == 1


async def first_message(browser: Any) -> Any:
    async for message in browser:
        return message
    return None


@pytest.mark.parametrize("lost", [False, True], ids=["connected", "lost"])
async def test_close_is_idempotent(api: Api, lost: bool) -> None:
    env = await create_env(api, "client", "m1", cuttable=True)
    resources: list[Any] = [
        await env.consumer(), await env.session.create_producer(env.destination),
        await env.session.create_browser(env.destination), env.session, env.connection,
    ]  # fmt: skip
    if lost:
        api.cut(env.connection)
    for resource in [*resources, *reversed(resources), *resources]:
        await resource.close()


@pytest.mark.parametrize("parent", ["session", "connection"])
@pytest.mark.parametrize("mode", ["auto", "transacted"])
async def test_close_after_parent_close_succeeds(api: Api, mode: str, parent: str) -> None:
    env = await create_env(api, mode, "m1", close_timeout=None)
    session, queue = env.session, env.destination
    anonymous, producer, idle = [await session.create_producer(destination) for destination in (None, queue, queue)]
    consumer, browser = await env.consumer(), await session.create_browser(queue)
    await producer.send("m2", on_completion=lambda message, error: None)
    await anonymous.send("m3", destination=queue)
    await expect(consumer, "m1")
    await {"session": session, "connection": env.connection}[parent].close()
    for resource in (producer, anonymous, idle, consumer, browser, session, env.connection, producer):
        await resource.close()
    for use in (session.commit, session.rollback, lambda: producer.send("m4")):
        assert isinstance(await result_or_error(use()), jmsish.IllegalStateError)


async def test_methods_and_setters_fail_after_close(api: Api) -> None:
    env = await create_env(api, "auto", "m1")
    consumer = await env.consumer()
    temporary = await env.session.create_temporary_queue()
    await env.session.close()
    session = env.session
    for create in (
        lambda: session.create_queue("x"), lambda: session.create_topic("x"), session.create_message,
        session.create_text_message, session.create_bytes_message, session.create_map_message,
        session.create_stream_message, session.create_object_message,
    ):  # fmt: skip
        with pytest.raises(jmsish.IllegalStateError):
            create()
    with pytest.raises(jmsish.IllegalStateError):
        consumer.listener = lambda message: None
    for call in (session.unsubscribe("x"), session.create_temporary_topic(), session.recover(), session.rollback()):
        assert isinstance(await result_or_error(call), jmsish.IllegalStateError)
    with pytest.raises(jmsish.IllegalStateError):
        async with session.transaction():
            raise AssertionError("not reached")
    assert session.is_closed and session.acknowledge_mode is jmsish.AcknowledgeMode.AUTO and not session.transacted
    await temporary.delete()
    await env.connection.close()
    with pytest.raises(jmsish.IllegalStateError):
        env.connection.client_id = "x"
    assert isinstance(await result_or_error(env.connection.create_session()), jmsish.IllegalStateError)
    assert env.connection.is_closed and not env.connection.is_started


@pytest.mark.parametrize("closing", ["producer", "session", "connection"])
async def test_closed_producer_settings_are_read_only(api: Api, closing: str) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    producer.priority = 7
    await {"producer": producer, "session": env.session, "connection": env.connection}[closing].close()
    for name, value in {
        "priority": 3, "time_to_live": 1, "delivery_delay": 1, "delivery_mode": jmsish.DeliveryMode.NON_PERSISTENT,
        "disable_message_id": True, "disable_message_timestamp": True,
    }.items():  # fmt: skip
        with pytest.raises(jmsish.IllegalStateError):
            setattr(producer, name, value)
    assert producer.priority == 7 and not producer.time_to_live and not producer.disable_message_id


async def test_closed_error_keeps_connection_loss_as_cause(api: Api) -> None:
    env = await create_env(api, "auto", cuttable=True)
    api.cut(env.connection)
    error = await result_or_error(env.connection.create_session())
    assert isinstance(error, jmsish.ConnectionLostError)
    await env.connection.close()
    error = await result_or_error(env.connection.create_session())
    assert isinstance(error, jmsish.IllegalStateError) and isinstance(error.__cause__, jmsish.ConnectionLostError)


async def test_messages_stay_readable_after_close(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    for body in ("text", b"bytes", {"a": 1, "b": "c"}, [1, "two"]):
        await producer.send(body, properties={"colour": "red"})
    consumer = await env.consumer()
    received: list[Any] = [await consumer.receive(timeout=30) for _ in range(4)]
    created = env.session.create_map_message({"x": 1})
    await env.connection.close()
    assert [message.body for message in received] == ["text", b"bytes", {"a": 1, "b": "c"}, [1, "two"]]
    assert all(message.properties["colour"] == "red" and message.jms_message_id for message in received)
    assert all(message.jms_destination == env.destination for message in received)
    created.set_int("y", 2)
    assert created.body == {"x": 1, "y": 2}


@pytest.mark.parametrize("target", ["session", "connection"])
@pytest.mark.parametrize("mode", ["auto", "client", "individual", "transacted", "dups_ok"])
async def test_acknowledge_fails_after_close(api: Api, mode: str, target: str) -> None:
    env = await create_env(api, mode, "m1")
    (message,) = await expect(await env.consumer(), "m1")
    await (env.session if target == "session" else env.connection).close()
    assert isinstance(await result_or_error(message.acknowledge()), jmsish.IllegalStateError)


def close_target(env: Env, consumer: Any, target: str) -> Any:
    return {"consumer": consumer, "session": env.session, "connection": env.connection}[target]


@pytest.mark.parametrize("how", ["receive", "receive_body", "iteration"])
@pytest.mark.parametrize("target", ["consumer", "session", "connection"])
async def test_close_unblocks_receive(api: Api, target: str, how: str) -> None:
    env = await create_env(api, "auto")
    consumer = await env.consumer()

    async def receiving() -> Any:
        if how == "iteration":
            return [message async for message in consumer] or None
        return await (consumer.receive() if how == "receive" else consumer.receive_body(str))

    waiting = await api.spawn(receiving())
    await api.wait_until_receiving(consumer)
    await close_target(env, consumer, target).close()
    if isinstance(api, AioApi) and how != "iteration":
        assert waiting.done(), "close returned before receive"
    assert await waiting is None


@pytest.mark.parametrize("target", ["consumer", "session", "connection"])
async def test_listener_can_use_connection_while_close_waits(api: Api, target: str) -> None:
    env = await create_env(api, "auto", "m1", start=False)
    results = env.session.create_queue("results")
    sessions = [await env.connection.create_session() for _ in range(5)]
    env = await env.another("auto", same_connection=True)
    sessions.append(env.session)
    producers = [await session.create_producer(results) for session in sessions]
    consumer = await env.consumer()
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add("in")
        await log.wait_for("closing")
        await api.round_trips(3)
        for number, producer in enumerate(producers):
            await producer.send(f"r{number}")
        session = await env.connection.create_session(transacted=True)
        await (await session.create_producer(results)).send("r6")
        await session.commit()
        await message.acknowledge()
        log.add("out")

    async def closing() -> None:
        log.add("closing")
        await close_target(env, consumer, target).close()
        log.add("closed")

    consumer.listener = on_message
    await env.connection.start()
    await log.wait_for("in")
    await (await api.spawn(closing()))
    assert log.items == ["in", "closing", "out", "closed"]
    assert api.observe("results").bodies == [f"r{number}" for number in range(7)]
    await env.connection.close()
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("target", ["session", "connection"])
async def test_close_waits_for_listener_blocked_in_send(api: Api, target: str) -> None:
    api.start_broker().declare_queue("small", max_messages=1, overflow="block")
    env = await create_env(api, "auto", "m1", start=False)
    producer = await env.session.create_producer(env.session.create_queue("small"))
    await producer.send("r0")
    consumer = await env.consumer()
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add("in")
        error = await result_or_error(producer.send("r1"))
        log.add(f"sent {error}")

    async def closing() -> None:
        await close_target(env, consumer, target).close()
        log.add("closed")

    consumer.listener = on_message
    await env.connection.start()
    await log.wait_for("in")
    await api.round_trips(2)
    closer = await api.spawn(closing())
    await api.round_trips(3)
    assert log.items == ["in"]
    other = await env.another("auto")
    small = await other.session.create_consumer(other.session.create_queue("small"))
    await expect(small, "r0 r1")
    await closer
    assert log.items == ["in", "sent None", "closed"]
    await env.queue.assert_depth(0)


@pytest.mark.parametrize("target", ["session", "connection"])
async def test_listener_cannot_close_its_session_or_connection(api: Api, target: str) -> None:
    env = await create_env(api, "auto", "m1", start=False)
    consumer = await env.consumer()
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(type(await result_or_error(close_target(env, consumer, target).close())).__name__)

    consumer.listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(1) == ["IllegalStateError"]
    await env.queue.wait_for_depth(0)
    assert not env.session.is_closed
    await send(env.connection, "orders", "m2")
    assert await log.wait_for_count(2) == ["IllegalStateError"] * 2


async def test_listener_can_close_another_session(api: Api) -> None:
    env = await create_env(api, "auto", "m1", start=False)
    other = await env.connection.create_session()
    log = api.log()

    async def on_message(message: Any) -> None:
        await other.close()
        log.add("closed")

    (await env.consumer()).listener = on_message
    await env.connection.start()
    await log.wait_for_count(1)
    assert other.is_closed
    await env.queue.wait_for_depth(0)


async def test_listener_can_close_its_consumer(api: Api) -> None:
    env = await create_env(api, "auto", "m1 m2", start=False)
    results = await env.session.create_producer(env.session.create_queue("results"))
    consumer = await env.consumer()
    await env.prefetch_and_stop(2)
    log = api.log()

    async def on_message(message: Any) -> None:
        await consumer.close()
        await results.send(message.body)
        log.add("out")

    consumer.listener = on_message
    await env.connection.start()
    await log.wait_for_count(1)
    await env.queue.wait_for_depth(1, acquired=0)
    assert log.items == ["out"]
    assert api.observe("results").bodies == ["m1"]


@pytest.mark.parametrize("ending", ["acknowledge", "commit", "rollback", "recover"])
async def test_consumer_close_leaves_deliveries_unsettled(api: Api, ending: str) -> None:
    env = await create_env(api, "client" if ending in ("acknowledge", "recover") else "transacted", "m1 m2 m3")
    consumer = await env.consumer()
    messages = await expect(consumer, "m1 m2")
    await consumer.close()
    await env.queue.assert_depth(3, acquired=2)
    if ending == "acknowledge":
        await messages[0].acknowledge()
    else:
        await getattr(env.session, ending)()
    if ending in ("acknowledge", "commit"):
        await env.queue.assert_depth(1, acquired=0)
        await expect(await env.consumer(), "m3 none")
    else:
        await env.queue.assert_depth(3, acquired=0)
        await expect(await env.consumer(), "m1[R2] m2[R2] m3 none")


@pytest.mark.parametrize("target", ["session", "connection"])
async def test_close_rolls_back(api: Api, target: str) -> None:
    env = await create_env(api, "transacted", "m1")
    await expect(await env.consumer(), "m1")
    await (await env.session.create_producer(env.session.create_queue("results"))).send("r1")
    await close_target(env, None, target).close()
    await env.queue.assert_depth(1, acquired=0)
    await api.observe("results").assert_depth(0)
    await expect(await (await env.another("auto")).consumer(), "m1[R2] none")


@pytest.mark.parametrize("target", ["session", "connection"])
async def test_close_does_not_acknowledge_in_client_mode(api: Api, target: str) -> None:
    env = await create_env(api, "client", "m1 m2 m3")
    consumer = await env.consumer()
    (message,) = await expect(consumer, "m1")
    await message.acknowledge()
    await expect(consumer, "m2")
    await close_target(env, None, target).close()
    await expect(await (await env.another("auto")).consumer(), "m2[R2] m3 none")


async def test_each_session_close_redelivers_unacknowledged(api: Api) -> None:
    env = await create_env(api, "client", "m1")
    await expect(await env.consumer(), "m1")
    for count in (2, 3):
        await env.session.close()
        env = await env.another("client")
        await expect(await env.consumer(), f"m1[R{count}]")


@pytest.mark.parametrize("target", ["producer", "session", "connection"])
async def test_close_waits_for_asynchronous_sends(api: Api, target: str) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    log = api.log()

    async def done(message: Any, error: Any) -> None:
        await api.round_trips(1)
        log.add(f"{message.body} {error}")

    for number in range(5):
        await producer.send(f"m{number}", on_completion=completion_callback(api, done))
    await (producer if target == "producer" else close_target(env, None, target)).close()
    assert log.items == [f"m{number} None" for number in range(5)]
    await env.queue.assert_depth(5)


@pytest.mark.parametrize("target", ["producer", "session", "connection"])
async def test_close_fails_in_completion_callback(api: Api, target: str) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    log = api.log()

    async def done(message: Any, error: Any) -> None:
        closed: Any = producer if target == "producer" else close_target(env, None, target)
        log.add(type(await result_or_error(closed.close())).__name__)

    await producer.send("m1", on_completion=completion_callback(api, done))
    assert await log.wait_for_count(1) == ["IllegalStateError"]
    await producer.send("m2")
    await env.queue.assert_depth(2)


async def test_context_managers_close_on_exception(api: Api) -> None:
    connection = await api.connect()
    with pytest.raises(ZeroDivisionError):
        async with connection, await connection.create_session() as session:
            queue = session.create_queue("orders")
            async with await session.create_producer(queue) as producer:
                await producer.send("m1")
            async with await session.create_browser(queue) as browser:
                assert describe(await first_message(browser)) == "m1"
            async with await session.create_consumer(queue) as consumer:
                await expect(consumer, "m1")
            raise ZeroDivisionError
    assert session.is_closed and connection.is_closed
    for use in (lambda: producer.send("x"), lambda: consumer.receive_no_wait(), lambda: first_message(browser)):
        assert isinstance(await result_or_error(use()), jmsish.IllegalStateError)


def test_callback_helper_runs_coroutine_on_sync_api() -> None:

    async def done(message: Any, error: Any) -> None:
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        completion_callback(SyncApi("vm"), done)(None, None)
