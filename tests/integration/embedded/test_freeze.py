"""Freezing exchanges from threads, tasks and broker callbacks."""

from __future__ import annotations

import asyncio
import gc
import threading
import time
import weakref
from typing import Any

import pytest

import jmsish
from jmsish import aio
from jmsish._util import freeze_context


def broker_with_x(**options: Any) -> jmsish.EmbeddedBroker:
    broker = jmsish.EmbeddedBroker(**options)
    broker.declare_queue("q")
    broker.declare_exchange("x", "fanout").bind("q")
    return broker


@pytest.mark.parametrize("what", ["freeze", "bind"])
def test_freeze_during_routing_raises(what: str) -> None:
    """The clock runs inside the broker, so waiting for a freeze there would deadlock."""
    errors: list[BaseException] = []
    armed = threading.Event()

    def clock() -> float:
        if armed.is_set():
            armed.clear()
            try:
                if what == "bind":
                    broker.exchange("x").bind("q", timeout=0)
                else:
                    exchange.freeze(timeout=0).__enter__()
            except jmsish.FreezeReentryError as error:
                errors.append(error)
        return time.time()

    with broker_with_x(clock=clock) as broker:
        exchange = broker.exchange("x")
        bind = exchange.bind
        broker.exchange = lambda name: exchange  # type: ignore[method-assign]
        with jmsish.connect(broker.url) as connection, connection.create_session() as session:
            producer = session.create_producer(session.create_queue("x"))
            armed.set()
            producer.send("m")
        assert [type(error) for error in errors] == [jmsish.FreezeReentryError]
        assert broker.queue("q").depth == 1 and bind("q") is False and not exchange.is_frozen


def test_threads_and_loops_freeze_the_same_exchange() -> None:
    """The lock belongs to the broker and is not tied to an event loop."""
    held: list[str] = []
    with broker_with_x() as broker:
        exchange = broker.exchange("x")

        def in_thread(name: str) -> None:
            for _ in range(20):
                with exchange.freeze(timeout=30):
                    held.append(name)
                    assert held == [name]
                    held.clear()

        async def in_task(name: str) -> None:
            for _ in range(20):
                async with exchange.freeze(timeout=30):
                    held.append(name)
                    await asyncio.sleep(0)
                    assert held == [name]
                    held.clear()

        async def tasks(name: str) -> None:
            await asyncio.gather(*(in_task(f"{name}{number}") for number in range(3)))

        threads = [threading.Thread(target=in_thread, args=(f"thread {number}",)) for number in range(2)]
        loops = [threading.Thread(target=lambda n=n: asyncio.run(tasks(f"loop {n} "))) for n in range(2)]  # type: ignore[misc]
        for thread in threads + loops:
            thread.start()
        for thread in threads + loops:
            thread.join(60)
            assert not thread.is_alive()
        assert not exchange.is_frozen and exchange.waiting == 0


def test_only_owner_can_end_freeze() -> None:
    with broker_with_x() as broker:
        exchange = broker.exchange("x")
        freeze = exchange.freeze()
        freeze.__enter__()
        freeze.unbind("q")
        errors: list[BaseException] = []

        def leave() -> None:
            try:
                freeze.__exit__(None, None, None)
            except jmsish.IllegalStateError as error:
                errors.append(error)

        thread = threading.Thread(target=leave)
        thread.start()
        thread.join(30)
        assert len(errors) == 1 and "same thread or task" in str(errors[0])
        assert not exchange.is_frozen and len(exchange.bindings()) == 1


def test_subtask_send_raises_reentry_error() -> None:
    """Tasks and threads that inherit the block's context count as the holder."""

    async def main() -> None:
        with broker_with_x() as broker:
            async with aio.connect(broker.url) as connection:
                session = await connection.create_session()
                producer = await session.create_producer(session.create_queue("x"))
                async with broker.exchange("x").freeze():
                    with pytest.raises(jmsish.FreezeReentryError):
                        await asyncio.wait_for(producer.send("m"), 30)
                    with pytest.raises(jmsish.FreezeReentryError):
                        await asyncio.create_task(producer.send("m"))
                    with jmsish.connect(broker.url) as blocking, blocking.create_session() as other:
                        sender = other.create_producer(other.create_queue("x"))
                        with pytest.raises(jmsish.FreezeReentryError):
                            await asyncio.to_thread(sender.send, "m")
                await producer.send("after")
                assert broker.queue("q").depth == 1

    asyncio.run(main())


def test_subtask_change_raises_reentry_error() -> None:
    """Waiting for the block to end would deadlock."""

    async def main() -> None:
        with broker_with_x() as broker:
            exchange = broker.exchange("x")

            async def nested() -> None:
                async with broker.freeze("amq.topic", "x"):
                    raise AssertionError("not reached")

            async with exchange.freeze() as frozen:
                for wait in (
                    lambda: asyncio.to_thread(exchange.unbind, "q"),
                    lambda: asyncio.to_thread(exchange.rebind, remove=exchange.bindings()),
                    lambda: asyncio.create_task(nested()),
                ):
                    with pytest.raises(jmsish.FreezeReentryError, match="'x'"):
                        await wait()
                assert await asyncio.to_thread(broker.exchange("amq.topic").bind, "q", "k")
                assert frozen.is_held
            assert await asyncio.to_thread(exchange.unbind, "q")

    asyncio.run(main())


def test_close_does_not_wait_for_cancelled_send() -> None:
    async def main() -> None:
        with broker_with_x() as broker:
            connection = await aio.connect(broker.url, close_timeout=None)
            session = await connection.create_session()
            producer = await session.create_producer(session.create_queue("x"))
            sending = asyncio.create_task(producer.send("m1"))  # created outside the block, so it waits
            async with broker.exchange("x").freeze():
                while not broker.exchange("x").waiting:
                    await asyncio.sleep(0)
                sending.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await sending
                await connection.close()
            assert broker.queue("q").depth == 0

    asyncio.run(main())


def test_stream_and_context_sends_raise_reentry_error() -> None:
    with broker_with_x() as broker, jmsish.create_context(broker.url) as context:
        queue = context.create_queue("x")
        producer = context.create_producer()
        with broker.exchange("x").freeze():
            with pytest.raises(jmsish.FreezeReentryError):
                producer.send(queue, "m")
        producer.send(queue, "m")
        with jmsish.connect(broker.url) as connection, connection.create_session() as session:
            streaming = session.create_producer(queue)
            with broker.exchange("x").freeze(), pytest.raises(jmsish.FreezeReentryError):
                streaming.send(stream=[b"a", b"b"])
            streaming.send(stream=[b"a", b"b"])
        assert broker.queue("q").depth == 2


def test_freeze_does_not_affect_other_broker() -> None:
    with broker_with_x() as one, broker_with_x() as two:
        with jmsish.connect(two.url) as connection, connection.create_session() as session:
            producer = session.create_producer(session.create_queue("x"))
            with one.exchange("x").freeze():
                producer.send("m")
        assert two.queue("q").depth == 1


def test_dead_holder_is_cleaned_up() -> None:
    with broker_with_x() as broker:
        before = set(freeze_context.ACTIVE)  # left by other tests
        thread = threading.Thread(target=broker.exchange("x").freeze().__enter__)
        thread.start()
        thread.join(30)
        assert len(set(freeze_context.ACTIVE) - before) == 1
        with jmsish.connect(broker.url) as connection, connection.create_session() as session:
            producer = session.create_producer(session.create_queue("x"))
            producer.send("m")  # detects the dead holder
            producer.send("m")  # removes its record
        assert not freeze_context.ACTIVE and broker.queue("q").depth == 2


def test_finished_freeze_is_collected() -> None:
    with broker_with_x() as broker:
        freeze = broker.exchange("x").freeze()
        with freeze:
            freeze.bind("q", "other")
        reference = weakref.ref(freeze)
        del freeze
        gc.collect()
        assert reference() is None and freeze_context.ENCLOSING.get() == ()


def test_blocking_wait_in_event_loop_raises() -> None:
    async def main() -> None:
        with broker_with_x() as broker:
            exchange = broker.exchange("x")
            held, free = threading.Event(), threading.Event()

            def hold() -> None:
                with exchange.freeze():
                    held.set()
                    free.wait(30)

            thread = threading.Thread(target=hold)
            thread.start()
            assert held.wait(30)
            for blocking in (lambda: exchange.freeze().__enter__(), lambda: exchange.bind("q")):
                with pytest.raises(jmsish.IllegalStateError, match="would block the event loop"):
                    blocking()
            assert exchange.waiting == 0
            free.set()
            await asyncio.to_thread(thread.join, 30)
            with exchange.freeze() as frozen:  # allowed, since it need not wait
                assert len(frozen.bindings()) == 1

    asyncio.run(main())
