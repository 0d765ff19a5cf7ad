"""Races between partly transferred messages, aborts and route changes."""

from __future__ import annotations

import pytest

from jmsish.codec.conditions import CONNECTION_FORCED, MESSAGE_SIZE_EXCEEDED
from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED, Rejected
from tests.support.router.messages import bodies, deliver_split
from tests.support.router.network import Network
from tests.support.router.sizes import is_too_large, of_size

TOPOLOGY = "EA1-INT.A-INT.B-EB1"


@pytest.mark.parametrize("route", ["orders", "oversize"])
@pytest.mark.parametrize("cut", [20_000, 60_000, 90_000])
def test_prefix_of_oversized_message_is_not_delivered(route: str, cut: int) -> None:
    """The last frame exceeds the limit and arrives together with earlier frames."""
    network = Network("EA1-INT.A", limits={"EA1": 100_000}, routes={"oversize": ("EA1", "broker")})
    receiver = network.connect("EA1").receiver("orders", credit=20)
    sender = network.connect("EA1").sender(f"{route}.q" if route == "oversize" else route)
    outcomes = sender.transfer(of_size(100_001))
    deliver_split(network, sender, cut)
    assert is_too_large(outcomes[0]) and sender.error.condition == MESSAGE_SIZE_EXCEEDED
    (closed,) = sender.peer.closed
    assert closed.condition == CONNECTION_FORCED
    assert receiver.arrived == []
    if route == "oversize":
        assert network.brokers["broker"].queue("oversize.q").depth == 0


def test_message_rejected_twice_is_settled_once() -> None:
    network = Network("EB1-INT.B", limits={"INT.B": 50_000, "EB1": 100_000})
    receiver = network.connect("INT.B").receiver("orders", credit=20)
    sender = network.connect("EB1").sender("orders")
    outcomes = sender.transfer(of_size(100_001))
    deliver_split(network, sender, 70_000)
    assert len(outcomes) == 1 and isinstance(outcomes[0], Rejected)  # by INT.B, whose limit is the smaller
    assert len(sender.peer.closed) == 1  # by EB1
    assert receiver.arrived == []


def test_lost_multicast_branch_unblocks_others() -> None:
    network = Network("EB1-INT.B", multicast=("news",))
    near = network.connect("EB1").receiver("news", credit=10)
    network.connect("INT.B").receiver("news", credit=10)
    sender = network.connect("EB1").sender("news")
    bridge = network.bridge("EB1", "INT.B")
    bridge.carry = lambda named: bool(named.clear())  # type: ignore[method-assign] # stop reading
    outcomes = sender.transfer(b"\x00\x53\x77\xb1" + (3_000_000).to_bytes(4, "big") + b"x" * 3_000_000)
    sender.peer.flush()
    for _ in range(50):
        network._step()
        for peer in network.peers:
            peer.poll()
            peer.flush()
    assert near.arrived == []  # paced by the slowest branch
    del bridge.carry
    bridge.cut()
    network.run()
    assert len(near.arrived) == 1
    near.accept(near.take())
    assert outcomes == [ACCEPTED]


def test_abort_does_not_complete_message() -> None:
    """The abort arrives together with the preceding frames."""
    network = Network("EA1-INT.A")
    receiver = network.connect("INT.A").receiver("orders", credit=10)
    sender = network.connect("EA1").sender("orders")
    delivery = sender.link.send(b"\x00\x53\x77\xb1" + (2_000_000).to_bytes(4, "big") + b"x" * 2_000_000, context=[])
    head = sender.peer.engine.take_output()
    sender.link.abort(delivery)
    sender.peer.connection.receive(head[:30_000])
    network.run()
    sender.peer.connection.receive(head[30_000:] + sender.peer.engine.take_output())
    network.run()
    outcomes = sender.send("after")
    assert bodies(receiver.arrived) == ["after"]
    receiver.accept(receiver.take())
    assert outcomes == [[ACCEPTED]]


@pytest.mark.parametrize("closed", [True, False])
def test_detach_settles_deliveries_after_grace_period(closed: bool) -> None:
    """Routers do not support link resumption, so `closed` makes no difference."""
    network = Network(TOPOLOGY)
    receiver = network.connect("EB1").receiver("orders", credit=1)
    (outcomes,) = network.connect("EA1").sender("orders").send("a")
    receiver.detach(closed)
    assert outcomes == []
    network.advance(10)
    network.advance(10)
    assert outcomes == [MODIFIED_FAILED]


def test_queued_multicast_is_released_on_route_loss() -> None:
    network = Network(TOPOLOGY, multicast=("news",))
    receiver = network.connect("EB1").receiver("news")
    sender = network.connect("EA1").sender("news")
    outcomes = sender.send(*map(str, range(200)))
    assert receiver.arrived == [] and outcomes == [[]] * 200
    receiver.detach()
    assert outcomes == [[RELEASED]] * 200


def test_route_loss_during_attach_releases_message() -> None:
    network = Network("EA1-INT.A")
    receiver = network.connect("INT.A").receiver("orders", credit=10)
    sender = network.connect("EA1").sender("orders")
    outcomes = sender.transfer(of_size(1000))
    sender.peer.flush()
    network._step()  # the message now waits for the attach response
    receiver.link.detach()
    receiver.peer.flush()
    network._step()
    network.run()
    network.advance(2)
    assert outcomes == [RELEASED]


def test_presettled_message_is_dropped_with_stalled_receiver() -> None:
    network = Network("INT.A-INT.B")
    receiver = network.connect("INT.B", incoming_window=2).receiver("orders", credit=1)
    sender = network.connect("INT.A").sender("orders")
    network.peers.remove(receiver.peer)  # stop reading
    sender.transfer(b"\x00\x53\x77\xb1" + (2_000_000).to_bytes(4, "big") + b"x" * 2_000_000, settled=True)
    network.run()
    receiver.peer.cut()
    again = network.connect("INT.B").receiver("orders", credit=1)
    (outcomes,) = sender.send("after")
    again.accept(again.take())
    assert outcomes == [ACCEPTED]
    sender.detach()
    again.detach()
    network.advance(2)
    assert not any(node._addresses for node in network.nodes.values())
