"""Transactional posting (Part 4, 4.4.1 and 4.4.4.1)."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec import encode_string
from jmsish.codec.states import ACCEPTED, RELEASED, Rejected, TransactionalState
from jmsish.codec.termini import Source
from jmsish.codec.transactions import Discharge
from tests.support.broker.world import in_transaction, message, properties
from tests.support.protocol.frames import composite
from tests.support.transactions.harness import (
    ACCEPTED_ONLY,
    ROLLBACK,
    UNKNOWN_ID,
    RecordingHarness,
    TxnClient,
    condition_of,
    rejected_with,
    state_of,
    states,
)

NULL = b"\x40"
FULL = "amqp:resource-limit-exceeded"


def sources(rejected: bool) -> dict[str, Any]:
    return {"source": Source(address="here", outcomes=None if rejected else ACCEPTED_ONLY)}


def full_queue(harness: RecordingHarness) -> None:
    harness.broker.declare_queue("full", max_messages=1)
    harness.connect().sender("full").send("m0")


@pytest.mark.parametrize("settled", [True, False], ids=["settled", "unsettled"])
@pytest.mark.parametrize("parts", [1, 2, 5])
def test_multi_frame_post_commits(harness: RecordingHarness, parts: int, settled: bool) -> None:
    client = TxnClient(harness)
    sender = client.peer.sender()
    encoded = message("m" * 40)
    step = len(encoded) // parts + 1
    chunks = [encoded[position : position + step] for position in range(0, len(encoded), step)]
    number = None
    for position, chunk in enumerate(chunks):
        fields: dict[str, Any] = {
            "more": position + 1 < len(chunks),
            "settled": settled,
            "state": state_of(client.txn, None),
        }
        number = harness.transfer(sender, chunk, number=number, **fields)
    assert harness.broker.transactions()[0].posts == 1 and harness.queue().depth == 0
    assert client.control.commit(client.txn) is None
    assert harness.bodies() == ["m" * 40]


def test_provisional_outcome_names_the_transaction(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    other = client.control.declare()
    sender = client.peer.sender()
    for txn in (client.txn, other):
        (responses,) = sender.send("m", state=in_transaction(txn))
        assert responses == [in_transaction(txn, ACCEPTED)]


@pytest.mark.parametrize("settled", [True, False], ids=["settled", "unsettled"])
def test_post_is_visible_only_after_commit(harness: RecordingHarness, settled: bool) -> None:
    client = TxnClient(harness)
    watcher = harness.connect().receiver(credit=10)
    browser = harness.connect().receiver(distribution_mode="copy", snd_settle_mode=1)
    client.peer.sender().send("m1", "m2", state=in_transaction(client.txn), settled=settled)
    assert watcher.receive() == [] and browser.drain() == [] and harness.queue().depth == 0
    client.control.commit(client.txn)
    assert watcher.receive() == ["m1", "m2"]


@pytest.mark.parametrize("settled", [True, False], ids=["settled", "unsettled"])
def test_rollback_discards_the_post(harness: RecordingHarness, settled: bool) -> None:
    client = TxnClient(harness)
    watcher = harness.connect().receiver(credit=10)
    client.peer.sender().send("m1", state=in_transaction(client.txn), settled=settled)
    client.control.roll_back(client.txn)
    harness.advance(10)
    assert watcher.receive() == [] and harness.queue().depth == 0 and harness.queue().enqueued == 0


REFUSED = ["full", "unroutable", "deleted", "unreadable", "empty"]


def post_refused_message(client: TxnClient, reason: str, **options: Any) -> tuple[Any, list[Any]]:
    """Post a message that the broker refuses. Return the sender and the responses."""
    harness, state = client.harness, in_transaction(client.txn)
    rejected = options.pop("rejected", True)
    settled = options.pop("settled", False)
    if reason == "full":
        full_queue(harness)
    payload = {"unreadable": b"\x00\x53\x70\xc0\x09\x05", "empty": b""}.get(reason, message("m1"))
    if reason == "unroutable":
        payload = properties(NULL, NULL, encode_string("jmsish.temporary.gone")) + payload
    address = {"full": "full", "unroutable": None}.get(reason, "target")
    sender = client.peer.sender(address, **sources(rejected))
    if reason == "deleted":
        harness.broker.queue("target")._queue.deleted = True
    responses = sender.transfer(payload, state=state, settled=settled)
    harness.run()
    return sender, responses


@pytest.mark.parametrize("reason", REFUSED)
@pytest.mark.parametrize("rejected", [True, False], ids=["rejected-allowed", "not-allowed"])
def test_refused_presettled_post_fails_the_commit(harness: RecordingHarness, reason: str, rejected: bool) -> None:
    """A resource that cannot process a presettled delivery must not allow the commit (4.4.4.1)."""
    client = TxnClient(harness, outcomes=None if rejected else ACCEPTED_ONLY)
    client.peer.sender("other").send("o", state=in_transaction(client.txn))
    post_refused_message(client, reason, settled=True)
    assert harness.broker.transactions()[0].rollback_only
    assert client.control.commit(client.txn) == ROLLBACK
    assert client.control.detached is not rejected
    assert harness.queue("other").depth == 0


@pytest.mark.parametrize("reason", [reason for reason in REFUSED if reason != "empty"])
def test_rejected_unsettled_post_still_allows_commit(harness: RecordingHarness, reason: str) -> None:
    client = TxnClient(harness)
    client.peer.sender("other").send("o", state=in_transaction(client.txn))
    sender, (response,) = post_refused_message(client, reason)
    assert isinstance(response, TransactionalState) and response.txn_id == client.txn
    assert isinstance(response.outcome, Rejected) and rejected_with(response)
    assert not sender.detached
    assert client.control.commit(client.txn) is None
    assert harness.bodies("other") == ["o"]


@pytest.mark.parametrize("reason", REFUSED)
def test_refused_post_detaches_if_rejected_is_unsupported(harness: RecordingHarness, reason: str) -> None:
    client = TxnClient(harness)
    sender, responses = post_refused_message(client, reason, rejected=False)
    assert responses == [] and sender.detached and not client.control.detached
    assert client.control.commit(client.txn) == ROLLBACK


@pytest.mark.parametrize("case", ["full", "deleted"])
def test_commit_fails_if_provisional_outcome_cannot_be_kept(harness: RecordingHarness, case: str) -> None:
    client = TxnClient(harness)
    harness.broker.declare_queue("q", max_messages=2)
    (responses,) = client.peer.sender().send("m1", state=in_transaction(client.txn))
    assert responses == [in_transaction(client.txn, ACCEPTED)]
    if case == "full":
        harness.connect().sender().send("x", "y")
    else:
        harness.broker.delete_queue("q")
        harness.run()
    assert client.control.commit(client.txn) == ROLLBACK
    if case == "full":
        assert harness.bodies() == ["x", "y"]


@pytest.mark.parametrize("settled", [True, False], ids=["settled", "unsettled"])
@pytest.mark.parametrize("frames", [1, 2])
def test_unknown_transaction_detaches_and_drops_the_message(
    harness: RecordingHarness, settled: bool, frames: int
) -> None:
    client = TxnClient(harness)
    sender = client.peer.sender()
    encoded, state = message("m1"), state_of(b"made up", None)
    cut = len(encoded) if frames == 1 else 5
    number = harness.transfer(sender, encoded[:cut], more=frames > 1, settled=settled, state=state)
    if frames > 1:
        harness.transfer(sender, encoded[cut:], number=number, settled=settled, state=state)
    assert condition_of(sender) == UNKNOWN_ID and not client.peer.ended
    assert harness.queue().depth == 0
    assert client.control.commit(client.txn) is None


def test_post_dropped_by_a_detach_fails_its_transaction(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    sender = client.peer.sender()
    sender.send("m1", state=in_transaction(b"made up"), run=False)
    sender.send("m2", state=in_transaction(client.txn), run=False)
    sender.send("m3")
    assert condition_of(sender) == UNKNOWN_ID and harness.queue().depth == 0
    assert client.control.commit(client.txn) == ROLLBACK
    assert harness.queue().depth == 0


@pytest.mark.parametrize("fail", [False, True], ids=["commit", "rollback"])
def test_final_outcome_is_sent_only_on_commit(harness: RecordingHarness, fail: bool) -> None:
    client = TxnClient(harness)
    sender = client.peer.sender(rcv_settle_mode=1)
    (responses,) = sender.send("m1", state=in_transaction(client.txn))
    client.control.command(Discharge(client.txn, fail))
    provisional = in_transaction(client.txn, ACCEPTED)
    assert responses == ([provisional] if fail else [provisional, ACCEPTED])
    (delivery,) = client.peer.session.outgoing.values()
    assert not delivery.remote_settled, "the controller must settle first"
    client.peer.session.disposition(delivery, ACCEPTED, True)
    harness.run()
    assert harness.depth() == ((0 if fail else 1), 0) and not client.peer.ended


def test_rejected_post_gets_a_final_rejection(harness: RecordingHarness) -> None:
    full_queue(harness)
    client = TxnClient(harness)
    sender = client.peer.sender("full", rcv_settle_mode=1)
    (responses,) = sender.send("m1", state=in_transaction(client.txn))
    assert client.control.commit(client.txn) is None
    provisional, applied = responses
    assert isinstance(provisional, TransactionalState) and applied == provisional.outcome
    assert rejected_with(applied) == FULL


def test_settled_post_gets_no_final_outcome(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    sender = client.peer.sender(rcv_settle_mode=1)
    sender.send("m1", state=in_transaction(client.txn))
    (delivery,) = client.peer.session.outgoing.values()
    client.peer.session.disposition(delivery, in_transaction(client.txn, ACCEPTED), True)
    harness.run()
    harness.frames(client.peer)
    client.control.commit(client.txn)
    (response,) = harness.frames(client.peer, "disposition")
    assert response.settled and response.state.name == "accepted"
    assert harness.bodies() == ["m1"]


@pytest.mark.parametrize("how", ["session end", "detach"])
def test_commit_succeeds_after_the_sender_is_gone(harness: RecordingHarness, how: str) -> None:
    client = TxnClient(harness)
    sender = client.peer.sender(session=client.peer.begin(), rcv_settle_mode=1)
    sender.send("m1", state=in_transaction(client.txn))
    if how == "detach":
        sender.detach()
    else:
        sender.link.session.end()
        harness.run()
    assert client.control.commit(client.txn) is None
    assert harness.bodies() == ["m1"] and not client.peer.failed and not client.peer.closed


MODES = [(0, None, True), (1, None, False), (1, 0, True)]


@pytest.mark.parametrize(("link", "transfer", "settled"), MODES, ids=["first", "second", "first-on-the-transfer"])
@pytest.mark.parametrize("refused", [False, True], ids=["accepted", "rejected"])
def test_receiver_settle_mode_decides_settlement(
    harness: RecordingHarness, link: int, transfer: int | None, settled: bool, refused: bool
) -> None:
    if refused:
        full_queue(harness)
    client = TxnClient(harness)
    sender = client.peer.sender("full" if refused else "q", rcv_settle_mode=link)
    fields = {} if transfer is None else {"rcv_settle_mode": transfer}
    harness.frames(client.peer)
    number = harness.transfer(sender, message("m1"), state=state_of(client.txn, None), **fields)
    (frame,) = harness.frames(client.peer, "disposition")
    assert frame.first == number and frame.role is True
    assert frame.fields["settled"] is settled, "the field must be explicit"
    assert frame.state.name == "transactional-state"
    assert frame.state.outcome.name == ("rejected" if refused else "accepted")


@pytest.mark.parametrize("default", ["accepted", "released"])
def test_outcome_is_explicit_even_if_it_is_the_default(harness: RecordingHarness, default: str) -> None:
    client = TxnClient(harness)
    outcome = ACCEPTED if default == "accepted" else RELEASED
    sender = client.peer.sender(source=Source(address="here", default_outcome=outcome))
    (responses,) = sender.send("m1", state=in_transaction(client.txn))
    assert responses == [in_transaction(client.txn, ACCEPTED)]


@pytest.mark.parametrize("name", ["accepted", "received"])
def test_non_transactional_state_is_rejected(harness: RecordingHarness, name: str) -> None:
    fields: dict[str, Any] = {"section_number": 0, "section_offset": 0} if name == "received" else {}
    peer = harness.connect()
    sender = peer.sender()
    number = harness.transfer(sender, message("m1"), state=composite(name, **fields))
    ((_, state),) = states(harness.frames(peer), number)
    assert state.name == "rejected" and harness.queue().depth == 0
