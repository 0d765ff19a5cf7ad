"""Transaction timeouts and idle timeouts (`amqp:transaction:timeout`, Part 4, 4.5.8)."""

from __future__ import annotations

import logging
from typing import Any

import pytest

from jmsish.codec.states import ACCEPTED
from tests.support.broker.world import in_transaction
from tests.support.transactions.harness import TIMEOUT, UNKNOWN_ID, RecordingHarness, TxnClient

OPEN: dict[str, Any] = {"policy": {"transaction_timeout": 10}}
IDLE: dict[str, Any] = {"policy": {"transaction_idle_timeout": 10}}
BOTH = pytest.mark.parametrize("config", [OPEN, IDLE], ids=["open", "idle"])


def client_with_work(config: dict[str, Any]) -> TxnClient:
    """Return a client whose transaction has one receive and one send."""
    client = TxnClient(RecordingHarness(config), "m1")
    receiver, held = client.taken()
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED))
    client.peer.sender("results").send("r", state=in_transaction(client.txn))
    return client


@BOTH
def test_timeout_rolls_back_and_fails_the_commit(config: dict[str, Any]) -> None:
    client = client_with_work(config)
    harness = client.harness
    harness.advance(9.9)
    assert harness.depth() == (0, 1)
    harness.advance(0.2)
    assert harness.depth() == (1, 0) and harness.queue("results").depth == 0
    assert client.control.commit(client.txn) == TIMEOUT
    assert client.control.commit(client.txn) == UNKNOWN_ID
    assert client.remaining() == ["m1+1"]


@BOTH
def test_work_after_the_timeout_is_rolled_back(config: dict[str, Any]) -> None:
    client = client_with_work(config)
    client.harness.advance(11)
    client.peer.sender("results").send("late", state=in_transaction(client.txn))
    assert client.harness.broker.transactions()[0].rollback_only
    assert client.control.commit(client.txn) == TIMEOUT
    assert client.harness.queue("results").depth == 0


@BOTH
def test_rollback_succeeds_after_the_timeout(config: dict[str, Any]) -> None:
    client = client_with_work(config)
    client.harness.advance(11)
    assert client.control.roll_back(client.txn) is None


@BOTH
def test_timer_starts_with_the_first_work(config: dict[str, Any]) -> None:
    client = TxnClient(RecordingHarness(config))
    client.harness.advance(1000)
    client.peer.sender("results").send("r", state=in_transaction(client.txn))
    client.harness.advance(9)
    assert client.control.commit(client.txn) is None


@BOTH
def test_discharge_cancels_the_timer(config: dict[str, Any]) -> None:
    client = client_with_work(config)
    assert client.control.commit(client.txn) is None
    client.harness.advance(100)
    assert client.harness.bodies("results") == ["r"] and not client.control.detached


@pytest.mark.parametrize(("config", "late"), [(OPEN, True), (IDLE, False)], ids=["open", "idle"])
def test_work_resets_only_the_idle_timeout(config: dict[str, Any], late: bool) -> None:
    client = client_with_work(config)
    for _ in range(5):
        client.harness.advance(6)
        client.peer.sender("results").send("r", state=in_transaction(client.txn))
    assert (client.control.commit(client.txn) == TIMEOUT) is late


def test_total_timeout_applies_alongside_the_idle_timeout() -> None:
    client = client_with_work({"policy": {"transaction_timeout": 20, "transaction_idle_timeout": 5}})
    for _ in range(4):
        client.harness.advance(4)
        client.peer.sender("results").send("r", state=in_transaction(client.txn))
    assert not client.harness.broker.transactions()[0].rollback_only
    client.harness.advance(4.5)
    assert client.harness.broker.transactions()[0].rollback_only


@BOTH
def test_timeout_is_logged(config: dict[str, Any], caplog: pytest.LogCaptureFixture) -> None:
    client = client_with_work(config)
    with caplog.at_level(logging.INFO, logger="jmsish.broker"):
        client.harness.advance(11)
    (record,) = caplog.records
    assert "more than 10 s" in record.getMessage() or "longer than 10 s" in record.getMessage()


def test_rollback_only_transaction_times_out() -> None:
    client = client_with_work(OPEN)
    client.harness.broker.declare_queue("full", max_messages=1)
    client.peer.sender("full").send("x")
    client.peer.sender("full").send("y", state=in_transaction(client.txn), settled=True)
    client.harness.advance(11)
    assert client.harness.depth() == (1, 0)


def test_timeout_requeues_acquired_messages() -> None:
    client = TxnClient(RecordingHarness(OPEN), "m1")
    receiver, _ = client.acquired()
    client.harness.advance(11)
    assert client.harness.depth() == (1, 0)
    receiver.flow(1)
    (delivery,) = receiver.take()
    assert delivery.remote_state is None, "the link must stop acquiring in the transaction"


@pytest.mark.parametrize("key", ["transaction_timeout", "transaction_idle_timeout"])
@pytest.mark.parametrize("value", [-1, "5", True])
def test_invalid_timeout_is_refused(key: str, value: Any) -> None:
    with pytest.raises(ValueError, match=key):
        RecordingHarness({"policy": {key: value}})
