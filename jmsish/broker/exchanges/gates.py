"""The gate that holds back traffic while an exchange is frozen (after QPID-4616).

Messages pass as readers and binding changes as writers. The broker runs one operation at a time, so they never
overlap, and passing an open gate costs one attribute check. Only a freeze spans several steps. While it holds the
gate, readers, writers and other freezes wait in one FIFO queue, which prevents starvation.

After the thaw, the queue drains up to the next freeze. New arrivals join its end, which preserves message order.
"""

from __future__ import annotations

from collections import deque
from typing import ClassVar, Final, Protocol

OPEN, HELD, CALLED = range(3)
STATES: Final = ("open", "held", "draining")

READER, WRITER, FREEZER, CALL_READER, CALL_WRITER, CALL_FREEZER, END_OF_LINE, THAW = range(8)
INPUTS: Final = ("reader", "writer", "freezer", "resume reader", "resume writer", "resume freezer", "drained", "thaw")
_RESUME_EVENTS: Final = {READER: CALL_READER, WRITER: CALL_WRITER, FREEZER: CALL_FREEZER}

PASS, WAIT, HOLD, CALL, REST = range(5)
ACTIONS: Final = ("pass", "wait", "hold", "drain", "idle")

TABLE: Final[dict[tuple[int, int], tuple[int, int]]] = {
    (OPEN, READER): (OPEN, PASS),
    (OPEN, WRITER): (OPEN, PASS),
    (OPEN, FREEZER): (HELD, HOLD),
    (HELD, READER): (HELD, WAIT),
    (HELD, WRITER): (HELD, WAIT),
    (HELD, FREEZER): (HELD, WAIT),
    (HELD, THAW): (CALLED, CALL),
    (CALLED, READER): (CALLED, WAIT),
    (CALLED, WRITER): (CALLED, WAIT),
    (CALLED, FREEZER): (CALLED, WAIT),
    (CALLED, CALL_READER): (CALLED, PASS),
    (CALLED, CALL_WRITER): (CALLED, PASS),
    (CALLED, CALL_FREEZER): (HELD, HOLD),
    (CALLED, END_OF_LINE): (OPEN, REST),
}
"""Maps (state, event) to (next state, action). Any other combination is a bug in the caller."""


class GateClosed(Exception):
    """An operation met a closed gate. It had no effect and must wait there."""

    def __init__(self, gate: Gate, entry: object) -> None:
        super().__init__(gate.name)
        self.gate = gate
        self.entry = entry
        """The exchange at which routing started."""


class Waiter:
    """An operation that can wait at a gate. It is resumed once, unless it leaves the queue first."""

    __slots__ = ("gate", "passed")
    kind: ClassVar[int] = READER

    def __init__(self) -> None:
        self.gate: Gate | None = None
        """The gate at which it is waiting."""
        self.passed: tuple[Gate, ...] = ()
        """The gates that have already admitted it."""

    def go(self) -> None:
        """Run the operation."""
        raise NotImplementedError

    def stop(self) -> None:
        """Handle a broker shutdown; the operation will not be resumed."""

    def give_up(self) -> None:
        """Stop waiting. The queue entry remains and is skipped later."""
        if self.gate is not None:
            self.gate.waiting -= 1
            self.gate = None


class Holder(Protocol):
    """The hold on a frozen gate."""

    def target_gone(self, target: str) -> None:
        """Remove a deleted target's bindings when the hold ends."""


class Gate:
    """The gate of one exchange."""

    __slots__ = ("closed", "hold", "line", "name", "state", "waiting")

    def __init__(self, name: str) -> None:
        self.name = name
        self.state = OPEN
        self.closed = False
        """Whether arrivals must wait. This is the only field read per message."""
        self.hold: Holder | None = None
        self.line: deque[Waiter] = deque()
        self.waiting = 0
        """The number of waiters, excluding those that have left."""

    def __repr__(self) -> str:
        return f"<Gate {self.name!r} {STATES[self.state]} waiting={self.waiting}>"

    def _advance(self, event: int) -> int:
        transition = TABLE.get((self.state, event))
        if transition is None:
            raise RuntimeError(f"invalid event {INPUTS[event]!r} for a gate that is {STATES[self.state]}")
        self.state, action = transition
        self.closed = self.state != OPEN
        return action

    def come(self, waiter: Waiter) -> bool:
        """Return True if the waiter may pass now; otherwise queue it."""
        if self._advance(waiter.kind) != WAIT:
            return True
        waiter.gate = self
        self.waiting += 1
        self.line.append(waiter)
        return False

    def thaw(self) -> None:
        """End the hold. The caller must then drain the gate."""
        self._advance(THAW)
        self.hold = None

    def call(self, limit: int) -> int:
        """Resume at most ``limit`` waiters, stopping at the next freeze, and return their number."""
        resumed = 0
        waiters = self.line
        while self.state == CALLED and resumed < limit:
            if not waiters:
                self._advance(END_OF_LINE)
                break
            waiter = waiters.popleft()
            if waiter.gate is not self:
                continue
            waiter.give_up()
            resumed += 1
            self._admit(waiter)
        return resumed

    def _admit(self, waiter: Waiter) -> None:
        self._advance(_RESUME_EVENTS[waiter.kind])
        # Open every draining gate that has admitted this waiter. Otherwise it would queue again at this gate or an
        # earlier one on its route, and two long queues could pass waiters back and forth forever.
        if self not in waiter.passed:
            waiter.passed = (*waiter.passed, self)
        passed = waiter.passed
        for gate in passed:
            gate.closed = gate.state == HELD
        try:
            waiter.go()
        finally:
            for gate in passed:
                gate.closed = gate.state != OPEN

    def clear(self) -> list[Waiter]:
        """Open the gate and return its waiters, in order, without resuming them."""
        waiting = [waiter for waiter in self.line if waiter.gate is self]
        for waiter in waiting:
            waiter.give_up()
        self.line.clear()
        self.hold = None
        self.state, self.closed = OPEN, False
        return waiting
