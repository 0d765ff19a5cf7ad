"""A neighbour advertises an address but refuses links to it."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.router.ingress import LINGER, RETRY_DELAY
from jmsish.codec.states import ACCEPTED, RELEASED, AmqpError, Modified, Rejected
from jmsish.codec.termini import Target
from tests.support.router.messages import bodies, message_to
from tests.support.router.neighbour import FakeNeighbour, accepting, refusing
from tests.support.router.network import Network

REJECTED = Rejected(AmqpError("test:no", "not here"))


@pytest.fixture
def net() -> Network:
    return Network("EA1-INT.A-INT.B")


def advertising_neighbour(network: Network, at: str, on_attach: Any, *, router: str = "INT.X") -> FakeNeighbour:
    fake = FakeNeighbour(network, at, router=router, on_attach=on_attach)
    fake.advertise({"Aorders": 0})
    return fake


@pytest.mark.parametrize("sending", ["INT.B", "INT.A", "EA1"])
def test_queued_messages_get_neighbour_error(net: Network, sending: str) -> None:
    fake = advertising_neighbour(net, "INT.B", refusing())
    sender = net.connect(sending).sender("orders")
    outcomes = sender.send(*map(str, range(30)))
    assert outcomes == [[REJECTED]] * 30
    assert len(fake.attached) == 1 and sender.error is None
    assert sender.link.credit == 0 or sending != "INT.B"


def test_attach_is_retried_after_delay(net: Network) -> None:
    fake = advertising_neighbour(net, "INT.B", refusing())
    sender = net.connect("INT.B").sender("orders")
    assert sender.send("a") == [[REJECTED]]
    assert sender.link.credit == 0
    for _ in range(3):
        net.advance(RETRY_DELAY / 2)
        net.advance(RETRY_DELAY / 2)
        assert sender.send("b") == [[REJECTED]]
    assert len(fake.attached) == 4
    fake.on_attach = accepting()
    net.advance(RETRY_DELAY)
    (outcomes,) = sender.send("c")
    assert bodies(fake.arrived) == ["c"]
    for delivery in fake.arrived:
        delivery.link.session.disposition(delivery, ACCEPTED, True)
    net.run()
    assert outcomes == [ACCEPTED]


def test_new_advertisement_retries_immediately(net: Network) -> None:
    fake = advertising_neighbour(net, "INT.B", refusing())
    sender = net.connect("INT.A").sender("orders")
    sender.send("a")
    fake.on_attach = accepting()
    fake.advertise(remove=["Aorders"])
    fake.advertise({"Aorders": 0})
    sender.send("b")
    assert bodies(fake.arrived) == ["b"]


def test_alternative_route_is_used(net: Network) -> None:
    advertising_neighbour(net, "INT.A", refusing())
    far = net.connect("INT.B").receiver("orders", credit=10)
    net.advance(0.1)
    sender = net.connect("INT.A").sender("orders")
    sender.send("a", "b")
    assert sorted(bodies(far.arrived)) == ["a", "b"]
    assert sender.link.credit > 0


def test_new_local_receiver_is_used(net: Network) -> None:
    advertising_neighbour(net, "INT.B", refusing())
    sender = net.connect("INT.B").sender("orders")
    sender.send("a")
    receiver = net.connect("INT.B").receiver("orders", credit=10)
    (outcomes,) = sender.send("b")
    receiver.accept(receiver.take())
    assert outcomes == [ACCEPTED]


def test_anonymous_sender_gets_rejection_per_message(net: Network) -> None:
    fake = advertising_neighbour(net, "INT.B", refusing())
    sender = net.connect("INT.B").sender(None)
    outcomes = [sender.transfer(message_to("orders", str(number))) for number in range(10)]
    net.run()
    assert outcomes == [[REJECTED]] * 10
    assert sender.send_payload(message_to("orders", "later")) == [REJECTED]
    assert sender.link.credit > 0 and len(fake.attached) == 1


def test_multicast_reaches_other_receivers(net: Network) -> None:
    advertising_neighbour(net, "INT.B", refusing())
    receiver = net.connect("INT.A").receiver("orders", credit=300, capabilities=("topic",))
    sender = net.connect("INT.B").sender("orders", target=Target(address="orders", capabilities=("topic",)))
    outcomes = sender.send(*map(str, range(50)))
    receiver.accept(receiver.take())
    outcomes += sender.send(*map(str, range(50)))
    receiver.accept(receiver.take())
    assert outcomes == [[ACCEPTED]] * 100


def test_multicast_refused_everywhere_is_rejected(net: Network) -> None:
    advertising_neighbour(net, "INT.B", refusing())
    sender = net.connect("INT.B").sender("orders", target=Target(address="orders", capabilities=("topic",)))
    assert sender.send("a", "b") == [[REJECTED]] * 2


def test_detached_link_is_settled_and_replaced(net: Network) -> None:
    fake = advertising_neighbour(net, "INT.B", accepting(2))
    sender = net.connect("INT.B").sender("orders")
    outcomes = sender.send("a", "b", "c", "d")
    assert bodies(fake.arrived) == ["a", "b"]
    fake.attached[0].detach(closed=True, error=AmqpError("test:enough", "enough"))
    net.run()
    assert [type(states[0]) for states in outcomes[:2]] == [Modified] * 2  # they may have been seen
    assert outcomes[2:] == [[]] * 2
    assert bodies(fake.arrived) == ["a", "b", "c", "d"] and len(fake.attached) == 2


def test_immediate_detach_releases_messages(net: Network) -> None:
    def attach_and_detach(link: Any) -> None:
        link.attach()
        link.flow(10)
        link.detach()

    fake = advertising_neighbour(net, "INT.B", attach_and_detach)
    sender = net.connect("INT.B").sender("orders")
    outcomes = sender.send("a", "b")
    net.advance(0.1)
    assert outcomes == [[RELEASED]] * 2 and len(fake.attached) == 1


def test_ended_session_releases_messages(net: Network) -> None:
    fake = advertising_neighbour(net, "INT.B", lambda link: link.session.end(AmqpError("test:no", "no session")))
    sender = net.connect("INT.B").sender("orders")
    outcomes = sender.send("a", "b")
    assert outcomes == [[RELEASED]] * 2
    net.advance(LINGER)
    assert sender.link.credit == 0
    assert len(fake.attached) == 1 and not fake.closed


def test_large_message_is_not_retried(net: Network) -> None:
    fake = advertising_neighbour(net, "INT.B", refusing())
    sender = net.connect("INT.A").sender("orders")
    (outcomes,) = sender.send("x" * 500_000)
    assert outcomes == [REJECTED] and len(fake.attached) == 1
    assert sender.send("small") == [[]] and not sender.detached


def test_refused_links_leak_no_sessions(net: Network) -> None:
    advertising_neighbour(net, "INT.B", refusing())
    sender = net.connect("INT.B").sender("orders")
    for _ in range(5):
        sender.send("a")
        net.advance(RETRY_DELAY)
    (neighbour,) = [each for each in net["INT.B"].neighbours if each.container_id == "INT.X"]
    assert len(neighbour.sessions) == 2  # the two control links
    sender.detach()
    assert not net["INT.B"].find_address("orders")


def test_rejection_is_logged_once(net: Network, caplog: pytest.LogCaptureFixture) -> None:
    advertising_neighbour(net, "INT.B", refusing())
    sender = net.connect("INT.B").sender("orders")
    sender.send(*map(str, range(100)))
    (record,) = [each for each in caplog.records if "not accepting messages" in each.getMessage()]
    assert "'INT.X'" in record.getMessage() and "not here" in record.getMessage()
