"""Transactional acquisition (Part 4, 4.4.3 and 4.4.4.3)."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED
from jmsish.types import Symbol
from tests.support.broker.world import in_transaction
from tests.support.transactions.harness import (
    ROLLBACK,
    SYMBOL_TXN_ID,
    UNKNOWN_ID,
    RecordingHarness,
    TxnClient,
    condition_of,
)
from tests.support.transactions.partial import PartlySent

PRESETTLED: dict[str, Any] = {"snd_settle_mode": 1}
FAIL = pytest.mark.parametrize("fail", [False, True], ids=["commit", "rollback"])
SENT = pytest.mark.parametrize("options", [{}, PRESETTLED], ids=["unsettled", "presettled"])


def discharge(client: TxnClient, fail: bool) -> None:
    assert (client.control.roll_back if fail else client.control.commit)(client.txn) is None


@SENT
def test_deliveries_after_the_flow_join_the_transaction(harness: RecordingHarness, options: dict[str, Any]) -> None:
    client = TxnClient(harness, "m1", "m2", "m3")
    receiver = client.peer.receiver(**options)
    receiver.flow(1)
    (before,) = receiver.take()
    receiver.flow(2, properties={SYMBOL_TXN_ID: client.txn})
    after = receiver.take()
    assert before.remote_state is None
    assert [delivery.remote_state for delivery in after] == [in_transaction(client.txn)] * 2
    assert client.control.roll_back(client.txn) is None
    assert harness.depth() == (2, 0 if options else 1)


def test_acquisition_applies_to_one_link(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1", "m2")
    client.acquired()
    other = client.peer.receiver(credit=1)
    (delivery,) = other.take()
    assert delivery.remote_state is None


def test_acquisition_is_supported(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.acquired()
    assert held and not receiver.detached


@FAIL
def test_discharge_ends_acquisition_and_keeps_credit(harness: RecordingHarness, fail: bool) -> None:
    client = TxnClient(harness)
    receivers = [client.acquired(5)[0] for _ in range(3)]
    discharge(client, fail)
    assert [receiver.link.credit for receiver in receivers] == [5] * 3
    harness.connect().sender().send("m1", "m2", "m3")
    states = [delivery.remote_state for receiver in receivers for delivery in receiver.take()]
    assert states == [None] * 3, "acquired outside of any transaction now"


@pytest.mark.parametrize("method", ["drain", "credit 0"])
def test_credit_can_be_revoked_before_the_discharge(harness: RecordingHarness, method: str) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.acquired(5)
    if method == "drain":
        receiver.flow(5, drain=True)
    else:
        receiver.flow(0, echo=True)
        frame = harness.frames(client.peer, "flow")[-1]
        assert frame.handle is not None and frame.link_credit == 0
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED))
    discharge(client, False)
    harness.connect().sender().send("m2")
    assert receiver.take() == [] and harness.depth() == (1, 0)


@pytest.mark.parametrize("acquiring", [True, False], ids=["acquiring", "not"])
def test_broker_frames_carry_the_right_transaction_id(harness: RecordingHarness, acquiring: bool) -> None:
    client = TxnClient(harness, "m1")
    other = client.control.declare()
    harness.frames(client.peer)
    (client.acquired if acquiring else client.taken)()
    client.peer.sender().send("m2", state=in_transaction(other))
    frames = harness.frames(client.peer, "transfer", "disposition", "flow")
    (transfer,) = [frame for frame in frames if frame.name == "transfer"]
    assert (transfer.state.txn_id if acquiring else transfer.state) == (client.txn if acquiring else None)
    assert [frame.state.txn_id for frame in frames if frame.name == "disposition"] == [other]
    assert all(frame.properties is None for frame in frames if frame.name == "flow")


def test_outcome_in_other_transaction_detaches_its_controller(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.acquired()
    second = client.peer.controller()
    other = second.declare()
    receiver.dispose(held, in_transaction(other, ACCEPTED), settled=False)
    assert condition_of(second) == ROLLBACK and not client.control.detached
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED))
    discharge(client, False)
    assert harness.queue().depth == 0


def test_non_transactional_outcome_detaches_the_controller(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.acquired()
    receiver.dispose(held, ACCEPTED)
    assert condition_of(client.control) == ROLLBACK
    assert client.remaining() == ["m1"], "the rollback must requeue the message"


def test_rollback_aborts_a_partial_delivery_before_responding(harness: RecordingHarness) -> None:
    partial = PartlySent(harness)
    assert partial.discharge(fail=True) == [], "the response must wait for the abort"
    assert harness.depth() == (1, 0), "the message must be requeued immediately"
    aborted, response = partial.open_window()
    assert aborted.name == "transfer" and aborted.aborted
    assert response.name == "disposition" and response.settled and response.state.name == "accepted"


def test_rollback_aborts_a_partial_presettled_delivery(harness: RecordingHarness) -> None:
    partial = PartlySent(harness, **PRESETTLED)
    assert partial.discharge(fail=True) == []
    assert [frame.name for frame in partial.open_window()] == ["transfer", "disposition"]
    assert harness.depth() == (1, 0)


@SENT
def test_partial_delivery_completes_after_commit(harness: RecordingHarness, options: dict[str, Any]) -> None:
    partial = PartlySent(harness, **options)
    (response,) = partial.discharge(fail=False)
    assert response.state.name == "accepted"
    rest = partial.open_window()
    assert len(rest) > 4 and not rest[-1].more and not any(frame.aborted for frame in rest)
    assert all(frame.state.txn_id == partial.txn for frame in rest)
    assert harness.depth() == ((0, 0) if options else (0, 1))


def test_partial_delivery_lost_after_commit_is_requeued(harness: RecordingHarness) -> None:
    partial = PartlySent(harness, **PRESETTLED)
    partial.discharge(fail=False)
    partial.detach_receiver()
    assert harness.depth() == (1, 0)


@SENT
@FAIL
def test_partial_delivery_lost_before_discharge_is_requeued(
    harness: RecordingHarness, options: dict[str, Any], fail: bool
) -> None:
    partial = PartlySent(harness, **options)
    partial.detach_receiver()
    assert harness.depth() == (1, 0)
    (response,) = partial.discharge(fail)
    assert response.state.name == "accepted" and harness.depth() == (1, 0)


def test_presettled_acquisition_follows_the_discharge(harness: RecordingHarness) -> None:
    for fail, remaining in ((True, ["m1", "m2"]), (False, [])):
        client = TxnClient(RecordingHarness(), "m1", "m2")
        _, held = client.acquired(2, **PRESETTLED)
        assert all(delivery.remote_settled for delivery in held)
        assert client.harness.depth() == (0, 2)
        discharge(client, fail)
        assert client.remaining() == remaining


def test_released_default_outcome_requeues_on_commit(harness: RecordingHarness) -> None:
    """The same link gets the message again only after a new flow."""
    client = TxnClient(harness, "m1")
    receiver, _ = client.acquired(10, default_outcome=RELEASED, **PRESETTLED)
    discharge(client, False)
    assert receiver.take() == [] and harness.depth() == (1, 0)
    assert client.remaining() == ["m1"]


@pytest.mark.parametrize("settled", [True, False], ids=["settled", "unsettled"])
@FAIL
def test_accepted_outcome_follows_the_discharge(harness: RecordingHarness, settled: bool, fail: bool) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.acquired()
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED), settled)
    discharge(client, fail)
    assert held[0].remote_settled or settled
    assert [body.partition("+")[0] for body in client.remaining()] == (["m1"] if fail else [])


@pytest.mark.parametrize("outcome", [RELEASED, MODIFIED_FAILED], ids=["released", "modified"])
def test_released_and_modified_requeue_on_commit(harness: RecordingHarness, outcome: object) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.acquired()
    receiver.dispose(held, in_transaction(client.txn, outcome))  # type: ignore[arg-type]
    discharge(client, False)
    assert client.remaining() == (["m1"] if outcome is RELEASED else ["m1+1"])


def test_commit_without_outcome_keeps_the_message_acquired(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.acquired()
    discharge(client, False)
    assert harness.depth() == (0, 1) and not held[0].remote_settled
    receiver.dispose(held, ACCEPTED)
    assert harness.queue().depth == 0


def test_rollback_without_outcome_releases_the_message(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1")
    _, held = client.acquired()
    discharge(client, True)
    assert held[0].remote_settled and held[0].context == [RELEASED]
    assert client.remaining() == ["m1"], "the delivery count must not change"


@pytest.mark.parametrize("txn", [b"made up", b"", "text", 7], ids=["made-up", "empty", "a-string", "a-number"])
def test_unknown_transaction_detaches_the_link(harness: RecordingHarness, txn: object) -> None:
    client = TxnClient(harness, "m1")
    receiver = client.peer.receiver()
    receiver.flow(1, properties={SYMBOL_TXN_ID: txn})
    assert condition_of(receiver) == UNKNOWN_ID and receiver.take() == []
    assert harness.depth() == (1, 0) and not client.peer.ended


def test_only_flow_properties_without_txn_id_end_acquisition(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1", "m2", "m3")
    receiver = client.peer.receiver()
    receiver.flow(1, properties={SYMBOL_TXN_ID: client.txn})
    receiver.flow(1)
    first, second = receiver.take()
    assert first.remote_state == second.remote_state == in_transaction(client.txn)
    receiver.flow(1, properties={Symbol("other"): 1})
    (third,) = receiver.take()
    assert third.remote_state is None


def test_flow_can_switch_to_another_transaction(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1", "m2")
    receiver, _ = client.acquired()
    other = client.control.declare()
    receiver.flow(1, properties={SYMBOL_TXN_ID: other})
    (delivery,) = receiver.take()
    assert delivery.remote_state == in_transaction(other)
    discharge(client, True)
    assert harness.depth() == (1, 1)
