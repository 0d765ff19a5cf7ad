"""Discharging transactions (Part 4, 4.3)."""

from __future__ import annotations

import pytest

from jmsish.codec.states import ACCEPTED
from jmsish.codec.transactions import Declare, Discharge
from tests.support.broker.world import in_transaction, message
from tests.support.transactions.harness import (
    ACCEPTED_ONLY,
    ROLLBACK,
    UNKNOWN_ID,
    RecordingHarness,
    TxnClient,
    condition_of,
    state_of,
)


def make_uncommittable(client: TxnClient, method: str) -> None:
    """Make the client's transaction impossible to commit."""
    harness = client.harness
    if method == "a settled post refused":
        harness.broker.declare_queue("full", max_messages=1)
        client.peer.sender("full").send("x")
        client.peer.sender("full").send("y", state=in_transaction(client.txn), settled=True)
    elif method == "the queue posted to is gone":
        client.peer.sender("gone").send("y", state=in_transaction(client.txn))
        harness.broker.delete_queue("gone")
    else:
        receiver, held = client.taken()
        receiver.dispose(held, in_transaction(client.txn, ACCEPTED))
        harness.broker.delete_queue("q")
    harness.run()


COMMIT_FAILURES = ["a settled post refused", "the queue posted to is gone", "the queue taken from is gone"]


@pytest.mark.parametrize("method", ["untouched", *COMMIT_FAILURES])
def test_rollback_always_succeeds(harness: RecordingHarness, method: str) -> None:
    client = TxnClient(harness, "m1")
    if method != "untouched":
        make_uncommittable(client, method)
    assert client.control.roll_back(client.txn) is None
    assert harness.broker.transactions() == []


@pytest.mark.parametrize("fail", [False, True], ids=["commit", "rollback"])
def test_successful_discharge_is_accepted(harness: RecordingHarness, fail: bool) -> None:
    client = TxnClient(harness)
    assert client.control.command(Discharge(client.txn, fail)) == [ACCEPTED]


@pytest.mark.parametrize("method", COMMIT_FAILURES)
@pytest.mark.parametrize("rejected", [True, False], ids=["rejected-allowed", "not-allowed"])
def test_impossible_commit_is_refused_and_rolled_back(harness: RecordingHarness, method: str, rejected: bool) -> None:
    client = TxnClient(harness, "m1", outcomes=None if rejected else ACCEPTED_ONLY)
    client.peer.sender("other").send("o", state=in_transaction(client.txn))
    make_uncommittable(client, method)
    assert client.control.commit(client.txn) == ROLLBACK
    assert client.control.detached is not rejected
    assert harness.queue("other").depth == 0
    if rejected:
        assert client.control.commit(client.txn) == UNKNOWN_ID, "the id is gone"


@pytest.mark.parametrize("rejected", [True, False], ids=["rejected-allowed", "not-allowed"])
@pytest.mark.parametrize("fail", [False, True], ids=["commit", "rollback"])
@pytest.mark.parametrize("which", ["made up", "discharged", "foreign", "over-long", "empty"])
def test_unknown_id_is_refused(harness: RecordingHarness, which: str, fail: bool, rejected: bool) -> None:
    client = TxnClient(harness, outcomes=None if rejected else ACCEPTED_ONLY)
    done = client.control.declare()
    client.control.commit(done)
    foreign = harness.connect().controller().declare()
    ids = {"made up": b"made up", "discharged": done, "foreign": foreign, "over-long": b"x" * 33, "empty": b""}
    discharge = client.control.roll_back if fail else client.control.commit
    assert discharge(ids[which]) == UNKNOWN_ID
    assert client.control.detached is not rejected
    assert foreign in [view.id for view in harness.broker.transactions()]


@pytest.mark.parametrize("fail", [False, True], ids=["commit", "rollback"])
@pytest.mark.parametrize("later", ["post", "retire", "commit", "rollback"])
def test_id_is_invalid_after_discharge(harness: RecordingHarness, fail: bool, later: str) -> None:
    client = TxnClient(harness, "m1")
    client.control.command(Discharge(client.txn, fail))
    if later == "post":
        sender = client.peer.sender()
        sender.send("m2", state=in_transaction(client.txn))
        assert condition_of(sender) == UNKNOWN_ID
    elif later == "retire":
        receiver, held = client.taken()
        receiver.dispose(held, in_transaction(client.txn, ACCEPTED))
        assert condition_of(receiver) == UNKNOWN_ID
    else:
        assert client.control.command(Discharge(client.txn, later == "rollback")) != [ACCEPTED]
    assert [body.partition("+")[0] for body in client.remaining()] == ["m1"]


@pytest.mark.parametrize("fail", [False, True], ids=["commit", "rollback"])
@pytest.mark.parametrize("same_session", [True, False], ids=["one-session", "two-sessions"])
def test_discharge_during_a_partial_send_detaches(harness: RecordingHarness, fail: bool, same_session: bool) -> None:
    client = TxnClient(harness)
    session = client.peer.session if same_session else client.peer.begin()
    sender = client.peer.sender(session=session)
    encoded = message("m1")
    number = harness.transfer(sender, encoded[:4], more=True, state=state_of(client.txn, None))
    client.control.command(Discharge(client.txn, fail))
    assert condition_of(client.control) == ROLLBACK
    harness.transfer(sender, encoded[4:], number=number, state=state_of(client.txn, None))
    assert condition_of(sender) == UNKNOWN_ID
    assert harness.queue().depth == 0 and not client.peer.ended


def test_partial_send_in_another_transaction_is_no_obstacle(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    other = client.control.declare()
    sender = client.peer.sender()
    encoded = message("m1")
    number = harness.transfer(sender, encoded[:4], more=True, state=state_of(other, None))
    assert client.control.commit(client.txn) is None
    harness.transfer(sender, encoded[4:], number=number, state=state_of(other, None))
    assert client.control.commit(other) is None
    assert harness.bodies() == ["m1"]


@pytest.mark.parametrize("second", [False, True], ids=["settles-first", "settles-second"])
@pytest.mark.parametrize("same_session", [True, False], ids=["one-session", "two-sessions"])
def test_provisional_outcomes_precede_the_discharge_response(
    harness: RecordingHarness, second: bool, same_session: bool
) -> None:
    client = TxnClient(harness)
    session = client.peer.session if same_session else client.peer.begin()
    sender = client.peer.sender(session=session, rcv_settle_mode=int(second))
    harness.frames(client.peer)
    client.control.command(Declare(), run=False)
    sender.send("m1", state=in_transaction(client.txn), run=False)
    assert client.control.command(Discharge(client.txn)) == [ACCEPTED]
    frames = harness.frames(client.peer, "disposition")
    states = [(frame.state.name, bool(frame.settled)) for frame in frames]
    assert states.index(("transactional-state", not second)) < states.index(("accepted", True)), states
    assert (("accepted", False) in states) is second, "an unsettled send must also get its final outcome"


def test_thousand_sends_and_discharge_in_one_write(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    sender = client.peer.sender(session=client.peer.begin())
    responses = [sender.transfer(message(str(n)), state=in_transaction(client.txn)) for n in range(1000)]
    assert client.control.commit(client.txn) is None
    assert all(response == [in_transaction(client.txn, ACCEPTED)] for response in responses)
    names = [frame.state.name for frame in harness.frames(client.peer, "disposition")]
    assert names[-1] == "accepted" and set(names[1:-1]) == {"transactional-state"}
    assert harness.bodies() == [str(n) for n in range(1000)]
