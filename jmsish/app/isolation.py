"""Keeps a worker from holding two suspects at once, since a crash would count against both."""

from __future__ import annotations

import threading
from collections.abc import Hashable
from typing import Protocol


class Member(Protocol):
    """A unit."""

    @property
    def subscriber(self) -> Hashable:
        """Stands for its source."""

    def wake(self) -> None:
        """Have it ask again."""


class Isolation:
    """The sources that may have suspects, and the line for the turn to poll them. The first in line has the turn."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._lock = threading.RLock()
        self._doubted: set[Hashable] = set()
        self._line: dict[Member, float] = {}

    def doubt(self, source: Hashable) -> None:
        self._doubted.add(source)

    def is_clear(self, unit: Member) -> bool:
        return unit.subscriber not in self._doubted

    def ask_to_poll(self, unit: Member, now: float) -> float | None:
        """Return None if the unit may go on, and otherwise when it must ask again."""
        with self._lock:
            deadline = self._line.setdefault(unit, now) + self._timeout
            if (holder := next(iter(self._line))) is unit:
                return None
            if now < deadline:
                return deadline
            self.leave(unit)
            self.leave(holder)  # it delays the others only once
            return None

    def on_no_suspect(self, unit: Member) -> None:
        self._doubted.discard(unit.subscriber)
        self.leave(unit)

    def on_suspect(self, unit: Member, now: float) -> bool:
        """Return whether the unit may keep a suspect that has arrived unasked."""
        with self._lock:
            self.doubt(unit.subscriber)
            if not self._line:
                self._line[unit] = now
            return unit in self._line

    def leave(self, unit: Member) -> None:
        with self._lock:
            if self._line.pop(unit, None) is not None and self._line:
                next(iter(self._line)).wake()
