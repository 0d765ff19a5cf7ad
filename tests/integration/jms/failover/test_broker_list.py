"""Choosing a broker from a `failover:` list: unreachable hosts, advertised hosts and attempt limits."""

from __future__ import annotations

import logging
import socket
from typing import Any

import pytest

import jmsish
from jmsish import aio
from tests.support.jms.api import Api, tcp_only
from tests.support.jms.blocking import TIMEOUT
from tests.support.jms.failover import FailoverClient, FaultyProxy
from tests.support.jms.steps import connect_timeout_error, expect, result_or_error, send
from tests.support.relay import vacant_port

USERS = {"users": {"alice": {"password": "secret"}}}


def logged(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.name == "jmsish.client"]


@tcp_only
async def test_unreachable_brokers_are_logged_and_skipped(
    api: Api, unresolvable_host: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING, "jmsish.client")
    with vacant_port() as port:
        url = f"failover:(amqp://{unresolvable_host}:5672,amqp://127.0.0.1:{port},{api.url})"
        await send(await api.connect(url), "orders", "m1")
    lines = logged(caplog)
    assert len(lines) == 2
    assert f"{unresolvable_host}:5672" in lines[0] and "stage: resolve" in lines[0]
    assert "refused" in lines[1] and "stage: connect" in lines[1]


@tcp_only
async def test_final_error_lists_every_broker(api: Api, unresolvable_host: str) -> None:
    with vacant_port() as port:
        url = f"failover:(amqp://{unresolvable_host},amqp://127.0.0.1:{port})"
        error = await result_or_error(api.connect(url, startup_max_reconnect_attempts=2, reconnect_delay=0))
    assert isinstance(error, jmsish.ConnectionLostError)
    assert "in 2 attempts" in str(error) and unresolvable_host in str(error) and str(port) in str(error)


async def test_single_broker_error_is_raised_directly(api: Api) -> None:
    with vacant_port() as port:
        unreachable = "vm://missing" if api.transport == "vm" else f"amqp://127.0.0.1:{port}"
        error = await result_or_error(api.connect(f"failover:({unreachable})?failover.startupMaxReconnectAttempts=1"))
    assert isinstance(error, jmsish.ConnectionLostError) and str(error).startswith("cannot connect to")


@tcp_only
async def test_wrong_password_is_not_retried(api: Api) -> None:
    """Retries could lock the account."""
    broker = api.start_broker(config=USERS)
    errors: list[str] = []
    other = broker.listen()
    url = f"failover:({api.url},{other.url})"
    error = await result_or_error(api.connect(url, username="alice", password="wrong"))
    errors.append(str(error))
    assert isinstance(error, jmsish.JMSSecurityError)
    assert str(api.listener.port) in errors[0] and str(other.port) in errors[0] and "wrong" not in errors[0]


@tcp_only
async def test_rejected_password_is_tried_at_next_broker(api: Api) -> None:
    api.start_broker(config=USERS)
    with jmsish.EmbeddedBroker(config={"users": {"bob": {"password": "other"}}}) as strict:
        url = f"failover:({strict.listen().url},{api.url})"
        await send(await api.connect(url, username="alice", password="secret"), "orders", "m1")


@tcp_only
async def test_unresponsive_broker_is_skipped(api: Api) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        port = silent.getsockname()[1]
        url = f"failover:(amqp://127.0.0.1:{port},{api.url})"
        await send(await api.connect(url, connect_timeout=0.3), "orders", "m1")
        single_url = f"failover:(amqp://127.0.0.1:{port})?failover.startupMaxReconnectAttempts=1"
        expected = f"127.0.0.1:{port} accepted the connection and did not answer within {{}} s"
        error = await connect_timeout_error(api, single_url, expected)
    assert isinstance(error, jmsish.ConnectionLostError)


@tcp_only
async def test_idle_timeout_triggers_failover(api: Api) -> None:
    failover = FailoverClient(api)
    proxy = failover.proxy
    assert proxy is not None
    connection = await api.connect(f"failover:({proxy.url},{api.url})", idle_timeout=1)
    connection.event_listener = failover._on_event  # type: ignore[attr-defined]
    session = await connection.create_session()
    consumer = await session.create_consumer(session.create_queue("orders"))
    proxy.mute = True
    await failover.log.wait_for("ConnectionRestored")
    assert "idle-timeout" in str(failover.events[0].cause)
    await send(await api.connect(), "orders", "m1")
    await expect(consumer, "m1")
    proxy.close()


async def test_initial_connect_waits_for_broker(api: Api) -> None:
    name = "comes-late"
    with vacant_port() as port:
        url = f"failover:(vm://{name})" if api.transport == "vm" else f"failover:(amqp://127.0.0.1:{port})"
        waiting = await api.spawn(api.connect(url))
        await api.yield_()
    broker = api.start_broker(name=name)
    if api.transport == "tcp":
        broker.listen(port=port)
    await send(await waiting, "orders", "m1")
    await api.observe("orders").wait_for_depth(1)


async def test_connection_closes_after_last_attempt(api: Api) -> None:
    failover = FailoverClient(api)
    connection = await failover.connect(max_reconnect_attempts=2, reconnect_delay=0)
    log = api.log()
    connection.exception_listener = lambda error: log.add(str(error))
    session = await connection.create_session()
    consumer = await session.create_consumer(session.create_queue("orders"))
    waiting = await api.spawn(result_or_error(consumer.receive()))
    await api.wait_until_receiving(consumer)
    api.broker.stop()
    if failover.proxy is not None:
        failover.proxy.close()
    error = await waiting
    assert isinstance(error, jmsish.ConnectionLostError)
    assert connection.is_closed and isinstance(
        await result_or_error(connection.create_session()), jmsish.ConnectionLostError
    )
    await connection.close()
    api.connections.remove(connection)


async def test_close_while_offline(api: Api) -> None:
    failover = FailoverClient(api)
    connection = await failover.connect(initial_reconnect_delay=30)
    session = await connection.create_session()
    consumer = await session.create_consumer(session.create_queue("orders"))
    waiting = await api.spawn(result_or_error(consumer.receive()))
    await api.wait_until_receiving(consumer)
    failover.cut()
    await failover.log.wait_for("ConnectionInterrupted")
    await connection.close()
    assert await waiting is None
    with pytest.raises(jmsish.IllegalStateError):
        await connection.create_session()


@tcp_only
@pytest.mark.parametrize("action", ["REPLACE", "ADD", "IGNORE"])
async def test_failover_server_list_action(api: Api, action: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with jmsish.EmbeddedBroker() as second:
        listed = {"network-host": "127.0.0.1", "port": second.listen().port}
        advertise_server(api.broker, listed, monkeypatch)
        proxy = FaultyProxy(api.listener.host, api.listener.port)
        options: dict[str, Any] = {"amqp_open_server_list_action": action, "max_reconnect_attempts": 3}
        connection = await api.connect(f"failover:({proxy.url})", **options)
        log = api.log()
        connection.event_listener = lambda event: log.add(type(event).__name__)  # type: ignore[attr-defined]
        connection.exception_listener = lambda error: log.add("ended")
        await api.round_trips(1)
        proxy.close()
        await log.wait_for_count(2)
        if action == "IGNORE":
            assert log.items == ["ConnectionInterrupted", "ended"]
            return
        assert log.items == ["ConnectionInterrupted", "ConnectionRestored"]
        await send(connection, "orders", "m1")
        assert second.queue("orders").depth == 1
        await connection.close()


def advertise_server(broker: jmsish.EmbeddedBroker, listed: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """Add a failover-server-list entry to the broker's open frames."""
    from jmsish.engine.connection import Engine
    from jmsish.types import Symbol

    write_open = Engine._write_open

    def write_open_with_list(engine: Engine) -> None:
        if engine._handshake._is_server:
            entry = {Symbol(key): value for key, value in listed.items()}
            engine.properties = {**(engine.properties or {}), Symbol("failover-server-list"): [entry]}
        write_open(engine)

    monkeypatch.setattr(Engine, "_write_open", write_open_with_list)


@pytest.mark.parametrize("option", ["max_reconnect_attempts", "randomize"])
def test_failover_options_require_failover_url(option: str, closed_port: int) -> None:
    url = f"amqp://127.0.0.1:{closed_port}"
    for connect in (jmsish.connect, aio.connect):
        with pytest.raises(ValueError, match=rf"{option}.*failover:\("):
            connect(url, **{option: 1})


@tcp_only
async def test_temporary_consumers_survive_broker_restart(api: Api) -> None:
    """A stopping broker must close the connection without first detaching these consumers."""
    broker, log = api.broker, api.log()
    connection = await api.connect(f"failover:({api.url})", reconnect_delay=0.01, max_reconnect_delay=0.05)
    connection.event_listener = lambda event: log.add(type(event).__name__)  # type: ignore[attr-defined]
    connection.exception_listener = lambda error: log.add(repr(error))  # type: ignore[assignment]
    session = await connection.create_session()
    created = [await session.create_temporary_queue(), await session.create_temporary_topic()]
    consumers = [await session.create_consumer(each) for each in created]
    producer = await session.create_producer(None)
    port = api.listener.port
    for times in (1, 2, 3):
        broker.stop()
        broker.start()
        broker.listen(port=port)
        while log.items.count("ConnectionRestored") < times:
            await log.wait_for_count(len(log.items) + 1)
        for destination, consumer in zip(created, consumers, strict=True):
            await producer.send("m", destination=destination)
            message = await consumer.receive(timeout=TIMEOUT)
            assert message is not None and message.body == "m"
    assert not [item for item in log.items if "Error" in item]
