"""The demo's workflow and audit, run against a fake broker with injected faults."""

from __future__ import annotations

import pytest

from jmsish.cli.demo.audit import Audit, FinalMessage, OrderTracker, compare, count_inversions
from jmsish.cli.demo.display import format_table, table_rows
from jmsish.cli.demo.orders import Order
from jmsish.cli.demo.plan import Plan
from jmsish.cli.demo.workflow import Queues, Worker, WorkflowError, collect, produce
from tests.support.cli.fake_broker import FakeBroker, FakeRunner

QUEUES = Queues.named("toy")


def run_demo(
    total: int, *, every: int = 7, attempts: int = 3, broker_dead_letters: bool = True, **faults: tuple[int, ...]
) -> Audit:
    orders = [Order(number, f"line {number}") for number in range(1, total + 1)]
    plan = Plan(total, every, attempts)
    tracker = OrderTracker(total, attempts, broker_dead_letters)
    broker = FakeBroker(QUEUES.orders, QUEUES.dead, limit=attempts if broker_dead_letters else 0)
    FakeRunner(broker).execute(produce(orders, QUEUES.orders, 10, tracker))
    FakeRunner(broker, **faults).execute(Worker(plan, tracker, QUEUES, lambda empty: empty < 3).workflow())
    found: dict[str, list[FinalMessage]] = {}
    FakeRunner(broker).execute(collect(QUEUES, tracker, found))
    return compare(orders, plan, tracker, found[QUEUES.results], found[QUEUES.dead], found[QUEUES.orders])


@pytest.mark.parametrize("broker_dead_letters", [True, False])
@pytest.mark.parametrize("attempts", [1, 2, 3, 5])
@pytest.mark.parametrize("every", [0, 1, 2, 7])
@pytest.mark.parametrize("total", [0, 1, 2, 3, 10, 101])
def test_every_order_is_accounted_for(total: int, every: int, attempts: int, broker_dead_letters: bool) -> None:
    audit = run_demo(total, every=every, attempts=attempts, broker_dead_letters=broker_dead_letters)
    assert audit.passed, (audit, audit.notes)
    assert (audit.lost, audit.duplicated, audit.out_of_order, audit.wrong_count) == (0, 0, 0, 0)
    assert audit.connections_cut == audit.consumers_closed == min(total, 1) or total < 3 or attempts == 1


def test_default_run_totals() -> None:
    audit = run_demo(100)
    assert (audit.sent, audit.processed, audit.dead_lettered) == (100, 86, 14)
    assert audit.redelivered == 14 * 2 + 1
    assert audit.rollbacks == 14 * 3 + 1


def test_lost_result_is_detected() -> None:
    audit = run_demo(20, vanish=(5,))
    assert audit.lost == 1 and not audit.passed


def test_duplicate_is_detected() -> None:
    audit = run_demo(20, keep=(5,))
    assert audit.duplicated == 1 and not audit.passed


def test_commit_after_cut_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FakeRunner, "cut", lambda self: None)
    with pytest.raises(WorkflowError, match="succeeded"):
        run_demo(20)


def audit_of(
    results: list[FinalMessage], dead: list[FinalMessage], tracker: OrderTracker | None = None, *, strict: bool = True
) -> Audit:
    orders = [Order(number, str(number)) for number in (1, 2, 3)]
    if tracker is None:
        tracker = OrderTracker(3, 3)
    tracker.sent = 3
    return compare(orders, Plan(3, 3, 3), tracker, results, dead, strict_counts=strict)


def found(*numbers: int) -> list[FinalMessage]:
    return [FinalMessage(number, Order(number, str(number)).digest) for number in numbers]


def finished_tracker() -> OrderTracker:
    tracker = OrderTracker(3, 3, failures={3: 3})
    tracker.processed, tracker.dead_lettered = 2, 1
    return tracker


def test_audit_counts_each_error_type() -> None:
    assert audit_of(found(1, 2), found(3), finished_tracker()).passed
    assert audit_of(found(1), found(3), finished_tracker()).lost == 1
    assert audit_of(found(1, 2, 2), found(3), finished_tracker()).duplicated == 1
    assert audit_of(found(2, 1), found(3), finished_tracker()).out_of_order == 1
    assert audit_of([*found(1), FinalMessage(2, "other")], found(3), finished_tracker()).altered == 1
    assert audit_of(found(1, 2, 3), [], finished_tracker()).misrouted == 1
    assert audit_of(found(1), found(2, 3), finished_tracker()).misrouted == 1


def test_lenient_audit_tolerates_wrong_counts() -> None:
    tracker = finished_tracker()
    tracker.wrong_count = 2
    assert not audit_of(found(1, 2), found(3), tracker).passed
    audit = audit_of(found(1, 2), found(3), tracker, strict=False)
    assert audit.passed and ("wrong delivery count", "2", "broker-specific") in table_rows(audit)


def test_run_continues_after_the_last_order_overtakes_another():
    tracker = OrderTracker(2, 3, broker_dead_letters=False)
    tracker.rolled_back(1)
    tracker.delivered(2, 1, False)
    tracker.committed(2)
    assert not tracker.done
    assert "order 1 did not return after 1 rollbacks; the broker's delivery limit" in tracker.delivery_limit_hint()[0]
    tracker.committed(1)
    assert tracker.done
    assert tracker.delivery_limit_hint() == ()


def test_inversions() -> None:
    assert count_inversions([1, 2, 2, 5]) == 0
    assert count_inversions([1, 5, 2, 3, 6]) == 2


def test_tracker_detects_reordering_and_wrong_counts() -> None:
    tracker = OrderTracker(5, 3)
    tracker.delivered(2, 1, False)
    assert tracker.out_of_order == 1
    tracker.delivered(1, 2, True)
    assert tracker.wrong_count == 1
    tracker.rolled_back(1)
    tracker.delivered(1, 2, False)
    assert tracker.wrong_count == 2
    tracker.connection_cut(1)
    tracker.delivered(2, 2, True)
    assert tracker.wrong_count == 2


def test_plan_validates_arguments() -> None:
    with pytest.raises(ValueError, match="max_attempts"):
        Plan(3, 7, 0)
    with pytest.raises(ValueError, match="fail_every"):
        Plan(3, -1)


def test_table_alignment() -> None:
    table = format_table([("sent", "1,000", "ok"), ("lost", "0", "")])
    assert table.splitlines() == [
        "+------+-------+----+",
        "| sent | 1,000 | ok |",
        "| lost |     0 |    |",
        "+------+-------+----+",
    ]
