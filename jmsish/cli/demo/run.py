"""The settings and state of one demo run, shared by the sync and asyncio runners."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import count
from typing import Any

from jmsish.cli.demo.audit import Audit, FinalMessage, OrderTracker, compare
from jmsish.cli.demo.orders import Body, Order
from jmsish.cli.demo.plan import Plan
from jmsish.cli.demo.workflow import Delivery, Queues, Worker, Workflow, collect, produce
from jmsish.conformance.stage import read_client_id
from jmsish.message import Message

ORDER_NUMBER = "order_number"
"""The message property that identifies an order."""
POLL_SECONDS = 0.5
"""How long a runner waits for a message before reporting that there is none."""
BROWSE_ATTEMPTS = 10
"""How many times a runner browses an empty queue within `POLL_SECONDS`."""


@dataclass
class Run:
    """The settings and state of one demo run."""

    url: str
    orders: tuple[Order, ...]
    plan: Plan
    tracker: OrderTracker
    queues: Queues
    options: Mapping[str, Any] = field(default_factory=dict)
    """Keyword arguments for `connect`."""
    batch: int = 10
    timeout: float = 30.0
    strict_counts: bool = True
    on_progress: Callable[[OrderTracker], None] = lambda tracker: None
    """Called after each of the worker's transactions, so it must be cheap."""
    final_messages: dict[str, list[FinalMessage]] = field(default_factory=dict)
    """The messages drained after the run, by queue name."""
    traced: range = range(0)
    """The numbers of the orders that the timeline shows."""
    labels: dict[str, str] = field(default_factory=dict)
    """The timeline's name for each traced order, by message ID."""
    _connection_numbers: Iterator[int] = field(default_factory=count, init=False)

    def next_options(self) -> Mapping[str, Any]:
        """Return the options of a new connection. Only the first can have the user's client ID without a suffix."""
        client_id = read_client_id(self.url, self.options)
        if client_id and (number := next(self._connection_numbers)):
            return {**self.options, "client_id": f"{client_id}-demo-{number}"}
        return self.options

    def producer_workflow(self) -> Workflow:
        return produce(self.orders, self.queues.orders, self.batch, self.tracker)

    def worker_workflow(self, producer_error: Callable[[], BaseException | None]) -> Workflow:
        """Return the worker's workflow. It stops waiting for orders once ``producer_error`` returns an error."""

        def keep_waiting(empty_polls: int) -> bool:
            error = producer_error()
            if error is not None:
                raise error
            return empty_polls * POLL_SECONDS < self.timeout

        return Worker(self.plan, self.tracker, self.queues, keep_waiting, self.on_progress).workflow()

    def drain_workflow(self) -> Workflow:
        return collect(self.queues, self.tracker, self.final_messages)

    def to_delivery(self, message: Message) -> Delivery:
        """Convert a message for the workflow, and record its label if it appears in the timeline."""
        number = int(message.properties.get(ORDER_NUMBER, 0))
        if number in self.traced and message.jms_message_id:
            self.labels[message.jms_message_id] = f"order {number}"
        return Delivery(number, plain_body(message.body), message.delivery_count, message.jms_redelivered)

    def audit(self) -> Audit:
        return compare(
            self.orders,
            self.plan,
            self.tracker,
            self.final_messages.get(self.queues.results, []),
            self.final_messages.get(self.queues.dead, []),
            self.final_messages.get(self.queues.orders, []),
            strict_counts=self.strict_counts,
        )


def plain_body(body: object) -> Body:
    """Convert a received body back to the built-in types that were read from the file."""
    if isinstance(body, Mapping):
        return {str(name): plain_value(value) for name, value in body.items()}
    return body if isinstance(body, str) else "" if body is None else str(body)


def plain_value(value: object) -> object:
    """Convert an AMQP number such as `Long` to a plain int or float, so that its type does not affect the digest."""
    if isinstance(value, bool) or value is None:
        return value
    if isinstance(value, int):
        return int(value)
    return float(value) if isinstance(value, float) else value
