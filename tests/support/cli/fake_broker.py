"""An in-memory broker and runner for the demo's workflows, with fault injection."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any

from jmsish.cli.demo.orders import Body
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
from jmsish.errors import ConnectionLostError


@dataclass
class FakeMessage:
    number: int
    body: Body
    failures: int = 0
    attempts: int = 0  # excludes counts that a prefetched message gains from a connection failure


@dataclass
class FakeBroker:
    """``limit`` is the delivery limit (0 for none); ``buffered`` messages count as prefetched when a connection
    fails.
    """

    orders: str
    dead: str
    limit: int = 0
    buffered: int = 2
    queues: dict[str, list[FakeMessage]] = field(default_factory=lambda: defaultdict(list))

    def requeue(self, received: list[FakeMessage]) -> None:
        for message in received:
            message.failures += 1
            message.attempts += 1
            dead = self.limit and message.attempts >= self.limit
            self.queues[self.dead if dead else self.orders].append(message)
        self.queues[self.orders].sort(key=lambda message: message.number)


class FakeRunner:
    """A commit loses the results of the orders in ``vanish`` and fails to remove the orders in ``keep``."""

    def __init__(self, broker: FakeBroker, *, vanish: tuple[int, ...] = (), keep: tuple[int, ...] = ()) -> None:
        self.broker = broker
        self.vanish = vanish
        self.keep = list(keep)
        self.done: list[Action] = []
        self.reset()

    def reset(self) -> None:
        self.received: list[FakeMessage] = []
        self.sent: list[tuple[str, FakeMessage]] = []
        self.consumers: set[str] = set()
        self.is_cut = False

    def execute(self, workflow: Workflow) -> None:
        try:
            action = next(workflow)
            while True:
                self.done.append(action)
                try:
                    result = self.perform(action)
                except ConnectionLostError as error:
                    action = workflow.throw(error)
                else:
                    action = workflow.send(result)
        except StopIteration:
            pass

    def perform(self, action: Action) -> Any:
        match action:
            case Open(names):
                self.reset()
                self.consumers = set(names)
            case OpenConsumer(name):
                self.consumers.add(name)
            case CloseConsumer(name):
                self.consumers.remove(name)
            case Send(queue, number, body):
                self.sent.append((queue, FakeMessage(number, body)))
            case Receive(name):
                assert name in self.consumers
                return self.receive()
            case Commit():
                self.commit()
            case Rollback():
                self.broker.requeue(self.received)
                self.received, self.sent = [], []
            case CutConnection():
                self.cut()
            case Peek():
                waiting = self.broker.queues[self.broker.orders]
                return waiting[0].number if waiting else None
            case Drain(queue, _):
                return [
                    Delivery(message.number, message.body, 1, False) for message in self.broker.queues.pop(queue, [])
                ]
        return None

    def receive(self) -> Delivery | None:
        waiting = self.broker.queues[self.broker.orders]
        if not waiting:
            return None
        message = waiting.pop(0)
        self.received.append(message)
        return Delivery(message.number, message.body, message.failures + 1, message.failures > 0)

    def commit(self) -> None:
        if self.is_cut:
            raise ConnectionLostError("the connection was cut")
        for queue, message in self.sent:
            if message.number not in self.vanish:
                self.broker.queues[queue].append(message)
        for message in self.received:
            if message.number in self.keep:
                self.keep.remove(message.number)
                self.broker.requeue([message])
        self.received, self.sent = [], []

    def cut(self) -> None:
        self.is_cut = True
        for message in self.broker.queues[self.broker.orders][: self.broker.buffered]:
            message.failures += 1
        self.broker.requeue(self.received)
        self.received = []
