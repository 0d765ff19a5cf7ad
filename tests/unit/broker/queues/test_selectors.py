"""Selector scans are batched, and evaluate a message again only after it is requeued."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import pytest

from jmsish.broker.queues.queue import Arrival, History
from jmsish.broker.queues.selection import SCAN_BUDGET
from tests.support.broker.queue_rig import FakeConsumer, QueueRig


class PrefixSelector:
    """A selector that matches a payload prefix and counts its evaluations."""

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix.encode()
        self.evaluations: Counter[bytes] = Counter()

    def __call__(self, payload: bytes, count: int) -> bool:
        self.evaluations[payload] += 1
        return payload.startswith(self.prefix)


def test_unmatched_messages_stay_in_order(rig: QueueRig) -> None:
    rig.send("red1", "blue1", "red2", "blue2")
    red = rig.consumer(10, selects=PrefixSelector("red"))
    assert red.bodies() == "red1 red2"
    other = rig.consumer(10)
    assert other.bodies() == "blue1 blue2"


def test_each_message_is_evaluated_once(rig: QueueRig) -> None:
    selector = PrefixSelector("red")
    rig.send(*(f"blue{number}" for number in range(500)))
    red = rig.consumer(10, selects=selector)
    for number in range(20):
        rig.send(f"red{number}", f"blue{500 + number}")
        rig.run()
        red.accept(f"red{number}")
        red.flow(10)
        rig.run()
    assert len(selector.evaluations) == 540 and set(selector.evaluations.values()) == {1}


def test_late_higher_priority_comes_first(rig: QueueRig) -> None:
    rig.send("red1", "blue")
    red = rig.consumer(1, selects=PrefixSelector("red"))
    rig.send("red2")
    rig.send("red3", priority=9)
    rig.send("red4", priority=0)
    red.flow(3)
    rig.run()
    assert red.bodies() == "red1 red3 red2 red4"


def test_requeue_behind_scan_position(rig: QueueRig) -> None:
    rig.send("blue1", "red1", "blue2", "red2", "red3")
    holder = rig.consumer(4)
    selector = PrefixSelector("red")
    red = rig.consumer(10, selects=selector)
    assert holder.bodies() == "blue1 red1 blue2 red2" and red.bodies() == "red3"
    red.release("red3")
    red.credit = 0
    holder.release("red2", "blue1", "red1")
    red.flow(2)
    rig.run()
    assert red.bodies() == "red1 red2"
    assert selector.evaluations[b"blue1"] == 1 and selector.evaluations[b"blue2"] == 0


def test_requeue_does_not_rescan_queue(rig: QueueRig) -> None:
    selector = PrefixSelector("red")
    rig.send("red", *(f"blue{number}" for number in range(300)))
    red = rig.consumer(2, selects=selector)
    for _ in range(10):
        red.fail("red")
        red.flow(2)
        rig.run()
        assert red.bodies() == "red"
    assert max(count for payload, count in selector.evaluations.items() if payload != b"red") == 1


def test_failed_message_is_evaluated_again(rig: QueueRig) -> None:
    """JMSXDeliveryCount changes with each failure."""
    rig.send("m1", "m2")
    again = rig.consumer(10, selects=lambda payload, count: count > 0)
    first = rig.consumer(2)
    assert (first.bodies(), again.bodies()) == ("m1 m2", "")
    first.fail("m2")
    first.release("m1")
    rig.run()
    assert again.bodies() == "m2"


def test_selector_sees_incoming_delivery_count(rig: QueueRig) -> None:
    rig.queue.add(Arrival(b"m1", 4, History(3)))
    assert rig.consumer(1, selects=lambda payload, count: count == 3).bodies() == "m1"


def test_undeliverable_here_is_honoured(rig: QueueRig) -> None:
    rig.send("red1", "red2")
    red, other = rig.consumer(2, selects=PrefixSelector("red")), rig.consumer(selects=PrefixSelector("red"))
    red.fail("red1", undeliverable=True)
    red.flow(5)
    rig.run()
    assert red.bodies() == "red2"
    other.flow(5)
    rig.run()
    assert other.bodies() == "red1"


def test_drain_completes_after_full_scan(rig: QueueRig) -> None:
    rig.send(*(f"blue{number}" for number in range(3 * SCAN_BUDGET)), "red")
    red = rig.consumer(selects=PrefixSelector("red"))
    red.flow(5, drain=True)
    rig.host.step()
    assert red.drains == 0 and rig.host.unfinished, "the scan is incomplete"
    rig.run()
    assert (red.bodies(), red.drains) == ("red", 1)
    red.flow(5, drain=True)
    rig.run()
    assert red.drains == 2


def test_step_scans_up_to_budget(rig: QueueRig) -> None:
    selector = PrefixSelector("red")
    rig.send(*(f"blue{number}" for number in range(10 * SCAN_BUDGET)))
    red = rig.consumer(selects=selector)
    plain = rig.consumer()
    red.flow(1)
    scanned = []
    for number in range(5):
        plain.flow(1)
        rig.host.step()
        assert plain.bodies().endswith(f"blue{number}"), "other consumers progress during the scan"
        scanned.append(sum(selector.evaluations.values()))
    assert scanned == [SCAN_BUDGET * (number + 1) for number in range(5)]


def test_concurrent_scans_are_interleaved(rig: QueueRig) -> None:
    rig.send(*(f"blue{number}" for number in range(2 * SCAN_BUDGET)), "red", "green")
    red, green = PrefixSelector("red"), PrefixSelector("green")
    consumers = [rig.consumer(selects=red), rig.consumer(selects=green)]
    for consumer in consumers:
        consumer.flow(1)
    rig.host.step()
    rig.host.step()
    assert red.evaluations and green.evaluations
    rig.run()
    assert [consumer.bodies() for consumer in consumers] == ["red", "green"]


def test_browser_with_selector(rig: QueueRig) -> None:
    rig.send("red1", "blue", "red2")
    browser = rig.consumer(10, copies=True, selects=PrefixSelector("red"))
    assert browser.browsed == ["red1", "red2"]
    rig.send("blue2", "red3")
    rig.run()
    assert browser.browsed == ["red1", "red2", "red3"] and rig.queue.available == 5


def test_browser_drain_completes_after_full_scan(rig: QueueRig) -> None:
    rig.send(*(f"blue{number}" for number in range(2 * SCAN_BUDGET + 1)), "red")
    browser = rig.consumer(copies=True, selects=PrefixSelector("red"))
    browser.flow(10, drain=True)
    rig.host.step()
    assert (browser.browsed, browser.drains) == ([], 0)
    rig.run()
    assert (browser.browsed, browser.drains) == (["red"], 1)


def test_selector_and_plain_consumers_alternate(rig: QueueRig) -> None:
    red, plain = rig.consumer(10, selects=PrefixSelector("red")), rig.consumer(10)
    rig.send("red1", "red2", "red3", "red4")
    rig.run()
    assert (red.bodies(), plain.bodies()) == ("red1 red3", "red2 red4")


def test_closed_consumer_selector_is_not_evaluated(rig: QueueRig) -> None:
    selector = PrefixSelector("red")
    red = rig.consumer(5, selects=selector)
    red.leave()
    rig.send("red")
    rig.run()
    assert not selector.evaluations and rig.queue.restrictions == 0 and rig.queue.available == 1


def test_recheck_list_is_bounded_by_queue_depth(rig: QueueRig) -> None:
    rig.send(*(f"blue{number}" for number in range(10)))
    idle = rig.consumer(1, selects=PrefixSelector("red"))
    rig.send("red")
    rig.run()
    assert idle.bodies() == "red"
    plain = rig.consumer()
    for number in range(100):
        rig.send(f"m{number}")
        plain.flow(11)
        rig.run()
        plain.accept(f"m{number}")
        plain.release(*plain.bodies().split())
    assert idle.search is not None
    assert len(idle.search._recheck) < 200


@pytest.mark.parametrize("selects", [None, PrefixSelector("m")])
def test_expired_message_is_not_delivered(rig: QueueRig, selects: Callable[[bytes, int], bool]) -> None:
    rig.queue.add(Arrival(b"m1", 4, History(0, rig.host.now() + 1)))
    rig.send("m2")
    rig.host.time += 2
    consumer = rig.consumer(5, selects=selects)
    assert consumer.bodies() == "m2" and rig.host.expired_payloads == [b"m1"]


def test_idle_consumers_are_not_polled(rig: QueueRig) -> None:
    tried: list[int] = []

    class Instrumented(FakeConsumer):
        def can_take(self) -> bool:
            tried.append(self.id)
            return super().can_take()

    consumers = [Instrumented(rig.queue, 1000, selects=selects) for selects in (PrefixSelector("red"), *[None] * 100)]
    rig.run()
    tried.clear()
    for number in range(50):
        rig.send(f"m{number}")
        rig.run()
    assert sum(len(consumer.held) for consumer in consumers) == 50 and len(tried) < 300
