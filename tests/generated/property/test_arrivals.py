"""No schedule of sends, timeouts, cancellations and closes loses or duplicates a message."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import jmsish
from jmsish import AcknowledgeMode, aio
from tests.support.effort import slow_examples
from tests.support.jms.steps import describe

timeouts = st.sampled_from([None, 0, 0.0, 0.0001, 0.001, 0.002])
# Can take minutes on a busy machine or with JMSISH_HYPOTHESIS=explore.
pytestmark = pytest.mark.timeout(900)

steps = st.one_of(
    st.tuples(st.just("send"), st.integers(1, 3)),
    st.tuples(st.just("receive"), timeouts),
    st.tuples(st.just("cancel"), st.none()),
    st.tuples(st.just("yield"), st.integers(0, 4)),
    st.tuples(st.just("close"), st.booleans()),
)
MODES: dict[str, dict[str, Any]] = {
    "auto": {},
    "client": {"acknowledge_mode": AcknowledgeMode.CLIENT},
    "transacted": {"transacted": True},
}


class Receiver:
    """A consumer whose receive task can be cancelled, and which can be closed and reopened."""

    def __init__(self, connection: aio.Connection, mode: str, prefetch: int) -> None:
        self.connection = connection
        self.mode = mode
        self.prefetch = prefetch
        self.received: list[str] = []
        self.task: asyncio.Task[Any] | None = None

    async def begin(self) -> None:
        self.session = await self.connection.create_session(**MODES[self.mode])
        self.queue = self.session.create_queue("orders")
        self.consumer = await self.session.create_consumer(self.queue, prefetch=self.prefetch)

    async def receive(self, timeout: float | None) -> None:
        if self.task is None or self.task.done():
            await self.collect()
            self.task = asyncio.create_task(self.consumer.receive(timeout=timeout))

    async def cancel(self) -> None:
        if self.task is not None:
            self.task.cancel()
            await self.collect()

    async def collect(self) -> None:
        """Wait for the receive task, then record and acknowledge its message, if any."""
        if self.task is None:
            return
        try:
            message = await self.task
        except asyncio.CancelledError:
            message = None
        except jmsish.IllegalStateError:
            message = None  # The task first ran after the close.
        self.task = None
        if message is not None:
            self.received.append(describe(message))
            if self.mode == "client":
                await message.acknowledge()
            elif self.mode == "transacted":
                await self.session.commit()

    async def close(self, session_too: bool) -> None:
        """Close during a receive, then open a new consumer and optionally a new session."""
        await self.consumer.close()
        await self.collect()
        if session_too:
            await self.session.close()
            await self.begin()
        else:
            self.consumer = await self.session.create_consumer(self.queue, prefetch=self.prefetch)


async def run_schedule(transport: str, mode: str, prefetch: int, schedule: list[tuple[str, Any]]) -> None:
    broker = jmsish.EmbeddedBroker()
    broker.start()
    sent: list[str] = []
    try:
        url = broker.url if transport == "vm" else broker.listen().url
        async with aio.connect(url) as connection:
            producer = await (await connection.create_session()).create_producer(aio.Queue("orders"))
            receiver = Receiver(connection, mode, prefetch)
            await receiver.begin()
            for step, argument in schedule:
                if step == "send":
                    for _ in range(argument):
                        sent.append(f"m{len(sent) + 1}")
                        await producer.send(sent[-1])
                elif step == "receive":
                    await receiver.receive(argument)
                elif step == "cancel":
                    await receiver.cancel()
                elif step == "close":
                    await receiver.close(argument)
                else:
                    for _ in range(argument):
                        await asyncio.sleep(0)
            await receiver.cancel()
            while len(receiver.received) < len(sent):
                await receiver.receive(5)
                assert receiver.task is not None
                await asyncio.wait([receiver.task])
                before = len(receiver.received)
                await receiver.collect()
                assert len(receiver.received) == before + 1, f"{sent} were sent, {receiver.received} received"
            assert receiver.received == sent, "expected every message in order, and none redelivered"
            assert await receiver.consumer.receive_no_wait() is None
        assert broker.queue("orders").depth == 0 if sent else True
    finally:
        broker.stop()


@pytest.mark.parametrize("transport", ["vm", "tcp"])
@settings(max_examples=slow_examples(75))
@given(st.sampled_from(list(MODES)), st.sampled_from([0, 1, 2, 100]), st.lists(steps, min_size=5, max_size=30))
def test_asyncio_receives_each_message_once_in_order(
    transport: str, mode: str, prefetch: int, schedule: list[tuple[str, Any]]
) -> None:
    asyncio.run(run_schedule(transport, mode, prefetch, schedule))


@pytest.mark.parametrize("transport", ["vm", "tcp"])
@settings(max_examples=slow_examples(75))
@given(
    st.lists(st.lists(timeouts.filter(lambda each: each is not None), max_size=12), min_size=1, max_size=3),
    st.sampled_from([0, 1, 2, 100]),
    st.lists(st.integers(1, 4), max_size=8),
)
def test_threads_receive_each_message_once(
    transport: str, readers: list[list[float]], prefetch: int, batches: list[int]
) -> None:
    with jmsish.EmbeddedBroker() as broker:
        url = broker.url if transport == "vm" else broker.listen().url
        with jmsish.connect(url) as connection:
            received: list[list[str]] = [[] for _ in readers]

            def read(waits: list[float], into: list[str]) -> None:
                with connection.create_session() as session:
                    consumer = session.create_consumer(session.create_queue("orders"), prefetch=prefetch)
                    for timeout in waits:
                        message = consumer.receive(timeout=timeout)
                        if message is not None:
                            into.append(describe(message))

            threads = [threading.Thread(target=read, args=pair) for pair in zip(readers, received, strict=True)]
            for thread in threads:
                thread.start()
            session = connection.create_session()
            queue = session.create_queue("orders")
            producer = session.create_producer(queue)
            total = 0
            for batch in batches:
                for _ in range(batch):
                    total += 1
                    producer.send(f"m{total}")
            for thread in threads:
                thread.join()
            rest: list[str] = []
            consumer = session.create_consumer(queue)
            while (message := consumer.receive_no_wait()) is not None:
                rest.append(describe(message))
    all_bodies = [body for each in (*received, rest) for body in each]
    assert sorted(all_bodies) == sorted(f"m{number}" for number in range(1, total + 1))
    assert rest == sorted(rest, key=lambda body: int(body[1:]))
