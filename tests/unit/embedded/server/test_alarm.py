"""Alarm starts its thread lazily and fires once per deadline."""

from __future__ import annotations

import gc
import threading
from time import monotonic

from jmsish.embedded.server.alarm import Alarm

TIMEOUT = 30.0


class Owner:
    def __init__(self) -> None:
        self.rung = threading.Semaphore(0)
        self.alarm = Alarm(self.ring, "test alarm")

    def ring(self) -> None:
        self.rung.release()


def alarm_threads() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == "test alarm"]


def test_no_thread_without_a_deadline() -> None:
    owner = Owner()
    assert not alarm_threads()
    owner.alarm.stop()
    owner.alarm.set(0.0)
    assert not alarm_threads()


def test_fires_once_at_deadline() -> None:
    owner = Owner()
    start = monotonic()
    owner.alarm.set(start + 0.02)
    assert owner.rung.acquire(timeout=TIMEOUT)
    assert monotonic() >= start + 0.02
    assert owner.alarm.at == float("inf")
    assert not owner.rung.acquire(blocking=False)
    owner.alarm.stop()
    owner.alarm.join(TIMEOUT)
    assert not alarm_threads()


def test_earliest_deadline_wins() -> None:
    owner = Owner()
    owner.alarm.set(monotonic() + 1e12)  # exceeds the maximum timeout of Condition.wait
    owner.alarm.set(float("inf"))
    owner.alarm.set(monotonic() + 0.01)
    assert owner.rung.acquire(timeout=TIMEOUT)
    owner.alarm.stop()
    owner.alarm.join(TIMEOUT)


def test_alarm_does_not_keep_owner_alive() -> None:
    owner = Owner()
    owner.alarm.set(monotonic() + 0.01)
    rung = owner.rung
    assert rung.acquire(timeout=TIMEOUT)
    alarm = owner.alarm
    del owner
    gc.collect()
    alarm.set(0.0)
    alarm.join(TIMEOUT)
    assert not alarm_threads()


class Faulty:
    def __init__(self) -> None:
        self.rings = 0
        self.rung = threading.Semaphore(0)
        self.alarm = Alarm(self.ring, "test alarm")

    def ring(self) -> None:
        self.rung.release()
        raise RuntimeError("an error in the ring")


def test_survives_callback_error() -> None:
    owner = Faulty()
    for _ in range(2):
        owner.alarm.set(0.0)
        assert owner.rung.acquire(timeout=TIMEOUT)
    owner.alarm.stop()
    owner.alarm.join(TIMEOUT)


def test_delegated_alarm_uses_no_thread() -> None:
    """The thread exits, and an earlier deadline wakes the delegate instead."""
    owner = Owner()
    woken: list[float] = []
    owner.alarm.set(monotonic() + 1000)
    waiting = alarm_threads()
    owner.alarm.delegate(lambda: woken.append(owner.alarm.at))
    for thread in waiting:
        thread.join(TIMEOUT)
    assert len(waiting) == 1 and not alarm_threads() and len(woken) == 1
    assert not owner.alarm.take_due()
    owner.alarm.set(owner.alarm.at + 1)
    assert len(woken) == 1
    owner.alarm.set(0.0)
    assert woken[1:] == [0.0] and owner.alarm.take_due()
    assert owner.alarm.at == float("inf") and not owner.alarm.take_due()
    assert not owner.rung.acquire(blocking=False)
