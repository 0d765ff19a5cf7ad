"""Frames that arrive in one read have the same effect as when they arrive separately."""

from __future__ import annotations

import pytest

from jmsish.codec.states import ACCEPTED, RELEASED, DeliveryState, Rejected
from jmsish.codec.transactions import Discharge
from jmsish.types import Symbol
from tests.support.broker.world import World, in_transaction


def test_second_flow_keeps_transaction_id(world: World) -> None:
    """A flow without properties does not change the acquiring transaction (AMQP 4.4.3)."""
    peer = world.connect()
    peer.sender().send("m1")
    txn = peer.controller().declare()
    receiver = peer.receiver()
    receiver.flow(0, properties={Symbol("txn-id"): txn}, run=False)
    receiver.flow(1)
    assert [delivery.remote_state for delivery in receiver.take()] == [in_transaction(txn)]


@pytest.mark.parametrize("second", [ACCEPTED, RELEASED, Rejected(), None])
@pytest.mark.parametrize("settled", [False, True])
def test_second_outcome_after_reject_is_ignored(world: World, second: DeliveryState | None, settled: bool) -> None:
    peer = world.connect()
    peer.sender().send("m1")
    receiver = peer.receiver(credit=1)
    (held,) = receiver.take()
    receiver.session.disposition(held, Rejected(), False)
    receiver.session.disposition(held, second, settled)
    world.run()
    assert world.depth() == (0, 0) and world.bodies("DLQ") == ["m1"]


def test_second_outcome_from_browser_is_ignored(world: World) -> None:
    peer = world.connect()
    peer.sender().send("m1")
    browser = peer.receiver(credit=1, distribution_mode="copy")
    (seen,) = browser.take()
    browser.session.disposition(seen, ACCEPTED, False)
    browser.session.disposition(seen, RELEASED, False)
    world.run()
    assert world.depth() == (1, 0) and seen.remote_settled


def test_commit_then_session_end_dead_letters_once(world: World) -> None:
    peer = world.connect()
    peer.sender().send("m1")
    controller, session = peer.controller(), peer.begin()
    txn = controller.declare()
    receiver = peer.receiver(session=session, credit=1)
    receiver.dispose(receiver.take(), in_transaction(txn, Rejected()), settled=False)
    receiver.detach(closed=False)
    controller.command(Discharge(txn, False), run=False)
    session.end()
    world.run()
    assert world.depth() == (0, 0) and world.bodies("DLQ") == ["m1"]


def test_disposition_of_settled_delivery_is_ignored(world: World) -> None:
    """The plain outcome ends the transaction and settles the delivery, so the next frame is not an error."""
    peer = world.connect()
    peer.sender().send("m1", "m2")
    txn = peer.controller().declare()
    receiver = peer.receiver(credit=1)
    (held,) = receiver.take()
    receiver.dispose([held], in_transaction(txn, ACCEPTED), settled=False)
    receiver.session.disposition(held, ACCEPTED, False)
    receiver.session.disposition(held, in_transaction(txn, ACCEPTED), True)
    world.run()
    assert not receiver.detached and receiver.receive(1) == ["m2"]
