"""Runs the demo with the sync API. The producer has its own thread; the worker uses the caller's."""

from __future__ import annotations

import threading
import time
from typing import Any

import jmsish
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
from jmsish.drivers.waiting import join_thread
from jmsish.testing import cut


class SyncRunner:
    """Executes the actions of a `workflow` generator on one transacted session."""

    connection: jmsish.Connection
    session: jmsish.Session

    def __init__(self, run: Run) -> None:
        self.run = run
        self.consumers: dict[str, jmsish.MessageConsumer] = {}
        self.producers: dict[str, jmsish.MessageProducer] = {}
        self.is_open = False

    def execute(self, workflow: Workflow) -> None:
        """Perform each action that the generator yields, and pass the result or error back to it."""
        try:
            action = next(workflow)
            while True:
                try:
                    result = self.perform(action)
                except jmsish.JMSError as error:
                    action = workflow.throw(error)
                else:
                    action = workflow.send(result)
        except StopIteration:
            pass
        finally:
            self.close()

    def close(self) -> None:
        if self.is_open:
            self.is_open = False
            self.connection.close()

    def perform(self, action: Action) -> Any:
        match action:
            case Receive(consumer):
                message = self.consumers[consumer].receive(timeout=POLL_SECONDS)
                return None if message is None else self.run.to_delivery(message)
            case Send(queue, number, body):
                self._producer(queue).send(body, properties={ORDER_NUMBER: number})
            case Commit():
                self.session.commit()
            case Rollback():
                self.session.rollback()
            case CloseConsumer(consumer):
                self.consumers.pop(consumer).close()
            case OpenConsumer(consumer):
                self.consumers[consumer] = self._create_consumer(self.run.queues.orders)
            case Open(names):
                self._open(names)
            case CutConnection():
                self.connection.create_session()  # the round trip
                cut(self.connection)
            case Peek():
                return self._peek()
            case Drain(queue, expected):
                return self._drain(queue, expected)
        return None

    def _open(self, names: tuple[str, ...]) -> None:
        self.close()
        self.connection = jmsish.connect(self.run.url, **self.run.next_options())
        self.is_open = True
        self.session = self.connection.create_session(transacted=True)
        self.producers.clear()
        self.consumers = {name: self._create_consumer(self.run.queues.orders) for name in names}

    def _create_consumer(self, queue: str) -> jmsish.MessageConsumer:
        return self.session.create_consumer(self.session.create_queue(queue))

    def _producer(self, queue: str) -> jmsish.MessageProducer:
        producer = self.producers.get(queue)
        if producer is None:
            producer = self.producers[queue] = self.session.create_producer(self.session.create_queue(queue))
        return producer

    def _peek(self) -> int | None:
        queue = self.session.create_queue(self.run.queues.orders)
        for _ in range(BROWSE_ATTEMPTS):
            with self.session.create_browser(queue) as browser:
                for message in browser:
                    return self.run.to_delivery(message).number
            # The broker requeues a lost connection's messages at an unknown time, so poll.
            time.sleep(POLL_SECONDS / BROWSE_ATTEMPTS)
        return None

    def _drain(self, queue: str, expected: int) -> list[Delivery]:
        received: list[Delivery] = []
        with self._create_consumer(queue) as consumer:
            while True:
                is_expected = len(received) < expected
                message = consumer.receive(timeout=POLL_SECONDS * 4) if is_expected else consumer.receive_no_wait()
                if message is None:
                    break
                received.append(self.run.to_delivery(message))
                if len(received) % 100 == 0:
                    self.session.commit()
            self.session.commit()
        return received


class ProducerThread(threading.Thread):
    """Sends all orders and records any error."""

    def __init__(self, run: Run) -> None:
        super().__init__(name="demo-producer", daemon=True)
        self.runner = SyncRunner(run)
        self.error: BaseException | None = None

    def run(self) -> None:
        try:
            self.runner.execute(self.runner.run.producer_workflow())
        except BaseException as error:
            self.error = error


def perform(run: Run) -> None:
    """Run the producer and the worker concurrently, then drain the queues."""
    producer = ProducerThread(run)
    producer.start()
    SyncRunner(run).execute(run.worker_workflow(lambda: producer.error))
    join_thread(producer, run.timeout)
    if producer.error is not None:
        raise producer.error
    SyncRunner(run).execute(run.drain_workflow())
