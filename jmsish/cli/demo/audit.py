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
    """Running totals of the demo.

    ``head`` is the next order expected. ``broker_limit`` is True if the broker, rather than the demo, dead-letters
    an order after ``max_attempts``.
    """

    total: int
    max_attempts: int
    broker_limit: bool = True
    sent: int = 0
    head: int = 1
    redelivered: int = 0
    rollbacks: int = 0
    processed: int = 0
    dead_lettered: int = 0
    consumers_closed: int = 0
    out_of_order: int = 0
    wrong_count: int = 0
    attempts: dict[int, int] = field(default_factory=dict)
    cut_at: list[int] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    @property
    def connections_cut(self) -> int:
        return len(self.cut_at)

    @property
    def done(self) -> bool:
        return self.head > self.total

    def attempt_of(self, number: int) -> int:
        """Return the number of the order's current attempt, counted from 1."""
        return self.attempts.get(number, 0) + 1

    def delivered(self, number: int, count: int, redelivered: bool) -> None:
        failures = self.attempts.get(number, 0)
        if failures:
            self.redelivered += 1
        if number != self.head:
            self.out_of_order += 1
            self.add_note(f"received order {number} but expected order {self.head}{self._delivery_limit_hint()}")
        tolerance = sum(number > cut for cut in self.cut_at)
        if not failures + 1 <= count <= failures + 1 + tolerance or redelivered != (count > 1):
            self.wrong_count += 1
            self.add_note(
                f"order {number} has delivery count {count}, redelivered={redelivered}, after {failures} attempts"
            )

    def _delivery_limit_hint(self) -> str:
        failures = self.attempts.get(self.head, 0)
        if self.broker_limit or not failures:
            return ""
        return f", which was rolled back {failures} times; the broker's delivery limit may be below --max-attempts"

    def rolled_back(self, number: int) -> None:
        """Record a rollback, whether by the worker or by the broker after a connection failure."""
        self.rollbacks += 1
        self.attempts[number] = self.attempts.get(number, 0) + 1
        if self.broker_limit and self.attempts[number] >= self.max_attempts:
            self.dead_lettered += 1
            self._finish(number)

    def connection_cut(self, number: int) -> None:
        """Record a connection failure during this order, which may raise the delivery count of prefetched orders."""
        self.cut_at.append(number)
        self.rolled_back(number)

    def committed(self, number: int, *, dead: bool = False) -> None:
        if dead:
            self.dead_lettered += 1
        else:
            self.processed += 1
        self._finish(number)

    def _finish(self, number: int) -> None:
        # Never move backwards, or one reordering would be reported again for every later order.
        self.head = max(self.head, number + 1)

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
    """The totals of a run. `holds` is True if all checks passed."""

    sent: int
    processed: int
    dead_lettered: int
    redelivered: int
    lost: int
    doubled: int
    out_of_order: int
    wrong_count: int
    altered: int
    misrouted: int
    left_over: int
    rollbacks: int
    consumers_closed: int
    connections_cut: int
    total: int
    strict_counts: bool = True
    notes: tuple[str, ...] = field(default=())

    @property
    def holds(self) -> bool:
        errors = self.lost + self.doubled + self.out_of_order + self.altered + self.misrouted + self.left_over
        if self.strict_counts:
            errors += self.wrong_count
        return errors == 0 and self.sent == self.total == self.processed + self.dead_lettered

    def as_json(self, **extra: object) -> str:
        names = ("sent", "processed", "dead_lettered", "redelivered", "lost", "doubled", "out_of_order", "wrong_count",
                 "altered", "left_over", "rollbacks", "consumers_closed", "connections_cut")  # fmt: skip
        return json.dumps({**{name: getattr(self, name) for name in names}, "holds": self.holds, **extra})


def inversions(numbers: Sequence[int]) -> int:
    """Count the numbers that follow a higher one. An immediate repeat is a duplicate, not an inversion."""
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
    """Compare the final messages with the orders. Wrong delivery counts fail the audit only with ``strict_counts``."""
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
        doubled=sum(count - 1 for count in occurrences.values()),
        out_of_order=tracker.out_of_order + inversions(good_results) + inversions(good_dead),
        wrong_count=tracker.wrong_count,
        altered=len(results) + len(dead) - len(good_results) - len(good_dead),
        misrouted=_count_misrouted(plan, tracker, good_results, good_dead),
        left_over=len(left_over),
        rollbacks=tracker.rollbacks,
        consumers_closed=tracker.consumers_closed,
        connections_cut=tracker.connections_cut,
        total=len(orders),
        strict_counts=strict_counts,
        notes=tuple(tracker.notes),
    )


def _count_misrouted(plan: Plan, tracker: OrderTracker, results: Sequence[int], dead: Sequence[int]) -> int:
    """Count failing orders that have a result, and good orders that were dead-lettered with attempts left."""
    wrongly_processed = sum(plan.fails(number) for number in results)
    early = sum(not plan.fails(number) and tracker.attempts.get(number, 0) < plan.max_attempts for number in set(dead))
    return wrongly_processed + early


def table_rows(audit: Audit) -> list[tuple[str, str, str]]:
    """Return (label, count, verdict) rows. The verdict is empty for purely informational counts."""
    check = {True: "ok", False: "WRONG"}
    balanced = audit.sent == audit.processed + audit.dead_lettered
    rows = [
        ("sent", audit.sent, check[audit.sent == audit.total]),
        ("processed once", audit.processed, ""),
        ("dead-lettered", audit.dead_lettered, check[not audit.misrouted]),
        ("processed + dead-lettered", audit.processed + audit.dead_lettered, check[balanced]),
        ("transactions rolled back", audit.rollbacks, ""),
        ("redeliveries", audit.redelivered, ""),
        ("consumers closed in mid-transaction", audit.consumers_closed, ""),
        ("connections cut in mid-transaction", audit.connections_cut, ""),
        ("lost", audit.lost, check[audit.lost == 0]),
        ("duplicated", audit.doubled, check[audit.doubled == 0]),
        ("out of order", audit.out_of_order, check[audit.out_of_order == 0]),
        ("wrong delivery count", audit.wrong_count, _count_verdict(audit)),
    ]
    if audit.altered:
        rows.append(("altered in transit", audit.altered, "WRONG"))
    if audit.left_over:
        rows.append(("left on the queue", audit.left_over, "WRONG"))
    return [(name, f"{figure:,}", verdict) for name, figure, verdict in rows]


def _count_verdict(audit: Audit) -> str:
    if audit.wrong_count == 0:
        return "ok"
    return "WRONG" if audit.strict_counts else "broker-specific"


def plain_table(rows: Sequence[tuple[str, str, str]]) -> str:
    """Format the table in ASCII."""
    widths = [max(len(row[column]) for row in rows) for column in range(3)]
    rule = "+" + "+".join("-" * (width + 2) for width in widths) + "+"
    lines = [f"| {row[0]:<{widths[0]}} | {row[1]:>{widths[1]}} | {row[2]:<{widths[2]}} |" for row in rows]
    return "\n".join([rule, *lines, rule])
