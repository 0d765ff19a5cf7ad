"""Common steps of JMS tests, and a notation for sequences of deliveries.

`m1` is a first delivery of the body "m1", `m1[R2]` a redelivery with JMSXDeliveryCount 2, and `none` a receive that
returns None. If JMSRedelivered and the count disagree, the delivery shows as `m1[!...]` and matches no expectation.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any

import pytest

import jmsish
from jmsish import AcknowledgeMode, aio
from jmsish.broker.links.coordinator import ControlLink
from tests.support.jms.api import Api, QueueObserver, SyncApi
from tests.support.jms.blocking import TIMEOUT, Blocking, inline, unwrap, wrap

MODES: dict[str, dict[str, Any]] = {
    "auto": {"acknowledge_mode": AcknowledgeMode.AUTO},
    "client": {"acknowledge_mode": AcknowledgeMode.CLIENT},
    "dups_ok": {"acknowledge_mode": AcknowledgeMode.DUPS_OK},
    "individual": {"acknowledge_mode": AcknowledgeMode.INDIVIDUAL},
    "none": {"acknowledge_mode": AcknowledgeMode.NONE},
    "transacted": {"transacted": True},
}


def describe(message: Any) -> str:
    """Format a delivery in the notation above."""
    body, flag, count = message.body, message.jms_redelivered, message.delivery_count
    if not flag and count == 1:
        return str(body)
    if flag and count > 1:
        return f"{body}[R{count}]"
    return f"{body}[!redelivered={flag},count={count}]"


def redelivered(sequence: str, count: int = 2) -> str:
    """Mark every message of the sequence as a redelivery with this delivery count."""
    return " ".join(f"{body}[R{count}]" for body in sequence.split())


def numbered(first: int, last: int) -> str:
    """Return the sequence "m<first> ... m<last>"."""
    return " ".join(f"m{number}" for number in range(first, last + 1))


async def expect(consumer: aio.MessageConsumer, sequence: str) -> list[Any]:
    """Assert that the consumer receives this sequence and return the messages."""
    expected = sequence.split()
    received: list[str] = []
    messages: list[Any] = []
    for word in expected:
        message = await (consumer.receive_no_wait() if word == "none" else consumer.receive(timeout=TIMEOUT))
        messages.append(message)
        received.append("none" if message is None else describe(message))
        assert received == expected[: len(received)]
    return messages


async def receive_all(consumer: aio.MessageConsumer) -> list[str]:
    """Receive and describe all available messages."""
    received = []
    while (message := await consumer.receive_no_wait()) is not None:
        received.append(describe(message))
    return received


async def send(connection: aio.Connection, queue: str, sequence: str, **arguments: Any) -> None:
    """Send each word as a text message and wait until all are enqueued."""
    session = await connection.create_session()
    producer = await session.create_producer(session.create_queue(queue))
    for body in sequence.split():
        await producer.send(body, **arguments)
    await session.close()


async def result_or_error[T](call: Awaitable[T]) -> T | jmsish.JMSError:
    """Return the result of the call, or the JMSError that it raises."""
    try:
        return await call
    except jmsish.JMSError as error:
        return error


async def cut_after_discharge(api: Api, cut: Callable[[], None], discharge: Coroutine[Any, Any, None]) -> Any:
    """Cut the connection between a commit or rollback and its response. Return the call's result or error."""
    log = api.log()
    add = (
        log.add
        if api.caller_name() == "MainThread"
        else partial(asyncio.get_running_loop().call_soon_threadsafe, log.add)
    )
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(ControlLink, "_discharge", lambda *_: add("discharge"))
        waiting = await api.spawn(result_or_error(discharge))
        await log.wait_for("discharge")
        cut()
        return await waiting


async def connect_error(api: Api, url: str, **options: Any) -> jmsish.JMSError:
    """Assert that connecting fails and return the error."""
    result = await result_or_error(api.connect(url, **options))
    assert isinstance(result, jmsish.JMSError), f"{url} was accepted"
    return result


async def connect_timeout_error(api: Api, url: str, expected: str, **options: Any) -> jmsish.JMSError:
    """Return the error of a connection attempt that times out with the expected text.

    `{}` in the text stands for the timeout. On a busy machine a short timeout may expire at an earlier stage of the
    handshake, so the attempt is repeated with longer ones.
    """
    for seconds in (0.2, 2, 10):
        error = await result_or_error(api.connect(url, connect_timeout=seconds, **options))
        assert isinstance(error, jmsish.JMSError), f"{url} answered"
        if expected.format(seconds) in str(error):
            return error
    raise AssertionError(f"{expected!r} is not in {error}")


async def retry_until_free[T](call: Callable[[], Coroutine[Any, Any, T]], api: Api) -> T:
    """Retry a call until the running listener has released the session."""
    while True:
        try:
            return await call()
        except jmsish.ConcurrencyError:
            await api.round_trips(1)


def completion_callback(api: Api, callback: Any) -> Any:
    """Adapt a coroutine function for use as `on_completion` on either API."""
    return (lambda *arguments: inline(callback(*arguments))) if isinstance(api, SyncApi) else callback


async def open_context(api: Api, mode: AcknowledgeMode = AcknowledgeMode.AUTO, **options: Any) -> Any:
    """Create a JMSContext that is closed after the test."""
    if isinstance(api, SyncApi):
        return track_context(api, Blocking(jmsish.create_context(api.url, mode, **options)))
    return track_context(api, await aio.create_context(api.url, mode, **options))


def track_context(api: Api, context: Any) -> Any:
    """Include the context's connection in barriers and teardown, and return the context."""
    connection = unwrap(context)._connection
    api.connections.append(wrap(connection) if isinstance(api, SyncApi) else connection)
    return context


class Env:
    """A connection, a session and a queue."""

    def __init__(self, api: Api, connection: aio.Connection, session: aio.Session, queue: str) -> None:
        self.api = api
        self.connection = connection
        self.session = session
        self.destination = session.create_queue(queue)
        self.queue: QueueObserver = api.observe(queue)

    async def consumer(self, **arguments: Any) -> aio.MessageConsumer:
        return await self.session.create_consumer(self.destination, **arguments)

    async def send(self, sequence: str, **arguments: Any) -> None:
        await send(self.connection, self.queue.name, sequence, **arguments)

    async def another(self, mode: str = "auto", *, same_connection: bool = False, **options: Any) -> Env:
        """Create another session for the same queue, by default on a new connection."""
        connection = self.connection if same_connection else await self.api.connect(**options)
        return Env(self.api, connection, await connection.create_session(**MODES[mode]), self.queue.name)

    async def prefetch_and_stop(self, count: int) -> None:
        """Start the connection just long enough to prefetch `count` messages."""
        await self.connection.start()
        await self.queue.wait_prefetched(count)
        await self.connection.stop()

    async def rollback_or_recover(self) -> None:
        await (self.session.rollback() if self.session.transacted else self.session.recover())

    async def settle(self, message: Any) -> None:
        """Commit a transacted session, otherwise acknowledge the message."""
        await (self.session.commit() if self.session.transacted else message.acknowledge())


async def create_env(api: Api, mode: str, sequence: str = "", *, queue: str = "orders", **options: Any) -> Env:
    """Connect, send the sequence to the queue and create a session in the given mode."""
    connection = await api.connect(**options)
    if sequence:
        await send(connection, queue, sequence)
    return Env(api, connection, await connection.create_session(**MODES[mode]), queue)
