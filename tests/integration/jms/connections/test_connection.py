"""JMS 3.1 requirements for connections: threading, start and stop, client IDs, metadata and exception listeners."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import jmsish
from jmsish import aio
from jmsish.drivers.client import aio as loop
from tests.support.jms.api import Api, SyncApi
from tests.support.jms.blocking import Blocking
from tests.support.jms.steps import Env, create_env, describe, expect, result_or_error, send


async def factory_connection(api: Api, url: str | None = None, **options: Any) -> Any:
    """Create a connection that is authenticated, stopped and still unused."""
    connection: Any
    if isinstance(api, SyncApi):
        connection = Blocking(jmsish.ConnectionFactory(url or api.url, **options).create_connection())
    else:
        connection = await aio.ConnectionFactory(url or api.url, **options).create_connection()
    api.connections.append(connection)
    return connection


async def ignore_message(message: Any) -> None:
    """A listener that does nothing."""


# Threads


async def test_connection_and_destination_are_thread_safe(api: Api) -> None:
    connection = await api.connect()
    orders = jmsish.Queue("orders")

    async def work(name: str) -> list[str]:
        session = await connection.create_session()
        producer = await session.create_producer(orders)
        consumer = await session.create_consumer(orders, prefetch=0)
        received = []
        for number in range(20):
            await producer.send(f"{name} {number}")
            message: Any = await consumer.receive(timeout=30)
            received.append(message.body)
        await session.close()
        return received

    workers = [await api.spawn(work(f"w{n}"), name=f"worker {n}") for n in range(4)]
    received = [body for worker in workers for body in await worker]
    assert sorted(received) == sorted(f"w{n} {number}" for n in range(4) for number in range(20))
    await api.observe("orders").wait_for_depth(0)


@pytest.mark.parametrize("use", ["send", "receive", "create_producer", "create_consumer", "recover"])
async def test_concurrent_session_use_names_both_callers(api: Api, use: str) -> None:
    env = await create_env(api, "auto")
    consumer, producer = await env.consumer(), await env.session.create_producer(env.destination)
    other = await env.session.create_consumer(env.session.create_queue("others"))
    waiting = await api.spawn(consumer.receive(timeout=30), name="the first")
    await api.wait_until_receiving(consumer)
    calls: dict[str, Callable[[], Awaitable[Any]]] = {
        "send": lambda: producer.send("m0"),
        "receive": lambda: other.receive(timeout=30),
        "create_producer": lambda: env.session.create_producer(env.destination),
        "create_consumer": lambda: env.session.create_consumer(env.destination),
        "recover": lambda: env.session.recover(),
    }
    error = await result_or_error(calls[use]())
    assert isinstance(error, jmsish.ConcurrencyError)
    assert "'the first'" in str(error) and repr(api.caller_name()) in str(error)
    await send(await api.connect(), "orders", "m1")
    message = await waiting
    assert message is not None and describe(message) == "m1"
    await env.queue.wait_for_depth(0)


async def test_concurrent_receive_is_rejected(api: Api) -> None:
    env = await create_env(api, "client")
    consumer = await env.consumer()
    waiting = await api.spawn(consumer.receive(timeout=30), name="the first")
    await api.wait_until_receiving(consumer)
    for call in (consumer.receive(timeout=30), consumer.receive_no_wait(), consumer.receive_body(str, timeout=30)):
        assert isinstance(await result_or_error(call), jmsish.ConcurrencyError)
    await send(await api.connect(), "orders", "m1 m2")
    first: Any = await waiting
    assert describe(first) == "m1"
    (second,) = await expect(consumer, "m2")
    await second.acknowledge()
    await env.queue.assert_depth(0)


@pytest.mark.parametrize("target", ["consumer", "session", "connection"])
async def test_close_from_another_thread(api: Api, target: str) -> None:
    env = await create_env(api, "auto")
    consumer = await env.consumer()
    waiting = await api.spawn(consumer.receive(timeout=30))
    await api.wait_until_receiving(consumer)
    await {"consumer": consumer, "session": env.session, "connection": env.connection}[target].close()
    assert await waiting is None


@pytest.mark.parametrize("api", ["aio-vm", "aio-tcp"], indirect=True)
@pytest.mark.parametrize("target", ["consumer", "session", "connection"])
async def test_close_before_receive_blocks_returns_none(api: Api, target: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """An asyncio receive yields to the loop before it blocks. A close in that gap must not make it raise (JMS 8.8)."""
    env = await create_env(api, "auto")
    consumer = await env.consumer()
    monkeypatch.setattr(loop, "COALESCE_SECONDS", -1.0)
    waiting = await api.spawn(consumer.receive(timeout=30))
    assert consumer._core.waiter is None
    await {"consumer": consumer, "session": env.session, "connection": env.connection}[target].close()
    assert await waiting is None
    with pytest.raises(jmsish.IllegalStateError, match="closed"):
        await consumer.receive(timeout=30)


async def test_listeners_of_one_session_run_serially(api: Api) -> None:
    env = await create_env(api, "auto", start=False)
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(f"in {message.body}")
        await api.round_trips(2)
        log.add(f"out {message.body}")

    for name in ("one", "two", "three"):
        (await env.session.create_consumer(env.session.create_queue(name))).listener = on_message
        await send(env.connection, name, f"{name}1 {name}2")
    await env.connection.start()
    items = await log.wait_for_count(12)
    assert all(a.replace("in ", "out ") == b for a, b in zip(items[::2], items[1::2], strict=True))
    assert sorted(items[::2]) == sorted(f"in {name}{n}" for name in ("one", "two", "three") for n in (1, 2))


async def test_listeners_of_two_sessions_run_concurrently(api: Api) -> None:
    env = await create_env(api, "auto", "m1 m2", start=False)
    other = await env.another("auto", same_connection=True)
    log = api.log()

    def rendezvous(name: str, other_name: str) -> Any:
        async def on_message(message: Any) -> None:
            log.add(name)
            await log.wait_for(other_name)
            log.add(f"{name} met {other_name}")

        return on_message

    (await env.consumer(prefetch=1)).listener = rendezvous("one", "two")
    (await other.consumer(prefetch=1)).listener = rendezvous("two", "one")
    await env.connection.start()
    assert sorted(await log.wait_for_count(4)) == ["one", "one met two", "two", "two met one"]


async def test_running_listener_owns_the_session(api: Api) -> None:
    env = await create_env(api, "auto", "m1")
    producer = await env.session.create_producer(env.session.create_queue("others"))
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add("in")
        await log.wait_for("tried")
        await producer.send("from the listener")
        log.add("out")

    (await env.consumer()).listener = on_message
    await log.wait_for("in")
    for call in (producer.send("x"), env.session.recover(), env.session.create_producer(env.destination)):
        error = await result_or_error(call)
        assert isinstance(error, jmsish.ConcurrencyError)
        assert "jmsish listeners" in str(error) and repr(api.caller_name()) in str(error)
    log.add("tried")
    await env.session.close()
    assert log.items == ["in", "tried", "out"]
    assert api.observe("others").bodies == ["from the listener"]


async def test_receive_fails_in_session_with_listener(api: Api) -> None:
    env = await create_env(api, "auto", "m1", start=False)
    first = await env.consumer()
    second = await env.session.create_consumer(env.session.create_queue("others"))
    first.listener = ignore_message
    for consumer in (first, second):
        for call in (consumer.receive(timeout=30), consumer.receive_no_wait(), consumer.receive_body(str, timeout=30)):
            assert isinstance(await result_or_error(call), jmsish.IllegalStateError)
    first.listener = None
    await env.connection.start()
    await expect(first, "m1")


async def test_setting_listener_fails_during_receive(api: Api) -> None:
    env = await create_env(api, "auto")
    first = await env.consumer()
    second = await env.session.create_consumer(env.session.create_queue("others"))
    waiting = await api.spawn(first.receive(timeout=30), name="the receiver")
    await api.wait_until_receiving(first)
    for consumer in (first, second):
        with pytest.raises(jmsish.ConcurrencyError, match="the receiver"):
            consumer.listener = ignore_message
        assert consumer.listener is None
    await send(await api.connect(), "orders", "m1")
    message = await waiting
    assert message is not None and describe(message) == "m1"


@pytest.mark.parametrize("api", ["aio-vm", "aio-tcp"], indirect=True)
@pytest.mark.parametrize("use", ["receive", "receive_no_wait", "send", "create_producer"])
async def test_session_is_usable_right_after_listener_removal(
    api: Api, use: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The listener task may still be polling for a message. That must not cause a ConcurrencyError."""
    env = await create_env(api, "auto", "m1", start=False)
    consumer, producer = await env.consumer(), await env.session.create_producer(env.destination)
    await env.prefetch_and_stop(1)
    monkeypatch.setattr(loop, "COALESCE_SECONDS", -1.0)
    consumer.listener = ignore_message
    await env.connection.start()
    while env.session._exclusive._owner is None:
        await api.yield_()
    consumer.listener = None
    if use == "send":
        await producer.send("m2")
    elif use == "create_producer":
        await env.session.create_producer(env.destination)
    if use == "receive_no_wait":
        message = await consumer.receive_no_wait()
    else:
        message = await consumer.receive(timeout=30)
    assert message is not None and describe(message) == "m1"


# Start and stop


async def test_new_connection_is_stopped(api: Api) -> None:
    await send(await api.connect(), "orders", "m1 m2")
    connection = await factory_connection(api)
    assert not connection.is_started
    session = await connection.create_session()
    consumer = await session.create_consumer(session.create_queue("orders"))
    assert await consumer.receive_no_wait() is None and await consumer.receive(timeout=0.01) is None
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(describe(message))

    consumer.listener = on_message
    await api.round_trips(3)
    assert log.items == []
    await connection.start()
    assert connection.is_started
    assert await log.wait_for_count(2) == ["m1", "m2"]


async def test_send_and_browse_work_while_stopped(api: Api) -> None:
    connection = await factory_connection(api)
    session = await connection.create_session(transacted=True)
    await (await session.create_producer(session.create_queue("orders"))).send("m1")
    await session.commit()
    plain = await connection.create_session()
    await (await plain.create_producer(plain.create_queue("orders"))).send("m2")
    browser = await plain.create_browser(plain.create_queue("orders"))
    assert [message.body async for message in browser] == ["m1", "m2"]
    assert not connection.is_started


async def test_start_and_stop_are_idempotent(api: Api) -> None:
    env = await create_env(api, "auto", "m1 m2", start=False)
    consumer = await env.consumer()
    await env.connection.stop()
    for _ in range(2):
        await env.connection.start()
    await expect(consumer, "m1")
    for _ in range(2):
        await env.connection.stop()
    await expect(consumer, "none")
    await env.connection.start()
    await expect(consumer, "m2 none")


async def test_stop_suspends_pending_receive(api: Api) -> None:
    env = await create_env(api, "auto")
    consumer = await env.consumer()
    waiting = await api.spawn(consumer.receive(timeout=30))
    await api.wait_until_receiving(consumer)
    await env.connection.stop()
    await send(await api.connect(), "orders", "m1")
    await api.round_trips(3)
    assert not waiting.done()
    await env.connection.start()
    message = await waiting
    assert message is not None and describe(message) == "m1"


async def test_stop_suspends_listeners(api: Api) -> None:
    env = await create_env(api, "auto", "m1 m2 m3", start=False)
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(f"in {message.body}")
        await api.round_trips(2)
        log.add(f"out {message.body}")

    (await env.consumer()).listener = on_message
    await env.connection.start()
    await log.wait_for("in m1")
    await env.connection.stop()
    items = list(log.items)
    assert items[-1].startswith("out")
    await api.round_trips(3)
    assert log.items == items
    await env.connection.start()
    await log.wait_for("out m3")


async def test_receive_times_out_while_stopped(api: Api) -> None:
    env = await create_env(api, "auto")
    consumer = await env.consumer()
    waiting = await api.spawn(consumer.receive(timeout=0.2))
    await env.connection.stop()
    await send(await api.connect(), "orders", "m1")
    assert await waiting is None
    assert await consumer.receive(timeout=0.01) is None
    await env.connection.start()
    await expect(consumer, "m1")


async def test_listener_can_use_connection_while_stop_waits(api: Api) -> None:
    env = await create_env(api, "transacted", "m1", start=False)
    results = await env.session.create_producer(env.session.create_queue("results"))
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add("in")
        await log.wait_for("stopping")
        await api.round_trips(2)
        await results.send("one")
        await env.session.commit()
        session = await env.connection.create_session()
        await (await session.create_producer(session.create_queue("results"))).send("two")
        await session.close()
        log.add("out")

    async def stopping() -> None:
        log.add("stopping")
        await env.connection.stop()
        log.add("stopped")

    (await env.consumer()).listener = on_message
    await env.connection.start()
    await log.wait_for("in")
    await (await api.spawn(stopping()))
    assert log.items == ["in", "stopping", "out", "stopped"]
    await env.queue.assert_depth(0)
    assert api.observe("results").bodies == ["one", "two"]


async def test_stop_fails_in_listener(api: Api) -> None:
    env = await create_env(api, "auto", "m1 m2", start=False)
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(f"{message.body} {type(await result_or_error(env.connection.stop())).__name__}")

    (await env.consumer()).listener = on_message
    await env.connection.start()
    assert await log.wait_for_count(2) == ["m1 IllegalStateError", "m2 IllegalStateError"]
    assert env.connection.is_started


# Credentials, client IDs and metadata


@pytest.mark.parametrize("api", ["sync-tcp", "aio-tcp"], indirect=True)
async def test_wrong_credentials(api: Api) -> None:
    api.start_broker(config={"users": {"alice": {"password": "secret"}}})
    for call in (
        api.connect(username="alice", password="wrong"),
        factory_connection(api, username="eve", password="secret"),
        factory_connection(api),
    ):
        assert isinstance(await result_or_error(call), jmsish.JMSSecurityError)
    assert list(api.broker.connections()) == []


@pytest.mark.parametrize("source", ["keyword", "url"])
async def test_factory_client_id_cannot_be_changed(api: Api, source: str) -> None:
    if source == "keyword":
        connection = await factory_connection(api, client_id="preset")
    else:
        connection = await factory_connection(api, f"{api.url}?jms.clientID=preset")
    assert connection.client_id == "preset"
    with pytest.raises(jmsish.IllegalStateError, match="preset"):
        connection.client_id = "other"
    assert connection.client_id == "preset"
    await connection.start()
    assert [one.container_id for one in api.broker.connections()] == ["preset"]


async def test_client_id_can_be_set_once_before_use(api: Api) -> None:
    connection = await factory_connection(api)
    assert connection.client_id is None
    connection.client_id = "mine"
    with pytest.raises(jmsish.IllegalStateError, match="mine"):
        connection.client_id = "again"
    await connection.create_session()
    assert [one.container_id for one in api.broker.connections()] == ["mine"]


@pytest.mark.parametrize("use", ["start", "create_session", "connect"])
async def test_client_id_cannot_be_set_after_use(api: Api, use: str) -> None:
    if use == "connect":
        connection: Any = await api.connect()
    else:
        connection = await factory_connection(api)
        await getattr(connection, use)()
    with pytest.raises(jmsish.IllegalStateError, match="before"):
        connection.client_id = "late"
    assert connection.client_id is None
    await connection.close()
    with pytest.raises(jmsish.IllegalStateError, match="closed"):
        connection.client_id = "later"


async def test_empty_or_non_string_client_id_is_rejected(api: Api) -> None:
    connection = await factory_connection(api)
    for bad in ("", None):
        with pytest.raises(jmsish.InvalidClientIDError):
            connection.client_id = bad
    with pytest.raises(TypeError):
        connection.client_id = 7
    connection.client_id = "good"
    await connection.start()
    assert isinstance(await result_or_error(api.connect(client_id="")), jmsish.InvalidClientIDError)
    assert isinstance(await result_or_error(factory_connection(api, client_id="")), jmsish.InvalidClientIDError)
    assert len(list(api.broker.connections())) == 1


async def test_unencodable_client_id_is_rejected(api: Api) -> None:
    """The ID must be valid Unicode and fit into the AMQP open frame."""
    connection = await factory_connection(api)
    with pytest.raises(jmsish.InvalidClientIDError):
        connection.client_id = "half\ud800"
    connection.client_id = "long" * 200
    for _ in range(2):
        assert isinstance(await result_or_error(connection.start()), jmsish.InvalidClientIDError)
    await connection.close()
    assert isinstance(await result_or_error(api.connect(client_id="long" * 200)), jmsish.InvalidClientIDError)
    await (await factory_connection(api, client_id="long" * 200)).close()
    assert not api.broker.connections()
    await api.connect(client_id="x" * 250)


async def test_duplicate_client_id_is_rejected(api: Api) -> None:
    first = await api.connect(client_id="mine")
    assert isinstance(await result_or_error(api.connect(client_id="mine")), jmsish.InvalidClientIDError)
    late = await factory_connection(api)
    late.client_id = "mine"
    assert isinstance(await result_or_error(late.start()), jmsish.InvalidClientIDError)
    await send(first, "orders", "m1")
    await first.close()
    await send(await api.connect(client_id="mine"), "orders", "m2")
    await api.observe("orders").assert_depth(2)


async def test_metadata(api: Api) -> None:
    metadata = (await api.connect()).metadata
    assert (metadata.jms_version, metadata.jms_major_version, metadata.jms_minor_version) == ("3.1", 3, 1)
    assert metadata.jms_provider_name == "jmsish" and metadata.provider_version == jmsish.__version__
    assert jmsish.__version__.startswith(f"{metadata.provider_major_version}.{metadata.provider_minor_version}.")
    assert {"JMSXGroupID", "JMSXGroupSeq", "JMSXDeliveryCount"} <= set(metadata.jmsx_property_names)
    message = jmsish.TextMessage("x")
    for name in set(metadata.jmsx_property_names) - {"JMSXDeliveryCount"}:
        message.properties[name] = 1 if name == "JMSXGroupSeq" else "x"
    assert "ANONYMOUS-RELAY" in metadata.remote_capabilities and metadata.remote_container_id


# Exception listener


async def env_with_error_log(api: Api, **options: Any) -> tuple[Env, Any]:
    env = await create_env(api, "auto", **options)
    log = api.log()
    env.connection.exception_listener = lambda error: log.add(type(error).__name__)
    return env, log


async def test_exception_listener_calls_are_serial(api: Api) -> None:
    env = await create_env(api, "auto")
    log = api.log()

    async def on_error(error: jmsish.JMSError) -> None:
        name = "one" if "one" in str(error) else "two"
        log.add(f"in {name}")
        await api.round_trips(2)
        log.add(f"out {name}")

    env.connection.exception_listener = on_error
    for name in ("one", "two"):
        await env.session.create_consumer(env.session.create_queue(name))
    for name in ("one", "two"):
        api.broker.delete_queue(name)
    items = await log.wait_for_count(4)
    assert [item.partition(" ")[0] for item in items] == ["in", "out", "in", "out"]
    assert items[0][3:] == items[1][4:] and {items[0], items[2]} == {"in one", "in two"}


async def test_raised_errors_skip_exception_listener(api: Api) -> None:
    api.start_broker(config={"policy": {"auto_create": False}, "queues": {"orders": {}}})
    env, log = await env_with_error_log(api)
    nowhere = env.session.create_queue("nowhere")
    anonymous = await env.session.create_producer()
    for call in (
        env.session.create_consumer(nowhere),
        env.session.create_producer(nowhere),
        anonymous.send("m1", destination=nowhere),
        env.session.commit(),
    ):
        assert isinstance(await result_or_error(call), jmsish.JMSError)
    await api.round_trips(3)
    await env.connection.close()
    assert log.items == []


async def test_loss_raised_by_receive_skips_exception_listener(api: Api) -> None:
    env, log = await env_with_error_log(api, cuttable=True)
    consumer = await env.consumer()
    waiting = await api.spawn(result_or_error(consumer.receive(timeout=30)))
    await api.wait_until_receiving(consumer)
    api.cut(env.connection)
    assert isinstance(await waiting, jmsish.ConnectionLostError)
    assert isinstance(await result_or_error(env.connection.create_session()), jmsish.ConnectionLostError)
    await api.round_trips(3)
    await env.connection.close()
    assert log.items == []


async def test_idle_connection_loss_is_reported_once(api: Api) -> None:
    env, log = await env_with_error_log(api, cuttable=True)
    await env.consumer()
    api.cut(env.connection)
    assert await log.wait_for_count(1) == ["ConnectionLostError"]
    assert isinstance(await result_or_error(env.connection.create_session()), jmsish.ConnectionLostError)
    await env.connection.close()
    await api.round_trips(2)
    assert log.items == ["ConnectionLostError"]


@pytest.mark.parametrize("waits", [True, False], ids=["receiving", "idle"])
async def test_queue_deletion_is_reported_once(api: Api, waits: bool) -> None:
    env, log = await env_with_error_log(api)
    consumer = await env.consumer()
    if waits:
        waiting = await api.spawn(result_or_error(consumer.receive(timeout=30)))
        await api.wait_until_receiving(consumer)
    api.broker.delete_queue("orders")
    if waits:
        assert isinstance(await waiting, jmsish.InvalidDestinationError)
        await api.round_trips(3)
        assert log.items == []
    else:
        assert await log.wait_for_count(1) == ["InvalidDestinationError"]
        assert isinstance(await result_or_error(consumer.receive(timeout=30)), jmsish.InvalidDestinationError)
        assert len(log.items) == 1


async def test_failover_skips_unreachable_broker(api: Api, closed_port: int) -> None:
    dead = "vm://missing" if api.transport == "vm" else f"amqp://127.0.0.1:{closed_port}"
    connection = await api.connect(f"failover:({dead},{api.url})")
    await send(connection, "orders", "m1")
    await api.observe("orders").assert_depth(1)


async def test_exception_listener_can_use_the_api(api: Api) -> None:
    env = await create_env(api, "auto", cuttable=True)
    log = api.log()
    fresh = await api.connect()

    async def on_error(error: jmsish.JMSError) -> None:
        log.add(type(await result_or_error(env.connection.create_session())).__name__)
        await send(fresh, "orders", "m1")
        await env.session.close()
        await env.connection.close()
        log.add("closed")

    env.connection.exception_listener = on_error
    api.cut(env.connection)
    assert await log.wait_for_count(2) == ["ConnectionLostError", "closed"]
    await env.queue.assert_depth(1)


async def test_exception_listener_can_close_live_connection(api: Api) -> None:
    env = await create_env(api, "auto")
    log = api.log()

    async def on_error(error: jmsish.JMSError) -> None:
        await env.connection.close()
        log.add(f"closed after {type(error).__name__}")

    env.connection.exception_listener = on_error
    await env.consumer()
    other = await env.connection.create_session()
    elsewhere = await other.create_consumer(other.create_queue("others"))
    waiting = await api.spawn(elsewhere.receive(timeout=30))
    await api.wait_until_receiving(elsewhere)
    api.broker.delete_queue("orders")
    assert await waiting is None
    assert await log.wait_for_count(1) == ["closed after InvalidDestinationError"]
    assert env.connection.is_closed and env.session.is_closed


async def test_exception_listener_setter_validation(api: Api) -> None:
    connection = await api.connect()
    with pytest.raises(TypeError):
        connection.exception_listener = 5  # type: ignore[assignment]
    await connection.close()
    with pytest.raises(jmsish.IllegalStateError):
        connection.exception_listener = lambda error: None


async def test_acknowledge_mode_as_transacted_is_rejected(api: Api) -> None:
    """The JMS 2.0 form `create_session(CLIENT)` would otherwise create a transacted session that never commits."""
    connection = await api.connect()
    with pytest.raises(TypeError, match="acknowledge_mode="):
        await connection.create_session(jmsish.AcknowledgeMode.CLIENT)
