"""A misbehaving neighbour does not affect other connections."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.router import connection
from jmsish.broker.router.control import (
    CONTROL,
    EDGE_KEYS_LIMIT,
    KEYS_LIMIT,
    UPDATE_KEYS,
    UPDATE_LIMIT,
    Update,
    decode_update,
    encode_update,
)
from jmsish.broker.router.link_routes import ROUTE
from jmsish.broker.router.roles import identity_properties
from jmsish.broker.router.routing_table import HOPS_LIMIT
from jmsish.codec import encode
from jmsish.codec.states import ACCEPTED, RELEASED
from jmsish.codec.termini import Coordinator, Source, Target
from tests.support.broker.world import Peer, in_transaction, message
from tests.support.router.messages import bodies
from tests.support.router.neighbour import FakeNeighbour, accepting
from tests.support.router.network import Network, RouterAdapter

TOPOLOGY = "EA1-INT.A-INT.B"


@pytest.fixture
def net() -> Network:
    return Network(TOPOLOGY, routes={"orders": ("INT.B", "broker")})


@pytest.fixture(autouse=True)
def check_bystanders(net: Network) -> Any:
    """Check before and after each test that ordinary clients work."""
    receiver = net.connect("INT.A").receiver("others", credit=1000)
    senders = [net.connect(name).sender("others") for name in ("INT.A", "EA1", "INT.B")]

    def check() -> None:
        outcomes = [sender.send("on")[0] for sender in senders]
        assert len(receiver.arrived) == 3
        receiver.accept(receiver.take())
        assert outcomes == [[ACCEPTED]] * 3

    check()
    yield
    check()
    assert {each.id for node in net.nodes.values() for each in identities(node)} >= {"EA1", "INT.A", "INT.B"}


def identities(node: Any) -> list[Any]:
    return [each.neighbour for each in node.neighbours]


# Identity.


@pytest.mark.parametrize("router", ["EA1", "INT.A", "INT.B"])
def test_duplicate_id_is_refused(net: Network, router: str) -> None:
    fake = FakeNeighbour(net, "INT.A", router=router, with_control=False)
    assert router in fake.close_reason and len(net["INT.A"].neighbours) == 2


@pytest.mark.parametrize("router", ["", "a/b", "a\nb", "x" * 128, 7])
def test_invalid_id_is_refused(net: Network, router: Any) -> None:
    properties = {**identity_properties("x", "interior")}
    properties[next(iter(properties))] = router
    peer = Peer(
        RouterAdapter(net, net["INT.A"]),
        "x",
        offered_capabilities=("jmsish:inter-router",),
        properties=properties,  # type: ignore[arg-type]
    )
    net.peers.append(peer)
    net.run()
    (error,) = peer.closed
    assert error is not None and error.condition == "amqp:invalid-field"


def test_edge_reconnects_after_impostor_leaves(net: Network) -> None:
    """A router ID is not a credential: authentication and policy protect the listener."""
    net.bridge("EA1", "INT.A").cut()
    fake = FakeNeighbour(net, "INT.A", router="EA1", mode="edge")
    assert not fake.closed
    net.run()
    fake.cut()
    for _ in range(3):
        net.advance(2)
    assert net["EA1"].uplink is not None


# Routing updates.


@pytest.mark.parametrize(
    ("keys", "reason"),
    [
        ({"RINT.B": 0}, "belongs to another router"),
        ({"RINT.Z": 0}, "belongs to another router"),
        ({"Jedge\nEX\nINT.A": 0}, "belongs to another router"),
        ({"Lorders\nINT.B/broker": 0}, "belongs to another router"),
        ({"CINT.B/broker": 0}, "belongs to another router"),
        ({"Afar": 3}, "3 hops"),
    ],
)
def test_edge_may_advertise_only_its_own_keys(net: Network, keys: dict[str, int], reason: str) -> None:
    fake = FakeNeighbour(net, "INT.A", router="EX")
    fake.advertise({"Amine": 0, "REX": 0, "Lx\nEX/c": 0, "CEX/c": 0})
    assert net["INT.B"].reaches("mine")
    fake.advertise({"Anew": 0, **keys})
    assert reason in fake.close_reason
    assert not net["INT.B"].reaches("mine") and not net["INT.B"].reaches("new")
    assert net["EA1"].link_routes.broker_for("orders.1") == "INT.B/broker"


def test_update_revealing_loop_closes_connection(net: Network) -> None:
    fake = FakeNeighbour(net, "INT.A")
    fake.advertise({"RINT.X": 0, "REA1": 1})
    assert "loop" in fake.close_reason


@pytest.mark.parametrize(
    "data",
    [
        b"", b"nonsense", b"\x00\x53\x77", b"\x00\x53\x77\x40", message("hello"),
        b"\x00\x53\x77" + encode({"operation": "halt"}),
        b"\x00\x53\x77" + encode({"number": 0, "add": {"Ax": -1}, "remove": []}),
        b"\x00\x53\x77" + encode({"number": 0, "add": {"Ax": 1 << 40}, "remove": []}),
        b"\x00\x53\x77" + encode({"number": 0, "add": {"A": 0}, "remove": []}),
        b"\x00\x53\x77" + encode({"number": 0, "add": {"A" + "x" * 3000: 0}, "remove": []}),
        b"\x00\x53\x77" + encode({"number": 0, "add": {}, "remove": [7]}),
        encode_update(Update(0, {}, [])) * 2,
    ],
    ids=range(12),
)  # fmt: skip
def test_malformed_update_closes_connection(net: Network, data: bytes) -> None:
    fake = FakeNeighbour(net, "INT.A")
    fake.send_control(data)
    assert "amqp:decode-error" in fake.close_reason


def test_extreme_update_does_not_partition_network(net: Network) -> None:
    """Anything that one router accepts must still be valid when it is passed on."""
    fake = FakeNeighbour(net, "INT.A")
    fake.advertise({"Afar": HOPS_LIMIT - 1, "RINT.FAR": HOPS_LIMIT - 1, "A" + "x" * 2047: 0, "J": 0} | {"J\n\n": 0})
    assert not fake.closed or "amqp:decode-error" in fake.close_reason
    fake = FakeNeighbour(net, "INT.A", router="INT.Y")
    fake.advertise({"Afar": HOPS_LIMIT - 1, "RINT.FAR": HOPS_LIMIT - 1, "A" + "x" * 2047: 0, "J\n\n": 0})
    assert not fake.closed
    assert net["EA1"].reaches("far") and net["EA1"].uplink is not None and len(net["INT.B"].neighbours) == 1


def test_unknown_key_types_are_ignored(net: Network) -> None:
    fake = FakeNeighbour(net, "INT.A")
    fake.advertise({"Zsomething": 0, "Anew": 0}, ["Zelse"])
    assert not fake.closed and net["INT.B"].reaches("new")
    assert not any(key[:1] == "Z" for key in net["INT.A"].routing_table._learned)


@pytest.mark.parametrize("number", [1, 7, -1, 1 << 31])
def test_out_of_sequence_update_closes_connection(net: Network, number: int) -> None:
    fake = FakeNeighbour(net, "INT.A")
    update = {"number": number, "add": {"Ax": 0}, "remove": []}
    fake.send_control(b"\x00\x53\x77" + encode(update))
    assert "expected 0" in fake.close_reason and not net["INT.B"].reaches("x")


def test_removing_unadvertised_key_is_ignored(net: Network) -> None:
    fake = FakeNeighbour(net, "INT.A")
    fake.advertise(remove=["Aothers", "RINT.B", "Anothing"])
    assert not fake.closed and net["EA1"].reaches("others")


def test_second_control_link_is_refused(net: Network) -> None:
    fake = FakeNeighbour(net, "INT.A")
    fake.advertise({"Afirst": 0})
    first = fake.control
    fake.attach_control("again")
    assert not fake.control.attached or fake.control.remote_target is None
    fake.control, fake.number = first, 1
    fake.advertise({"Asecond": 0})
    assert net["INT.B"].reaches("second")


def test_oversized_update_closes_connection(net: Network) -> None:
    fake = FakeNeighbour(net, "INT.A")
    fake.send_control(b"\x00\x53\x77\xb1\x7f\xff\xff\xff" + bytes(UPDATE_LIMIT))
    assert "message-size-exceeded" in fake.close_reason


@pytest.mark.parametrize("router", ["INT.X", "EX"])
def test_key_limit_closes_connection(net: Network, monkeypatch: pytest.MonkeyPatch, router: str) -> None:
    assert EDGE_KEYS_LIMIT * 100 <= KEYS_LIMIT <= 1_000_000  # a few hundred bytes each
    monkeypatch.setattr(connection, "EDGE_KEYS_LIMIT" if router == "EX" else "KEYS_LIMIT", 3000)
    fake = FakeNeighbour(net, "INT.A", router=router)
    fake.advertise({f"Ax{number}": 0 for number in range(2990)})
    assert not fake.closed and net["EA1"].reaches("x1")
    fake.advertise({f"Ay{number}": 0 for number in range(20)})
    assert "at most 3000" in fake.close_reason
    assert not any(node.reaches("x1") for node in net.nodes.values())
    assert net["INT.A"].routing_table._counts.keys() == set(net["INT.A"].neighbours)


def test_large_table_is_split_across_updates(net: Network) -> None:
    fake = FakeNeighbour(net, "INT.A")
    fake.advertise({f"Ax{number}": 0 for number in range(3000)})
    assert all(net["EA1"].reaches(f"x{number}") for number in range(3000))
    assert net["EA1"].neighbours and not fake.closed
    later = FakeNeighbour(net, "INT.B", router="INT.Y")
    assert len(later.updates) >= 3000 / UPDATE_KEYS
    fake.cut()
    assert not net["EA1"].reaches("x1") and len(later.updates) >= 6000 / UPDATE_KEYS


# Link routes.


def route(link_name: str, broker_id: str, origin: str, container: str = "forged") -> dict[Any, Any]:
    return {ROUTE: [broker_id, origin, link_name, container]}


def test_forged_origin_is_refused(net: Network) -> None:
    """Otherwise a neighbour could use another client's transactions."""
    client = net.connect("EA1")
    controller = client.controller()
    txn = controller.declare()
    client.sender("orders.1").send("a", state=in_transaction(txn), settled=True)
    fake = FakeNeighbour(net, "INT.A", router="EX")
    (origin,) = {path.origin for path in net["INT.A"].link_routes._paths.values()}
    for name, target in (("c", Coordinator()), ("p", Target(address="orders.1"))):
        fake.session.sender(
            name, source=Source(), target=target, context=(end := LinkState()),
            properties=route(name, "INT.B/broker", origin),
        )  # fmt: skip
        net.run()
        assert end.error is not None and end.error.condition == "amqp:not-allowed"
    assert {path.inbound.container_id for path in net["INT.A"].link_routes._paths.values()} == {"EA1"}
    assert controller.commit(txn) is None
    assert net.brokers["broker"].queue("orders.1").depth == 1


@pytest.mark.parametrize(
    ("address", "broker_id"),
    [
        ("secrets", "INT.B/broker"), ("orders.1", "INT.B/nothing"), ("orders.1", "INT.A/to-INT.B"), ("orders.1", ""),
        ("orders.1", "INT.Z/broker"),
    ],
)  # fmt: skip
def test_only_configured_link_routes_are_reachable(net: Network, address: str, broker_id: str) -> None:
    fake = FakeNeighbour(net, "INT.A", router="EX")
    ends = []
    for number in range(2):
        link = fake.session.sender(
            f"p{number}", source=Source(address="s"), target=Target(address=address),
            context=(end := LinkState()), properties=route("p", broker_id, "EX/1"),
        )  # fmt: skip
        ends.append(end)
        net.run()
        assert end.error is not None, link
    broker = net.brokers["broker"]
    assert len(broker.connections()) == 1 and not fake.closed


class LinkState:
    """A link context that records how the link ended."""

    error: Any = None
    detached = False


@pytest.mark.parametrize("requested", [7, [], ["a"], ["a", "b", "c", 4], {"a": 1}])
def test_malformed_route_is_refused(net: Network, requested: Any) -> None:
    fake = FakeNeighbour(net, "INT.A", router="EX")
    fake.session.sender(
        "p",
        source=Source(),
        target=Target(address="orders.1"),
        context=(end := LinkState()),
        properties={ROUTE: requested},
    )
    net.run()
    assert end.error is not None and end.error.condition == "amqp:invalid-field"


# Links and transfers.


@pytest.mark.parametrize("address", [None, "", "$management", "$cbs", "x" * 1500])
def test_invalid_target_address_is_refused(net: Network, address: str | None) -> None:
    fake = FakeNeighbour(net, "INT.A", router="EX")
    fake.session.sender("p", source=Source(), target=Target(address=address), context=(end := LinkState()))
    net.run()
    assert end.error is not None and not fake.closed


def test_neighbour_cannot_attach_receivers(net: Network) -> None:
    fake = FakeNeighbour(net, "INT.A", router="EX")
    for address in ("others", CONTROL, "$management"):
        fake.session.receiver(address, source=Source(address=address), target=Target(), context=(end := LinkState()))
        net.run()
        assert end.error is not None


def test_oversized_attach_affects_only_its_address(net: Network) -> None:
    fake = FakeNeighbour(net, "INT.A", on_attach=accepting())
    long_, short = "l" * 900, "s"
    fake.advertise({"A" + long_: 0, "A" + short: 0})
    (remote,) = [each for each in net["INT.A"].neighbours if each.container_id == "INT.X"]
    remote.engine.max_frame_out = 512
    sender = net.connect("INT.A").sender(long_)
    (outcomes,) = sender.send("a")
    assert outcomes[0].error.condition == "amqp:resource-limit-exceeded"
    net.connect("INT.A").sender(short).send("b")
    assert bodies(fake.arrived) == ["b"]
    assert len(remote.sessions) == 3  # two control links and the message link


# Unresponsive neighbours.


def stop_reading(network: Network, fake: FakeNeighbour) -> None:
    """Stop reading but keep the connection open."""
    network.peers.remove(fake)


def test_stalled_neighbour_blocks_only_its_senders(net: Network) -> None:
    fake = FakeNeighbour(net, "INT.A", on_attach=accepting(10_000))
    fake.advertise({"Astuck": 0})
    stuck = net.connect("EA1").sender("stuck")
    stuck.send("a")
    stop_reading(net, fake)
    for _ in range(20):
        stuck.send("x" * 30_000)
    (remote,) = [each for each in net["INT.A"].neighbours if each.container_id == "INT.X"]
    assert remote.engine.out_size < 1 << 19
    for number in range(5):
        net.connect("INT.B").receiver(f"more-{number}")
    fake.connection.receive_eof()
    net.run()
    assert not net["EA1"].reaches("stuck")


def test_updates_to_stalled_neighbour_are_bounded(net: Network) -> None:
    other = FakeNeighbour(net, "INT.B", router="INT.Y")
    stalled = FakeNeighbour(net, "INT.A", router="INT.X")
    stop_reading(net, stalled)
    for number in range(40):
        other.advertise({f"A{number}-{index}-" + "x" * 200: 0 for index in range(250)})
    (remote,) = [each for each in net["INT.A"].neighbours if each.container_id == "INT.X"]
    assert remote.engine.out_size < 1 << 19
    net.peers.append(stalled)
    net.ready.add(stalled.connection)
    net.run()
    keys = {key for delivery in stalled.updates for key in decode_update(delivery.payload).add}
    assert len([key for key in keys if key.endswith("-" + "x" * 200)]) == 10_000


def test_unanswered_attach_releases_messages_on_disconnect(net: Network) -> None:
    fake = FakeNeighbour(net, "INT.A", on_attach=lambda link: None)
    fake.advertise({"Amute": 0})
    outcomes = net.connect("EA1").sender("mute").send("a", "b")
    assert outcomes == [[], []]
    fake.cut()
    assert outcomes == [[RELEASED], [RELEASED]]


def test_silent_neighbour_receives_updates(net: Network) -> None:
    fake = FakeNeighbour(net, "INT.A", with_control=False)
    assert fake.updates and not fake.closed
    assert net["EA1"].routing_table.keys("R").keys() >= {"INT.X"}
