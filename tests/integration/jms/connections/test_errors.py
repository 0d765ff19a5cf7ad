"""JMS 3.1 requirements for exception types and their attributes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import jmsish
from jmsish.errors import error_for
from tests.support.jms.api import Api
from tests.support.jms.steps import create_env, cut_after_discharge, expect


async def raised_by(call: Callable[[], Any]) -> Any:
    """Return the exception that a sync or async call raises."""
    try:
        result = call()
        if isinstance(result, Awaitable):
            await result
    except Exception as error:
        return error
    raise AssertionError("nothing was raised")


async def test_error_has_message_condition_and_cause(api: Api) -> None:
    api.start_broker(config={"policy": {"auto_create": False}, "queues": {"orders": {}}})
    env = await create_env(api, "transacted", "m1", cuttable=True)
    refused = await raised_by(lambda: env.session.create_consumer(env.session.create_queue("nowhere")))
    assert isinstance(refused, jmsish.InvalidDestinationError) and "nowhere" in str(refused)
    assert refused.condition == "amqp:not-found" and refused.scope == "link"
    await expect(await env.consumer(), "m1")
    lost = await cut_after_discharge(api, lambda: api.cut(env.connection), env.session.commit())
    assert isinstance(lost, jmsish.TransactionInDoubtError)
    assert isinstance(lost.__cause__, jmsish.ConnectionLostError)
    await env.connection.close()
    closed = await raised_by(env.connection.create_session)
    assert isinstance(closed.__cause__, jmsish.ConnectionLostError)


@pytest.mark.parametrize("api", ["sync-tcp", "aio-tcp"], indirect=True)
async def test_connect_error_is_caused_by_os_error(api: Api, closed_port: int) -> None:
    error = await raised_by(lambda: api.connect(f"amqp://127.0.0.1:{closed_port}"))
    assert isinstance(error, jmsish.ConnectionLostError) and f"127.0.0.1:{closed_port}" in str(error)
    assert isinstance(error.__cause__, OSError)


async def invalid_calls(api: Api) -> dict[str, tuple[type[Exception], Callable[[], Any]]]:
    env = await create_env(api, "client")
    transacted = await env.connection.create_session(transacted=True)
    producer = await env.session.create_producer(env.destination)
    await producer.send({"a": 1})
    await producer.send(b"12")
    consumer = await env.consumer()
    map_message: Any = await consumer.receive(timeout=30)
    bytes_message: Any = await consumer.receive(timeout=30)
    bytes_message.read_bytes(2)
    return {
        "commit": (jmsish.IllegalStateError, env.session.commit),
        "rollback": (jmsish.IllegalStateError, env.session.rollback),
        "recover": (jmsish.IllegalStateError, transacted.recover),
        "client-id": (jmsish.InvalidClientIDError, lambda: api.connect(client_id="")),
        "destination": (jmsish.InvalidDestinationError, lambda: env.session.create_consumer(None)),  # type: ignore[arg-type]
        "selector": (
            jmsish.InvalidSelectorError,
            lambda: env.session.create_consumer(env.destination, "colour = = 'red'"),
        ),
        "browser": (jmsish.InvalidSelectorError, lambda: env.session.create_browser(env.destination, "a >")),
        "eof": (jmsish.MessageEOFError, bytes_message.read_byte),
        "format": (jmsish.MessageFormatError, lambda: map_message.get_boolean("a")),
        "not-readable": (jmsish.MessageNotReadableError, env.session.create_bytes_message().read_byte),
        "not-writeable": (jmsish.MessageNotWriteableError, lambda: bytes_message.write_byte(1)),
        "properties": (jmsish.MessageNotWriteableError, lambda: map_message.set_int_property("n", 1)),
    }


@pytest.mark.parametrize(
    "case",
    [
        "commit", "rollback", "recover", "client-id", "destination", "selector", "browser", "eof", "format",
        "not-readable", "not-writeable", "properties",
    ],
)  # fmt: skip
async def test_invalid_call_raises_specified_error(api: Api, case: str) -> None:
    error_type, call = (await invalid_calls(api))[case]
    error = await raised_by(call)
    assert type(error) is error_type and isinstance(error, jmsish.JMSError) and str(error)


@pytest.mark.parametrize("scope", ["connection", "session", "link"])
def test_resource_limit_maps_to_allocation_error(scope: str) -> None:
    error = error_for("amqp:resource-limit-exceeded", "too many", scope)
    assert type(error) is jmsish.ResourceAllocationError and error.condition == "amqp:resource-limit-exceeded"


def test_transaction_in_progress_error_is_exported() -> None:
    """It is never raised, because there are no externally managed transactions."""
    assert issubclass(jmsish.TransactionInProgressError, jmsish.JMSError)


def test_session_supports_both_queues_and_topics() -> None:
    assert not [name for name in dir(jmsish) if name.startswith(("QueueSession", "TopicSession", "QueueConnection"))]
    for session in (jmsish.Session, jmsish.aio.Session):
        assert hasattr(session, "create_browser") and hasattr(session, "create_durable_consumer")
