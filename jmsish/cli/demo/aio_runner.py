"""Runs the demo with the asyncio API. The producer and the worker are tasks on one event loop."""

from __future__ import annotations

import asyncio
from typing import Any

import jmsish.aio
from jmsish.cli.demo.run import BROWSE_ATTEMPTS, ORDER_NUMBER, POLL_SECONDS, Run
from jmsish.cli.demo.workflow import (
    Action,
    CloseConsumer,
    Commit,
    CutConnection,
    Delivery,
    Drain,
    Open,
    OpenConsumer,
    Peek,
    Receive,
    Rollback,
    Send,
    Workflow,
)
from jmsish.errors import JMSError
from jmsish.testing import cut


class AioRunner:
    """Executes the actions of a `workflow` generator on one transacted session."""

    connection: jmsish.aio.Connection
    session: jmsish.aio.Session

    def __init__(self, run: Run) -> None:
        self.run = run
        self.consumers: dict[str, jmsish.aio.MessageConsumer] = {}
        self.producers: dict[str, jmsish.aio.MessageProducer] = {}
        self.is_open = False

    async def execute(self, workflow: Workflow) -> None:
        """Perform each action that the generator yields, and pass the result or error back to it."""
        try:
            action = next(workflow)
            while True:
                try:
                    result = await self.perform(action)
                except JMSError as error:
                    action = workflow.throw(error)
                else:
                    action = workflow.send(result)
        except StopIteration:
            pass
        finally:
            await self.close()

    async def close(self) -> None:
        if self.is_open:
            self.is_open = False
            await self.connection.close()

    async def perform(self, action: Action) -> Any:
        match action:
            case Receive(consumer):
                message = await self.consumers[consumer].receive(timeout=POLL_SECONDS)
                return None if message is None else self.run.to_delivery(message)
            case Send(queue, number, body):
                await (await self._producer(queue)).send(body, properties={ORDER_NUMBER: number})
            case Commit():
                await self.session.commit()
            case Rollback():
                await self.session.rollback()
            case CloseConsumer(consumer):
                await self.consumers.pop(consumer).close()
            case OpenConsumer(consumer):
                self.consumers[consumer] = await self._create_consumer(self.run.queues.orders)
            case Open(names):
                await self._open(names)
            case CutConnection():
                await self.connection.create_session()  # the round trip
                cut(self.connection)
            case Peek():
                return await self._peek()
            case Drain(queue, expected):
                return await self._drain(queue, expected)
        return None

    async def _open(self, names: tuple[str, ...]) -> None:
        await self.close()
        self.connection = await jmsish.aio.connect(self.run.url, **self.run.next_options())
        self.is_open = True
        self.session = await self.connection.create_session(transacted=True)
        self.producers.clear()
        self.consumers = {name: await self._create_consumer(self.run.queues.orders) for name in names}

    async def _create_consumer(self, queue: str) -> jmsish.aio.MessageConsumer:
        return await self.session.create_consumer(self.session.create_queue(queue))

    async def _producer(self, queue: str) -> jmsish.aio.MessageProducer:
        producer = self.producers.get(queue)
        if producer is None:
            producer = await self.session.create_producer(self.session.create_queue(queue))
            self.producers[queue] = producer
        return producer

    async def _peek(self) -> int | None:
        queue = self.session.create_queue(self.run.queues.orders)
        for _ in range(BROWSE_ATTEMPTS):
            async with await self.session.create_browser(queue) as browser:
                async for message in browser:
                    return self.run.to_delivery(message).number
            # The broker requeues a lost connection's messages at an unknown time, so poll.
            await asyncio.sleep(POLL_SECONDS / BROWSE_ATTEMPTS)
        return None

    async def _drain(self, queue: str, expected: int) -> list[Delivery]:
        received: list[Delivery] = []
        async with await self._create_consumer(queue) as consumer:
            while True:
                is_expected = len(received) < expected
                message = await (
                    consumer.receive(timeout=POLL_SECONDS * 4) if is_expected else consumer.receive_no_wait()
                )
                if message is None:
                    break
                received.append(self.run.to_delivery(message))
                if len(received) % 100 == 0:
                    await self.session.commit()
            await self.session.commit()
        return received


async def perform(run: Run) -> None:
    """Run the producer and the worker concurrently, then drain the queues."""
    producer = asyncio.create_task(AioRunner(run).execute(run.producer_workflow()), name="demo-producer")

    def producer_error() -> BaseException | None:
        return producer.exception() if producer.done() and not producer.cancelled() else None

    try:
        await AioRunner(run).execute(run.worker_workflow(producer_error))
        await asyncio.wait_for(producer, run.timeout)
    finally:
        producer.cancel()
        await asyncio.gather(producer, return_exceptions=True)
    await AioRunner(run).execute(run.drain_workflow())
