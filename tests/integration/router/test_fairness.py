"""Each router step does bounded work and shares it between senders."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.router.node import MESSAGES_PER_STEP
from tests.support.broker.world import Receiver, Sender, message
from tests.support.router.messages import bodies
from tests.support.router.network import Network

SENDERS = 30
EACH = 100


@pytest.fixture
def crowded() -> tuple[Network, Any, list[Any]]:
    """Queue many messages for one receiver, then grant credit for all of them."""
    network = Network("INT.A")
    receiver = network.connect("INT.A", incoming_window=10_000).receiver("orders")
    senders = [network.connect("INT.A").sender("orders") for _ in range(SENDERS)]
    for number, sender in enumerate(senders):
        sender.send(*(f"{number}:{index}" for index in range(EACH)))
    receiver.flow(10_000, run=False)
    receiver.peer.flush()
    return network, receiver, senders


def forwarded(network: Network) -> int:
    address = network["INT.A"].find_address("orders")
    assert address is not None
    return address.deliveries_out


def test_step_forwards_bounded_batch(crowded: tuple[Network, Any, list[Any]]) -> None:
    network, receiver, _ = crowded
    node = network["INT.A"]
    steps = 0
    while forwarded(network) < SENDERS * EACH:
        before = forwarded(network)
        network.ready.update(node.step())
        assert 0 < forwarded(network) - before <= MESSAGES_PER_STEP
        assert node.unfinished or forwarded(network) == SENDERS * EACH
        steps += 1
    assert steps >= SENDERS * EACH // MESSAGES_PER_STEP
    network.run()
    assert len(receiver.arrived) == SENDERS * EACH


def test_senders_share_step_evenly(crowded: tuple[Network, Any, list[Any]]) -> None:
    network, receiver, _ = crowded
    network.ready.update(network["INT.A"].step())
    receiver.peer.poll()
    origins = [body.partition(":")[0] for body in bodies(receiver.arrived)]
    counts = [origins.count(str(number)) for number in range(SENDERS)]
    assert min(counts) >= MESSAGES_PER_STEP // SENDERS and max(counts) - min(counts) <= 1


def test_other_address_is_not_starved(crowded: tuple[Network, Any, list[Any]]) -> None:
    network, busy, senders = crowded
    node = network["INT.A"]
    quick = Receiver(busy.peer, busy.peer.session, "quick", {})
    late = Sender(senders[0].peer, senders[0].link.session, "quick", {})
    for _ in range(4):
        busy.peer.flush()
        late.peer.flush()
        network.ready.update(node.step())
        busy.peer.poll()
        late.peer.poll()
    assert node.unfinished and late.link.credit > 0
    late.transfer(message("now"))
    late.peer.flush()
    quick.link.flow(1)
    busy.peer.flush()
    before = forwarded(network)
    node.step()
    node.step()
    busy.peer.poll()
    assert bodies(quick.arrived) == ["now"]
    assert forwarded(network) <= before + 2 * MESSAGES_PER_STEP
    assert node.unfinished


def test_drain_waits_for_all_batches(crowded: tuple[Network, Any, list[Any]]) -> None:
    network, receiver, _ = crowded
    receiver.flow(5000, drain=True)
    assert receiver.link.credit == 0 and len(receiver.arrived) == SENDERS * EACH


def test_neighbour_credit_resumes_all_senders() -> None:
    """Each sender has its own link to the neighbour."""
    network = Network("INT.A-INT.B")
    receiver = network.connect("INT.B").receiver("orders")
    senders = [network.connect("INT.A").sender("orders") for _ in range(5)]
    outcomes = [responses for sender in senders for responses in sender.send(*"abc")]
    receiver.flow(100)
    receiver.accept(receiver.take())
    assert len(outcomes) == 15 and all(outcomes)


def test_interrupt_reschedules_addresses() -> None:
    """Simulate Ctrl-C just after an address was taken off the schedule."""
    network = Network("INT.A")
    receiver = network.connect("INT.A").receiver("orders")
    sender = network.connect("INT.A").sender("orders")
    sender.send("1", "2")
    node = network["INT.A"]
    receiver.flow(10, run=False)
    receiver.peer.flush()
    address = node._scheduled.popleft()
    address._ready.popleft() if address._ready else None
    node.interrupted()
    network.run()
    assert bodies(receiver.arrived) == ["1", "2"]
