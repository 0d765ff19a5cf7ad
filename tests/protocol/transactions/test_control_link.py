"""The control link and the coordinator's capabilities (Part 4, 4.1 and 4.5.1)."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec import encode
from jmsish.codec.states import ACCEPTED, Declared
from jmsish.codec.termini import Coordinator
from jmsish.codec.transactions import Declare, Discharge
from jmsish.types import Array, Symbol
from tests.support.broker.world import in_transaction, message
from tests.support.protocol.frames import SENDER, Raw, composite
from tests.support.transactions.harness import UNKNOWN_ID, RecordingHarness, TxnClient, condition_of, rejected_with

LOCAL = "amqp:local-transactions"
MULTI = "amqp:multi-txns-per-ssn"
SESSIONS = "amqp:multi-ssns-per-txn"
DISTRIBUTED = "amqp:distributed-transactions"


def test_controller_must_be_the_sender(harness: RecordingHarness) -> None:
    peer = harness.connect()
    wrong = peer.receiver(None, target=Coordinator())
    assert wrong.detached
    assert isinstance(peer.controller().link.remote_target, Coordinator)


def test_coordinator_always_lists_its_capabilities(harness: RecordingHarness) -> None:
    target = harness.connect().controller().link.remote_target
    assert isinstance(target, Coordinator)
    assert set(target.capabilities) == {LOCAL, MULTI, SESSIONS}


@pytest.mark.parametrize("requested", [DISTRIBUTED, "amqp:promotable-transactions", "vendor:magic"])
def test_unsupported_capability_is_not_echoed(harness: RecordingHarness, requested: str) -> None:
    peer = harness.connect()
    link = peer.session.sender("control", source=None, target=Coordinator((requested,)))
    harness.run()
    assert link.attached and requested not in link.remote_target.capabilities


CAPABILITY_ENCODINGS: dict[str, Any] = {
    "null": None,
    "one": encode(Symbol(LOCAL)),
    "array": encode(Array([Symbol(LOCAL), Symbol(MULTI)], 0xA3)),
    "empty-array": encode(Array([], 0xA3)),
}


@pytest.mark.parametrize("requested", CAPABILITY_ENCODINGS)
def test_capabilities_may_be_symbol_array_or_null(harness: RecordingHarness, requested: str) -> None:
    peer = harness.connect()
    data = CAPABILITY_ENCODINGS[requested]
    coordinator = composite("coordinator", capabilities=None if data is None else Raw(data))
    fields: dict[str, Any] = {"name": "control", "handle": 7, "role": SENDER, "initial_delivery_count": 0}
    # The client engine does not know this link, so intercept the response.
    peer.engine.write(peer.session.channel, composite("attach", target=coordinator, **fields).data)
    peer.flush()
    harness.broker.step()
    peer.connection.take_output()
    attach, flow = harness.frames(peer, "attach", "flow")
    assert attach.target.name == "coordinator" and flow.link_credit > 0


def test_reattach_does_not_restore_transactions(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    client.control.detach(closed=False)
    assert client.peer.controller().commit(client.txn) == UNKNOWN_ID


def test_resuming_a_control_link_is_refused(harness: RecordingHarness) -> None:
    peer = harness.connect()
    unsettled = Raw(encode({b"tag": None}))
    peer.engine.write(
        peer.session.channel,
        composite(
            "attach", name="control", handle=7, role=SENDER, initial_delivery_count=0, unsettled=unsettled,
            source=composite("source"), target=composite("coordinator"),
        ).data,
    )  # fmt: skip
    peer.flush()
    harness.broker.step()
    peer.connection.take_output()
    attach, detach = harness.frames(peer, "attach", "detach")
    assert attach.target is None and detach.condition == "amqp:not-implemented"


def test_stealing_the_control_link_rolls_back(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    client.peer.sender().send("m1", state=in_transaction(client.txn))
    second = client.peer.begin()
    fields: dict[str, Any] = {"handle": 9, "role": SENDER, "initial_delivery_count": 0}
    body = composite("attach", name=client.control.link.name, target=composite("coordinator"), **fields)
    client.peer.engine.write(second.channel, body.data)
    client.peer.flush()
    assert harness.broker.transactions() == []


def test_transactional_control_message_detaches(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    client.control.command(Declare(), state=in_transaction(client.txn))
    assert condition_of(client.control) == "amqp:not-allowed"


def test_credit_is_granted_and_topped_up(harness: RecordingHarness) -> None:
    peer = harness.connect()
    control = peer.controller()
    assert [frame.name for frame in harness.frames(peer, "attach", "flow")] == ["attach", "flow"]
    for _ in range(1200):
        control.command(Discharge(control.declare()))
    assert control.link.credit >= 100 and not control.detached


def test_transaction_spans_sessions(harness: RecordingHarness) -> None:
    client = TxnClient(harness, "m1")
    second, third = client.peer.begin(), client.peer.begin()
    client.peer.sender("out", session=second).send("r", state=in_transaction(client.txn))
    receiver, held = client.taken(session=third)
    receiver.dispose(held, in_transaction(client.txn, ACCEPTED))
    assert client.control.commit(client.txn) is None
    assert harness.bodies("out") == ["r"] and harness.queue().depth == 0


@pytest.mark.parametrize("work", ["post", "retire", "acquire", "discharge"])
def test_transaction_is_unknown_on_other_connections(harness: RecordingHarness, work: str) -> None:
    client = TxnClient(harness, "m1")
    other = harness.connect()
    if work == "post":
        end: Any = other.sender()
        end.send("m2", state=in_transaction(client.txn))
    elif work == "retire":
        end = other.receiver(credit=1)
        end.dispose(end.take(), in_transaction(client.txn, ACCEPTED))
    elif work == "acquire":
        end = other.receiver()
        end.flow(1, properties={Symbol("txn-id"): client.txn})
    else:
        end = None
        assert other.controller().roll_back(client.txn) == UNKNOWN_ID
    assert end is None or condition_of(end) == UNKNOWN_ID
    assert client.control.commit(client.txn) is None
    assert [body.partition("+")[0] for body in client.remaining()] == ["m1"]


def test_only_the_declaring_link_can_discharge(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    assert client.peer.controller().commit(client.txn) == UNKNOWN_ID
    assert client.control.commit(client.txn) is None


def test_session_can_have_several_transactions(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    sender = client.peer.sender()
    others = [client.control.declare() for _ in range(20)]
    for number, txn in enumerate(others):
        sender.send(f"m{number}", state=in_transaction(txn))
    for txn in others[::2]:
        assert client.control.commit(txn) is None
    for txn in others[1::2]:
        assert client.control.roll_back(txn) is None
    assert harness.bodies() == [f"m{number}" for number in range(0, 20, 2)]


def test_declare_without_global_id_succeeds(harness: RecordingHarness) -> None:
    (response,) = harness.connect().controller().command(Declare())
    assert isinstance(response, Declared)


@pytest.mark.parametrize("rejected", [True, False], ids=["rejected-allowed", "not-allowed"])
def test_global_id_is_refused(harness: RecordingHarness, rejected: bool) -> None:
    peer = harness.connect()
    control = peer.controller(outcomes=None if rejected else ("amqp:accepted:list",))
    responses = control.command(Declare(global_id=b"xid"))
    condition = rejected_with(responses[0]) if rejected else condition_of(control)
    assert condition == UNKNOWN_ID
    assert harness.broker.transactions() == []


def test_ordinary_message_to_the_coordinator_is_not_stored(harness: RecordingHarness) -> None:
    control = harness.connect().controller()
    harness.transfer(control, message("m1"))
    assert control.detached and harness.broker.queues() == []
