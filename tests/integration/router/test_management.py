"""The management node of a router."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.router.management import REQUEST_LIMIT
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.states import ACCEPTED, Rejected
from jmsish.codec.termini import Source, Target
from tests.support.broker.policies import config
from tests.support.broker.world import Peer
from tests.support.router.messages import deliver_split, request
from tests.support.router.network import Network

TOPOLOGY = "EA1-INT.A-INT.B-EB1"


@pytest.fixture
def net() -> Network:
    return Network(TOPOLOGY)


class ManagementClient:
    """Sends management requests and reads the responses."""

    def __init__(self, peer: Peer) -> None:
        self.requests = peer.sender("$management")
        self.replies = peer.receiver(source=Source(address="$management"), target=Target(address="back"), credit=1000)

    def call(self, operation: str, kind: str, body: Any = None, **fields: Any) -> tuple[int, Any]:
        """Return the response's status and body, or its description on failure."""
        assert self.requests.send_payload(request(operation, kind, body, **fields)) == [ACCEPTED]
        (delivery,) = self.replies.take()
        self.replies.accept([delivery])
        reply = ReceivedMessage(delivery.payload)
        properties = reply.application_properties()
        status = int(properties["statusCode"])
        return status, reply.body()[1] if status < 300 else properties["statusDescription"]

    def rows(self, kind: str) -> list[dict[str, Any]]:
        status, table = self.call("QUERY", "org.amqp.management", entityType=kind)
        assert status == 200
        return [dict(zip(table["attributeNames"], row, strict=True)) for row in table["results"]]


@pytest.fixture
def admin(net: Network) -> ManagementClient:
    return ManagementClient(net.connect("INT.A"))


def by_name(rows: list[dict[str, Any]]) -> dict[str, dict[str, Any]]:
    return {row["name"]: row for row in rows}


# --- the node


def test_get_types(admin: ManagementClient) -> None:
    status, kinds = admin.call("GET-TYPES", "org.amqp.management")
    assert status == 200 and set(kinds) == {
        "router", "neighbour", "join", "address", "link_route", "connector", "connection", "link", "policy", "vhost",
        "group",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("requested", "status", "expected"),
    [
        (("READ", "queue"), 501, "'queue'; use one of: router, neighbour"),
        (("DELETE", "router"), 501, "DELETE is not supported for router; use one of: READ"),
        (("READ", "router"), 400, "'name' is missing"),
    ],
)
def test_invalid_request_is_explained(
    admin: ManagementClient, requested: tuple[str, str], status: int, expected: str
) -> None:
    got, description = admin.call(*requested)
    assert got == status and expected in description


@pytest.mark.parametrize(
    "kind", ["router", "neighbour", "join", "address", "link_route", "connector", "connection", "link"]
)
def test_unknown_entity_is_not_found(admin: ManagementClient, kind: str) -> None:
    status, description = admin.call("READ", kind, name="x")
    assert status == 404 and "'x'" in description


def test_listed_entities_can_be_read_by_identity(admin: ManagementClient) -> None:
    for kind in ("router", "neighbour", "join", "address", "connector", "connection", "link", "policy", "vhost"):
        for row in admin.rows(kind):
            status, read = admin.call("READ", kind, name=row["identity"])
            assert status == 200 and read["identity"] == row["identity"] and read["type"] == kind


@pytest.mark.parametrize("back", ["back", "mobile", "nowhere"])
def test_request_on_anonymous_link(net: Network, back: str) -> None:
    peer = net.connect("INT.A")
    own = peer.receiver(source=Source(address="$management"), target=Target(address="back"), credit=1000)
    mobile = net.connect("EB1").receiver("mobile", credit=1000)
    sender = peer.sender(None)
    for _ in range(600):  # exceeds the credit window
        requested = request("READ", "router", name="self", to="$management", reply_to=back)
        assert sender.send_payload(requested) == [ACCEPTED]
    arrived = {"back": own, "mobile": mobile}.get(back)
    assert arrived is None or len(arrived.take()) == 600
    assert own.take() == mobile.take() == []
    assert sender.send_payload(request("READ", "router", name="self", to="mobile")) == []
    assert len(mobile.take()) == 1


def test_anonymous_link_request_is_authorized() -> None:
    network = Network("INT.A", vhosts=config(targets=["orders"], may_manage=False)["vhosts"])
    (outcome,) = network.connect("INT.A").sender(None).send_payload(request("QUERY", "router", to="$management"))
    assert outcome.error.condition == "amqp:unauthorized-access"


def test_large_request_needs_dedicated_link(net: Network) -> None:
    sender = net.connect("INT.A").sender(None)
    outcome = sender.transfer(request("UPDATE", "policy", {"x": "y" * 50_000}, to="$management"))
    deliver_split(net, sender, 40_000)
    assert outcome[0].error.condition == "amqp:not-implemented" and "requires a link" in str(outcome[0].error)
    assert sender.send_payload(request("READ", "router", name="self", to="$management")) == [ACCEPTED]


def test_reply_to_remote_mobile_address(net: Network) -> None:
    receiver = net.connect("EB1").receiver("answers", credit=1)
    net.connect("EA1").sender("$management").send_payload(request("READ", "router", reply_to="answers", name="self"))
    (delivery,) = receiver.take()
    assert ReceivedMessage(delivery.payload).body()[1]["name"] == "EA1"


def test_reply_to_dynamic_node(net: Network) -> None:
    peer = net.connect("EA1")
    receiver = peer.receiver(None, dynamic=True, credit=1)
    address = receiver.link.remote_source.address
    peer.sender("$management").send_payload(request("READ", "router", reply_to=address, name="self"))
    assert len(receiver.take()) == 1
    assert net["EA1"].reaches(address)


def test_unroutable_reply_is_dropped_and_credit_restored(net: Network) -> None:
    sender = net.connect("EA1").sender("$management")
    credit = sender.link.credit
    for reply_to in ("nowhere", None):
        assert sender.send_payload(request("READ", "router", reply_to=reply_to, name="self")) == [ACCEPTED]
    for _ in range(credit):
        sender.send_payload(request("READ", "router", reply_to="nowhere", name="self"))
    assert sender.link.credit > 0


def test_unread_replies_limit_request_credit(net: Network) -> None:
    peer = net.connect("EA1")
    sender = peer.sender("$management")
    receiver = peer.receiver(source=Source(address="$management"), target=Target(address="back"))
    requested = sender.link.credit
    for _ in range(requested):
        sender.transfer(request("READ", "router", name="self"))
    net.run()
    assert sender.link.credit == 0  # no reply has been read
    receiver.flow(requested)
    assert len(receiver.take()) == requested and sender.link.credit > 0


def test_disconnect_with_pending_replies(net: Network) -> None:
    peer = net.connect("EA1")
    peer.receiver(source=Source(address="$management"), target=Target(address="back"))
    peer.sender("$management").send_payload(request("READ", "router", name="self"))
    peer.cut()
    assert not net["EA1"].opened_connections() or all(each.neighbour for each in net["EA1"].opened_connections())


def test_request_size_limit(net: Network) -> None:
    peer = net.connect("EA1")
    sender = peer.sender("$management")
    assert sender.link.remote.max_message_size == REQUEST_LIMIT
    (outcome,) = sender.send_payload(b"x" * (REQUEST_LIMIT + 1))
    assert isinstance(outcome, Rejected) and outcome.error is not None
    assert outcome.error.condition == "amqp:link:message-size-exceeded"
    assert len(peer.closed) == 1


def test_management_address_is_not_advertised(net: Network) -> None:
    sender = net.connect("EA1").sender("$management")
    sender.send_payload(request("READ", "router", name="self", reply_to="nowhere"))
    assert not net["INT.A"].reaches("$management")


def test_undecodable_request_gets_no_reply(admin: ManagementClient) -> None:
    assert admin.requests.send_payload(b"nonsense") == [ACCEPTED]
    assert admin.replies.take() == []


# --- entities


def test_routers_with_their_hops(admin: ManagementClient) -> None:
    rows = by_name(admin.rows("router"))
    assert {name: row["hops"] for name, row in rows.items()} == {"INT.A": 0, "EA1": 1, "INT.B": 1, "EB1": 2}
    assert (rows["INT.A"]["mode"], rows["INT.A"]["neighbours"]) == ("interior", 2)
    assert rows["EB1"]["mode"] is None  # known only for the local router


@pytest.mark.parametrize("at", ["EA1", "INT.A", "INT.B", "EB1"])
def test_each_router_knows_the_whole_tree(net: Network, at: str) -> None:
    rows = ManagementClient(net.connect(at)).rows("join")
    assert [(row["role"], row["dialler"], row["dialled"]) for row in rows] == [
        ("edge", "EA1", "INT.A"),
        ("edge", "EB1", "INT.B"),
        ("inter-router", "INT.A", "INT.B"),
    ]


def test_join_follows_connection_state(net: Network) -> None:
    admin = ManagementClient(net.connect("EA1"))
    net.bridge("INT.A", "INT.B").cut()
    net.run()
    assert [row["name"] for row in admin.rows("join")] == ["EA1-INT.A"]
    net.advance(1.0)
    assert [row["name"] for row in admin.rows("join")] == ["EA1-INT.A", "EB1-INT.B", "INT.A-INT.B"]


def test_neighbours_list_reachable_routers(admin: ManagementClient) -> None:
    rows = by_name(admin.rows("neighbour"))
    assert list(rows) == ["EA1", "INT.B"]
    assert rows["EA1"]["behind"] == {"EA1": 1} and rows["INT.B"]["behind"] == {"INT.B": 1, "EB1": 2}
    assert (rows["EA1"]["role"], rows["EA1"]["mode"], rows["EA1"]["connector"]) == ("edge", "edge", None)
    assert (rows["INT.B"]["role"], rows["INT.B"]["connector"]) == ("inter-router", "to-INT.B")
    assert all(row["up"] and row["hops"] == 1 for row in rows.values())


def test_lost_neighbour_is_shown_as_down(net: Network, admin: ManagementClient) -> None:
    net.bridge("INT.A", "INT.B").cut()
    row = by_name(admin.rows("neighbour"))["INT.B"]
    assert not row["up"] and row["connection"] is None and row["behind"] == {}
    (connector,) = admin.rows("connector")
    assert not connector["up"] and connector["error"] and connector["router"] == "INT.B"


def test_addresses_with_hops_and_counters(net: Network, admin: ManagementClient) -> None:
    receiver = net.connect("EB1").receiver("orders", credit=2)
    sender = net.connect("EA1").sender("orders")
    sender.send("1", "2", "3")
    assert len(receiver.take()) == 2
    row = by_name(admin.rows("address"))["orders"]
    assert (row["hops"], row["towards"], row["multicast"]) == (2, ["INT.B"], False)
    assert (row["receivers"], row["senders"]) == (0, 1)
    assert (row["deliveries_in"], row["deliveries_out"]) == (3, 3)
    there = by_name(ManagementClient(net.connect("EB1")).rows("address"))["orders"]
    assert (there["hops"], there["towards"], there["receivers"]) == (0, [], 1)
    assert (there["deliveries_in"], there["deliveries_out"], there["waiting"]) == (3, 2, 1)


def test_address_without_receiver_has_no_hops(net: Network, admin: ManagementClient) -> None:
    net.connect("INT.A").sender("nobody")
    row = by_name(admin.rows("address"))["nobody"]
    assert row["hops"] is None and row["senders"] == 1


def test_each_multicast_copy_is_counted(net: Network) -> None:
    network = Network(TOPOLOGY, multicast=("news.",))
    for at in ("INT.A", "INT.A", "EB1"):
        network.connect(at).receiver("news.eu", credit=10)
    network.connect("INT.A").sender("news.eu").send("1", "2")
    row = by_name(ManagementClient(network.connect("INT.A")).rows("address"))["news.eu"]
    assert row["multicast"] and row["hops"] == 0 and row["receivers"] == 2
    assert (row["deliveries_in"], row["deliveries_out"]) == (2, 6)


def test_links_with_their_counters(net: Network, admin: ManagementClient) -> None:
    receiver = net.connect("INT.A", accepted={"peer": "there"}).receiver("orders", credit=10)
    sender = net.connect("INT.A").sender("orders")
    sender.send("1", "2", "3")
    receiver.accept(receiver.take()[:1])
    rows = [row for row in admin.rows("link") if row["address"] == "orders"]
    out, incoming = sorted(rows, key=lambda row: row["direction"], reverse=True)
    assert (out["direction"], out["delivered"], out["unsettled"], out["credit"]) == ("out", 3, 2, 7)
    assert (incoming["direction"], incoming["delivered"], incoming["unsettled"]) == ("in", 3, 2)
    assert out["peer"].startswith("peer-") and out["kind"] == "mobile"


def test_neighbour_links_name_their_router(net: Network, admin: ManagementClient) -> None:
    net.connect("EB1").receiver("orders", credit=10)
    net.connect("EA1").sender("orders").send("1")
    rows = [row for row in admin.rows("link") if row["peer"] in ("EA1", "INT.B")]
    assert {(row["kind"], row["direction"], row["peer"]) for row in rows if row["kind"] == "control"} == {
        ("control", direction, peer) for direction in ("in", "out") for peer in ("EA1", "INT.B")
    }
    through = [(row["direction"], row["peer"]) for row in rows if row["address"] == "orders"]
    assert sorted(through) == [("in", "EA1"), ("out", "INT.B")]


def test_link_routes_and_their_links(net: Network) -> None:
    network = Network(TOPOLOGY, routes={"work.": ("INT.B", "store")})
    peer = network.connect("EA1")
    peer.sender("work.q").send("1")
    admin = ManagementClient(network.connect("INT.A"))
    (route,) = admin.rows("link_route")
    assert route["name"] == "work.@INT.B/store"
    assert (route["prefix"], route["router"], route["connector"], route["hops"]) == ("work.", "INT.B", "store", 1)
    rows = [row for row in admin.rows("link") if row["kind"] == "route"]
    assert sorted((row["direction"], row["peer"], row["delivered"]) for row in rows) == [
        ("in", "EA1", 1),
        ("out", "INT.B", 1),
    ]
    assert admin.call("READ", "link_route", name=route["name"])[0] == 200


def test_connector_is_shown_without_its_password(net: Network, admin: ManagementClient) -> None:
    net["INT.A"].add_connector("store", "amqp://me:secret@store.example:5672", "normal")
    row = by_name(admin.rows("connector"))["store"]
    assert (row["url"], row["role"], row["up"]) == ("amqp://store.example:5672", "normal", False)
    assert "secret" not in str(admin.rows("connector"))


def test_connections_with_their_roles(net: Network, admin: ManagementClient) -> None:
    rows = admin.rows("connection")
    assert sorted((row["role"], row["router"]) for row in rows if row["router"]) == [
        ("edge", "EA1"),
        ("inter-router", "INT.B"),
    ]
    (client,) = [row for row in rows if row["role"] == "normal"]
    assert (client["user"], client["vhost"]) == ("anonymous", "$default") and client["receivers"] == 1


# --- policy


def test_policy_counters(net: Network, admin: ManagementClient) -> None:
    (policy,) = admin.rows("policy")
    (vhost,) = admin.rows("vhost")
    assert policy["connections_current"] == 3 and vhost["connections_current"] >= 1


def test_read_only_user_cannot_modify() -> None:
    admin = ManagementClient(restricted_network(sources=["$management"], targets=["$management"]).connect("INT.A"))
    assert admin.call("READ", "router", name="self")[0] == 200
    assert admin.call("UPDATE", "policy", {"max_message_size": 10}, name="self")[0] == 403
    assert admin.call("RESET", "policy", name="self")[0] == 403
    assert admin.call("DELETE", "connection", name="1")[0] == 403


def restricted_network(**group: Any) -> Network:
    """Return one router whose policy allows only the address "orders", with overrides."""
    return Network("INT.A", vhosts=config(**{"sources": ["orders"], "targets": ["orders"], **group})["vhosts"])


@pytest.mark.parametrize("may_manage", [False, None])
def test_management_requires_permission(may_manage: bool | None) -> None:
    peer = restricted_network(**({} if may_manage is None else {"may_manage": may_manage})).connect("INT.A")
    for end in (peer.sender("$management"), peer.receiver("$management")):
        assert end.error is not None and end.error.condition == "amqp:unauthorized-access"


def test_admin_can_change_policy_and_close_connections() -> None:
    network = restricted_network(may_manage=True)
    admin = ManagementClient(network.connect("INT.A"))
    assert admin.call("UPDATE", "policy", {"max_message_size": 10}, name="self")[0] == 200
    assert admin.rows("policy")[0]["max_message_size"] == 10
    other = network.connect("INT.A")
    sender = other.sender("orders")
    assert sender.link.remote.max_message_size == 10
    (victim,) = [row for row in admin.rows("connection") if row["container_id"] == "peer-1"]
    assert admin.call("DELETE", "connection", name=victim["name"])[0] == 204
    assert other.closed and other.closed[0] is not None and other.closed[0].condition == "amqp:connection:forced"
    assert admin.call("RESET", "policy", name="self")[0] == 204


def test_admin_can_close_own_connection() -> None:
    network = restricted_network(may_manage=True)
    peer = network.connect("INT.A")
    admin = ManagementClient(peer)
    (row,) = admin.rows("connection")
    admin.requests.send_payload(request("DELETE", "connection", name=row["name"]))
    assert peer.closed and network["INT.A"].opened_connections() == []


def test_reply_address_is_authorized() -> None:
    network = restricted_network(may_manage=True, sources=["private"])
    private = network.connect("INT.A").receiver("private", credit=1)
    peer = network.connect("INT.A")
    sender = peer.sender("$management")
    sender.send_payload(request("READ", "router", name="self", reply_to="private"))
    assert private.take() == []
    own = peer.receiver(None, dynamic=True, credit=1)
    sender.send_payload(request("READ", "router", name="self", reply_to=own.link.remote_source.address))
    assert len(own.take()) == 1  # a client's own dynamic node is always allowed


def test_refused_link_is_counted() -> None:
    network = restricted_network(may_manage=True)
    peer = network.connect("INT.A")
    assert peer.sender("secrets").error is not None and peer.receiver("secrets").error is not None
    admin = ManagementClient(network.connect("INT.A"))
    (vhost,) = admin.rows("vhost")
    assert (vhost["senders_denied"], vhost["receivers_denied"]) == (1, 1)
    assert admin.rows("policy")[0]["links_denied"] == 2
