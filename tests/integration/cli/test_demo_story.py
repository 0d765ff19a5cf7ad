"""The demo's story on a toy broker: that it proves what holds, and finds each fault it is there to find."""

from __future__ import annotations

import pytest

from jmsish.cli.demo.audit import Audit, FinalMessage, compare, inversions, plain_table, table_rows
from jmsish.cli.demo.orders import Order
from jmsish.cli.demo.plan import Plan
from jmsish.cli.demo.tracker import OrderTracker
from jmsish.cli.demo.workflow import Queues, WorkflowError, Worker, collect, produce
from tests.support.cli.toy import ToyBroker, ToyStage

QUEUES = Queues.named("toy")


def run_demo(
    total: int, *, every: int = 7, attempts: int = 3, broker_limit: bool = True, **faults: tuple[int, ...]
) -> Audit:
    orders = [Order(number, f"line {number}") for number in range(1, total + 1)]
    plan = Plan(total, every, attempts)
    tracker = OrderTracker(total, attempts, broker_limit)
    broker = ToyBroker(QUEUES.orders, QUEUES.dead, limit=attempts if broker_limit else 0)
    ToyStage(broker).execute(produce(orders, QUEUES.orders, 10, tracker))
    ToyStage(broker, **faults).execute(Worker(plan, tracker, QUEUES, lambda empty: empty < 3).workflow())
    found: dict[str, list[FinalMessage]] = {}
    ToyStage(broker).execute(collect(QUEUES, tracker, found))
    return compare(orders, plan, tracker, found[QUEUES.results], found[QUEUES.dead], found[QUEUES.orders])


@pytest.mark.parametrize("broker_limit", [True, False])
@pytest.mark.parametrize("attempts", [1, 2, 3, 5])
@pytest.mark.parametrize("every", [0, 1, 2, 7])
@pytest.mark.parametrize("total", [0, 1, 2, 3, 10, 101])
def test_every_order_is_conserved(total: int, every: int, attempts: int, broker_limit: bool) -> None:
    audit = run_demo(total, every=every, attempts=attempts, broker_limit=broker_limit)
    assert audit.holds, (audit, audit.notes)
    assert (audit.lost, audit.doubled, audit.out_of_order, audit.wrong_count) == (0, 0, 0, 0)
    assert audit.connections_cut == audit.consumers_closed == min(total, 1) or total < 3 or attempts == 1


def test_the_figures_of_an_ordinary_run() -> None:
    audit = run_demo(100)
    assert (audit.sent, audit.processed, audit.dead_lettered) == (100, 86, 14)
    assert audit.redelivered == 14 * 2 + 1
    assert audit.rollbacks == 14 * 3 + 1


def test_a_lost_result_is_found() -> None:
    audit = run_demo(20, vanish=(5,))
    assert audit.lost == 1 and not audit.holds


def test_a_doubled_order_is_found() -> None:
    audit = run_demo(20, keep=(5,))
    assert audit.doubled == 1 and not audit.holds


def test_a_commit_over_a_dead_connection_is_a_fault(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ToyStage, "cut", lambda self: None)
    with pytest.raises(WorkflowError, match="went through"):
        run_demo(20)


def figures(
    results: list[FinalMessage], dead: list[FinalMessage], tracker: OrderTracker | None = None, *, bind: bool = True
) -> Audit:
    orders = [Order(number, str(number)) for number in (1, 2, 3)]
    if tracker is None:
        tracker = OrderTracker(3, 3)
    tracker.sent = 3
    return compare(orders, Plan(3, 3, 3), tracker, results, dead, strict_counts=bind)


def found(*numbers: int) -> list[FinalMessage]:
    return [FinalMessage(number, Order(number, str(number)).digest) for number in numbers]


def spent() -> OrderTracker:
    tracker = OrderTracker(3, 3, attempts={3: 3})
    tracker.processed, tracker.dead_lettered = 2, 1
    return tracker


def test_the_verdict() -> None:
    assert figures(found(1, 2), found(3), spent()).holds
    assert figures(found(1), found(3), spent()).lost == 1
    assert figures(found(1, 2, 2), found(3), spent()).doubled == 1
    assert figures(found(2, 1), found(3), spent()).out_of_order == 1
    assert figures([*found(1), FinalMessage(2, "other")], found(3), spent()).altered == 1
    assert figures(found(1, 2, 3), [], spent()).misrouted == 1
    assert figures(found(1), found(2, 3), spent()).misrouted == 1


def test_counts_of_another_broker_are_a_remark() -> None:
    tracker = spent()
    tracker.wrong_count = 2
    assert not figures(found(1, 2), found(3), tracker).holds
    audit = figures(found(1, 2), found(3), tracker, bind=False)
    assert audit.holds and ("wrong delivery count", "2", "that broker's choice") in table_rows(audit)


def test_inversions() -> None:
    assert inversions([1, 2, 2, 5]) == 0
    assert inversions([1, 5, 2, 3, 6]) == 2


def test_the_ledger_sees_overtaking_and_wrong_counts() -> None:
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


def test_plan_refuses_nonsense() -> None:
    with pytest.raises(ValueError, match="max_attempts"):
        Plan(3, 7, 0)
    with pytest.raises(ValueError, match="fail_every"):
        Plan(3, -1)


def test_the_plain_table_lines_up() -> None:
    table = plain_table([("sent", "1,000", "ok"), ("lost", "0", "")])
    assert table.splitlines() == [
        "+------+-------+----+",
        "| sent | 1,000 | ok |",
        "| lost |     0 |    |",
        "+------+-------+----+",
    ]
