"""Inspecting open transactions through `Broker.transactions()`."""

from __future__ import annotations

import pytest

from jmsish.codec.states import ACCEPTED
from tests.support.broker.world import in_transaction
from tests.support.transactions.harness import RecordingHarness, TxnClient


def test_open_transactions_are_listed_with_their_work(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1", "m2", "m3")
    receiver, held = client.taken(2)
    harness.advance(5)
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED))
    client.peer.sender("out").send("r", state=in_transaction(client.txn))
    harness.advance(7)
    other = harness.connect("the other")
    idle = other.controller().declare()
    first, second = harness.broker.transactions()
    assert (first.id, first.connection, first.posts, first.retirements) == (client.txn, "peer-0", 1, 2)
    assert first.age == pytest.approx(7), "the age counts from the first work, as the timeouts do"
    assert (second.id, second.connection, second.posts, second.retirements) == (idle, "the other", 0, 0)
    assert second.age == 0.0 and not first.rollback_only and not second.rollback_only


def test_acquisition_is_not_counted_as_retirement(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1", "m2")
    receiver, held = client.acquired(2)
    assert harness.broker.transactions()[0].retirements == 0
    receiver.dispose(held[:1], in_transaction(client.txn, ACCEPTED))
    assert harness.broker.transactions()[0].retirements == 1


def test_connection_reports_its_transaction_count(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    client.control.declare()
    (view,) = harness.broker.connections()
    assert view.transactions == 2


@pytest.mark.parametrize("method", ["commit", "rollback", "loss"])
def test_finished_transaction_is_not_listed(harness: RecordingHarness, method: str) -> None:
    client = TxnClient(harness)
    if method == "loss":
        client.peer.cut()
    else:
        (client.control.commit if method == "commit" else client.control.roll_back)(client.txn)
    assert harness.broker.transactions() == []


def test_view_is_a_snapshot(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    (view,) = harness.broker.transactions()
    client.peer.sender().send("m1", state=in_transaction(client.txn))
    assert view.posts == 0 and harness.broker.transactions()[0].posts == 1
