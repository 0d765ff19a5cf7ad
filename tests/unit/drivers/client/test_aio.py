"""The asyncio driver with a real client and broker: cancellation, timeouts and shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import threading
import warnings
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import jmsish
from jmsish import aio
from jmsish.drivers.client.aio_transports import AsyncSocket
from tests.support.drivers.aio import TIMEOUT, cancelled_after, run_scenario
from tests.support.drivers.mute import MutableProxy

ITERATIONS = range(31)
"""Numbers of event loop iterations after which a task is cancelled."""


async def drain(session: aio.Session, name: str = "q") -> list[str]:
    consumer = await session.create_consumer(session.create_queue(name))
    found = []
    while (message := await consumer.receive_no_wait()) is not None:
        found.append(message.get_body(str))
    await consumer.close()
    return found


@pytest.mark.parametrize("timeout", [None, 0, 0.001])
def test_cancelled_receive_loses_and_duplicates_nothing(url: str, timeout: float | None) -> None:
    async def scenario() -> None:
        async with aio.connect(url) as connection:
            sender = await connection.create_session()
            producer = await sender.create_producer(sender.create_queue("q"))
            session = await connection.create_session()
            consumer = await session.create_consumer(session.create_queue("q"))
            got = []
            for iterations in ITERATIONS:
                sending = asyncio.ensure_future(producer.send(f"m{iterations}"))
                message = await cancelled_after(iterations, consumer.receive(timeout=timeout))
                await sending
                if message is not None:
                    got.append(message.get_body(str))
            await consumer.close()
            assert got + await drain(session) == [f"m{iterations}" for iterations in ITERATIONS]

    run_scenario(scenario())


def test_receive_works_after_cancelled_drain(proxy: MutableProxy) -> None:
    """The drain response arrives while the next receive is waiting."""

    async def scenario() -> None:
        async with aio.connect(proxy.url) as connection:
            session = await connection.create_session()
            consumer = await session.create_consumer(session.create_queue("q"))
            for iterations in range(6):
                assert await cancelled_after(iterations, consumer.receive_no_wait()) is None
                waiting = asyncio.ensure_future(consumer.receive())
                sender = await connection.create_session()
                await (await sender.create_producer(sender.create_queue("q"))).send("m")
                assert (await waiting).get_body(str) == "m"

    run_scenario(scenario())


@pytest.mark.parametrize("call", ["commit", "rollback"])
def test_cancelled_discharge_is_atomic(url: str, call: str) -> None:
    async def scenario() -> None:
        async with aio.connect(url) as connection:
            for iterations in ITERATIONS:
                session = await connection.create_session(transacted=True)
                producer = await session.create_producer(session.create_queue("q"))
                await producer.send("a")
                await producer.send("b")
                await cancelled_after(iterations, getattr(session, call)())
                await producer.send("c")
                await session.commit()
                await session.close()
                found = await drain(await connection.create_session())
                is_eager = asyncio.get_running_loop().get_task_factory() is asyncio.eager_task_factory
                started = iterations > 0 or is_eager
                assert found == ((["a", "b"] if call == "commit" or not started else []) + ["c"])

    run_scenario(scenario())


def test_cancelled_send_leaves_session_usable(url: str) -> None:
    async def scenario() -> None:
        async with aio.connect(url) as connection:
            session = await connection.create_session()
            producer = await session.create_producer(session.create_queue("q"))
            for iterations in ITERATIONS:
                await cancelled_after(iterations, producer.send(f"m{iterations}"))
            await producer.send("last")
            found = await drain(session)
            assert found[-1] == "last" and len(found) == len(set(found)) >= len(ITERATIONS)

    run_scenario(scenario())


@pytest.mark.parametrize("what", ["consumer", "producer", "session", "connection"])
def test_cancelled_close_can_be_repeated(url: str, broker: jmsish.EmbeddedBroker, what: str) -> None:
    async def scenario() -> None:
        for iterations in ITERATIONS:
            connection = await aio.connect(url)
            session = await connection.create_session()
            producer = await session.create_producer(session.create_queue("q"))
            consumer = await session.create_consumer(session.create_queue("q"))
            parts: dict[str, Any] = {
                "consumer": consumer, "producer": producer, "session": session, "connection": connection
            }  # fmt: skip
            await producer.send(f"m{iterations}")
            await cancelled_after(iterations, parts[what].close())
            await parts[what].close()
            await connection.close()
        async with aio.connect(url) as connection:
            assert await drain(await connection.create_session()) == [f"m{iterations}" for iterations in ITERATIONS]

    run_scenario(scenario())


def test_close_waits_for_socket_to_close(proxy: MutableProxy) -> None:
    """A broker stopped right afterwards must not depend on this loop to close the socket."""

    async def scenario() -> None:
        connection = await aio.connect(proxy.url)  # the proxy does not forward EOF
        transport: Any = connection._driver.transport
        held = transport._transport.get_extra_info("socket")
        assert held.fileno() >= 0
        await connection.close()
        assert held.fileno() == -1

    run_scenario(scenario())


def test_cancelled_close_releases_prefetched_messages(url: str) -> None:
    """The close is still orderly, so unread messages keep their delivery count."""

    async def scenario() -> None:
        connection = await aio.connect(url)
        session = await connection.create_session()
        queue = session.create_queue("q")
        producer, consumer = await session.create_producer(queue), await session.create_consumer(queue)
        for body in ("heard", "unread"):
            await producer.send(body)
        entered, leave = asyncio.Event(), asyncio.Event()

        async def listener(_: Any) -> None:
            entered.set()
            await leave.wait()

        consumer.listener = listener
        await entered.wait()
        assert await cancelled_after(5, connection.close()) is None and connection.is_closed
        leave.set()
        async with aio.connect(url) as other:
            there = await (await other.create_session()).create_consumer(queue)
            got = [await there.receive(timeout=30) for _ in range(2)]
            assert [(m.body, m.delivery_count) for m in got if m is not None] == [("heard", 2), ("unread", 1)]

    run_scenario(scenario())


def test_cancelled_create_consumer_leaks_nothing(url: str, broker: jmsish.EmbeddedBroker) -> None:

    async def scenario(iterations: int) -> None:
        async with aio.connect(url, client_id=f"alice-{iterations}") as connection:
            session = await connection.create_session()
            queue, topic = session.create_queue(f"q-{iterations}"), session.create_topic(f"t-{iterations}")
            await (await session.create_producer(queue)).send("m1")
            created = [
                await cancelled_after(iterations, session.create_consumer(queue)),
                await cancelled_after(iterations, session.create_durable_consumer(topic, "s")),
            ]
            for consumer in created:
                if consumer is not None:
                    await consumer.close()
            other = await (await connection.create_session()).create_consumer(queue)
            message = await other.receive(timeout=30)
            assert message is not None and not message.jms_redelivered
            await (await session.create_durable_consumer(topic, "s")).close()
            await session.unsubscribe("s")

    for iterations in ITERATIONS:
        run_scenario(scenario(iterations))


def test_cancelled_create_leaks_no_session_or_producer(url: str) -> None:

    async def scenario() -> None:
        async with aio.connect(url) as connection:
            session = await connection.create_session()
            queue = session.create_queue("q")
            given: list[Any] = []
            for iterations in ITERATIONS:
                given += [
                    await cancelled_after(iterations, session.create_producer(queue)),
                    await cancelled_after(iterations, connection.create_session()),
                    await cancelled_after(iterations, connection.create_session(transacted=True)),
                ]
            for each in given:
                if each is not None:
                    await each.close()
            await session.create_producer(queue)
            core, engine = session._core, connection._core.engine
            assert len(connection._core.sessions) == 1 and len(engine.sessions) == 1
            assert len(core.sends.producers) == 1 and len(core.engine_session.links) == 1

    run_scenario(scenario())


def test_cancelled_create_leaks_no_temporary_queue(url: str, broker: jmsish.EmbeddedBroker) -> None:

    async def scenario(iterations: int) -> None:
        async with aio.connect(url) as connection:
            session = await connection.create_session()
            created = await cancelled_after(iterations, session.create_temporary_queue())
            if created is not None:
                await created.delete()
            await (await connection.create_session()).close()  # round trip to the broker
            assert not [view.name for view in broker.queues() if view.is_temporary]

    for iterations in ITERATIONS:
        run_scenario(scenario(iterations))


def test_cancelled_connect_leaks_no_connection(url: str, broker: jmsish.EmbeddedBroker) -> None:
    async def scenario() -> None:
        for iterations in ITERATIONS:
            connection = await cancelled_after(iterations, aio.connect(url))
            if connection is not None:
                await connection.close()
        while broker.connections():
            await asyncio.sleep(0)

    run_scenario(scenario())


def test_send_waiting_for_credit_can_be_cancelled(url: str) -> None:
    async def scenario() -> None:
        async with aio.connect(url) as connection:
            session = await connection.create_session()
            producer = await session.create_producer(session.create_queue("q"))
            link = producer._core.link
            assert link is not None
            credit, link.credit = link.credit, 0
            await cancelled_after(3, producer.send("never"))
            link.credit = credit
            await producer.send("m1")
            assert await drain(session) == ["m1"]

    run_scenario(scenario())


def test_repeatedly_cancelled_commit_keeps_session_locked(broker: jmsish.EmbeddedBroker, proxy: MutableProxy) -> None:
    async def scenario() -> None:
        async with aio.connect(proxy.url) as connection:
            session = await connection.create_session(transacted=True)
            producer = await session.create_producer(session.create_queue("q"))
            await producer.send("m1")
            with busy(broker):
                task = asyncio.ensure_future(session.commit())
                for _ in range(3):
                    await asyncio.sleep(0)
                    task.cancel()
                with pytest.raises(jmsish.ConcurrencyError):
                    await session.commit()
            with contextlib.suppress(asyncio.CancelledError):
                await task
            await producer.send("m2")
            await session.commit()
            assert await drain(await connection.create_session()) == ["m1", "m2"]

    run_scenario(scenario())


@contextlib.contextmanager
def busy(broker: jmsish.EmbeddedBroker) -> Iterator[None]:
    """Hold the broker lock for the duration of the block."""
    entered, left = threading.Event(), threading.Event()
    thread = threading.Thread(target=lambda: broker._call(lambda: (entered.set(), left.wait())), daemon=True)
    thread.start()
    entered.wait()
    try:
        yield
    finally:
        left.set()
        thread.join(TIMEOUT)


Step = tuple[str, int]
STEPS = st.lists(
    st.tuples(st.sampled_from(["send", "receive", "timeout", "no wait", "commit", "rollback"]), st.integers(0, 12)),
    max_size=25,
)


@given(steps=STEPS, prefetch=st.sampled_from([0, 1, 3, 100]), consumers=st.integers(1, 2), tcp=st.booleans())
def test_random_cancellations_lose_no_message(steps: list[Step], prefetch: int, consumers: int, tcp: bool) -> None:
    """Each message is either committed once or still in the queue."""
    with jmsish.EmbeddedBroker(config={"queues": {"q": {"max_delivery_attempts": 0}}}) as broker:
        url = f"amqp://127.0.0.1:{broker.listen().port}" if tcp else broker.url
        run_scenario(_schedule(url, steps, prefetch, consumers))


async def _schedule(url: str, steps: list[Step], prefetch: int, consumers: int) -> None:
    async with aio.connect(url) as connection:
        sender = await connection.create_session()
        producer = await sender.create_producer(sender.create_queue("q"))
        session = await connection.create_session(transacted=True)
        queue = session.create_queue("q")
        readers = [await session.create_consumer(queue, prefetch=prefetch) for _ in range(consumers)]
        sent: list[str] = []
        taken: list[str] = []
        committed: list[str] = []
        for number, (what, iterations) in enumerate(steps):
            reader = readers[number % consumers]
            call: Callable[[], Awaitable[Any]] | None = None
            if what == "send":
                sent.append(f"m{number}")
                await producer.send(sent[-1])
            elif what == "commit":
                await session.commit()
                committed, taken = committed + taken, []
            elif what == "rollback":
                await session.rollback()
                taken = []
            elif what == "no wait":
                call = reader.receive_no_wait
            else:
                call = (lambda r=reader: r.receive(timeout=0.001)) if what == "timeout" else reader.receive
            if call is not None:
                message = await cancelled_after(iterations, call())
                if message is not None:
                    taken.append(message.get_body(str))
        await session.rollback()
        await session.close()
        assert sorted(committed + await drain(sender)) == sorted(sent)


# -- listeners --------------------------------------------------------------------------------------------------------


def test_listener_survives_inner_cancellation(url: str) -> None:
    async def scenario() -> None:
        async with aio.connect(url) as connection:
            session = await connection.create_session()
            seen: list[tuple[str, int]] = []
            done = asyncio.Event()

            async def listen(message: Any) -> None:
                seen.append((message.get_body(str), message.delivery_count))
                if message.delivery_count == 1:
                    inner = asyncio.get_running_loop().create_future()
                    inner.cancel()
                    await inner
                done.set()

            consumer = await session.create_consumer(session.create_queue("q"))
            consumer.listener = listen
            sender = await connection.create_session()
            await (await sender.create_producer(sender.create_queue("q"))).send("m1")
            await done.wait()
            assert seen == [("m1", 1), ("m1", 2)]

    run_scenario(scenario())


# Timeouts and shutdown.


def test_internal_error_fails_all_waiters(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: None)
        connection = await aio.connect(url)
        session = await connection.create_session()
        consumer = await session.create_consumer(session.create_queue("other"))
        waiting = asyncio.ensure_future(consumer.receive())
        second = await connection.create_session()
        producer = await second.create_producer(second.create_queue("q"))

        def fail(*args: Any) -> None:
            raise RuntimeError("an error inside the client")

        monkeypatch.setattr(connection._core, "_on_disposition", fail)
        for call in (producer.send("m1"), waiting):
            with pytest.raises((jmsish.ConnectionLostError, RuntimeError)):
                await call
        await connection.close()

    run_scenario(scenario())


def test_unclosed_connection_warns_when_collected(broker: jmsish.EmbeddedBroker) -> None:
    async def scenario() -> None:
        connection = await aio.connect(broker.url)
        await connection.create_session()

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        run_scenario(scenario())
        gc.collect()
    assert any(w.category is ResourceWarning and "without close" in str(w.message) for w in caught)
    assert not broker.connections()


def test_wait_on_closed_connection_fails_immediately(url: str) -> None:

    async def scenario() -> None:
        connection = await aio.connect(url)
        await connection.close()
        with pytest.raises(jmsish.ConnectionLostError, match="has ended"):
            await connection._driver.wait(Future(), None)

    run_scenario(scenario())


def listener_result(consumer: aio.MessageConsumer, listener: Callable[[Any], Awaitable[Any]]) -> asyncio.Future[Any]:
    """Install a listener and return a future for its first result."""
    received = asyncio.get_running_loop().create_future()

    async def on_message(message: Any) -> None:
        try:
            received.set_result(await listener(message))
        except Exception as error:
            received.set_exception(error)

    consumer.listener = on_message
    return received


def test_listener_subtask_can_use_session(url: str) -> None:
    async def scenario() -> None:
        async with aio.connect(url) as connection:
            session = await connection.create_session(transacted=True)
            consumer = await session.create_consumer(session.create_queue("q"))
            replies = await session.create_producer(session.create_queue("replies"))

            async def listener(message: Any) -> None:
                await asyncio.create_task(replies.send("reply"))
                await asyncio.create_task(session.create_consumer(session.create_queue("another")))
                await asyncio.create_task(session.commit())
                await asyncio.create_task(consumer.close())

            received = listener_result(consumer, listener)
            sender = await connection.create_session()
            await (await sender.create_producer(sender.create_queue("q"))).send("m1")
            await received
            assert await drain(sender, "replies") == ["reply"] and not await drain(sender)

    run_scenario(scenario())


def test_listener_subtask_can_use_context(url: str) -> None:
    async def scenario() -> None:
        async with aio.create_context(url) as context:
            consumer = await context.create_consumer(context.create_queue("q"))

            async def listener(message: Any) -> Any:
                return await asyncio.create_task(context.create_consumer(context.create_queue("another")))

            received = listener_result(consumer, listener)  # type: ignore[arg-type]
            async with aio.create_context(url) as other:
                await (await other.create_producer()).send(other.create_queue("q"), "m1")
            assert (await received).destination.name == "another"

    run_scenario(scenario())


def test_input_before_attach_is_buffered() -> None:
    """The peer may send data or disconnect before the driver takes over the transport."""

    class Driver:
        transport: Any = None
        received: list[Any] = []

        def receive(self, data: bytes) -> None:
            self.received.append(data)

        def receive_eof(self, error: Exception | None) -> None:
            self.received.append(error)

        def flush(self) -> None:
            pass

        on_writable = flush

    driver: Any = Driver()
    transport = AsyncSocket(driver, "peer")
    transport.data_received(b"AMQP")
    transport.data_received(b"\x03\x01\x00\x00")
    transport.connection_lost(None)
    assert driver.received == []
    driver.transport = transport
    transport.on_attached()
    assert driver.received == [b"AMQP", b"\x03\x01\x00\x00", None]
    transport.on_attached()
    transport.data_received(b"more")
    assert driver.received == [b"AMQP", b"\x03\x01\x00\x00", None, b"more"]
