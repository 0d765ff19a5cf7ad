"""A sender can use its whole window of unconfirmed sends, and no more."""

from __future__ import annotations

import pytest

from jmsish.broker.router.ingress import WINDOW
from jmsish.codec.states import ACCEPTED
from tests.support.router.network import Network


@pytest.mark.parametrize("accepted", [1, 100, 200])
def test_each_outcome_makes_room_for_one_more_send(accepted: int) -> None:
    network = Network("INT.A")
    receiver = network.connect("INT.A").receiver("orders", credit=4 * WINDOW)
    sender = network.connect("INT.A").sender("orders")
    sender.send(*"x" * WINDOW)
    for delivery in list(receiver.session.incoming.values())[:accepted]:
        receiver.session.disposition(delivery, ACCEPTED)
    network.run()
    while sender.link.credit:
        sender.send(*"x" * sender.link.credit)
    assert len(receiver.arrived) == WINDOW + accepted
