"""The ``[limits]`` section applied to a router's clients and neighbours."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.router.roles import EDGE, INTER_ROUTER, NORMAL
from jmsish.codec.states import ACCEPTED
from jmsish.codec.termini import Source, Target
from tests.support.broker.world import End, Receiver
from tests.support.protocol.frames import AMQP_HEADER, read
from tests.support.router.messages import deliver_split
from tests.support.router.neighbour import FakeNeighbour
from tests.support.router.network import Network

LIMIT = "amqp:resource-limit-exceeded"
ROLES = pytest.mark.parametrize("role", [NORMAL, EDGE, INTER_ROUTER])


def network(topology: str = "INT.A", **resource_limits: Any) -> Network:
    return Network(topology, resource_limits=resource_limits)


@ROLES
def test_opening_timeout(role: str) -> None:
    connection = network(opening_timeout=3)["INT.A"].accept(trusted=False, role=role)
    assert connection.tick(100.0) == 103.0
    connection.receive(b"AMQP\x03\x01\x00\x00")
    connection.tick(103.0)
    connection.take_output()
    assert connection.closed and "within 3 s" in str(connection.engine.error)


@ROLES
def test_frame_size_limit_before_open(role: str) -> None:
    connection = network()["INT.A"].accept(trusted=True, role=role)
    connection.receive(AMQP_HEADER + (513).to_bytes(4, "big") + b"\x02\x00\x00\x00")
    connection.take_output()
    assert connection.closed and "512 before open" in str(connection.engine.error)


def test_frame_timeout_for_client() -> None:
    routers = network(frame_timeout=5, idle_timeout=0)
    peer = routers.connect("INT.A")
    peer.connection.receive(b"\x00\x00\x10\x00\x02")
    peer.connection.tick(1000.0)
    peer.connection.tick(1005.0)
    closing = read(peer.connection.take_output())[-1]
    assert closing.condition == LIMIT and "not completed within 5 s" in closing.description


def test_frame_timeout_for_neighbour() -> None:
    routers = network(frame_timeout=5, idle_timeout=0)
    fake = FakeNeighbour(routers, "INT.A")
    fake.connection.receive(b"\x00\x00\x10\x00\x02")
    fake.connection.tick(1000.0)
    fake.connection.tick(1005.0)
    assert "not completed within 5 s" in str(fake.connection.engine.error)


def test_open_announces_limits() -> None:
    peer = network(idle_timeout=30, max_sessions=10, max_frame_size=4096).connect("INT.A")
    remote = peer.engine.remote
    assert remote is not None
    assert (remote.idle_time_out, remote.channel_max, remote.max_frame_size) == (15_000, 9, 4096)


def test_default_frame_and_channel_limits() -> None:
    routers = network("INT.A-INT.B")
    remote = routers.connect("INT.A").engine.remote
    assert remote is not None and (remote.max_frame_size, remote.channel_max) == (1 << 14, 4095)
    (bridge,) = routers.bridges
    assert {end.engine.remote.channel_max for end in (bridge.near, bridge.far)} == {65535}


def test_link_flood_closes_connection() -> None:
    routers = network(max_links=5)
    peer = routers.connect("INT.A")
    for number in range(5):
        assert not peer.sender(f"a{number}").detached
    late = peer.sender("late")
    assert late.error is not None and late.error.condition == LIMIT
    for _ in range(5):
        if not peer.closed:
            peer.sender("more")
    (error,) = peer.closed
    assert error is not None and error.condition == LIMIT and "more than 10 links" in str(error)


def test_link_limit_does_not_apply_to_neighbours() -> None:
    routers = network("INT.A-INT.B", max_links=5)
    receivers, senders = [], []
    for client in range(3):
        near, far = routers.connect("INT.A"), routers.connect("INT.B")
        for number in range(5):
            receivers.append(far.receiver(f"a{client}.{number}", credit=1))
            senders.append(near.sender(f"a{client}.{number}"))
    outcomes = [sender.send("m")[0] for sender in senders]
    for receiver in receivers:
        receiver.accept(receiver.take())
    assert outcomes == [[ACCEPTED]] * 15 and len(routers["INT.A"].neighbours) == 1


def test_link_name_length_limit() -> None:
    peer = network(max_name_length=64).connect("INT.A")
    for length, refused in ((64, False), (65, True)):
        peer.session.sender("n" * length, source=Source(), target=Target(address="q"), context=(end := End(peer)))
        peer.world.run()
        assert end.detached is refused
    assert end.error is not None and end.error.condition == "amqp:invalid-field"


def body_count(receiver: Receiver) -> int:
    return len(receiver.arrived)


@pytest.mark.parametrize("address", ["a", "many.a"])
@pytest.mark.parametrize("at", ["INT.A", "INT.B"])
def test_unsettled_limit_pauses_session(address: str, at: str) -> None:
    """The limit covers all links of the session."""
    routers = Network("INT.A-INT.B", resource_limits={"max_unsettled": 5}, multicast=("many.",))
    peer = routers.connect("INT.A")
    receivers = [peer.receiver(name, credit=100) for name in (address, f"{address}.2")]
    for receiver in receivers:
        for _ in range(4):
            sender = routers.connect(at).sender(receiver.link.source.address)
            sender.send("m", "m")
    assert sum(map(body_count, receivers)) == 5
    held = [receiver.take() for receiver in receivers]
    for receiver, deliveries in zip(receivers, held):  # noqa: B905
        receiver.accept(deliveries[:2])
    settled = sum(min(len(deliveries), 2) for deliveries in held)
    assert sum(map(body_count, receivers)) == settled
    for _ in range(10):
        for receiver, deliveries in zip(receivers, held):  # noqa: B905
            receiver.accept(deliveries[2:])
            receiver.accept(receiver.take())
            del deliveries[2:]
    assert not any(map(body_count, receivers)) and not peer.session.incoming


def test_unsettled_limit_spares_other_receivers() -> None:
    routers = network(max_unsettled=5)
    hoarder, other = (routers.connect("INT.A").receiver("a", credit=100) for _ in range(2))
    sender = routers.connect("INT.A").sender("a")
    for _ in range(30):
        sender.send("m")
        other.accept(other.take())
    assert len(hoarder.arrived) == 5


@pytest.mark.parametrize("size", [1, 80_000], ids=["small", "large"])
@pytest.mark.parametrize("route", [False, True], ids=["mobile", "link route"])
def test_sender_that_never_settles_loses_session(route: bool, size: int) -> None:
    routers = Network("INT.A", resource_limits={"max_unsettled": 5}, routes={"work.": ("INT.A", "broker")})
    receiver = None if route else routers.connect("INT.A").receiver("a", credit=100, rcv_settle_mode=1)
    peer = routers.connect("INT.A")
    sender = peer.sender("work.a" if route else "a", rcv_settle_mode=1)
    sent = 0
    while not peer.ended and sent < 20:
        sender.send("x" * size, run=False)
        deliver_split(routers, sender, 60_000)
        sent += 1
        if receiver is not None:
            receiver.dispose(receiver.take(), ACCEPTED, settled=False)
    (error,) = peer.ended
    assert error is not None and error.condition == LIMIT and sent == 6


def test_unsettled_limit_does_not_apply_to_neighbours() -> None:
    routers = network("EA1-INT.A", max_unsettled=5)
    receivers = [routers.connect("INT.A").receiver("a", credit=100) for _ in range(4)]
    routers.connect("EA1").sender("a").send(*["m"] * 20)
    assert [len(receiver.arrived) for receiver in receivers] == [5] * 4
