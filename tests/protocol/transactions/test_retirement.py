"""Transactional retirement (Part 4, 4.4.2 and 4.4.4.2)."""

from __future__ import annotations

import pytest

from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED, Received
from tests.support.broker.world import in_transaction
from tests.support.transactions.harness import ROLLBACK, UNKNOWN_ID, RecordingHarness, TxnClient, condition_of, state_of

SETTLED = pytest.mark.parametrize("settled", [True, False], ids=["settled", "unsettled"])


def texts(bodies: list[str]) -> list[str]:
    """Strip the delivery count suffixes."""
    return [body.partition("+")[0] for body in bodies]


@SETTLED
def test_disposition_enlists_the_outcome(harness: RecordingHarness, settled: bool) -> None:
    client = TxnClient(harness, "m1", "m2")
    receiver, held = client.taken(2)
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED), settled)
    (view,) = harness.broker.transactions()
    assert view.retirements == 2 and harness.depth() == (0, 2)
    assert all(delivery.context == [] for delivery in held), "no response is expected before the discharge"


def test_acquired_and_plain_deliveries_can_be_retired(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1", "m2")
    acquiring, first = client.acquired()
    receiver, second = client.taken()
    acquiring.dispose(first, in_transaction(client.txn, ACCEPTED))
    receiver.dispose(second, in_transaction(client.txn, ACCEPTED))
    assert client.control.commit(client.txn) is None and harness.queue().depth == 0


@SETTLED
def test_second_transaction_for_a_delivery_is_detached(harness: RecordingHarness, settled: bool) -> None:
    client = TxnClient(harness, "m1")
    second = client.peer.controller()
    other = second.declare()
    receiver, held = client.taken()
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED), False)
    receiver.dispose(held, in_transaction(other, RELEASED), settled)
    assert condition_of(second) == ROLLBACK and not client.control.detached
    assert client.control.commit(client.txn) is None
    assert harness.queue().depth == 0


@pytest.mark.parametrize("fail", [False, True], ids=["commit", "rollback"])
def test_conflicting_range_loses_no_message(harness: RecordingHarness, fail: bool) -> None:
    """One delivery of the range is enlisted elsewhere; the others are rolled back with the link, not left acquired."""
    client = TxnClient(harness, "m1", "m2", "m3")
    second = client.peer.controller()
    other = second.declare()
    receiver, held = client.taken(3, default_outcome=MODIFIED_FAILED)
    receiver.dispose(held[1:2], in_transaction(client.txn, ACCEPTED), False)
    first, last = held[0].id, held[2].id
    harness.send_frame(
        client.peer, "disposition", role=True, first=first, last=last, settled=True, state=state_of(other)
    )
    assert condition_of(second) == ROLLBACK and harness.depth() == (2, 1)
    assert (client.control.roll_back if fail else client.control.commit)(client.txn) is None
    assert harness.depth() == ((3, 0) if fail else (2, 0))


def test_commit_applies_the_outcome_and_settles(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1", "m2")
    receiver, held = client.taken(2)
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED), False)
    assert client.control.commit(client.txn) is None
    assert all(delivery.remote_settled and delivery.context == [ACCEPTED] for delivery in held)
    assert harness.queue().depth == 0


@pytest.mark.parametrize("how", ["fail", "refused", "control link"])
@pytest.mark.parametrize("then", ["in another", "outside", "released"])
def test_unsettled_delivery_stays_acquired_after_rollback(harness: RecordingHarness, how: str, then: str) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.taken()
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED), False)
    undo(client, how)
    assert harness.depth() == (0, 1) and not held[0].remote_settled, "live, and acquired"
    if then == "in another":
        control = client.peer.controller()
        txn = control.declare()
        receiver.dispose(held, in_transaction(txn, ACCEPTED))
        assert control.commit(txn) is None
    else:
        receiver.dispose(held, ACCEPTED if then == "outside" else RELEASED)
    assert client.remaining() == (["m1"] if then == "released" else [])


def undo(client: TxnClient, how: str) -> None:
    """Roll back the transaction in one of three ways (4.4.4.2)."""
    if how == "fail":
        assert client.control.roll_back(client.txn) is None
    elif how == "refused":
        client.harness.broker.declare_queue("full", max_messages=1)
        client.peer.sender("full").send("x")
        client.peer.sender("full").send("y", state=in_transaction(client.txn), settled=True)
        assert client.control.commit(client.txn) == ROLLBACK
    else:
        client.control.detach()


@pytest.mark.parametrize("how", ["fail", "refused", "control link"])
def test_settled_delivery_gets_the_default_on_rollback(harness: RecordingHarness, how: str) -> None:
    for default, remaining in ((MODIFIED_FAILED, ["m1+1"]), (RELEASED, ["m1"]), (ACCEPTED, [])):
        client = TxnClient(RecordingHarness(), "m1")
        receiver, held = client.taken(default_outcome=default)
        receiver.dispose(held, in_transaction(client.txn, ACCEPTED))
        undo(client, how)
        assert client.remaining() == remaining


@pytest.mark.parametrize("fail", [False, True], ids=["commit", "rollback"])
@pytest.mark.parametrize("outcome", [None, Received(0, 0)], ids=["none", "received"])
def test_settled_without_outcome_gets_the_default(
    harness: RecordingHarness, fail: bool, outcome: Received | None
) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.taken(default_outcome=MODIFIED_FAILED)
    receiver.dispose(held, in_transaction(client.txn, outcome))
    assert (client.control.roll_back if fail else client.control.commit)(client.txn) is None
    assert client.remaining() == ["m1+1"]


@pytest.mark.parametrize("fail", [False, True], ids=["commit", "rollback"])
@pytest.mark.parametrize("outcome", [None, Received(0, 0)], ids=["none", "received"])
def test_unsettled_without_outcome_stays_acquired(
    harness: RecordingHarness, fail: bool, outcome: Received | None
) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.taken()
    receiver.dispose(held, in_transaction(client.txn, outcome), False)
    assert (client.control.roll_back if fail else client.control.commit)(client.txn) is None
    assert harness.depth() == (0, 1)
    receiver.accept(held)
    assert harness.queue().depth == 0


@SETTLED
def test_unknown_transaction_detaches_and_requeues(harness: RecordingHarness, settled: bool) -> None:
    client = TxnClient(harness, "m1", "m2")
    receiver, held = client.taken()
    receiver.dispose(held, in_transaction(b"made up", ACCEPTED), settled)
    assert condition_of(receiver) == UNKNOWN_ID and not client.peer.ended
    assert texts(client.remaining()) == ["m1", "m2"]


@SETTLED
def test_unknown_transaction_detaches_all_links_in_the_range(harness: RecordingHarness, settled: bool) -> None:
    client = TxnClient(harness, "m1", "m2")
    (one, first), (two, second) = client.taken(), client.taken()
    one.dispose([*first, *second], in_transaction(b"made up", ACCEPTED), settled)
    assert condition_of(one) == condition_of(two) == UNKNOWN_ID
    assert texts(client.remaining()) == ["m1", "m2"]


@SETTLED
@pytest.mark.parametrize("fail", [False, True], ids=["commit", "rollback"])
def test_unknown_transaction_keeps_an_earlier_enlistment(harness: RecordingHarness, settled: bool, fail: bool) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.taken()
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED), False)
    receiver.dispose(held, in_transaction(b"made up", RELEASED), settled)
    assert condition_of(receiver) == UNKNOWN_ID
    assert (client.control.roll_back if fail else client.control.commit)(client.txn) is None
    assert texts(client.remaining()) == (["m1"] if fail else [])


@pytest.mark.parametrize("outcome", [ACCEPTED, RELEASED, MODIFIED_FAILED], ids=["accepted", "released", "modified"])
@SETTLED
def test_plain_outcome_after_enlisting_detaches_controller(
    harness: RecordingHarness, outcome: object, settled: bool
) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.taken()
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED), False)
    receiver.dispose(held, outcome, settled)  # type: ignore[arg-type]
    assert condition_of(client.control) == ROLLBACK and harness.broker.transactions() == []
    assert client.remaining() == {ACCEPTED: [], RELEASED: ["m1"], MODIFIED_FAILED: ["m1+1"]}[outcome]  # type: ignore[index]


@pytest.mark.parametrize("fail", [False, True], ids=["commit", "rollback"])
def test_settling_without_a_state_keeps_the_outcome(harness: RecordingHarness, fail: bool) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.taken(default_outcome=MODIFIED_FAILED)
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED), False)
    receiver.dispose(held, None)
    assert not client.control.detached and harness.depth() == (0, 1)
    assert (client.control.roll_back if fail else client.control.commit)(client.txn) is None
    assert client.remaining() == (["m1+1"] if fail else [])


def test_last_outcome_in_the_transaction_wins(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.taken()
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED), False)
    receiver.dispose(held, in_transaction(client.txn, RELEASED), False)
    assert client.control.commit(client.txn) is None
    assert client.remaining() == ["m1"]


@pytest.mark.parametrize("case", ["receive", "browse", "purge", "expire"])
def test_retired_message_is_invisible_until_discharge(harness: RecordingHarness, case: str) -> None:
    peer = harness.connect()
    peer.sender().send("m1", ttl=5000)
    client = TxnClient(harness)
    receiver, held = client.taken(default_outcome=RELEASED)
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED))
    if case == "receive":
        assert client.remaining() == []
    elif case == "browse":
        assert peer.receiver(distribution_mode="copy", snd_settle_mode=1).drain() == []
    elif case == "purge":
        assert harness.queue().purge() == 0
    else:
        harness.advance(10)
        assert harness.queue().expired == 0
    assert harness.depth() == (0, 1)
    assert client.control.roll_back(client.txn) is None
    assert client.remaining() == ([] if case == "expire" else ["m1"])


def test_deleted_queue_fails_the_commit(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1")
    receiver, held = client.taken()
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED))
    harness.broker.delete_queue("q")
    harness.run()
    assert condition_of(receiver) == "amqp:resource-deleted"
    assert client.control.commit(client.txn) == ROLLBACK
