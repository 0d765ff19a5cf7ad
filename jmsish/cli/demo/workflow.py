"""The demo's producer and worker, written as generators that yield actions and receive their results.

This lets the sync API, the asyncio API and an in-memory test double run the same logic. A runner throws an action's
error into the generator at the corresponding ``yield``.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from typing import Any

from jmsish.cli.demo.audit import FinalMessage, OrderTracker
from jmsish.cli.demo.orders import Body, Order, digest
from jmsish.cli.demo.plan import Plan
from jmsish.errors import JMSError

CONSUMERS = ("A", "B")


@dataclass(frozen=True)
class Queues:
    """Queue names, unique to each run so that it starts with empty queues on any broker."""

    orders: str
    results: str
    dead: str

    @classmethod
    def named(cls, run: str) -> Queues:
        return cls(f"{run}.orders", f"{run}.results", f"{run}.dead")


@dataclass(frozen=True)
class Delivery:
    """A received order or result."""

    number: int
    body: Body
    count: int
    redelivered: bool


@dataclass(frozen=True)
class Open:
    """Connect, with a transacted session and a consumer for each name."""

    consumers: tuple[str, ...] = ()


@dataclass(frozen=True)
class Send:
    queue: str
    number: int
    body: Body


@dataclass(frozen=True)
class Receive:
    """Receive the consumer's next delivery, or None after a short timeout."""

    consumer: str


@dataclass(frozen=True)
class Commit:
    pass


@dataclass(frozen=True)
class Rollback:
    pass


@dataclass(frozen=True)
class CloseConsumer:
    consumer: str


@dataclass(frozen=True)
class OpenConsumer:
    consumer: str


@dataclass(frozen=True)
class Cut:
    """Drop the connection without a close handshake, as a network failure would."""


@dataclass(frozen=True)
class Peek:
    """Browse for the number of the first available order, or None after a short timeout."""


@dataclass(frozen=True)
class Drain:
    """Consume a whole queue: wait for ``expected`` messages, then take any others that are available."""

    queue: str
    expected: int


Action = Open | Send | Receive | Commit | Rollback | CloseConsumer | OpenConsumer | Cut | Peek | Drain
Workflow = Generator[Action, Any, None]


class WorkflowError(Exception):
    """The client or broker violated a guarantee that the demo relies on."""


def produce(orders: Sequence[Order], queue: str, batch: int, tracker: OrderTracker) -> Workflow:
    """Send the orders in transactions of `batch`."""
    yield Open()
    for start in range(0, len(orders), batch):
        chunk = orders[start : start + batch]
        for order in chunk:
            yield Send(queue, order.number, order.body)
        yield Commit()
        tracker.sent += len(chunk)


@dataclass
class Worker:
    """Alternates between two consumers on one transacted session.

    ``keep_waiting`` is given the number of consecutive empty receives and returns whether to try again.
    """

    plan: Plan
    tracker: OrderTracker
    queues: Queues
    keep_waiting: Callable[[int], bool]

    def workflow(self) -> Workflow:
        yield Open(CONSUMERS)
        turn = empty_polls = 0
        while not self.tracker.done:
            name = CONSUMERS[turn % len(CONSUMERS)]
            received = yield Receive(name)
            if received is None:
                empty_polls += 1
                if not self.keep_waiting(empty_polls):
                    return
                continue
            empty_polls = 0
            turn += 1
            yield from self.process(name, received)

    def process(self, name: str, received: Delivery) -> Workflow:
        self.tracker.delivered(received.number, received.count, received.redelivered)
        fails = self.plan.fails(received.number)
        dead_letters = (
            fails
            and not self.tracker.broker_limit
            and self.tracker.attempt_of(received.number) >= self.plan.max_attempts
        )
        if dead_letters:
            yield Send(self.queues.dead, received.number, received.body)
        elif not fails:
            yield Send(self.queues.results, received.number, self.result(name, received))
        first_attempt = self.tracker.attempt_of(received.number) == 1
        if first_attempt and received.number == self.plan.cut_at:
            yield from self.cut(received.number)
            return
        closing = first_attempt and received.number == self.plan.close_at
        if closing:
            yield CloseConsumer(name)
            self.tracker.consumers_closed += 1
        if fails and not dead_letters:
            yield Rollback()
            self.tracker.rolled_back(received.number)
        else:
            yield Commit()
            self.tracker.committed(received.number, dead=dead_letters)
        if closing:
            yield OpenConsumer(name)

    def result(self, name: str, received: Delivery) -> dict[str, Any]:
        attempt = self.tracker.attempt_of(received.number)
        return {"order": received.number, "digest": digest(received.body), "attempt": attempt, "consumer": name}

    def cut(self, number: int) -> Workflow:
        """Cut the connection before the commit, verify that the commit fails, and reconnect."""
        yield Cut()
        try:
            yield Commit()
        except JMSError:
            self.tracker.connection_cut(number)
        else:
            raise WorkflowError(f"the commit of order {number} succeeded although its connection was cut")
        yield Open()
        if not self.tracker.done:
            yield from self.await_head()
        for name in CONSUMERS:
            yield OpenConsumer(name)

    def await_head(self) -> Workflow:
        """Wait until the broker has detected the failure and requeued the interrupted order."""
        empty_polls = 0
        while self.keep_waiting(empty_polls):
            first = yield Peek()
            if first == self.tracker.head:
                return
            empty_polls += 1


def collect(queues: Queues, tracker: OrderTracker, found: dict[str, list[FinalMessage]]) -> Workflow:
    """Drain the three queues into ``found``, keeping their order."""
    yield Open()
    for queue, expected in (
        (queues.results, tracker.processed),
        (queues.dead, tracker.dead_lettered),
        (queues.orders, 0),
    ):
        messages = yield Drain(queue, expected)
        found[queue] = [to_final_message(received) for received in messages]


def to_final_message(received: Delivery) -> FinalMessage:
    """Take the digest from a result, or compute it for an order."""
    body = received.body
    if isinstance(body, dict) and set(body) == {"order", "digest", "attempt", "consumer"}:
        return FinalMessage(received.number, str(body["digest"]))
    return FinalMessage(received.number, digest(body))
