"""Mobile addresses: discovery, closest and multicast distribution, and end-to-end settlement."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED, AmqpError, Rejected
from jmsish.codec.termini import Target
from tests.support.broker.world import message
from tests.support.router.messages import bodies, message_to
from tests.support.router.network import Network

TOPOLOGY = "EA1-INT.A-INT.B-EB1"
REJECTED = Rejected(AmqpError("test:no", "no"))
BIG = 100_000


@pytest.fixture
def net() -> Network:
    return Network(TOPOLOGY)


def test_receiver_makes_address_reachable_everywhere(net: Network) -> None:
    assert not any(node.reaches("orders") for node in net.nodes.values())
    receiver = net.connect("EB1").receiver("orders", credit=10)
    assert all(node.reaches("orders") for node in net.nodes.values())
    receiver.detach()
    assert not any(node.reaches("orders") for node in net.nodes.values())


def test_address_is_removed_with_last_receiver(net: Network) -> None:
    first = net.connect("EB1").receiver("orders")
    second = net.connect("INT.B").receiver("orders")
    first.detach()
    assert net["EA1"].reaches("orders")
    second.peer.cut()
    assert not net["EA1"].reaches("orders")


@pytest.mark.parametrize("receiving", ["EA1", "INT.A", "INT.B", "EB1"])
@pytest.mark.parametrize("sending", ["EA1", "INT.A", "INT.B", "EB1"])
@pytest.mark.parametrize("size", [10, BIG])
def test_delivery_between_every_pair_of_routers(net: Network, sending: str, receiving: str, size: int) -> None:
    receiver = net.connect(receiving).receiver("orders", credit=10)
    sender = net.connect(sending).sender("orders")
    outcomes = sender.send("first", "x" * size, "last")
    assert bodies(receiver.arrived) == ["first", "x" * size, "last"]
    assert outcomes == [[], [], []]  # settlement is end to end
    receiver.accept(receiver.take())
    assert outcomes == [[ACCEPTED], [ACCEPTED], [ACCEPTED]]


@pytest.mark.parametrize("state", [ACCEPTED, REJECTED, RELEASED, MODIFIED_FAILED])
@pytest.mark.parametrize("size", [10, BIG])
def test_outcome_reaches_sender(net: Network, state: Any, size: int) -> None:
    receiver = net.connect("EB1").receiver("orders", credit=10)
    (outcomes,) = net.connect("EA1").sender("orders").send("x" * size)
    receiver.dispose(receiver.take(), state)
    assert outcomes == [state]


def test_sender_has_no_credit_without_receiver(net: Network) -> None:
    sender = net.connect("EA1").sender("orders")
    assert sender.link.credit == 0
    receiver = net.connect("EB1").receiver("orders")
    assert sender.link.credit == 250
    receiver.detach()
    assert sender.link.credit == 0


def test_sender_has_a_window_of_250(net: Network) -> None:
    receiver = net.connect("EB1").receiver("orders")
    sender = net.connect("EA1").sender("orders")
    sender.send(*map(str, range(250)))
    assert sender.link.credit == 0
    receiver.flow(200)
    assert bodies(receiver.arrived) == list(map(str, range(200)))
    receiver.accept(receiver.take())
    assert 125 <= sender.link.credit <= 200


def test_queued_messages_are_released_on_route_loss(net: Network) -> None:
    receiver = net.connect("EB1").receiver("orders", credit=1)
    sender = net.connect("EA1").sender("orders")
    outcomes = sender.send("a", "b", "c")
    receiver.detach()
    net.advance(2)
    assert outcomes == [[MODIFIED_FAILED], [RELEASED], [RELEASED]]  # the first may have been seen


def test_partial_message_is_released_on_receiver_loss(net: Network) -> None:
    receiver = net.connect("EB1", incoming_window=4).receiver("orders", credit=1)
    sender = net.connect("EA1").sender("orders")
    net.peers.remove(receiver.peer)  # stop reading, so that the window closes
    (outcomes,) = sender.send("x" * 3_000_000)
    receiver.peer.connection.receive_eof()
    net.run()
    assert outcomes == [RELEASED]
    again = net.connect("EB1").receiver("orders", credit=5)
    (outcomes,) = sender.send("small")
    again.accept(again.take())
    assert outcomes == [ACCEPTED]


def test_pre_settled_stays_pre_settled(net: Network) -> None:
    receiver = net.connect("EB1").receiver("orders", credit=500)
    sender = net.connect("EA1").sender("orders")
    for _ in range(5):
        sender.send(*map(str, range(120)), settled=True)
    sender.send("x" * BIG, settled=True)
    arrived = receiver.take()
    assert [delivery.remote_settled for delivery in arrived] == [True] * 500
    receiver.flow(500)
    assert bodies(receiver.take()) == [*map(str, range(20, 120)), "x" * BIG]


def test_sender_settles_second(net: Network) -> None:
    peer = net.connect("EB1")
    receiver = peer.receiver("orders", rcv_settle_mode=1, credit=5)
    sender = net.connect("EA1").sender("orders", rcv_settle_mode=1)
    responses: list[Any] = []
    delivery = sender.link.send(message("a"), context=responses)
    net.run()
    (arrived,) = receiver.take()
    receiver.dispose([arrived], ACCEPTED, settled=False)
    assert responses == [ACCEPTED]
    assert not arrived.remote_settled
    sender.link.session.disposition(delivery, ACCEPTED, True)
    net.run()
    assert arrived.remote_settled
    assert not sender.link.session.outgoing and not receiver.session.incoming


def test_closest_receiver_is_preferred(net: Network) -> None:
    near = net.connect("INT.A").receiver("orders", credit=10)
    far = net.connect("EB1").receiver("orders", credit=10)
    sender = net.connect("EA1").sender("orders")
    sender.send("a", "b")
    assert (bodies(near.take()), bodies(far.take())) == (["a", "b"], [])
    near.detach()
    sender.send("c")
    assert bodies(far.take()) == ["c"]


def test_equidistant_receivers_alternate(net: Network) -> None:
    first = net.connect("EB1").receiver("orders", credit=10)
    second = net.connect("EB1").receiver("orders", credit=10)
    net.connect("EA1").sender("orders").send(*"abcd")
    assert sorted(map(len, (first.arrived, second.arrived))) == [2, 2]
    assert sorted(bodies(first.arrived) + bodies(second.arrived)) == list("abcd")


def test_equidistant_edges_alternate() -> None:
    network = Network("EA1-INT.A, EA2-INT.A, EA3-INT.A")
    receivers = [network.connect(name).receiver("orders", credit=10) for name in ("EA2", "EA3")]
    network.connect("EA1").sender("orders").send(*"abcd")
    assert sorted(len(receiver.arrived) for receiver in receivers) == [2, 2]


def test_multicast_by_prefix() -> None:
    network = Network(TOPOLOGY, multicast=("news",))
    receivers = [network.connect(name).receiver("news.eu", credit=10) for name in network.nodes for _ in range(2)]
    (outcomes,) = network.connect("EA1").sender("news.eu").send("hello")
    for receiver in receivers:
        assert bodies(receiver.arrived) == ["hello"]
        receiver.accept(receiver.take())
    assert outcomes == [ACCEPTED]


def test_multicast_by_the_capability_topic(net: Network) -> None:
    receivers = [net.connect(name).receiver("t", credit=10, capabilities=("topic",)) for name in ("EB1", "INT.A")]
    sender = net.connect("EA1").sender("t", target=Target(address="t", capabilities=("topic",)))
    sender.send("hello", "x" * BIG)
    assert [bodies(receiver.arrived) for receiver in receivers] == [["hello", "x" * BIG]] * 2


@pytest.mark.parametrize(
    ("states", "verdict"),
    [
        ((ACCEPTED, REJECTED, RELEASED), ACCEPTED),
        ((MODIFIED_FAILED, REJECTED, RELEASED), REJECTED),
        ((MODIFIED_FAILED, RELEASED, RELEASED), MODIFIED_FAILED),
        ((RELEASED, RELEASED, RELEASED), RELEASED),
    ],
)
def test_multicast_outcomes_are_combined(states: tuple[Any, ...], verdict: Any) -> None:
    network = Network(TOPOLOGY, multicast=("news",))
    receivers = [network.connect(name).receiver("news", credit=10) for name in ("EA1", "INT.B", "EB1")]
    (outcomes,) = network.connect("INT.A").sender("news").send("hello")
    for receiver, state in zip(receivers, states):  # noqa: B905
        assert outcomes == []
        receiver.dispose(receiver.take(), state)
    assert outcomes == [verdict]


def test_multicast_buffers_for_slow_receiver() -> None:
    network = Network(TOPOLOGY, multicast=("news",))
    slow = network.connect("EB1").receiver("news")
    quick = network.connect("EB1").receiver("news", credit=100)
    network.connect("EA1").sender("news").send(*map(str, range(50)), settled=True)
    assert len(quick.arrived) == 50
    slow.flow(100)
    assert bodies(slow.arrived) == list(map(str, range(50)))


def test_abort_is_forwarded(net: Network) -> None:
    receiver = net.connect("EB1").receiver("orders", credit=10)
    sender = net.connect("EA1").sender("orders")
    sender.send("short")
    delivery = sender.link.send(message("x" * 2_000_000), context=[])
    net.peers[-1].flush()  # sends only the first frames
    net.ready.update(net.nodes["EA1"].step())
    sender.link.abort(delivery)
    net.run()
    outcomes = sender.send("after")
    assert bodies(receiver.arrived) == ["short", "after"]
    receiver.accept(receiver.take())
    assert outcomes == [[ACCEPTED]]
    net.run()
    assert sender.link.credit >= 125


def test_lost_sender_aborts_partial_message(net: Network) -> None:
    receiver = net.connect("EB1").receiver("orders", credit=10)
    sender = net.connect("EA1").sender("orders")
    sender.link.send(message("x" * 2_000_000), context=[])
    net.peers[-1].flush()
    net.ready.update(net.nodes["EA1"].step())
    sender.peer.cut()
    assert receiver.arrived == []
    net.connect("EA1").sender("orders").send("after")
    assert bodies(receiver.arrived) == ["after"]


def test_mixed_sizes_keep_order(net: Network) -> None:
    receiver = net.connect("EB1").receiver("orders", credit=300)
    sender = net.connect("EA1").sender("orders")
    sent = [str(number) * (1 if number % 7 else 40_000) for number in range(100)]
    sender.send(*sent)
    assert bodies(receiver.arrived) == sent


def test_anonymous_sender_routes_each_message(net: Network) -> None:
    first = net.connect("EB1").receiver("a", credit=10)
    second = net.connect("INT.B").receiver("b", credit=10)
    sender = net.connect("EA1").sender(None)
    assert sender.link.credit == 250
    outcomes = [
        sender.transfer(payload)
        for payload in (message_to("a", "1"), message_to("b", "2"), message_to("c", "3"), message("4"))
    ]
    net.run()
    assert (bodies(first.take()), bodies(second.take())) == (["1"], ["2"])
    assert outcomes[2] == [RELEASED]  # no receiver
    assert outcomes[3][0].error.condition == "amqp:precondition-failed"


def test_dynamic_address_is_reachable_everywhere(net: Network) -> None:
    receiver = net.connect("EB1").receiver(None, dynamic=True, credit=5)
    address = receiver.link.remote_source.address
    assert address and net["EA1"].reaches(address)
    net.connect("EA1").sender(address).send("reply")
    assert bodies(receiver.arrived) == ["reply"]


def test_drain_follows_queued_messages(net: Network) -> None:
    receiver = net.connect("EB1").receiver("orders")
    net.connect("EA1").sender("orders").send("a", "b")
    receiver.flow(10, drain=True)
    assert bodies(receiver.arrived) == ["a", "b"]
    assert receiver.link.credit == 0


def test_receiver_can_reattach(net: Network) -> None:
    sender = net.connect("EA1").sender("orders")
    for number in range(5):
        receiver = net.connect("EB1").receiver("orders", credit=5)
        (outcomes,) = sender.send(str(number))
        receiver.accept(receiver.take())
        assert outcomes == [ACCEPTED]
        receiver.detach()
        net.advance(2)
    assert sender.link.credit == 0


def test_detached_links_leak_nothing(net: Network) -> None:
    receiver = net.connect("EB1").receiver("orders", credit=10)
    sender = net.connect("EA1").sender("orders")
    sender.send("a", "x" * BIG)
    receiver.accept(receiver.take())
    sender.detach()
    receiver.detach()
    net.advance(2)
    for node in net.nodes.values():
        assert not node._addresses
        for neighbour in node.neighbours:
            assert len(neighbour.sessions) == 2  # the two control links


def test_address_cannot_be_browsed(net: Network) -> None:
    browser = net.connect("EA1").receiver("orders", distribution_mode="copy")
    assert browser.error is not None and browser.error.condition == "amqp:not-implemented"
    assert not net["EA1"].reaches("orders")
