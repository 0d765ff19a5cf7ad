"""Selector scans are batched, and evaluate a message again only after it is requeued."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import pytest

from jmsish.broker.queues.choosing import SCAN_BUDGET
from jmsish.broker.queues.queue import Arrival, History
from tests.support.broker.taking import OneQueue, Taker


class PrefixSelector:
    """A selector that matches a payload prefix and counts its evaluations."""

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix.encode()
        self.evaluations: Counter[bytes] = Counter()

    def __call__(self, payload: bytes, count: int) -> bool:
        self.evaluations[payload] += 1
        return payload.startswith(self.prefix)


@pytest.fixture
def place() -> OneQueue:
    return OneQueue()


def test_unmatched_messages_stay_in_order(place: OneQueue) -> None:
    place.send("red1", "blue1", "red2", "blue2")
    red = place.taker(10, selects=PrefixSelector("red"))
    assert red.bodies() == "red1 red2"
    other = place.taker(10)
    assert other.bodies() == "blue1 blue2"


def test_each_message_is_evaluated_once(place: OneQueue) -> None:
    selector = PrefixSelector("red")
    place.send(*(f"blue{number}" for number in range(500)))
    red = place.taker(10, selects=selector)
    for number in range(20):
        place.send(f"red{number}", f"blue{500 + number}")
        place.run()
        red.accept(f"red{number}")
        red.flow(10)
        place.run()
    assert len(selector.evaluations) == 540 and set(selector.evaluations.values()) == {1}


def test_late_higher_priority_comes_first(place: OneQueue) -> None:
    place.send("red1", "blue")
    red = place.taker(1, selects=PrefixSelector("red"))
    place.send("red2")
    place.send("red3", priority=9)
    place.send("red4", priority=0)
    red.flow(3)
    place.run()
    assert red.bodies() == "red1 red3 red2 red4"


def test_requeue_behind_scan_position(place: OneQueue) -> None:
    place.send("blue1", "red1", "blue2", "red2", "red3")
    holder = place.taker(4)
    selector = PrefixSelector("red")
    red = place.taker(10, selects=selector)
    assert holder.bodies() == "blue1 red1 blue2 red2" and red.bodies() == "red3"
    red.release("red3")
    red.credit = 0
    holder.release("red2", "blue1", "red1")
    red.flow(2)
    place.run()
    assert red.bodies() == "red1 red2"
    assert selector.evaluations[b"blue1"] == 1 and selector.evaluations[b"blue2"] == 0


def test_requeue_does_not_rescan_queue(place: OneQueue) -> None:
    selector = PrefixSelector("red")
    place.send("red", *(f"blue{number}" for number in range(300)))
    red = place.taker(2, selects=selector)
    for _ in range(10):
        red.fail("red")
        red.flow(2)
        place.run()
        assert red.bodies() == "red"
    assert max(count for payload, count in selector.evaluations.items() if payload != b"red") == 1


def test_failed_message_is_evaluated_again(place: OneQueue) -> None:
    """JMSXDeliveryCount changes with each failure."""
    place.send("m1", "m2")
    again = place.taker(10, selects=lambda payload, count: count > 0)
    first = place.taker(2)
    assert (first.bodies(), again.bodies()) == ("m1 m2", "")
    first.fail("m2")
    first.release("m1")
    place.run()
    assert again.bodies() == "m2"


def test_selector_sees_incoming_delivery_count(place: OneQueue) -> None:
    place.queue.add(Arrival(b"m1", 4, History(3)))
    assert place.taker(1, selects=lambda payload, count: count == 3).bodies() == "m1"


def test_undeliverable_here_is_honoured(place: OneQueue) -> None:
    place.send("red1", "red2")
    red, other = place.taker(2, selects=PrefixSelector("red")), place.taker(selects=PrefixSelector("red"))
    red.fail("red1", undeliverable=True)
    red.flow(5)
    place.run()
    assert red.bodies() == "red2"
    other.flow(5)
    place.run()
    assert other.bodies() == "red1"


def test_drain_completes_after_full_scan(place: OneQueue) -> None:
    place.send(*(f"blue{number}" for number in range(3 * SCAN_BUDGET)), "red")
    red = place.taker(selects=PrefixSelector("red"))
    red.flow(5, drain=True)
    place.home.step()
    assert red.answers == 0 and place.home.unfinished, "the scan is incomplete"
    place.run()
    assert (red.bodies(), red.answers) == ("red", 1)
    red.flow(5, drain=True)
    place.run()
    assert red.answers == 2


def test_step_scans_up_to_budget(place: OneQueue) -> None:
    selector = PrefixSelector("red")
    place.send(*(f"blue{number}" for number in range(10 * SCAN_BUDGET)))
    red = place.taker(selects=selector)
    plain = place.taker()
    red.flow(1)
    scanned = []
    for number in range(5):
        plain.flow(1)
        place.home.step()
        assert plain.bodies().endswith(f"blue{number}"), "other consumers progress during the scan"
        scanned.append(sum(selector.evaluations.values()))
    assert scanned == [SCAN_BUDGET * (number + 1) for number in range(5)]


def test_concurrent_scans_are_interleaved(place: OneQueue) -> None:
    place.send(*(f"blue{number}" for number in range(2 * SCAN_BUDGET)), "red", "green")
    red, green = PrefixSelector("red"), PrefixSelector("green")
    takers = [place.taker(selects=red), place.taker(selects=green)]
    for taker in takers:
        taker.flow(1)
    place.home.step()
    place.home.step()
    assert red.evaluations and green.evaluations
    place.run()
    assert [taker.bodies() for taker in takers] == ["red", "green"]


def test_browser_with_selector(place: OneQueue) -> None:
    place.send("red1", "blue", "red2")
    browser = place.taker(10, copies=True, selects=PrefixSelector("red"))
    assert browser.shown == ["red1", "red2"]
    place.send("blue2", "red3")
    place.run()
    assert browser.shown == ["red1", "red2", "red3"] and place.queue.available == 5


def test_browser_drain_completes_after_full_scan(place: OneQueue) -> None:
    place.send(*(f"blue{number}" for number in range(2 * SCAN_BUDGET + 1)), "red")
    browser = place.taker(copies=True, selects=PrefixSelector("red"))
    browser.flow(10, drain=True)
    place.home.step()
    assert (browser.shown, browser.answers) == ([], 0)
    place.run()
    assert (browser.shown, browser.answers) == (["red"], 1)


def test_selector_and_plain_consumers_alternate(place: OneQueue) -> None:
    red, plain = place.taker(10, selects=PrefixSelector("red")), place.taker(10)
    place.send("red1", "red2", "red3", "red4")
    place.run()
    assert (red.bodies(), plain.bodies()) == ("red1 red3", "red2 red4")


def test_closed_consumer_selector_is_not_evaluated(place: OneQueue) -> None:
    selector = PrefixSelector("red")
    red = place.taker(5, selects=selector)
    red.leave()
    place.send("red")
    place.run()
    assert not selector.evaluations and place.queue.restrictions == 0 and place.queue.available == 1


def test_recheck_list_is_bounded_by_queue_depth(place: OneQueue) -> None:
    place.send(*(f"blue{number}" for number in range(10)))
    idle = place.taker(1, selects=PrefixSelector("red"))
    place.send("red")
    place.run()
    assert idle.bodies() == "red"
    plain = place.taker()
    for number in range(100):
        place.send(f"m{number}")
        plain.flow(11)
        place.run()
        plain.accept(f"m{number}")
        plain.release(*plain.bodies().split())
    assert idle.search is not None
    assert len(idle.search._recheck) < 200


@pytest.mark.parametrize("selects", [None, PrefixSelector("m")])
def test_expired_message_is_not_delivered(place: OneQueue, selects: Callable[[bytes, int], bool]) -> None:
    place.queue.add(Arrival(b"m1", 4, History(0, place.home.now() + 1)))
    place.send("m2")
    place.home.time += 2
    taker = place.taker(5, selects=selects)
    assert taker.bodies() == "m2" and place.home.gone == [b"m1"]


def test_idle_consumers_are_not_polled(place: OneQueue) -> None:
    tried: list[int] = []

    class Instrumented(Taker):
        def can_take(self) -> bool:
            tried.append(self.id)
            return super().can_take()

    takers = [Instrumented(place.queue, 1000, selects=selects) for selects in (PrefixSelector("red"), *[None] * 100)]
    place.run()
    tried.clear()
    for number in range(50):
        place.send(f"m{number}")
        place.run()
    assert sum(len(taker.held) for taker in takers) == 50 and len(tried) < 300
