"""The default outcome of a source (AMQP 3.5.3), for every way a delivery can end without an outcome."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.message.sections import delivery_count_of
from jmsish.codec.states import (
    ACCEPTED,
    MODIFIED_FAILED,
    MODIFIED_FAILED_UNDELIVERABLE,
    RELEASED,
    AmqpError,
    Declared,
    DeliveryState,
    Modified,
    Received,
    Rejected,
    TransactionalState,
    UnknownState,
)
from jmsish.codec.termini import Source
from jmsish.types import Symbol, ULong
from tests.support.broker.world import SETTLED, Receiver, World, in_transaction

GONE = "gone"
BACK = "m1"
COUNTED = "m1+1"

DEFAULTS: list[tuple[str, DeliveryState | None]] = [
    ("absent", None),
    ("accepted", ACCEPTED),
    ("rejected", Rejected()),
    ("released", RELEASED),
    ("modified", Modified()),
    ("modified-failed", MODIFIED_FAILED),
    ("modified-failed-undeliverable", MODIFIED_FAILED_UNDELIVERABLE),
]
BY_OUTCOME = {
    "accepted": GONE,
    "rejected": COUNTED,
    "released": BACK,
    "modified": BACK,
    "modified-failed": COUNTED,
    "modified-failed-undeliverable": COUNTED,
}


def _expected(way: str, name: str) -> str:
    if name != "absent":
        return BY_OUTCOME[name]
    # With no default outcome, a pre-settled delivery is consumed and one settled without a state is released. Anything
    # else increments the delivery count.
    return {"presettled": GONE, "settled without state": BACK}.get(way, COUNTED)


def _presettled(world: World, receiver: Receiver) -> None:
    receiver.flow(1)
    (delivery,) = receiver.take()
    assert delivery.remote_settled


def _settled_without_state(world: World, receiver: Receiver) -> None:
    receiver.flow(1)
    receiver.dispose(receiver.take(), None)


def _closed(world: World, receiver: Receiver) -> None:
    receiver.flow(1)
    receiver.detach()
    world.advance(0)
    world.advance(1.1)


def _detached_and_ended(world: World, receiver: Receiver) -> None:
    receiver.flow(1)
    receiver.detach(closed=False)
    receiver.session.end()
    world.run()


def _session_ended(world: World, receiver: Receiver) -> None:
    receiver.flow(1)
    receiver.session.end()
    world.run()


def _connection_closed(world: World, receiver: Receiver) -> None:
    receiver.flow(1)
    receiver.peer.close()


def _connection_cut(world: World, receiver: Receiver) -> None:
    receiver.flow(1)
    receiver.peer.cut()


def _rolled_back(world: World, receiver: Receiver) -> None:
    receiver.flow(1)
    controller = receiver.peer.controller()
    txn = controller.declare()
    receiver.dispose(receiver.take(), in_transaction(txn, ACCEPTED))
    assert controller.roll_back(txn) is None


def _control_link_lost(world: World, receiver: Receiver) -> None:
    receiver.flow(1)
    controller = receiver.peer.controller()
    txn = controller.declare()
    receiver.dispose(receiver.take(), in_transaction(txn, ACCEPTED))
    controller.detach(closed=False)


def _cut_in_transaction(world: World, receiver: Receiver) -> None:
    receiver.flow(1)
    txn = receiver.peer.controller().declare()
    receiver.dispose(receiver.take(), in_transaction(txn, ACCEPTED))
    receiver.peer.cut()


WAYS: dict[str, Any] = {
    "presettled": _presettled,
    "settled without state": _settled_without_state,
    "closed link": _closed,
    "detached link, session ended": _detached_and_ended,
    "session ended": _session_ended,
    "connection closed": _connection_closed,
    "connection cut": _connection_cut,
    "rolled back": _rolled_back,
    "control link lost": _control_link_lost,
    "cut in a transaction": _cut_in_transaction,
}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(("name", "outcome"), DEFAULTS, ids=[name for name, _ in DEFAULTS])
def test_default_outcome_is_applied(world: World, way: str, name: str, outcome: DeliveryState | None) -> None:
    world.connect().sender().send("m1", "m2")
    options: dict[str, Any] = {"snd_settle_mode": SETTLED} if way == "presettled" else {}
    peer = world.connect()
    receiver = peer.receiver(default_outcome=outcome, session=peer.begin(), **options)
    WAYS[way](world, receiver)
    expected = _expected(way, name)
    assert world.connect().receiver().drain() == (["m2"] if expected == GONE else [expected, "m2"])


@pytest.mark.parametrize(("name", "outcome"), DEFAULTS, ids=[name for name, _ in DEFAULTS])
def test_attach_reply_echoes_default_outcome(world: World, name: str, outcome: DeliveryState | None) -> None:
    receiver = world.connect().receiver(default_outcome=outcome)
    source = receiver.link.remote_source
    assert isinstance(source, Source)
    assert source.default_outcome == outcome
    assert source.outcomes is not None and "amqp:modified:list" in source.outcomes


INVALID: list[tuple[str, DeliveryState, str]] = [
    ("received", Received(0, 0), "amqp:invalid-field"),
    ("transactional-state", TransactionalState(b"x"), "amqp:invalid-field"),
    ("declared", Declared(b"x"), "amqp:not-implemented"),
    ("unknown-number", UnknownState(ULong(0x4711_0000_0001), []), "amqp:not-implemented"),
    ("unknown-symbol", UnknownState(Symbol("vendor:shelved:list"), []), "amqp:not-implemented"),
    ("a-source", UnknownState(ULong(0x28), []), "amqp:invalid-field"),
    ("an-error", UnknownState(ULong(0x1D), [Symbol("x")]), "amqp:invalid-field"),
    ("a-source-by-symbol", UnknownState(Symbol("amqp:source:list"), []), "amqp:invalid-field"),
    ("a-bare-value", UnknownState(None, "accepted"), "amqp:invalid-field"),
]


@pytest.mark.parametrize(("name", "outcome", "condition"), INVALID, ids=[name for name, _, _ in INVALID])
def test_invalid_default_outcome_rejects_link(world: World, name: str, outcome: DeliveryState, condition: str) -> None:
    peer = world.connect()
    peer.sender().send("m1")
    receiver = peer.receiver(default_outcome=outcome)
    assert receiver.detached
    error = receiver.error
    assert isinstance(error, AmqpError)
    assert error.condition == condition
    assert error.description is not None and "default-outcome" in error.description
    assert error.info is not None and error.info["field"] == "default-outcome"
    assert receiver.link.remote_source is None
    assert not peer.ended and not peer.closed
    assert peer.receiver(credit=1).receive() == ["m1"]


def test_presettled_release_does_not_spin(world: World) -> None:
    """The link receives each message once per flow, and the messages stay available to other links."""
    peer = world.connect()
    peer.sender().send("m1", "m2")
    receiver = peer.receiver(credit=1000, default_outcome=RELEASED, snd_settle_mode=SETTLED)
    assert receiver.receive() == ["m1", "m2"]
    peer.sender().send("m3")
    assert receiver.receive() == ["m3"]
    assert receiver.receive(1000) == ["m1", "m2", "m3"]
    assert world.depth() == (3, 0)
    assert peer.receiver().drain() == ["m1", "m2", "m3"]


def test_presettled_undeliverable_here_is_not_redelivered(world: World) -> None:
    peer = world.connect()
    peer.sender().send("m1")
    receiver = peer.receiver(default_outcome=MODIFIED_FAILED_UNDELIVERABLE, snd_settle_mode=SETTLED)
    assert [receiver.receive(1) for _ in range(3)] == [["m1"], [], []]
    assert peer.receiver().drain() == ["m1+1"]


def test_presettled_failures_are_dead_lettered(world: World) -> None:
    world.broker.declare_queue("q", max_delivery_attempts=3)
    peer = world.connect()
    peer.sender().send("m1")
    receiver = peer.receiver(default_outcome=MODIFIED_FAILED, snd_settle_mode=SETTLED)
    assert [receiver.receive(1) for _ in range(4)] == [["m1"], ["m1+1"], ["m1+2"], []]
    assert world.bodies("DLQ") == ["m1"]


def test_interrupted_presettled_transfer_is_requeued(world: World) -> None:
    peer = world.connect(max_frame_size=512, incoming_window=4)
    world.connect().sender().send("x" * 250, "m2")
    big = b"\x00\x53\x77\xb1\x00\x00\x40\x00" + b"y" * 0x4000
    sender = world.connect().sender("large")
    sender.transfer(big)
    world.run()
    receiver = peer.receiver("large", default_outcome=ACCEPTED, snd_settle_mode=SETTLED)
    receiver.link.flow(1)
    peer.flush()
    world.broker.step()
    peer.connection.take_output()
    assert world.depth("large") == (0, 1)
    peer.cut()
    assert world.depth("large") == (1, 0)


@pytest.mark.parametrize(("default", "count"), [(MODIFIED_FAILED, 1), (RELEASED, 0), (None, 0)])
def test_interrupted_transfer_counts_per_default_outcome(world: World, default: Any, count: int) -> None:
    """A streaming receiver may already have read part of the message."""
    big = b"\x00\x53\x77\xb1\x00\x00\x40\x00" + b"y" * 0x4000
    sender = world.connect().sender("large")
    sender.transfer(big)
    world.run()
    peer = world.connect(max_frame_size=512, incoming_window=4)
    receiver = peer.receiver("large", default_outcome=default)
    receiver.link.flow(1)
    peer.flush()
    world.broker.step()
    peer.connection.take_output()
    peer.cut()
    assert world.depth("large") == (1, 0)
    other = world.connect().receiver("large", default_outcome=default)
    other.flow(1)
    (delivery,) = other.take()
    assert delivery_count_of(delivery.payload) == count


def test_acquisition_rollback_overrides_default_accepted(world: World) -> None:
    peer = world.connect()
    peer.sender().send("m1", "m2")
    controller = peer.controller()
    txn = controller.declare()
    receiver = peer.receiver(default_outcome=ACCEPTED)
    receiver.flow(2, properties={Symbol("txn-id"): txn})
    held = receiver.take()
    assert [delivery.remote_state for delivery in held] == [in_transaction(txn)] * 2
    receiver.dispose(held[:1], in_transaction(txn, ACCEPTED))
    controller.roll_back(txn)
    assert world.depth() == (2, 0)
    assert peer.receiver().drain() == ["m1+1", "m2"]
