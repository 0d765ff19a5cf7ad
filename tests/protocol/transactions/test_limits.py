"""The size limit of transactions."""

from __future__ import annotations

import pytest

from tests.support.broker.world import World, in_transaction

ROLLBACK = "amqp:transaction:rollback"


def test_oversized_transaction_cannot_commit() -> None:
    """The limit bounds both memory and the time for which a discharge blocks other clients."""
    world = World({"policy": {"max_transaction_size": 10}})
    peer = world.connect()
    controller, sender = peer.controller(), peer.sender()
    for size, response in ((10, None), (11, ROLLBACK)):
        txn = controller.declare()
        sender.send(*["m"] * size, state=in_transaction(txn), settled=True)
        assert controller.commit(txn) == response
    assert world.queue().depth == 10
    with pytest.raises(ValueError, match="max_transaction_size"):
        World({"policy": {"max_transaction_size": -1}})
