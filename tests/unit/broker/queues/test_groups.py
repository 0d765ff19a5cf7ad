"""Message groups: one consumer at a time, in order, with reassignment only after settlement."""

from __future__ import annotations

import pytest

from jmsish.broker.queues import groups as module
from jmsish.broker.queues.entries import Entry
from jmsish.broker.queues.queue import Arrival, History
from jmsish.codec.message import AMQP_VALUE, ReceivedMessage, encode_message
from tests.support.broker.queue_rig import FakeConsumer, QueueRig


def two_consumers(rig: QueueRig, credit: int = 10, **options: object) -> tuple[FakeConsumer, FakeConsumer]:
    first = rig.consumer(credit, **options)
    second = rig.consumer(credit, **options)
    return first, second


def test_one_consumer_owns_group(rig: QueueRig) -> None:
    first, second = two_consumers(rig)
    rig.send("a1", "a2", "a3", group="a")
    rig.send("b1", "b2", group="b")
    rig.send("m1", "m2")
    rig.run()
    assert (first.bodies(), second.bodies()) == ("a1 a2 a3 m2", "b1 b2 m1")
    first.accept("a1", "a2", "a3")
    rig.send("b3", group="b")
    rig.send("a4", group="a")
    rig.run()
    assert first.bodies() == "m2 a4" and second.bodies() == "b1 b2 m1 b3", "an empty group keeps its owner"


def test_group_waits_for_busy_owner(rig: QueueRig) -> None:
    first, second = two_consumers(rig, 1)
    rig.send("a1", group="a")
    rig.send("b1", group="b")
    rig.run()
    rig.send("a2", "a3", group="a")
    second.flow(10)
    rig.run()
    assert second.bodies() == "b1", "group a belongs to the first consumer"
    first.flow(10)
    rig.run()
    assert first.bodies() == "a1 a2 a3"


def test_ungrouped_messages_overtake_waiting_group(rig: QueueRig) -> None:
    first = rig.consumer(1)
    rig.send("a1", "a2", group="a")
    rig.send("m1")
    rig.run()
    assert first.bodies() == "a1" and rig.consumer(5).bodies() == "m1"


def test_next_owner_gets_redeliveries_first(rig: QueueRig) -> None:
    first = rig.consumer(1)
    rig.send("1", "2", group="ONE")
    rig.send("3", group="TWO")
    rig.send("4", group="ONE")
    rig.run()
    second = rig.consumer(1)
    assert (first.bodies(), second.bodies()) == ("1", "3")
    first.leave()
    second.flow(10)
    rig.run()
    assert second.bodies() == "3", "2 and 4 wait until 1 is settled"
    first.fail("1")
    rig.run()
    assert second.bodies() == "3 1 2 4"
    assert [entry.ensure_history().count for entry in second.held] == [0, 1, 0, 0]


def test_rolled_back_messages_precede_later_ones(rig: QueueRig) -> None:
    first = rig.consumer(3)
    second = rig.consumer()
    rig.send(*"12345", group="a")
    rig.run()
    second.flow(10)
    first.fail("3", "1", "2")
    rig.run()
    assert second.bodies() == ""
    first.flow(10)
    rig.run()
    assert first.bodies() == "1 2 3 4 5"


def test_reassignment_waits_for_settlement(rig: QueueRig) -> None:
    first = rig.consumer(3)
    rig.send(*"12345", group="a")
    rig.run()
    second = rig.consumer(10)
    first.leave()
    first.release("2")
    first.accept("3")
    rig.run()
    assert second.bodies() == ""
    first.accept("1")
    rig.run()
    assert second.bodies() == "2 4 5"


def test_reassignment_within_session_is_immediate(rig: QueueRig) -> None:
    """A session may close a consumer with unacknowledged messages and continue with a new one."""
    session = object()
    first = rig.consumer(1, session=session)
    rig.send(*"123", group="a")
    rig.run()
    first.leave()
    other = rig.consumer(10)
    second = rig.consumer(1, session=session)
    assert (second.bodies(), other.bodies()) == ("2", "")
    second.leave()
    second.accept("2")
    rig.run()
    assert other.bodies() == ""
    first.fail("1")
    rig.run()
    assert other.bodies() == "1 3"


def test_negative_sequence_closes_group(rig: QueueRig) -> None:
    first = rig.consumer(3)
    rig.send("1", "2", group="a")
    rig.send("3", group="a", last=True)
    rig.send("4", group="a")
    rig.run()
    second = rig.consumer(10)
    assert first.bodies() == "1 2 3" and second.bodies() == ""
    first.accept("1", "2")
    rig.run()
    assert second.bodies() == ""
    first.accept("3")
    rig.run()
    assert second.bodies() == "4"
    rig.send("5", group="a")
    first.flow(10)
    rig.run()
    assert second.bodies() == "4 5", "the group has a new owner"


def test_priority_applies_within_group(rig: QueueRig) -> None:
    rig.send("low", group="a")
    rig.send("high", priority=9, group="a")
    rig.send("none", priority=5)
    assert rig.consumer(5).bodies() == "high none low"


def test_window_of_one_serialises_group() -> None:
    rig = QueueRig(group_window=1)
    consumer = rig.consumer(10)
    rig.send("m1", "m2", group="a")
    rig.send("other")
    rig.run()
    assert consumer.bodies() == "m1 other"
    consumer.fail("m1")
    rig.run()
    assert consumer.bodies() == "other m1"
    consumer.accept("m1")
    rig.run()
    assert consumer.bodies() == "other m2"


def test_redelivery_delay_blocks_only_its_group() -> None:
    rig = QueueRig(redelivery_delay=5.0)
    consumer = rig.consumer(1)
    rig.send("a1", "a2", group="a")
    rig.send("m1", "m2")
    rig.run()
    consumer.fail("a1")
    consumer.flow(10)
    rig.run()
    assert consumer.bodies() == "m1 m2"
    consumer.fail("m1")
    rig.host.advance(4)
    assert consumer.bodies() == "m2"
    rig.host.advance(1)
    assert consumer.bodies() == "m2 a1 a2 m1"


def test_group_resumes_when_delayed_message_expires() -> None:
    rig = QueueRig(redelivery_delay=10.0)
    consumer = rig.consumer(1)
    rig.queue.add(Arrival(b"a1", 4, History(0, rig.host.now() + 5), group=("a", False)))
    rig.send("a2", group="a")
    rig.run()
    consumer.fail("a1")
    consumer.flow(5)
    rig.host.advance(4)
    assert consumer.bodies() == ""
    rig.host.advance(1)
    assert consumer.bodies() == "a2" and rig.host.expired_payloads == [b"a1"] and rig.queue.expired_count == 1


def test_expired_message_does_not_block_group(rig: QueueRig) -> None:
    rig.queue.add(Arrival(b"a1", 4, History(0, rig.host.now() + 5), group=("a", False)))
    rig.send("a2", group="a")
    rig.host.advance(6)
    assert rig.consumer(5).bodies() == "a2"


def test_undeliverable_here_removes_message_from_group(rig: QueueRig) -> None:
    """Another consumer may take the message while the owner continues with the group."""
    first, second = rig.consumer(1), rig.consumer()
    rig.send("a1", "a2", group="a")
    rig.run()
    first.fail("a1", undeliverable=True)
    first.flow(5)
    second.flow(5)
    rig.run()
    assert (first.bodies(), second.bodies()) == ("a2", "a1")


def test_groups_can_be_disabled() -> None:
    rig = QueueRig(message_groups=False)
    first, second = two_consumers(rig)
    rig.send("a1", "a2", "a3", group="a")
    rig.run()
    assert (first.bodies(), second.bodies()) == ("a1 a3", "a2") and rig.queue.groups is None


def test_group_key_uses_application_property() -> None:
    """With ``group_key``, group-id is ignored and messages without the property are ungrouped."""
    rig = QueueRig(group_key="account")
    first, second = two_consumers(rig)
    for body, properties in [
        ("a1", {"account": "a"}), ("b1", {"account": "b"}), ("a2", {"account": "a"}), ("m1", {"account": 7}), ("m2", {})
    ]:  # fmt: skip
        payload = encode_message(application_properties=properties, body=(AMQP_VALUE, body))
        rig.queue.append(payload, 4)
    rig.queue.add(Arrival(encode_message(body=(AMQP_VALUE, "m3")), 4, group=("a", False)))
    rig.queue.append(b"no message at all", 4)
    rig.run()
    assert [sorted(map(text_of, consumer.held)) for consumer in (first, second)] == [
        ["?", "a1", "a2", "m2"],
        ["b1", "m1", "m3"],
    ]
    assert rig.queue.groups is not None and set(rig.queue.groups.by_id) == {"a", "b"}


def text_of(entry: Entry) -> str:
    return "?" if entry.payload[0] else str(ReceivedMessage(entry.payload).body()[1])


def test_non_sticky_group_is_freed_when_settled() -> None:
    rig = QueueRig(sticky_groups=False)
    first, second = rig.consumer(1), rig.consumer(0)
    rig.send("a1", "a2", group="a")
    rig.run()
    second.flow(10)
    rig.run()
    assert (first.bodies(), second.bodies()) == ("a1", "")
    first.accept("a1")
    rig.run()
    assert (first.bodies(), second.bodies()) == ("", "a2")
    first.flow(10)
    rig.send("a3", group="a")
    rig.run()
    assert second.bodies() == "a2 a3", "the second consumer owns the group while a2 is unsettled"


def test_browser_sees_grouped_messages(rig: QueueRig) -> None:
    rig.send("m1")
    rig.send("a1", "a2", group="a")
    rig.send("m2")
    rig.consumer(2)
    assert rig.consumer(10, copies=True).browsed == ["a2", "m2"]


def test_purge_and_drop_head_include_groups() -> None:
    rig = QueueRig(overflow="drop-head", max_messages=2)
    rig.send("a1", group="a")
    rig.send("m1")
    rig.send("a2", "a3", group="a")
    assert rig.consumer(10, copies=True).browsed == ["a2", "a3"] and rig.queue.dropped == 2
    assert rig.queue.purge() == 2
    assert (rig.queue.depth, rig.queue.restrictions) == (0, 0)
    rig.send("a4", group="a")
    assert rig.consumer(5).bodies() == "a4"


def test_blocked_group_backlog_is_not_scanned(rig: QueueRig) -> None:
    busy = rig.consumer(1)
    rig.send(*(f"a{number}" for number in range(5000)), group="a")
    rig.run()
    lookups = 0
    original = module.grouped_at

    def counting(*arguments: object) -> object:
        nonlocal lookups
        lookups += 1
        return original(*arguments)

    module.grouped_at = counting
    try:
        other = rig.consumer()
        for number in range(100):
            rig.send(f"b{number}", group=f"b{number % 10}")
            other.flow(1)
            rig.run()
            other.accept(f"b{number}")
    finally:
        module.grouped_at = original
    assert lookups < 1000 and busy.bodies() == "a0"


def test_idle_groups_are_bounded(rig: QueueRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_IDLE_GROUPS", 100)
    consumer = rig.consumer()
    for number in range(500):
        rig.send(f"m{number}", group=f"g{number}")
        consumer.flow(1)
        rig.run()
        consumer.accept(f"m{number}")
    assert rig.queue.groups is not None
    assert len(rig.queue.groups.by_id) == 100 and "g499" in rig.queue.groups.by_id
    consumer.leave()
    assert not rig.queue.groups.by_id and not rig.queue.groups.owned


def test_group_index_is_bounded_by_queue_depth(rig: QueueRig) -> None:
    red = rig.consumer(1000, selects=lambda payload, count: payload.startswith(b"red"))
    plain = rig.consumer()
    rig.send("blue", group="a")
    for number in range(1000):
        rig.send(f"red{number}", group="a")
        rig.run()
        red.accept(f"red{number}")
    assert rig.queue.groups is not None
    assert len(rig.queue.groups.by_id["a"].pending) < 200
    assert sum(map(len, rig.queue.groups._heads.values())) < 10
    assert plain.bodies() == ""


def test_selector_consumer_owns_group_it_matches(rig: QueueRig) -> None:
    """Messages that the owner's selector skips do not block those it matches."""
    red = rig.consumer(1, selects=lambda payload, count: payload.startswith(b"red"))
    rig.send("blue1", "red1", "blue2", "red2", group="a")
    rig.run()
    plain = rig.consumer(10)
    assert (red.bodies(), plain.bodies()) == ("red1", "")
    red.flow(10)
    rig.run()
    assert red.bodies() == "red1 red2"
    red.leave()
    red.accept("red1", "red2")
    rig.run()
    assert plain.bodies() == "blue1 blue2"


def test_selector_consumer_takes_over_group(rig: QueueRig) -> None:
    first = rig.consumer(1)
    rig.send("red1", "red2", "blue1", "red3", group="a")
    rig.run()
    red = rig.consumer(10, selects=lambda payload, count: payload.startswith(b"red"))
    assert (first.bodies(), red.bodies()) == ("red1", "")
    first.leave()
    rig.run()
    assert red.bodies() == ""
    first.release("red1")
    rig.run()
    assert red.bodies() == "red1 red2 red3"


def test_selector_consumer_with_group_window() -> None:
    rig = QueueRig(group_window=1)
    red = rig.consumer(10, selects=lambda payload, count: payload.startswith(b"red"))
    rig.send("red1", "blue", "red2", "red3", group="a")
    rig.run()
    for number in (1, 2, 3):
        assert red.bodies() == f"red{number}"
        red.accept(f"red{number}")
        rig.run()
    assert rig.queue.available == 1


def test_drain_ignores_groups_of_other_consumers(rig: QueueRig) -> None:
    rig.consumer(1)
    rig.send("a1", "a2", group="a")
    rig.run()
    other = rig.consumer()
    other.flow(5, drain=True)
    rig.run()
    assert (other.bodies(), other.drains) == ("", 1)


def test_selector_finds_next_match_after_expiry(rig: QueueRig) -> None:
    """The first match expires after the group is freed but before the consumer has credit."""
    first = rig.consumer(1)
    rig.send("m1", group="a")
    rig.run()
    rig.queue.add(Arrival(b"red1", 4, History(0, rig.host.now() + 5), group=("a", False)))
    rig.send("red2", group="a")
    red = rig.consumer(selects=lambda payload, count: payload.startswith(b"red"))
    red.flow(5, drain=True)
    rig.run()
    first.leave()
    first.accept("m1")
    rig.host.advance(6)
    red.flow(5)
    rig.run()
    assert red.bodies() == "red2"


def test_closed_consumers_leave_no_state(rig: QueueRig) -> None:
    sessions = [object() for _ in range(5)]
    rig.send("stays", group="a")
    owner = rig.consumer(1)
    rig.send(*(f"red{number}" for number in range(5)), group="a")
    for number, session in enumerate(sessions):
        red = rig.consumer(5, session=session, selects=lambda payload, count: payload.startswith(b"red"))
        plain = rig.consumer(1, session=session)
        rig.send(f"m{number}", f"n{number}", group=f"g{number}")
        rig.run()
        plain.leave()
        red.leave()
        plain.accept(f"m{number}")
        rest = rig.consumer(5)
        rest.accept(*rest.bodies().split())
        rest.leave()
    groups = rig.queue.groups
    assert groups is not None and list(groups.owned) == [owner] and list(groups.by_id) == ["a"]
    assert groups.by_id["a"].skipped_by == [] and set(groups._heads) <= {owner, None}


def test_abandoned_idle_group_is_evicted_once(rig: QueueRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_IDLE_GROUPS", 2)
    for name in "abcdef":
        consumer = rig.consumer(1)
        rig.send(name, group=name)
        rig.run()
        consumer.accept(name)
        consumer.leave()
    assert rig.queue.groups is not None and not rig.queue.groups.by_id


def test_reactivated_group_is_not_evicted(rig: QueueRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_IDLE_GROUPS", 2)
    consumer = rig.consumer(5)
    rig.send("a1", group="a")
    rig.run()
    consumer.accept("a1")
    rig.send("a2", group="a")
    for name in "bcd":
        rig.send(name, group=name)
        rig.run()
        consumer.accept(name)
    other = rig.consumer(10)
    rig.send("a3", group="a")
    rig.run()
    assert (consumer.bodies(), other.bodies()) == ("a2", "")


def test_skipped_entries_do_not_accumulate(rig: QueueRig) -> None:
    """The selector matches hundreds of messages that go to the group's owner."""
    owner = rig.consumer(1)
    red = rig.consumer(5, selects=lambda payload, count: payload.startswith(b"red"))
    rig.send("a", group="a")
    rig.run()
    assert owner.bodies() == "a"
    for number in range(500):
        rig.send(f"red{number}", group="a")
        rig.run()
        owner.flow(1)
        rig.run()
        owner.accept(f"red{number}")
    assert red.search is not None and red.bodies() == ""
    assert sum(map(len, red.search._skipped.values())) < 200
