"""Decides in advance which orders fail, when a consumer is closed and when the connection is cut."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Plan:
    """The failures of a run of ``total`` orders, which are numbered from 1.

    Every ``fail_every``-th order (0 for none) always fails and is dead-lettered after ``max_attempts``.
    """

    total: int
    fail_every: int = 7
    max_attempts: int = 3

    def __post_init__(self) -> None:
        if self.fail_every < 0:
            raise ValueError("fail_every must be 0 (no order fails) or more")
        if self.max_attempts < 1:
            raise ValueError("max_attempts must be 1 or more")

    def fails(self, number: int) -> bool:
        return self.fail_every > 0 and number % self.fail_every == 0

    @property
    def close_at(self) -> int | None:
        """The order whose consumer is closed in mid-transaction, about a third of the way through the run."""
        return self._nearest_good_order(self.total // 3 or 1)

    @property
    def cut_at(self) -> int | None:
        """The order in whose transaction the connection is cut, about two thirds of the way through the run."""
        return self._nearest_good_order(self.total * 2 // 3 or 1)

    def _nearest_good_order(self, preferred: int) -> int | None:
        """Return an order at or near ``preferred`` that does not fail, or ``preferred`` if all orders fail."""
        if self.total < 1:
            return None
        later = (number for number in range(preferred, self.total + 1) if not self.fails(number))
        earlier = (number for number in range(preferred, 0, -1) if not self.fails(number))
        return next(later, next(earlier, preferred))
