"""Consumer priorities and exclusive consumers."""

from __future__ import annotations

import pytest

from jmsish.broker.config.settings import QueueSettings
from tests.support.broker.taking import OneQueue


def test_higher_priority_is_served_first() -> None:
    rig = OneQueue()
    low, high, middle = (rig.taker(2, priority=number) for number in (-1, 7, 0))
    rig.send(*"12345678")
    rig.run()
    assert (high.bodies(), middle.bodies(), low.bodies()) == ("1 2", "3 4", "5 6")
    high.flow(1)
    low.flow(1)
    rig.run()
    assert (high.bodies(), low.bodies()) == ("1 2 7", "5 6 8")


def test_equal_priorities_are_round_robin() -> None:
    rig = OneQueue()
    takers = [rig.taker(10, priority=5) for _ in range(3)]
    rig.taker(10)
    rig.send(*"123456")
    rig.run()
    assert [taker.bodies() for taker in takers] == ["1 4", "2 5", "3 6"]


def test_unselected_messages_go_to_lower_priority() -> None:
    rig = OneQueue()
    red = rig.taker(10, priority=5, selects=lambda payload, count: payload.startswith(b"red"))
    plain = rig.taker(10)
    rig.send("red1", "blue1", "red2")
    rig.run()
    assert (red.bodies(), plain.bodies()) == ("red1 red2", "blue1")


@pytest.fixture
def rig() -> OneQueue:
    return OneQueue(exclusive_consumer=True)


def test_first_consumer_is_exclusive(rig: OneQueue) -> None:
    first, second = rig.taker(2), rig.taker(10)
    rig.send(*"123")
    rig.run()
    assert (first.bodies(), second.bodies()) == ("1 2", "")
    first.accept("1", "2")
    first.flow(5)
    rig.run()
    assert (first.bodies(), second.bodies()) == ("3", "")


def test_next_consumer_takes_over_on_close(rig: OneQueue) -> None:
    first, second, third = (rig.taker(2) for _ in range(3))
    first.leave()
    rig.send(*"123")
    rig.run()
    assert (second.bodies(), third.bodies()) == ("1 2", "")


def test_takeover_waits_for_settlement(rig: OneQueue) -> None:
    """This preserves order if the previous consumer's messages are requeued."""
    first, second = rig.taker(3), rig.taker(10)
    rig.send(*"12345")
    rig.run()
    first.leave()
    first.release("2")
    first.accept("3")
    rig.run()
    assert second.bodies() == ""
    first.fail("1")
    rig.run()
    assert second.bodies() == "1 2 4 5"


def test_takeover_after_last_accept(rig: OneQueue) -> None:
    first, second = rig.taker(1), rig.taker(10)
    rig.send(*"12")
    rig.run()
    first.leave()
    rig.run()
    first.accept("1")
    rig.run()
    assert second.bodies() == "2"


def test_takeover_within_session_is_immediate(rig: OneQueue) -> None:
    session = object()
    first = rig.taker(1, session=session)
    rig.send(*"123")
    rig.run()
    first.leave()
    assert rig.taker(1, session=session).bodies() == "2"


def test_session_resumes_after_gap_without_consumers(rig: OneQueue) -> None:
    session = object()
    first = rig.taker(1, session=session)
    rig.send(*"123")
    rig.run()
    first.leave()
    other = rig.taker(10)
    assert other.bodies() == ""
    other.leave()
    assert rig.taker(10, session=session).bodies() == "2 3"


def test_higher_priority_takes_over(rig: OneQueue) -> None:
    first = rig.taker(2)
    rig.send(*"1234")
    rig.run()
    high = rig.taker(10, priority=3)
    assert (first.bodies(), high.bodies()) == ("1 2", "")
    first.flow(5)
    rig.run()
    assert first.bodies() == "1 2", "the first consumer is on standby"
    first.accept("1", "2")
    rig.run()
    assert high.bodies() == "3 4"
    high.leave()
    high.accept("3", "4")
    rig.send("5")
    rig.run()
    assert first.bodies() == "5"


def test_standby_consumer_drain_completes(rig: OneQueue) -> None:
    rig.taker(0)
    rig.send("1")
    second = rig.taker()
    second.flow(5, drain=True)
    rig.run()
    assert (second.bodies(), second.answers) == ("", 1)


def test_browsers_ignore_exclusivity(rig: OneQueue) -> None:
    rig.taker(0)
    rig.send("1")
    assert rig.taker(5, copies=True).shown == ["1"]


def test_exclusivity_can_be_toggled() -> None:
    rig = OneQueue()
    first, second = rig.taker(10), rig.taker(10)
    rig.send(*"12")
    rig.run()
    rig.queue.change(QueueSettings(exclusive_consumer=True))
    rig.send("3")
    rig.run()
    assert (first.bodies(), second.bodies()) == ("1", "2"), "earlier deliveries must settle first"
    second.accept("2")
    first.accept("1")
    rig.run()
    rig.send("4")
    rig.run()
    assert (first.bodies(), second.bodies()) == ("3 4", "")
    rig.queue.change(QueueSettings())
    rig.send(*"56")
    rig.run()
    assert sorted((first.bodies(), second.bodies())) in (["3 4 5", "6"], ["3 4 6", "5"])


def test_disabling_exclusivity_ends_takeover_wait(rig: OneQueue) -> None:
    first, second = rig.taker(1), rig.taker(10)
    rig.send(*"123")
    rig.run()
    first.leave()
    rig.run()
    assert second.bodies() == ""
    rig.queue.change(QueueSettings())
    rig.run()
    assert second.bodies() == "2 3"
