"""Message size limits for every pair of routers, following Qpid Dispatch."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.conditions import CONNECTION_FORCED, MESSAGE_SIZE_EXCEEDED
from jmsish.codec.states import ACCEPTED
from tests.support.router.network import Network
from tests.support.router.sizes import ALLOWED, BLOCKED, LIMITS, TOPOLOGY, is_too_large, of_size


def send_sized(sender: Any, size: int, count: int = 10) -> list[list[Any]]:
    outcomes = []
    for _ in range(count):
        if sender.peer.closed or sender.detached or not sender.link.credit:
            break
        outcomes.append(sender.transfer(of_size(size)))
    sender.world.run()
    return outcomes


@pytest.mark.parametrize(("sending", "receiving", "size"), BLOCKED, ids=lambda value: str(value))
def test_oversized_message_is_rejected(sending: str, receiving: str, size: int) -> None:
    network = Network(TOPOLOGY, limits=LIMITS)
    receiver = network.connect(receiving).receiver("orders", credit=20)
    sender = network.connect(sending).sender("orders")
    outcomes = send_sized(sender, size)
    assert is_too_large(outcomes[0][0])
    assert sender.error.condition == MESSAGE_SIZE_EXCEEDED
    (closed,) = sender.peer.closed
    assert (closed.condition, closed.description) == (CONNECTION_FORCED, "Message size exceeded")
    assert receiver.arrived == []
    assert network[sending].denials.max_message_size_denied == 1


@pytest.mark.parametrize(("sending", "receiving", "size"), ALLOWED, ids=lambda value: str(value))
def test_message_within_limit_is_delivered(sending: str, receiving: str, size: int) -> None:
    network = Network(TOPOLOGY, limits=LIMITS)
    receiver = network.connect(receiving).receiver("orders", credit=20)
    sender = network.connect(sending).sender("orders")
    outcomes = send_sized(sender, size)
    assert len(receiver.arrived) == 10
    receiver.accept(receiver.take())
    assert outcomes == [[ACCEPTED]] * 10
    assert not sender.peer.closed


@pytest.mark.parametrize("over", [-1, 0, 1])
def test_exactly_the_limit_passes(over: int) -> None:
    network = Network(TOPOLOGY, limits=LIMITS)
    receiver = network.connect("EB1").receiver("orders", credit=20)
    sender = network.connect("EA1").sender("orders")
    assert sender.link.remote.max_message_size == 50_000
    send_sized(sender, 50_000 + over, 1)
    assert len(receiver.arrived) == (over <= 0)
    assert bool(sender.peer.closed) is (over > 0)


def test_no_limit_is_not_announced() -> None:
    network = Network(TOPOLOGY)
    assert network.connect("EA1").sender("orders").link.remote.max_message_size == 0


@pytest.mark.parametrize("receiving", ["INT.B", "EA1"])
def test_interior_checks_edge_uplink(receiving: str) -> None:
    network = Network(TOPOLOGY, limits=LIMITS)
    receiver = network.connect(receiving).receiver("orders", credit=20)
    sender = network.connect("EB1").sender("orders")
    uplink = network.bridge("EB1", "INT.B")
    outcomes = send_sized(sender, 199_800)
    assert sum(map(is_too_large, (responses[0] for responses in outcomes if responses))) == 1
    assert all(outcomes)  # all are settled
    assert receiver.arrived == []
    assert not sender.peer.closed
    assert uplink.near.ended and uplink.far.ended
    assert network["EB1"].denials.max_message_size_denied == 0
    assert network["INT.B"].denials.max_message_size_denied == 1
    network.advance(2)
    (responses,) = send_sized(sender, 1000, 1)
    receiver.accept(receiver.take())
    assert responses == [ACCEPTED]  # the edge has reconnected


def test_message_exceeds_edge_and_interior_limits() -> None:
    network = Network(TOPOLOGY, limits=LIMITS)
    receiver = network.connect("INT.B").receiver("orders", credit=20)
    sender = network.connect("EB1").sender("orders")
    outcomes = send_sized(sender, 200_200)
    assert is_too_large(outcomes[0][0])
    assert len(sender.peer.closed) == 1
    assert receiver.arrived == []
    network.advance(2)
    assert network["EB1"].uplink is not None


def test_multicast_reaches_only_routers_within_limit() -> None:
    network = Network(TOPOLOGY, limits=LIMITS, multicast=("news",))
    receivers = {name: network.connect(name).receiver("news", credit=20) for name in network.nodes}
    sender = network.connect("EB1").sender("news")
    outcomes = send_sized(sender, 199_800)
    for receiver in receivers.values():
        receiver.accept(receiver.arrived)
    assert {name: len(receiver.arrived) for name, receiver in receivers.items()} == {
        "EA1": 0, "INT.A": 0, "INT.B": 0, "EB1": 10,
    }  # fmt: skip
    assert outcomes == [[ACCEPTED]] * 10
    assert not sender.peer.closed


@pytest.mark.parametrize(("sending", "size"), [("EA1", 50_200), ("INT.A", 100_200)])
def test_oversized_multicast_is_rejected_at_ingress(sending: str, size: int) -> None:
    network = Network(TOPOLOGY, limits=LIMITS, multicast=("news",))
    receivers = [network.connect(name).receiver("news", credit=20) for name in network.nodes]
    sender = network.connect(sending).sender("news")
    outcomes = send_sized(sender, size)
    assert is_too_large(outcomes[0][0])
    assert len(sender.peer.closed) == 1
    assert not any(receiver.arrived for receiver in receivers)


def test_edge_does_not_check_interior_traffic() -> None:
    network = Network("EA1-INT.A", limits={"EA1": 1000})
    receiver = network.connect("EA1").receiver("orders", credit=20)
    send_sized(network.connect("INT.A").sender("orders"), 100_000, 1)
    assert len(receiver.arrived) == 1


def test_partly_forwarded_message_is_aborted() -> None:
    network = Network(TOPOLOGY, limits={"INT.A": 100_000})
    receiver = network.connect("EB1", incoming_window=2048).receiver("orders", credit=20)
    sender = network.connect("INT.A").sender("orders")
    send_sized(sender, 5000, 1)
    sender.transfer(of_size(100_001))
    raw = sender.peer.engine.take_output()
    for start in range(0, len(raw), 10_000):
        sender.peer.connection.receive(raw[start : start + 10_000])
        network.run()
    bridge = network.bridge("INT.B", "EB1")
    assert sum(len(data) for _, data in bridge.carried) > 100_000  # forwarding had started
    assert len(receiver.arrived) == 1
    send_sized(network.connect("INT.A").sender("orders"), 5000, 1)
    assert len(receiver.arrived) == 2


def test_oversized_presettled_message_has_no_outcome() -> None:
    network = Network(TOPOLOGY, limits=LIMITS)
    receiver = network.connect("EB1").receiver("orders", credit=20)
    sender = network.connect("EA1").sender("orders")
    responses = sender.transfer(of_size(60_000), settled=True)
    network.run()
    assert responses == [] and sender.error.condition == MESSAGE_SIZE_EXCEEDED
    assert len(sender.peer.closed) == 1 and receiver.arrived == []


def test_limit_does_not_apply_to_control_links() -> None:
    network = Network("EA1-INT.A", limits={"EA1": 100, "INT.A": 100})
    peer = network.connect("EA1")
    for number in range(50):
        peer.receiver(f"a-long-address-of-its-own-{number}")
    assert all(network["INT.A"].reaches(f"a-long-address-of-its-own-{number}") for number in range(50))
    network.bridge("EA1", "INT.A").cut()
    network.advance(2)
    assert all(network["INT.A"].reaches(f"a-long-address-of-its-own-{number}") for number in range(50))
