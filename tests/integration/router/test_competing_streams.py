"""Messages that compete for one receiver all reach it."""

from __future__ import annotations

import pytest

from jmsish.engine.window_sharing import SHARED_WINDOWS
from tests.support.router.messages import bodies
from tests.support.router.network import Network

MEDIUM = "m" * 40_000
LARGE = "x" * 2_000_000


@pytest.mark.parametrize("topology", ["INT.A-INT.B", "INT.A-INT.C-INT.B"])
def test_large_multicast_messages_can_cross(topology: str) -> None:
    network = Network(topology, multicast=("news",))
    receivers = [network.connect(name).receiver("news", credit=10) for name in ("INT.A", "INT.B")]
    for sender in [network.connect(name).sender("news") for name in ("INT.A", "INT.B")]:
        sender.send(LARGE, LARGE, run=False)
    network.run()
    assert [bodies(receiver.arrived).count(LARGE) for receiver in receivers] == [4, 4]


def test_stalled_subscriber_stops_a_lone_publisher() -> None:
    network = Network("INT.A-INT.B", multicast=("news",))
    receiver = network.connect("INT.B", incoming_window=2).receiver("news", credit=10)
    receiver.session.window_paused = True
    sender = network.connect("INT.A").sender("news")
    sender.send(MEDIUM * 2, LARGE)
    assert sender.link.session.backlog


@pytest.mark.parametrize("properties", [{}, {SHARED_WINDOWS: True}])
def test_waiting_messages_do_not_stop_a_later_one_that_has_their_receiver(properties: dict[str, bool]) -> None:
    network = Network("INT.A")
    receiver = network.connect("INT.A").receiver("orders", credit=0)
    client = network.connect("INT.A", properties=properties)
    first, second = client.sender("orders"), client.sender("orders")
    first.send("small", MEDIUM * 2, run=False)
    second.send(LARGE, run=False)
    data = client.engine.take_output()
    # A message is streamed only if it arrives in parts.
    client.connection.receive(data[:50_000])
    client.connection.receive(data[50_000:])
    receiver.flow(10)
    assert sorted(map(len, bodies(receiver.arrived))) == [5, 2 * len(MEDIUM), len(LARGE)]


def test_senders_take_turns_for_single_credits() -> None:
    network = Network("INT.A")
    receiver = network.connect("INT.A").receiver("orders", credit=0)
    for name in "ab":
        network.connect("INT.A").sender("orders").send(*name * 3)
    for _ in range(6):
        receiver.flow(1)
    assert "".join(bodies(receiver.arrived)) == "ababab"
