"""Tracks the demo's deliveries and checks their order and delivery counts as they arrive.

* One session processes the orders sequentially, so each delivery must be the first unfinished order. A rolled-back
  order must be redelivered before any later one.
* The delivery count starts at 1 and rises with each failed attempt. Prefetching does not raise it, except after a
  connection failure, when the broker cannot know which messages the application saw.
"""

from __future__ import annotations

from dataclasses import dataclass, field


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
    deliveries: int = 0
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
        self.deliveries += 1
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
        """Record a connection failure during this order. Later, prefetched orders may gain a delivery count."""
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
