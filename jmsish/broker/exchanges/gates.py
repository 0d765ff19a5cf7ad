"""The gate that holds back traffic while an exchange is frozen.

A gate works like a readers-writer lock. Messages pass as readers and binding changes as writers. The broker runs one
operation at a time, so readers and writers never overlap, and passing an open gate costs one attribute check. Only a
freeze keeps the gate for several broker steps. While it does, readers, writers and other freezes wait in one FIFO
queue, which prevents starvation.

When the freeze ends (the *thaw*), the gate *drains*: it resumes the waiters in order, up to the next freeze. New
arrivals join the end of the queue, which preserves message order.
"""

from __future__ import annotations

from collections import deque
from typing import ClassVar, Final, Protocol

OPEN, HELD, DRAINING = range(3)
STATES: Final = ("open", "held", "draining")

READER, WRITER, FREEZER, RESUME_READER, RESUME_WRITER, RESUME_FREEZER, DRAINED, THAW = range(8)
EVENTS: Final = ("reader", "writer", "freezer", "resume reader", "resume writer", "resume freezer", "drained", "thaw")
_RESUME_EVENTS: Final = {READER: RESUME_READER, WRITER: RESUME_WRITER, FREEZER: RESUME_FREEZER}

PASS, WAIT, HOLD, DRAIN, IDLE = range(5)

TRANSITIONS: Final[dict[tuple[int, int], tuple[int, int]]] = {
    (OPEN, READER): (OPEN, PASS),
    (OPEN, WRITER): (OPEN, PASS),
    (OPEN, FREEZER): (HELD, HOLD),
    (HELD, READER): (HELD, WAIT),
    (HELD, WRITER): (HELD, WAIT),
    (HELD, FREEZER): (HELD, WAIT),
    (HELD, THAW): (DRAINING, DRAIN),
    (DRAINING, READER): (DRAINING, WAIT),
    (DRAINING, WRITER): (DRAINING, WAIT),
    (DRAINING, FREEZER): (DRAINING, WAIT),
    (DRAINING, RESUME_READER): (DRAINING, PASS),
    (DRAINING, RESUME_WRITER): (DRAINING, PASS),
    (DRAINING, RESUME_FREEZER): (HELD, HOLD),
    (DRAINING, DRAINED): (OPEN, IDLE),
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
        """The gate at which the operation is waiting."""
        self.passed: tuple[Gate, ...] = ()
        """The gates at which the operation has already waited its turn. It passes them again unless they are frozen."""

    def resume(self) -> None:
        """Run the operation."""
        raise NotImplementedError

    def stop(self) -> None:
        """Give up because the broker is shutting down. The operation will not be resumed."""

    def leave_queue(self) -> None:
        """Stop waiting. The waiter stays in ``Gate.waiters``, where `Gate.drain` skips it."""
        if self.gate is not None:
            self.gate.waiting -= 1
            self.gate = None


class Holder(Protocol):
    """A freeze's hold on one exchange, which keeps that exchange's gate closed."""

    def on_target_deleted(self, target: str) -> None:
        """Arrange for the bindings of a deleted queue or exchange (``kind:name``) to be removed when the hold ends."""


class Gate:
    """The gate of one exchange."""

    __slots__ = ("closed", "hold", "waiters", "name", "state", "waiting")

    def __init__(self, name: str) -> None:
        self.name = name
        self.state = OPEN
        self.closed = False
        """Whether new operations must wait, because the gate is held or draining. Routing reads only this field."""
        self.hold: Holder | None = None
        self.waiters: deque[Waiter] = deque()
        self.waiting = 0
        """The number of operations still waiting. ``waiters`` may also contain some that have stopped waiting."""

    def __repr__(self) -> str:
        return f"<Gate {self.name!r} {STATES[self.state]} waiting={self.waiting}>"

    def _advance(self, event: int) -> int:
        transition = TRANSITIONS.get((self.state, event))
        if transition is None:
            raise RuntimeError(f"invalid event {EVENTS[event]!r} for a gate that is {STATES[self.state]}")
        self.state, action = transition
        self.closed = self.state != OPEN
        return action

    def enter(self, waiter: Waiter) -> bool:
        """Return True if the waiter may pass now; otherwise queue it."""
        if self._advance(waiter.kind) != WAIT:
            return True
        waiter.gate = self
        self.waiting += 1
        self.waiters.append(waiter)
        return False

    def thaw(self) -> None:
        """End the hold. The caller must then drain the gate."""
        self._advance(THAW)
        self.hold = None

    def drain(self, limit: int) -> int:
        """Resume at most ``limit`` waiters and return how many were resumed. Stop early if a freeze takes the gate."""
        resumed = 0
        waiters = self.waiters
        while self.state == DRAINING and resumed < limit:
            if not waiters:
                self._advance(DRAINED)
                break
            waiter = waiters.popleft()
            if waiter.gate is not self:
                continue
            waiter.leave_queue()
            resumed += 1
            self._admit(waiter)
        return resumed

    def _admit(self, waiter: Waiter) -> None:
        self._advance(_RESUME_EVENTS[waiter.kind])
        # A resumed message is routed again from the start. While the waiter runs, open every draining gate at which
        # it has already waited. Otherwise it would queue there again, and two gates with long queues could pass
        # waiters back and forth forever.
        if self not in waiter.passed:
            waiter.passed = (*waiter.passed, self)
        passed = waiter.passed
        for gate in passed:
            gate.closed = gate.state == HELD
        try:
            waiter.resume()
        finally:
            for gate in passed:
                gate.closed = gate.state != OPEN

    def clear(self) -> list[Waiter]:
        """Open the gate and return its waiters, in order, without resuming them."""
        waiting = [waiter for waiter in self.waiters if waiter.gate is self]
        for waiter in waiting:
            waiter.leave_queue()
        self.waiters.clear()
        self.hold = None
        self.state, self.closed = OPEN, False
        return waiting
