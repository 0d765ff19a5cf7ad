"""Encoding of the transaction types (Part 4, 4.5)."""

from __future__ import annotations

import pytest

from jmsish.broker.links.coordinator import CAPABILITIES
from jmsish.codec import encode
from jmsish.codec.states import ACCEPTED, Declared
from jmsish.codec.transactions import Declare
from jmsish.types import Symbol, ULong
from tests.support.broker.world import in_transaction
from tests.support.protocol.frames import composite
from tests.support.transactions.harness import ROLLBACK, UNKNOWN_ID, RecordingHarness, TxnClient, condition_of, states

AMQP_VALUE = b"\x00\x53\x77"
HEADER = b"\x00\x53\x70\xc0\x02\x01\x41"
PROPERTIES = b"\x00\x53\x73\xc0\x04\x01\xa1\x01x"
APPLICATION_PROPERTIES = b"\x00\x53\x74\xc1\x07\x02\xa1\x01k\xa1\x01v"
FOOTER = b"\x00\x53\x78\xc1\x01\x00"


def test_ids_are_unique_and_at_most_32_bytes(harness: RecordingHarness) -> None:
    control = harness.connect().controller()
    ids = [control.declare() for _ in range(100)]
    assert all(type(txn) is bytes and 16 <= len(txn) <= 32 for txn in ids), "unguessable, and within the limit"
    assert len(set(ids)) == 100


@pytest.mark.parametrize("length", [0, 33, 250])
def test_id_of_invalid_length_is_unknown(harness: RecordingHarness, length: int) -> None:
    client = TxnClient(harness, "m1")
    bad = b"x" * length
    assert client.control.commit(bad) == UNKNOWN_ID
    sender = client.peer.sender()
    sender.send("m2", state=in_transaction(bad))
    assert condition_of(sender) == UNKNOWN_ID
    receiver, held = client.taken()
    receiver.dispose(held, in_transaction(bad, ACCEPTED))
    assert condition_of(receiver) == UNKNOWN_ID
    assert client.control.commit(client.txn) is None, "the open transaction must be unaffected"


@pytest.mark.parametrize("symbolic", [False, True], ids=["numeric", "symbolic"])
@pytest.mark.parametrize("section", [ULong(0x77), Symbol("amqp:amqp-value:*")], ids=["section-code", "section-name"])
def test_numeric_and_symbolic_descriptors_are_accepted(
    harness: RecordingHarness, symbolic: bool, section: object
) -> None:
    peer = harness.connect()
    control = peer.controller()
    head = b"\x00" + encode(section)
    declaring = harness.transfer(control, head + composite("declare", symbolic=symbolic).data)
    ((settled, state),) = states(harness.frames(peer), declaring)
    assert settled and state.name == "declared"
    body = composite("discharge", symbolic=symbolic, txn_id=state.txn_id, fail=False).data
    discharging = harness.transfer(control, head + body)
    ((settled, state),) = states(harness.frames(peer), discharging)
    assert settled and state.name == "accepted"


def test_other_sections_of_a_control_message_are_ignored(harness: RecordingHarness) -> None:
    peer = harness.connect()
    body = AMQP_VALUE + composite("declare").data
    payload = HEADER + PROPERTIES + APPLICATION_PROPERTIES + body + FOOTER
    number = harness.transfer(peer.controller(), payload)
    ((_, state),) = states(harness.frames(peer), number)
    assert state.name == "declared"


def test_discharge_without_fail_commits(harness: RecordingHarness) -> None:
    client = TxnClient(harness)
    client.peer.sender().send("m1", state=in_transaction(client.txn))
    number = harness.transfer(client.control, AMQP_VALUE + composite("discharge", txn_id=client.txn).data)
    assert [state.name for _, state in states(harness.frames(client.peer), number)] == ["accepted"]
    assert harness.bodies() == ["m1"]


def test_broker_allocates_the_id(harness: RecordingHarness) -> None:
    """Despite the prose of 4.5.2, a declare has no id field. The id comes from `declared` (4.5.5)."""
    one, two = harness.connect().controller(), harness.connect().controller()
    first, second = one.command(Declare()), two.command(Declare())
    assert isinstance(first[0], Declared) and isinstance(second[0], Declared)
    assert first[0].txn_id != second[0].txn_id


def test_symbols_match_the_specification(harness: RecordingHarness) -> None:
    assert CAPABILITIES == ("amqp:local-transactions", "amqp:multi-txns-per-ssn", "amqp:multi-ssns-per-txn")
    assert (ROLLBACK, UNKNOWN_ID) == ("amqp:transaction:rollback", "amqp:transaction:unknown-id")
