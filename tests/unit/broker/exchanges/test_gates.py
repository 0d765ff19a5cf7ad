"""The gate state machine and its FIFO queue of waiters."""

from __future__ import annotations

import random
from itertools import product
from typing import ClassVar

import pytest

from jmsish.broker.exchanges.gates import (
    DRAIN,
    DRAINING,
    EVENTS,
    FREEZER,
    HELD,
    HOLD,
    IDLE,
    OPEN,
    PASS,
    READER,
    STATES,
    THAW,
    TRANSITIONS,
    WAIT,
    WRITER,
    Gate,
    Waiter,
)

ACTIONS = {PASS: "pass", WAIT: "wait", HOLD: "hold", DRAIN: "drain", IDLE: "idle"}


EXPECTED = {
    ("open", "reader"): ("open", "pass"),
    ("open", "writer"): ("open", "pass"),
    ("open", "freezer"): ("held", "hold"),
    ("held", "reader"): ("held", "wait"),
    ("held", "writer"): ("held", "wait"),
    ("held", "freezer"): ("held", "wait"),
    ("held", "thaw"): ("draining", "drain"),
    ("draining", "reader"): ("draining", "wait"),
    ("draining", "writer"): ("draining", "wait"),
    ("draining", "freezer"): ("draining", "wait"),
    ("draining", "resume reader"): ("draining", "pass"),
    ("draining", "resume writer"): ("draining", "pass"),
    ("draining", "resume freezer"): ("held", "hold"),
    ("draining", "drained"): ("open", "idle"),
}


@pytest.mark.parametrize(("state", "input"), list(product(range(len(STATES)), range(len(EVENTS)))))
def test_every_transition(state: int, input: int) -> None:
    gate = Gate("g")
    gate.state = state
    expected = EXPECTED.get((STATES[state], EVENTS[input]))
    if expected is None:
        with pytest.raises(RuntimeError, match=EVENTS[input]):
            gate._advance(input)
        assert gate.state == state
        return
    action = gate._advance(input)
    assert (STATES[gate.state], ACTIONS[action]) == expected
    assert gate.closed == (gate.state != OPEN)


def test_transition_table_has_no_extra_entries() -> None:
    actual = {(STATES[s], EVENTS[i]): (STATES[t], ACTIONS[a]) for (s, i), (t, a) in TRANSITIONS.items()}
    assert actual == EXPECTED
    assert {a for _, a in TRANSITIONS.values()} == {PASS, WAIT, HOLD, DRAIN, IDLE}


class Reader(Waiter):
    """Logs its name when resumed and checks the gate's state at that point."""

    kind: ClassVar[int] = READER

    def __init__(self, name: str, log: list[str]) -> None:
        super().__init__()
        self.name = name
        self.log = log
        self.at: Gate | None = None

    def resume(self) -> None:
        self.log.append(self.name)
        assert self.at is None or self.at.closed is (self.kind == FREEZER)


class Writer(Reader):
    kind: ClassVar[int] = WRITER


class Freezer(Reader):
    kind: ClassVar[int] = FREEZER


class Rig:
    def __init__(self) -> None:
        self.gate = Gate("g")
        self.log: list[str] = []

    def enter(self, kind: type[Reader], name: str) -> Reader:
        waiter = kind(name, self.log)
        waiter.at = self.gate
        if self.gate.enter(waiter):
            waiter.resume()
        return waiter

    def thaw(self, at_most: int = 100) -> int:
        self.gate.thaw()
        return self.gate.drain(at_most)


def test_open_gate_passes_readers_and_writers() -> None:
    rig = Rig()
    for kind, name in ((Reader, "r"), (Writer, "w"), (Reader, "s")):
        rig.enter(kind, name)
    assert rig.log == ["r", "w", "s"]
    assert not rig.gate.closed


def test_waiters_resume_in_order_until_next_freezer() -> None:
    rig = Rig()
    rig.enter(Freezer, "f1")
    for kind, name in ((Reader, "r1"), (Writer, "w1"), (Freezer, "f2"), (Reader, "r2")):
        rig.enter(kind, name)
    assert rig.log == ["f1"] and rig.gate.waiting == 4
    rig.thaw()
    assert rig.log == ["f1", "r1", "w1", "f2"] and rig.gate.state == HELD and rig.gate.waiting == 1
    rig.thaw()
    assert rig.log[-1] == "r2" and rig.gate.state == OPEN and not rig.gate.closed


def test_arrival_during_drain_is_queued_last() -> None:
    rig = Rig()
    rig.enter(Freezer, "f")
    for number in range(5):
        rig.enter(Reader, f"r{number}")
    assert rig.thaw(at_most=2) == 2
    assert rig.gate.state == DRAINING and rig.gate.closed
    rig.enter(Reader, "late")
    assert rig.gate.drain(2) == 2
    assert rig.gate.drain(100) == 2
    assert rig.log == ["f", "r0", "r1", "r2", "r3", "r4", "late"]
    assert rig.gate.state == OPEN


def test_exactly_full_batch_needs_another_drain() -> None:
    rig = Rig()
    rig.enter(Freezer, "f")
    rig.enter(Reader, "r")
    assert rig.thaw(at_most=1) == 1
    assert rig.gate.state == DRAINING and rig.gate.drain(1) == 0 and rig.gate.state == OPEN


def test_cancelled_waiter_is_skipped() -> None:
    rig = Rig()
    rig.enter(Freezer, "f1")
    gone = rig.enter(Freezer, "f2")
    rig.enter(Reader, "r")
    gone.leave_queue()
    gone.leave_queue()  # idempotent
    assert rig.gate.waiting == 1
    rig.thaw()
    assert rig.log == ["f1", "r"] and not rig.gate.closed


def test_failing_waiter_keeps_gate_consistent() -> None:
    class Broken(Reader):
        def resume(self) -> None:
            raise ArithmeticError

    rig = Rig()
    rig.enter(Freezer, "f")
    rig.enter(Broken, "b")
    rig.enter(Reader, "r")
    with pytest.raises(ArithmeticError):
        rig.thaw()
    assert rig.gate.closed and rig.gate.state == DRAINING
    rig.gate.drain(100)
    assert rig.log == ["f", "r"] and not rig.gate.closed


def test_thaw_requires_hold() -> None:
    with pytest.raises(RuntimeError, match="'thaw' for a gate that is open"):
        Gate("g").thaw()
    assert (OPEN, THAW) not in TRANSITIONS


def test_clear_opens_gate_and_returns_waiters() -> None:
    rig = Rig()
    rig.enter(Freezer, "f")
    waiting = [rig.enter(Reader, "r"), rig.enter(Writer, "w")]
    rig.enter(Reader, "gone").leave_queue()
    assert rig.gate.clear() == waiting
    assert not rig.gate.closed and rig.gate.waiting == 0 and rig.log == ["f"]


@pytest.mark.parametrize("seed", range(30))
def test_random_operations_stay_fifo(seed: int) -> None:
    rng = random.Random(seed)
    rig = Rig()
    waiting: list[Reader] = []
    expected: list[str] = []
    for number in range(200):
        step = rng.random()
        if step < 0.7:
            kind = rng.choice([Reader, Reader, Writer, Freezer])
            waiter = rig.enter(kind, str(number))
            (waiting if waiter.gate else expected).append(waiter if waiter.gate else waiter.name)
        elif step < 0.8 and waiting:
            waiting.pop(rng.randrange(len(waiting))).leave_queue()
        elif rig.gate.state == HELD:
            called = rig.thaw(rng.choice([1, 3, 100]))
            expected += [waiter.name for waiter in waiting[:called]]
            del waiting[:called]
        elif rig.gate.state == DRAINING:
            called = rig.gate.drain(rng.choice([1, 3, 100]))
            expected += [waiter.name for waiter in waiting[:called]]
            del waiting[:called]
        assert rig.log == expected
        assert rig.gate.waiting == len(waiting)
        assert rig.gate.closed or not waiting
