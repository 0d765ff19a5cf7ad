"""Declaring transactions (Part 4, 4.2)."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec import encode, encode_described, encode_list
from jmsish.codec.states import ACCEPTED, Declared
from jmsish.codec.termini import Coordinator
from jmsish.codec.transactions import Declare, Discharge
from tests.support.broker.world import in_transaction
from tests.support.protocol.frames import composite
from tests.support.transactions.harness import (
    ACCEPTED_ONLY,
    UNKNOWN_ID,
    RecordingHarness,
    TxnClient,
    condition_of,
    rejected_with,
    states,
)

AMQP_VALUE = b"\x00\x53\x77"
DECLARE = AMQP_VALUE + composite("declare").data


@pytest.mark.parametrize("command", [Declare(), Discharge(b"any")], ids=["declare", "discharge"])
def test_presettled_control_message_detaches(harness: RecordingHarness, command: Declare | Discharge) -> None:
    peer = harness.connect()
    control = peer.controller()
    control.command(command, settled=True)
    assert condition_of(control) == "amqp:not-allowed"
    assert harness.broker.transactions() == [] and not peer.ended


def test_declare_returns_the_transaction_id(harness: RecordingHarness) -> None:
    (response,) = harness.connect().controller().command(Declare())
    assert isinstance(response, Declared)
    assert [view.id for view in harness.broker.transactions()] == [response.txn_id]


def test_failed_declare_is_rejected(harness: RecordingHarness) -> None:
    control = harness.connect().controller()
    (response,) = control.command(Declare(global_id=b"g"))
    assert rejected_with(response) == UNKNOWN_ID and not control.detached


def test_failed_declare_detaches_if_rejected_is_unsupported(harness: RecordingHarness) -> None:
    peer = harness.connect()
    control = peer.controller(outcomes=ACCEPTED_ONLY)
    assert control.command(Declare(global_id=b"g")) == []
    assert condition_of(control) == UNKNOWN_ID and not peer.ended


def test_response_is_settled_in_mode_first(harness: RecordingHarness) -> None:
    peer = harness.connect()
    control = peer.controller()
    number = harness.transfer(control, DECLARE)
    ((settled, state),) = states(harness.frames(peer), number)
    assert settled and state.name == "declared"
    number = harness.transfer(control, AMQP_VALUE + composite("discharge", txn_id=b"none").data)
    ((settled, state),) = states(harness.frames(peer), number)
    assert settled and state.name == "rejected"


def test_response_is_unsettled_in_mode_second(harness: RecordingHarness) -> None:
    """Part 2, 2.8.3: "the receiver will only settle after sending the disposition to the sender and receiving a
    disposition indicating settlement of the delivery from the sender"."""
    peer = harness.connect()
    link = peer.session.sender("control", source=None, target=Coordinator(), rcv_settle_mode=1, context=LinkContext())
    harness.run()
    responses: list[Any] = []
    delivery = link.send(DECLARE, context=responses)
    harness.run()
    (declared,) = responses
    assert isinstance(declared, Declared) and not delivery.remote_settled
    peer.session.disposition(delivery, declared, True)
    harness.run()
    (session,) = peer.connection._sessions
    assert not session.incoming, "settled by both"


class LinkContext:
    """A placeholder link context."""

    detached = False
    error = None


def test_message_format_may_be_omitted(harness: RecordingHarness) -> None:
    peer = harness.connect()
    number = harness.transfer(peer.controller(), DECLARE, message_format=None)
    ((settled, state),) = states(harness.frames(peer), number)
    assert settled and state.name == "declared"


INVALID_COMMANDS: dict[str, bytes] = {
    "a string": AMQP_VALUE + encode("declare"),
    "a list": AMQP_VALUE + encode_list([]),
    "another described type": AMQP_VALUE + composite("accepted").data,
    "an unknown described type": AMQP_VALUE + encode_described(0x99, encode_list([])),
    "a data section": b"\x00\x53\x75\xa0\x01x",
    "a sequence section": b"\x00\x53\x76" + encode_list([]),
    "two amqp-values": DECLARE + DECLARE,
    "no body": b"\x00\x53\x70\xc0\x02\x01\x41",
    "half a body": DECLARE[:-1],
    "nothing at all": b"",
    "a discharge without an id": AMQP_VALUE + composite("discharge").data,
    "a discharge of a number": AMQP_VALUE + encode_described(0x32, encode_list([encode(7)])),
}


@pytest.mark.parametrize("case", INVALID_COMMANDS)
def test_invalid_command_detaches_only_the_control_link(harness: RecordingHarness, case: str) -> None:
    client = TxnClient(harness)
    harness.transfer(client.control, INVALID_COMMANDS[case])
    assert condition_of(client.control) == "amqp:decode-error"
    assert not client.peer.ended and not client.peer.closed
    assert harness.broker.transactions() == [], "the link's transactions must be rolled back"
    client.peer.controller().declare()


def test_pipelined_commands_run_in_order_despite_a_rejection(harness: RecordingHarness) -> None:
    """Qpid JMS pipelines a declare after each discharge."""
    client = TxnClient(harness)
    post = client.peer.sender()
    post.send("m1", state=in_transaction(client.txn), run=False)
    good = client.control.command(Discharge(client.txn), run=False)
    bad = client.control.command(Discharge(client.txn), run=False)
    declared = client.control.command(Declare())
    assert good == [ACCEPTED] and rejected_with(bad[0]) == UNKNOWN_ID
    assert isinstance(declared[0], Declared) and harness.bodies() == ["m1"]
