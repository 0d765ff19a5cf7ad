"""Verifies a demo run: each delivery as it arrives, and the contents of the queues at the end.

* One session processes the orders sequentially, so each delivery must be the first unfinished order. A rolled-back
  order must be redelivered before any later one.
* The delivery count starts at 1 and rises with each failed attempt. Prefetching does not raise it, except after a
  connection failure, when the broker cannot know which messages the application saw.
* At the end, each order must appear exactly once: as a result, or on the dead-letter queue.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from jmsish.cli.demo.orders import Order
from jmsish.cli.demo.plan import Plan


@dataclass
class OrderTracker:
    """Checks each delivery and keeps the running totals. Orders are identified by their number, counted from 1."""

    total: int
    max_attempts: int
    broker_dead_letters: bool = True
    """Whether the broker dead-letters an order after ``max_attempts``. If not, the worker does."""
    sent: int = 0
    next_order: int = 1
    redelivered: int = 0
    rollbacks: int = 0
    processed: int = 0
    dead_lettered: int = 0
    consumers_closed: int = 0
    out_of_order: int = 0
    wrong_count: int = 0
    failures: dict[int, int] = field(default_factory=dict)
    """The number of rollbacks of each order."""
    finished: set[int] = field(default_factory=set)
    cut_orders: list[int] = field(default_factory=list)
    """The orders during which the connection was cut."""
    notes: list[str] = field(default_factory=list)

    @property
    def connections_cut(self) -> int:
        return len(self.cut_orders)

    @property
    def done(self) -> bool:
        """Whether every order is finished. A broker that reorders can deliver the last one early."""
        return len(self.finished) >= self.total

    def attempt_of(self, number: int) -> int:
        """Return the number of the order's current attempt, counted from 1."""
        return self.failures.get(number, 0) + 1

    def delivered(self, number: int, count: int, redelivered: bool) -> None:
        """Record a delivery, and check its position, its delivery count and its redelivered flag."""
        failures = self.failures.get(number, 0)
        if failures:
            self.redelivered += 1
        if number != self.next_order:
            self.out_of_order += 1
            self.add_note(f"received order {number} but expected order {self.next_order}")
        # Each connection failure may have raised the count of the later orders, which could have been prefetched.
        tolerance = sum(number > cut for cut in self.cut_orders)
        if not failures + 1 <= count <= failures + 1 + tolerance or redelivered != (count > 1):
            self.wrong_count += 1
            self.add_note(
                f"order {number} has delivery count {count}, redelivered={redelivered}, after {failures} attempts"
            )

    def delivery_limit_hint(self) -> tuple[str, ...]:
        """Explain the first order that never returned after a rollback, if there is one."""
        vanished = sorted(self.failures.keys() - self.finished)
        if self.broker_dead_letters or not vanished:
            return ()
        text = f"order {vanished[0]} did not return after {self.failures[vanished[0]]} rollbacks"
        return (f"{text}; the broker's delivery limit may be below --max-attempts",)

    def rolled_back(self, number: int) -> None:
        """Record a rollback, whether by the worker or by the broker after a connection failure."""
        self.rollbacks += 1
        self.failures[number] = self.failures.get(number, 0) + 1
        if self.broker_dead_letters and self.failures[number] >= self.max_attempts:
            self.dead_lettered += 1
            self._finish(number)

    def connection_cut(self, number: int) -> None:
        """Record a connection failure while this order was being processed."""
        self.cut_orders.append(number)
        self.rolled_back(number)

    def committed(self, number: int, *, dead: bool = False) -> None:
        if dead:
            self.dead_lettered += 1
        else:
            self.processed += 1
        self._finish(number)

    def _finish(self, number: int) -> None:
        self.finished.add(number)
        # Never move backwards, or one reordering would be reported again for every later order.
        self.next_order = max(self.next_order, number + 1)

    def add_note(self, text: str) -> None:
        """Keep a note for the final report, up to a limit that fits on a screen."""
        if len(self.notes) < 20:
            self.notes.append(text)


@dataclass(frozen=True)
class FinalMessage:
    """The order number and body digest of a message found on a queue after the run."""

    number: int
    digest: str


@dataclass(frozen=True)
class Audit:
    """The totals of a finished run."""

    sent: int
    processed: int
    dead_lettered: int
    redelivered: int
    lost: int
    duplicated: int
    out_of_order: int
    wrong_count: int
    altered: int
    """Final messages whose body does not match their order."""
    misrouted: int
    """Failing orders that have a result, and other orders that were dead-lettered with attempts left."""
    left_over: int
    """Orders that were still on the order queue."""
    rollbacks: int
    consumers_closed: int
    connections_cut: int
    total: int
    strict_counts: bool = True
    """Whether a wrong delivery count fails the audit. Brokers differ in how they count."""
    notes: tuple[str, ...] = ()

    @property
    def passed(self) -> bool:
        errors = self.lost + self.duplicated + self.out_of_order + self.altered + self.misrouted + self.left_over
        if self.strict_counts:
            errors += self.wrong_count
        return errors == 0 and self.sent == self.total == self.processed + self.dead_lettered

    def as_json(self, **extra: object) -> str:
        totals = {
            "sent": self.sent,
            "processed": self.processed,
            "dead_lettered": self.dead_lettered,
            "redelivered": self.redelivered,
            "lost": self.lost,
            "doubled": self.duplicated,
            "out_of_order": self.out_of_order,
            "wrong_count": self.wrong_count,
            "altered": self.altered,
            "left_over": self.left_over,
            "rollbacks": self.rollbacks,
            "consumers_closed": self.consumers_closed,
            "connections_cut": self.connections_cut,
            "holds": self.passed,
        }
        return json.dumps(totals | extra)


def count_inversions(numbers: Sequence[int]) -> int:
    """Count the numbers that are lower than an earlier one."""
    highest = 0
    wrong = 0
    for number in numbers:
        wrong += number < highest
        highest = max(highest, number)
    return wrong


def compare(
    orders: Sequence[Order],
    plan: Plan,
    tracker: OrderTracker,
    results: Sequence[FinalMessage],
    dead: Sequence[FinalMessage],
    left_over: Sequence[FinalMessage] = (),
    *,
    strict_counts: bool = True,
) -> Audit:
    """Compare the orders with the messages found on the result, dead-letter and order queues after the run."""
    known = {order.number: order.digest for order in orders}
    good_results = [message.number for message in results if known.get(message.number) == message.digest]
    good_dead = [message.number for message in dead if known.get(message.number) == message.digest]
    occurrences = Counter([*good_results, *good_dead, *(message.number for message in left_over)])
    sent = [order.number for order in orders[: tracker.sent]]
    return Audit(
        sent=tracker.sent,
        processed=len(set(good_results)),
        dead_lettered=len(set(good_dead)),
        redelivered=tracker.redelivered,
        lost=sum(occurrences[number] == 0 for number in sent),
        duplicated=sum(count - 1 for count in occurrences.values()),
        out_of_order=tracker.out_of_order + count_inversions(good_results) + count_inversions(good_dead),
        wrong_count=tracker.wrong_count,
        altered=len(results) + len(dead) - len(good_results) - len(good_dead),
        misrouted=_count_misrouted(plan, tracker, good_results, good_dead),
        left_over=len(left_over),
        rollbacks=tracker.rollbacks,
        consumers_closed=tracker.consumers_closed,
        connections_cut=tracker.connections_cut,
        total=len(orders),
        strict_counts=strict_counts,
        notes=(*tracker.delivery_limit_hint(), *tracker.notes),
    )


def _count_misrouted(plan: Plan, tracker: OrderTracker, results: Sequence[int], dead: Sequence[int]) -> int:
    wrongly_processed = sum(plan.fails(number) for number in results)
    early = sum(not plan.fails(number) and tracker.failures.get(number, 0) < plan.max_attempts for number in set(dead))
    return wrongly_processed + early
