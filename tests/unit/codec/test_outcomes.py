"""Encoding and decoding of delivery states, errors, termini and transaction controls."""

from __future__ import annotations

import pytest

from jmsish.codec import DecodeError, decode, encode
from jmsish.codec.states import (
    ACCEPTED,
    MODIFIED_FAILED,
    MODIFIED_FAILED_UNDELIVERABLE,
    RELEASED,
    AmqpError,
    Modified,
    Received,
    Rejected,
    TransactionalState,
    UnknownState,
    decode_state,
)
from jmsish.codec.termini import Coordinator, Source, Target, to_terminus
from jmsish.codec.transactions import Declare, Discharge, decode_control, encode_control
from jmsish.types import Described, Symbol, UInt, ULong
from tests.support.protocol.frames import Raw, composite


def test_common_state_encodings() -> None:
    assert ACCEPTED.encoded == b"\x00\x53\x24\x45"
    assert RELEASED.encoded == b"\x00\x53\x26\x45"
    assert MODIFIED_FAILED.encoded == b"\x00\x53\x27\xc0\x02\x01\x41"
    assert MODIFIED_FAILED_UNDELIVERABLE.encoded == b"\x00\x53\x27\xc0\x03\x02\x41\x41"
    assert Modified(undeliverable_here=True).encoded == b"\x00\x53\x27\xc0\x03\x02\x40\x41"
    assert Rejected().encoded == b"\x00\x53\x25\x45"
    assert Received(1, 0).encoded == b"\x00\x53\x23\xc0\x04\x02\x52\x01\x44"


@pytest.mark.parametrize("symbolic", [False, True])
@pytest.mark.parametrize("wide", [False, True])
def test_common_states_decode_to_singletons(symbolic: bool, wide: bool) -> None:
    for name, fields, state in [
        ("accepted", {}, ACCEPTED),
        ("released", {}, RELEASED),
        ("modified", {"delivery_failed": True}, MODIFIED_FAILED),
        ("modified", {"delivery_failed": True, "undeliverable_here": True}, MODIFIED_FAILED_UNDELIVERABLE),
    ]:
        data = composite(name, symbolic=symbolic, wide=wide, **fields).data
        found, end = decode_state(b"xx" + data + b"yy", 2)
        assert found is state and end == 2 + len(data)


@pytest.mark.parametrize(
    "data",
    [
        composite("rejected", error=5).data,
        composite("rejected", error=composite("accepted")).data,
        composite("received", section_number=1).data,
        composite("transactional-state", txn_id=Raw(b"\xa1\x01x")).data,
        composite("modified", delivery_failed=Raw(b"\x52\x01")).data,
        composite("modified", message_annotations=Raw(b"\x45")).data,
        encode(Described(ULong(0x24), "no list")),
        b"\x00\x53\x24\xc0\x05\x01",
    ],
)
def test_malformed_states(data: bytes) -> None:
    with pytest.raises((DecodeError, IndexError)):
        decode_state(data, 0)


def test_unknown_state_round_trip() -> None:
    for value in (Described(ULong(1 << 40), [1, "x"]), Described(Symbol("a:b"), None), Described(ULong(0x28), [])):
        state, _ = decode_state(encode(value), 0)
        assert isinstance(state, UnknownState) and decode(state.encoded, 0)[0] == value


def test_values_are_frozen_and_compare() -> None:
    assert TransactionalState(b"a", ACCEPTED) == TransactionalState(b"a", ACCEPTED) != TransactionalState(b"b")
    assert hash(TransactionalState(b"a")) == hash(TransactionalState(b"a"))
    assert AmqpError("a:b") == AmqpError("a:b", None) != AmqpError("a:b", "")
    with pytest.raises(AttributeError):
        ACCEPTED.encoded = b""  # type: ignore[misc]
    assert str(AmqpError("a:b", "c")) == "a:b: c" and str(AmqpError("a:b")) == "a:b"


@pytest.mark.parametrize(
    "terminus",
    [
        Source(),
        Target(),
        Coordinator(),
        Coordinator(("amqp:local-transactions", "amqp:multi-txns-per-ssn")),
        Source(address="a", durable=1, expiry_policy="never", timeout=5, dynamic=True, distribution_mode="move"),
        Source(filter={"f": Described(ULong(1), "x")}, default_outcome=Modified(True, False, {"x-a": 1}), outcomes=()),
        Target(address="", capabilities=("queue",), dynamic_node_properties={"x": UInt(1)}),
    ],
    ids=repr,
)
def test_termini_round_trip(terminus: Source | Target | Coordinator) -> None:
    found = to_terminus(decode(terminus.encoded, 0)[0])
    if isinstance(terminus, Source) and terminus.outcomes == ():
        # An empty symbol array is encoded as null, which means the same.
        assert isinstance(found, Source) and found.outcomes is None and found.filter == terminus.filter
    else:
        assert found == terminus


@pytest.mark.parametrize("command", [Declare(), Declare(b"global"), Discharge(b"id"), Discharge(b"id", True)])
def test_controls_round_trip(command: Declare | Discharge) -> None:
    assert decode_control(encode_control(command)) == command


def test_alternative_control_encodings() -> None:
    """Peers may use symbolic descriptors, add other sections and omit `fail`."""
    body = composite("discharge", symbolic=True, txn_id=b"id").data
    header = encode(Described(ULong(0x70), [True]))
    properties = encode(Described(Symbol("amqp:properties:list"), ["id"]))
    symbolic = b"\x00" + encode(Symbol("amqp:amqp-value:*"))
    assert decode_control(header + properties + symbolic + body) == Discharge(b"id", False)
    assert decode_control(b"\x00\x80\0\0\0\0\0\0\0\x77" + composite("declare", wide=True).data) == Declare()


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"\x00\x53\x77",
        b"\x00\x53\x77\x40",
        b"\x00\x53\x77\xa1\x02hi",
        b"\x00\x53\x75\xa0\x01x",
        b"\xa1\x02hi",
        b"\x00\x53\x99\x45",
        b"\x00\x53\x77" + composite("accepted").data,
        b"\x00\x53\x77" + composite("discharge").data,
        b"\x00\x53\x77" + composite("discharge", txn_id=b"x", fail=Raw(b"\x43")).data,
        encode_control(Declare()) * 2,
        encode_control(Declare())[:-1],
    ],
)
def test_malformed_control_is_rejected(payload: bytes) -> None:
    with pytest.raises(DecodeError):
        decode_control(payload)
