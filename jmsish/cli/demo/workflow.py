"""The demo's producer and worker, written as generators that yield actions and receive their results.

This lets the sync API, the asyncio API and an in-memory test double run the same logic. A runner performs each action
and sends its result into the generator, or throws its error there.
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
STALLED_POLLS = 3
"""Empty receives after which the worker stops alternating, and reads whichever consumer has orders."""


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
    """A received order or result. ``number`` identifies the order, and ``count`` is the delivery count."""

    number: int
    body: Body
    count: int
    redelivered: bool


@dataclass(frozen=True)
class Open:
    """Connect, replacing any previous connection, with a transacted session and the named consumers of orders."""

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
class CutConnection:
    """Make a round trip, and then drop the connection without a close handshake, as a network failure would.

    The round trip ensures that the broker knows of the last receive. Otherwise Artemis often does not count it.
    """


@dataclass(frozen=True)
class Peek:
    """Return the number of the first order on the queue without consuming it, or None after a short timeout."""


@dataclass(frozen=True)
class Drain:
    """Consume a whole queue: wait for ``expected`` messages, then take any others that are available."""

    queue: str
    expected: int


Action = Open | Send | Receive | Commit | Rollback | CloseConsumer | OpenConsumer | CutConnection | Peek | Drain
Workflow = Generator[Action, Any]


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
    """Processes the orders, alternating between two consumers on one transacted session.

    ``keep_waiting`` is given the number of consecutive empty receives and returns whether to try again.
    ``on_progress`` is called after each transaction.
    """

    plan: Plan
    tracker: OrderTracker
    queues: Queues
    keep_waiting: Callable[[int], bool]
    on_progress: Callable[[OrderTracker], None] = lambda tracker: None

    def workflow(self) -> Workflow:
        yield Open(CONSUMERS)
        turn = empty_polls = 0
        alternates = True
        while not self.tracker.done:
            name = CONSUMERS[turn % len(CONSUMERS)]
            received = yield Receive(name)
            if received is None:
                empty_polls += 1
                if not self.keep_waiting(empty_polls):
                    return
                # ActiveMQ Classic keeps an order for the consumer that it chose, which may be the other one.
                is_stalled = empty_polls >= STALLED_POLLS and self.tracker.sent > len(self.tracker.finished)
                if is_stalled or not alternates:
                    turn, alternates = turn + 1, False
                continue
            empty_polls = 0
            turn += alternates
            yield from self.process(name, received)
            self.on_progress(self.tracker)

    def process(self, name: str, received: Delivery) -> Workflow:
        """Handle one order from the consumer ``name`` in a transaction, with any failure that the plan has for it."""
        self.tracker.delivered(received.number, received.count, received.redelivered)
        fails = self.plan.fails(received.number)
        dead_letters = (
            fails
            and not self.tracker.broker_dead_letters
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
        yield CutConnection()
        try:
            yield Commit()
        except JMSError:
            self.tracker.connection_cut(number)
        else:
            raise WorkflowError(f"the commit of order {number} succeeded although its connection was cut")
        yield Open()
        if not self.tracker.done:
            yield from self.await_requeue()
        for name in CONSUMERS:
            yield OpenConsumer(name)

    def await_requeue(self) -> Workflow:
        """Wait until the broker has detected the failure and requeued the interrupted order."""
        empty_polls = 0
        while self.keep_waiting(empty_polls):
            first = yield Peek()
            if first is not None and first <= self.tracker.next_order:
                return
            empty_polls += 1


def collect(queues: Queues, tracker: OrderTracker, final_messages: dict[str, list[FinalMessage]]) -> Workflow:
    """Drain the three queues into ``final_messages``, keeping the order of the messages."""
    yield Open()
    for queue, expected in (
        (queues.results, tracker.processed),
        (queues.dead, tracker.dead_lettered),
        (queues.orders, 0),
    ):
        messages = yield Drain(queue, expected)
        final_messages[queue] = [to_final_message(received) for received in messages]


def to_final_message(received: Delivery) -> FinalMessage:
    """Identify a drained message. A result carries the digest of its order; for an order itself, compute it."""
    body = received.body
    if isinstance(body, dict) and set(body) == {"order", "digest", "attempt", "consumer"}:
        return FinalMessage(received.number, str(body["digest"]))
    return FinalMessage(received.number, digest(body))
