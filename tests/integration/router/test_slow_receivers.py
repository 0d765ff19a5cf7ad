"""A slow receiver causes no head-of-topology blocking between routers."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec import encode_described, encode_list, encode_string
from jmsish.codec.states import ACCEPTED
from jmsish.engine.window_sharing import SHARED_WINDOWS
from tests.support.broker.world import Receiver, Sender
from tests.support.router.messages import bodies
from tests.support.router.network import Network

MANY = 1_000
"""Enough messages to exhaust every window and credit grant several times."""
LARGE = "x" * 3_000_000
SHARES = {"properties": {SHARED_WINDOWS: True}}
TOPOLOGY = "INT.A-INT.B"


def without_credit(network: Network) -> None:
    """Stall a sender behind a receiver that grants no credit."""
    network.connect("INT.B").receiver("slow", credit=0)
    sender = network.connect("INT.A").sender("slow")
    sender.send(*(str(number) for number in range(sender.link.credit)))
    assert sender.link.credit == 0


def mid_message(network: Network) -> None:
    """Stall a receiver partway through a large message, filling every window on the path."""
    receiver = network.connect("INT.B", incoming_window=2).receiver("slow", credit=10)
    receiver.session.window_paused = True
    sender = network.connect("INT.A").sender("slow")
    outcomes = sender.send(LARGE)
    assert receiver.link.current is not None and outcomes == [[]]
    assert sender.link.session.remote_left == 0


STALLS = [without_credit, mid_message]


def stream(sender: Sender, receiver: Receiver, count: int = MANY) -> None:
    """Send messages and check that all arrive and are accepted."""
    received: list[str] = []
    outcomes: list[Any] = []
    while len(received) < count:
        batch = min(sender.link.credit, 100, count - len(received))
        assert batch, f"{len(received)} received, then credit ran out"
        outcomes += sender.send(*(str(len(received) + number) for number in range(batch)))
        arrived = receiver.take()
        assert arrived, f"after {len(received)} messages, delivery stalled"
        received += bodies(arrived)
        receiver.accept(arrived)
        receiver.flow(200)
    assert received == [str(number) for number in range(count)]
    assert outcomes == [[ACCEPTED]] * count


@pytest.mark.parametrize("stall", STALLS)
def test_other_address_is_unaffected(stall: Any) -> None:
    network = Network(TOPOLOGY)
    stall(network)
    stream(network.connect("INT.A").sender("quick"), network.connect("INT.B").receiver("quick", credit=200))


def test_other_receiver_of_same_address_is_unaffected() -> None:
    network = Network(TOPOLOGY)
    mid_message(network)
    stream(network.connect("INT.A").sender("slow"), network.connect("INT.B").receiver("slow", credit=200), 200)


@pytest.mark.parametrize("stall", STALLS)
@pytest.mark.parametrize("size", [10, 100_000])
def test_reverse_direction_is_unaffected(stall: Any, size: int) -> None:
    network = Network(TOPOLOGY)
    stall(network)
    receiver = network.connect("INT.A").receiver("back", credit=10)
    outcomes = network.connect("INT.B").sender("back").send("y" * size, "z")
    assert bodies(receiver.arrived) == ["y" * size, "z"]
    receiver.accept(receiver.take())
    assert outcomes == [[ACCEPTED]] * 2


@pytest.mark.parametrize("stall", STALLS)
def test_routing_updates_are_unaffected(stall: Any) -> None:
    network = Network(TOPOLOGY)
    stall(network)
    network.connect("INT.B").receiver("new", credit=1)
    assert network["INT.A"].reaches("new")


def test_other_link_in_session_is_unaffected() -> None:
    """The client uses shared windows, as the jmsish client does."""
    network = Network("EA1-INT.A-INT.B-EB1")
    slow = network.connect("EB1", incoming_window=2).receiver("slow", credit=10)
    slow.session.window_paused = True
    near = network.connect("EA1", **SHARES)
    far = network.connect("EB1")
    outcomes = near.sender("slow").send(LARGE)
    stream(near.sender("quick"), far.receiver("quick", credit=200))
    slow.session.window_paused = False
    slow.session.write_flow()
    network.run()
    slow.accept(slow.take())
    assert outcomes == [[ACCEPTED]]


def test_anonymous_link_is_not_blocked() -> None:
    """All addresses share the link's credit, so stalled messages use up only part of it."""
    network = Network(TOPOLOGY)
    network.connect("INT.B").receiver("slow", credit=0)
    receiver = network.connect("INT.B").receiver("quick", credit=200)
    sender = network.connect("INT.A").sender(None)
    sender.send(*"abc", properties=properties_to("slow"))
    for number in range(300):
        assert sender.send(str(number), properties=properties_to("quick")) is not None
        receiver.accept(receiver.take())
        receiver.flow(200)
    assert sender.link.credit > 0


def properties_to(address: str) -> bytes:
    """Encode a properties section with `to`."""
    return encode_described(0x73, encode_list((b"\x40", b"\x40", encode_string(address))))


@pytest.mark.parametrize("reads", ["no credit", "mid-message"])
def test_other_link_route_client_is_unaffected(reads: str) -> None:
    """Each client session gets its own session between the routers."""
    network = Network(TOPOLOGY, routes={"work.": ("INT.B", "store")})
    slow = network.connect("INT.A", incoming_window=2).receiver("work.slow", credit=0 if reads == "no credit" else 10)
    slow.session.window_paused = True
    network.connect("INT.A").sender("work.slow").send(LARGE)
    assert (slow.link.current is not None) is (reads == "mid-message")
    client = network.connect("INT.A")
    stream(client.sender("work.quick"), client.receiver("work.quick", credit=200))


def test_other_routed_link_in_session_is_unaffected() -> None:
    """Shared windows extend all the way to the broker."""
    network = Network(TOPOLOGY, routes={"work.": ("INT.B", "store")})
    client = network.connect("INT.A", **SHARES, incoming_window=64)
    client.engine.unread_limit = 1 << 16
    slow = client.receiver("work.slow", credit=10)
    slow.session.unread = 1 << 16  # simulate unread data
    slow.session.window_paused = True
    network.connect("INT.A").sender("work.slow").send(LARGE)
    assert slow.link.current is not None
    quick = client.receiver("work.quick", credit=200)
    stream(network.connect("INT.A").sender("work.quick"), quick)
    assert slow.link.current is not None
