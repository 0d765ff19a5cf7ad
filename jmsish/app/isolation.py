"""Lets one suspect at a time run in a worker. No I/O, no clock.

A crash counts against every message that the process holds. If several suspects ran together, the guilty message would
take the innocent suspects with it to the dead-letter queue. ``history`` decides what is a suspect.

A source is either *clear* or *in doubt*. The units of a clear source receive at full speed, and never wait here. The
units of a source in doubt ask for one message at a time, which is a *poll*. They wait in line for that: the worker has
a single *turn*, which belongs to the first unit in the line.

    Event                                         Method         Result
    a start, or any reconnect since a stall       doubt          the source is in doubt
    a unit of such a source wants a message       ask_to_poll    the unit polls when it has the turn
    ... and no suspect is known there                            one unit polls without the turn after ``timeout``
    the poll finds no suspect                     on_no_suspect  the source is clear
    a suspect arrives, polled for or not          on_suspect     in doubt; its unit takes or keeps the turn
    ... but another unit has the turn                            in doubt; the unit gives the suspect back
    ... and giving back would reorder its group                  in doubt; the unit keeps the suspect, without the turn
    a suspect's handler is to be called           ask_to_call    the call begins when the unit has the turn
    a suspect waits, or its call is overdue       offer          after ``timeout``, the turn passes to the next unit
    a suspect is committed, or its consumer ends  leave          the turn passes, to another source if any waits

A call is *overdue* once it has exceeded its ``time_limit``, or has waited for a silent database. It may then overlap
with the next suspect's call. A handler that is simply slow keeps the turn. ``timeout`` is the worker's. A suspect that
has passed on the turn still occupies its unit, so with a concurrency of 1, only other listeners gain.

A suspect is kept apart from other suspects, not from all messages. Clear sources go on, and the other units of the
suspect's source finish what they hold, retries included. A unit with a consumer of its own also gets the message for
which it was already waiting. If the suspect's crashes hit such a message twice, that message becomes a suspect too.

On a quorum queue, the rules of ``returns`` take precedence, because giving a message back counts as a return there. A
suspect with a group may be fetched together with its successors, which then stay unread in the worker.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Hashable
from typing import Protocol


class Member(Protocol):
    """What isolation needs from a unit."""

    @property
    def subscriber(self) -> Hashable:
        """The object that identifies the unit's source."""

    def wake(self) -> None:
        """End the unit's sleep, so that it asks again."""


class Isolation:
    """Applies the module's table. Any thread may call it. A unit is woken when it gets the turn."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._lock = threading.RLock()
        self._doubted: dict[Hashable, float] = {}
        """The sources in doubt, each with a time.

        A unit may poll without the turn once ``timeout`` has passed, both since that time and since the unit joined the
        line. A time of infinity forbids such polls.
        """
        self._line: dict[Member, float] = {}
        """The units that want the turn, each with the time at which it joined. The first unit has the turn."""
        self._suspects: dict[Member, float] = {}
        """The units that hold a suspect, each with the time at which it first had the turn for it, or infinity."""

    @property
    def _holder(self) -> Member | None:
        return next(iter(self._line), None)

    def doubt(self, source: Hashable) -> None:
        self._doubted.setdefault(source, -math.inf)  # so ``timeout`` counts from when a unit joins the line

    def is_clear(self, unit: Member) -> bool:
        return unit.subscriber not in self._doubted

    def ask_to_poll(self, unit: Member, now: float) -> float | None:
        """Put a unit in line. Return None if it may poll or its source is clear, and otherwise when to ask again."""
        with self._lock:
            if self.is_clear(unit):
                return None
            waiting_since = self._line.setdefault(unit, now)
            deadline = max(waiting_since, self._doubted[unit.subscriber]) + self._timeout
            if unit is not self._holder and now < deadline:
                return deadline
            self._doubted[unit.subscriber] = math.inf  # the source's other units wait for this poll's result
            return None

    def on_no_suspect(self, unit: Member) -> None:
        """Clear the unit's source, and wake the source's units that were waiting to poll."""
        with self._lock:
            self._doubted.pop(unit.subscriber, None)
            for each in self._list_waiting(unit.subscriber):
                if each not in self._suspects:
                    self._leave_line(each)
                    each.wake()

    def on_suspect(self, unit: Member, now: float, must_keep: bool = False) -> bool:
        """Record that a unit has received a suspect. Return True if it keeps the suspect, and False to give it back."""
        with self._lock:
            self._doubted[unit.subscriber] = math.inf  # more suspects are likely, so nobody polls without the turn
            self._line.setdefault(unit, now)
            if unit is self._holder or must_keep:
                self._suspects[unit] = math.inf
            else:
                self._leave_line(unit)
            return unit in self._suspects

    def ask_to_call(self, unit: Member, now: float) -> bool:
        """Put a unit with a suspect in line, and return whether it has the turn."""
        with self._lock:
            self._line.setdefault(unit, now)
            return self._begin_turn(unit, now)

    def offer(self, unit: Member, now: float) -> float:
        """Pass on the turn of a suspect that makes no progress, once ``timeout`` has passed since its first turn.

        Return when to call again. That is infinity if the unit has no suspect, or does not have the turn any more.
        """
        with self._lock:
            if not self._begin_turn(unit, now):
                return math.inf
            # Count from the source's oldest suspect, so that an outage delays other sources once, and not once for each
            # suspect.
            related = (since for each, since in self._suspects.items() if each.subscriber == unit.subscriber)
            deadline = min(related) + self._timeout
            if now < deadline:
                return deadline
            self._leave_line(unit)
            return math.inf

    def leave(self, unit: Member, now: float) -> None:
        """Take a unit out of the line, because its suspect is finished or its subscription has ended."""
        with self._lock:
            had_suspect = self._suspects.pop(unit, None) is not None
            if (had_suspect or unit in self._line) and not self.is_clear(unit):
                self._doubted[unit.subscriber] = now  # polls without the turn are allowed again, after ``timeout``
            if had_suspect and unit is self._holder:  # let other sources go before this source's other units
                for each in self._list_waiting(unit.subscriber)[1:]:
                    self._line[each] = self._line.pop(each)
            self._leave_line(unit)

    def _begin_turn(self, unit: Member, now: float) -> bool:
        """Return whether a unit has both a suspect and the turn. Record the time at which it first had both."""
        if unit is not self._holder or unit not in self._suspects:
            return False
        self._suspects[unit] = min(self._suspects[unit], now)
        return True

    def _list_waiting(self, source: Hashable) -> list[Member]:
        return [unit for unit in self._line if unit.subscriber == source]

    def _leave_line(self, unit: Member) -> None:
        had_turn = unit is self._holder
        self._line.pop(unit, None)
        if had_turn and self._holder is not None:
            self._holder.wake()
