"""Aborted and partial deliveries in a transaction (Part 2, 2.6.14 and 2.7.5)."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.broker.world import in_transaction, message
from tests.support.protocol.frames import Raw
from tests.support.transactions.harness import ROLLBACK, RecordingHarness, TxnClient, condition_of, state_of, states

PAYLOAD = message("m1")


def start_delivery(client: TxnClient, **fields: Any) -> tuple[Any, int]:
    """Send the first frame of a message. Return the sender and the delivery id."""
    sender = client.peer.sender()
    fields = {"state": state_of(client.txn, None), **fields}
    return sender, client.harness.transfer(sender, PAYLOAD[:4], more=True, **fields)


@pytest.mark.parametrize("more", [True, False, None], ids=["more", "no more", "omitted"])
@pytest.mark.parametrize("settled", [True, False], ids=["settled", "unsettled"])
def test_aborted_message_leaves_no_trace(harness: RecordingHarness, more: bool | None, settled: bool) -> None:
    client = TxnClient(harness)
    sender, number = start_delivery(client, settled=settled)
    credit = sender.link.credit
    harness.frames(client.peer)
    harness.transfer(sender, PAYLOAD[4:], number=number, aborted=True, more=more)
    (view,) = harness.broker.transactions()
    assert view.posts == 0 and not view.rollback_only
    assert states(harness.frames(client.peer), number) == []
    sender.send("m2", state=in_transaction(client.txn))
    assert client.control.commit(client.txn) is None
    assert harness.bodies() == ["m2"] and sender.link.credit >= credit - 1


def test_aborts_do_not_exhaust_credit(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    sender = client.peer.sender()
    for _ in range(1200):
        number = harness.transfer(sender, PAYLOAD[:4], more=True, state=state_of(client.txn, None))
        harness.transfer(sender, b"", number=number, aborted=True)
    assert not sender.detached and not client.peer.ended
    assert client.control.commit(client.txn) is None


@pytest.mark.parametrize("outcome", ["accepted", "released", "rejected"])
def test_sender_cannot_change_a_terminal_outcome(harness: RecordingHarness, outcome: str) -> None:
    client = TxnClient(harness)
    sender = client.peer.sender(rcv_settle_mode=1)
    number = harness.transfer(sender, PAYLOAD, state=state_of(client.txn, None))
    state = state_of(client.txn, outcome)
    harness.send_frame(client.peer, "disposition", role=False, first=number, last=number, settled=False, state=state)
    assert client.control.commit(client.txn) is None
    assert harness.bodies() == ["m1"]


@pytest.mark.parametrize("flags", [(True, None), (True, False), (False, True), (None, True)])
def test_settled_flag_on_any_frame_settles(harness: RecordingHarness, flags: tuple[bool | None, bool | None]) -> None:
    """Part 2, 2.7.5: "the value of the settled flag ... MUST be interpreted as true if ... true in any" frame."""
    client = TxnClient(harness)
    sender, number = start_delivery(client, settled=flags[0])
    harness.frames(client.peer)
    harness.transfer(sender, PAYLOAD[4:], number=number, settled=flags[1], state=state_of(client.txn, None))
    assert states(harness.frames(client.peer), number) == [], "a presettled delivery gets no outcome"
    assert client.control.commit(client.txn) is None
    assert harness.bodies() == ["m1"]


@pytest.mark.parametrize("how", ["close", "detach", "session"])
def test_link_loss_in_mid_delivery_still_allows_commit(harness: RecordingHarness, how: str) -> None:
    client = TxnClient(harness)
    client.peer.session = client.peer.begin()
    sender, _ = start_delivery(client)
    if how == "session":
        sender.link.session.end()
        harness.run()
    else:
        sender.detach(closed=how == "close")
    (view,) = harness.broker.transactions()
    assert view.posts == 0 and not view.rollback_only
    client.peer.session = client.peer.begin()
    client.peer.sender().send("m2", state=in_transaction(client.txn))
    assert client.control.commit(client.txn) is None
    assert harness.bodies() == ["m2"]


MIXED = ["another", "none", "first none", "a plain outcome", "unknown"]


@pytest.mark.parametrize("how", MIXED)
@pytest.mark.parametrize("settled", [True, False], ids=["settled", "unsettled"])
def test_inconsistent_transaction_across_frames_detaches(harness: RecordingHarness, how: str, settled: bool) -> None:
    """All frames of a delivery must name the same transaction (Part 4, 4.4.1)."""
    client = TxnClient(harness)
    other = client.control.declare()
    own_state: Raw = state_of(client.txn, None)
    later: Any = {
        "another": state_of(other, None), "none": None, "first none": own_state, "unknown": state_of(b"made up", None),
        "a plain outcome": Raw(b"\x00\x53\x24\x45"),
    }[how]  # fmt: skip
    sender, number = start_delivery(client, settled=settled, state=None if how == "first none" else own_state)
    harness.transfer(sender, PAYLOAD[4:], number=number, settled=settled, state=later)
    assert condition_of(sender) == "amqp:invalid-field" and not client.peer.ended
    assert client.control.commit(client.txn) == ROLLBACK, "it must not commit without the message (4.4.4.1)"
    assert client.control.commit(other) is None
    assert harness.queue().depth == 0
