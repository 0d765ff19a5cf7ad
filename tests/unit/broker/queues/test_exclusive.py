"""Consumer priorities and exclusive consumers."""

from __future__ import annotations

import pytest

from jmsish.broker.config.settings import QueueSettings
from tests.support.broker.queue_rig import QueueRig


def test_higher_priority_is_served_first() -> None:
    rig = QueueRig()
    low, high, middle = (rig.consumer(2, priority=number) for number in (-1, 7, 0))
    rig.send(*"12345678")
    rig.run()
    assert (high.bodies(), middle.bodies(), low.bodies()) == ("1 2", "3 4", "5 6")
    high.flow(1)
    low.flow(1)
    rig.run()
    assert (high.bodies(), low.bodies()) == ("1 2 7", "5 6 8")


def test_equal_priorities_are_round_robin() -> None:
    rig = QueueRig()
    consumers = [rig.consumer(10, priority=5) for _ in range(3)]
    rig.consumer(10)
    rig.send(*"123456")
    rig.run()
    assert [consumer.bodies() for consumer in consumers] == ["1 4", "2 5", "3 6"]


def test_unselected_messages_go_to_lower_priority() -> None:
    rig = QueueRig()
    red = rig.consumer(10, priority=5, selects=lambda payload, count: payload.startswith(b"red"))
    plain = rig.consumer(10)
    rig.send("red1", "blue1", "red2")
    rig.run()
    assert (red.bodies(), plain.bodies()) == ("red1 red2", "blue1")


@pytest.fixture
def rig() -> QueueRig:
    return QueueRig(exclusive_consumer=True)


def test_first_consumer_is_exclusive(rig: QueueRig) -> None:
    first, second = rig.consumer(2), rig.consumer(10)
    rig.send(*"123")
    rig.run()
    assert (first.bodies(), second.bodies()) == ("1 2", "")
    first.accept("1", "2")
    first.flow(5)
    rig.run()
    assert (first.bodies(), second.bodies()) == ("3", "")


def test_next_consumer_takes_over_on_close(rig: QueueRig) -> None:
    first, second, third = (rig.consumer(2) for _ in range(3))
    first.leave()
    rig.send(*"123")
    rig.run()
    assert (second.bodies(), third.bodies()) == ("1 2", "")


def test_takeover_waits_for_settlement(rig: QueueRig) -> None:
    """This preserves order if the previous consumer's messages are requeued."""
    first, second = rig.consumer(3), rig.consumer(10)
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


def test_takeover_after_last_accept(rig: QueueRig) -> None:
    first, second = rig.consumer(1), rig.consumer(10)
    rig.send(*"12")
    rig.run()
    first.leave()
    rig.run()
    first.accept("1")
    rig.run()
    assert second.bodies() == "2"


def test_takeover_within_session_is_immediate(rig: QueueRig) -> None:
    session = object()
    first = rig.consumer(1, session=session)
    rig.send(*"123")
    rig.run()
    first.leave()
    assert rig.consumer(1, session=session).bodies() == "2"


def test_session_resumes_after_gap_without_consumers(rig: QueueRig) -> None:
    session = object()
    first = rig.consumer(1, session=session)
    rig.send(*"123")
    rig.run()
    first.leave()
    other = rig.consumer(10)
    assert other.bodies() == ""
    other.leave()
    assert rig.consumer(10, session=session).bodies() == "2 3"


def test_higher_priority_takes_over(rig: QueueRig) -> None:
    first = rig.consumer(2)
    rig.send(*"1234")
    rig.run()
    high = rig.consumer(10, priority=3)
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


def test_standby_consumer_drain_completes(rig: QueueRig) -> None:
    rig.consumer(0)
    rig.send("1")
    second = rig.consumer()
    second.flow(5, drain=True)
    rig.run()
    assert (second.bodies(), second.drains) == ("", 1)


def test_browsers_ignore_exclusivity(rig: QueueRig) -> None:
    rig.consumer(0)
    rig.send("1")
    assert rig.consumer(5, copies=True).browsed == ["1"]


def test_exclusivity_can_be_toggled() -> None:
    rig = QueueRig()
    first, second = rig.consumer(10), rig.consumer(10)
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


def test_disabling_exclusivity_ends_takeover_wait(rig: QueueRig) -> None:
    first, second = rig.consumer(1), rig.consumer(10)
    rig.send(*"123")
    rig.run()
    first.leave()
    rig.run()
    assert second.bodies() == ""
    rig.queue.change(QueueSettings())
    rig.run()
    assert second.bodies() == "2 3"
