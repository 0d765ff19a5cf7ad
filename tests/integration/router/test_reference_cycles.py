"""Routers free messages and connections without the cyclic garbage collector."""

from __future__ import annotations

import gc
from collections import Counter

import pytest

from tests.support.router.network import Network

COUNT = 20
LARGE = "x" * 40_000


@pytest.mark.usefixtures("uncollected")
@pytest.mark.parametrize("body", ["small", LARGE])
@pytest.mark.parametrize("settled", [False, True])
@pytest.mark.parametrize("credit", [COUNT, 0])
def test_message_leaves_no_garbage(body: str, settled: bool, credit: int) -> None:
    network = Network("INT.A-INT.B")
    receiver = network.connect("INT.B").receiver("orders", credit=credit)
    sender = network.connect("INT.A").sender("orders")
    gc.collect()
    for _ in range(COUNT):
        sender.send(body, settled=settled)
    receiver.flow(COUNT)
    arrived = receiver.take()
    assert len(arrived) == COUNT
    if not settled:
        receiver.accept(arrived)
    del arrived
    assert gc.collect() == 0


@pytest.mark.usefixtures("uncollected")
def test_link_route_leaves_no_garbage() -> None:
    network = Network("INT.A-INT.B", routes={"work.": ("INT.B", "store")})
    peer = network.connect("INT.A")
    receiver = peer.receiver("work.orders", credit=COUNT)
    sender = peer.sender("work.orders")
    sender.send("one")
    receiver.accept(receiver.take())
    gc.collect()
    for _ in range(COUNT):
        sender.send("small")
    arrived = receiver.take()
    receiver.accept(arrived)
    assert len(arrived) == COUNT - 1
    del arrived
    assert gc.collect() == 0


def live_objects() -> Counter[str]:
    """Count broker and router objects by class, including uncollected garbage."""
    kinds = (type(each) for each in gc.get_objects())
    return Counter(kind.__qualname__ for kind in kinds if kind.__module__.startswith("jmsish.broker"))


@pytest.mark.usefixtures("uncollected")
@pytest.mark.parametrize("end", ["close", "cut", "killed by the router"])
@pytest.mark.parametrize("settles", [True, False])
@pytest.mark.parametrize("address", ["orders", "work.orders"])
def test_disconnected_client_leaks_nothing(address: str, settles: bool, end: str) -> None:
    network = Network("INT.A-INT.B", routes={"work.": ("INT.B", "store")})

    def scenario() -> None:
        peers = [network.connect("INT.A"), network.connect("INT.B")]
        sender, receiver = peers[0].sender(address), peers[1].receiver(address, credit=COUNT)
        for body in ("small", LARGE):
            sender.send(body, run=False)
        sender.send("settled", settled=True)
        if settles:
            receiver.accept(receiver.take())
        for peer in peers:
            if end == "close":
                peer.close()
            elif end == "cut":
                peer.cut()
            else:
                peer.connection.close(None)
                network.run()
            peer.connection.receive_eof()
            network.run()
        for peer in peers:
            del peer.connection  # the test's own cycles must not keep it alive
        network.peers.clear()
        network.bridges = [bridge for bridge in network.bridges if not bridge.near.ended]
        network.ready.clear()
        for broker in network.brokers.values():
            for view in broker.queues():
                view.purge()
        network.advance(3)

    scenario()
    gc.collect()
    before = live_objects()
    scenario()
    assert live_objects() - before == Counter()


@pytest.mark.usefixtures("uncollected")
def test_reconnecting_neighbour_leaks_nothing() -> None:
    network = Network("INT.A-INT.B")

    def scenario() -> None:
        network.bridge("INT.A", "INT.B").cut()
        network.run()
        network.advance(3)
        network.bridges = [bridge for bridge in network.bridges if not bridge.near.ended]

    scenario()
    gc.collect()
    before = live_objects()
    scenario()
    assert live_objects() - before == Counter()
