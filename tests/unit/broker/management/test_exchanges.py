"""Management of exchanges, bindings and freezes."""

from __future__ import annotations

import random
from typing import Any

import pytest

from jmsish.broker.management.leases import MAX_ENDED_LEASES
from jmsish.broker.management.operations import process_request
from jmsish.codec.message import AMQP_VALUE, CORRELATION_ID, ReceivedMessage, encode_message
from jmsish.codec.states import ACCEPTED
from tests.support.broker.management import manage, request
from tests.support.broker.world import Peer, Sender, World, in_transaction

EXCHANGE, BINDING, QUEUE = "exchange", "binding", "queue"
BLUE = {"queue": "blue", "key": "k"}


@pytest.fixture
def world() -> World:
    """Create the queues blue, green and red, and an exchange ``orders`` that routes the key k to blue."""
    world = World()
    for name in ("blue", "green", "red"):
        world.broker.declare_queue(name)
    world.broker.declare_exchange("orders", "direct")
    world.broker.exchange("orders").bind("blue", "k")
    return world


def bound(world: World, exchange: str = "orders") -> set[tuple[str, str]]:
    return {(binding.queue, binding.key) for binding in world.broker.exchange(exchange).bindings()}


class Client:
    """A management client that can have several requests outstanding."""

    def __init__(self, world: World, peer: Peer | None = None) -> None:
        self.world = world
        self.peer = peer or world.connect()
        self.receiver = self.peer.receiver(None, dynamic=True, credit=1000)
        self.sender = self.peer.sender("$management")
        self.address = self.receiver.link.remote_source.address
        self.number = 0

    def post(self, operation: str, kind: str = EXCHANGE, body: Any = None, **named: Any) -> str:
        """Send a request and return its id."""
        self.number += 1
        name = f"r{self.number}"
        payload = request(operation, kind, body, reply_to=self.address, message_id=name, **named)
        assert self.sender.transfer(payload) == []
        self.world.run()
        return name

    def responses(self) -> list[tuple[str, int, Any]]:
        """Return the new responses as (request id, status, body or error description)."""
        found = []
        for delivery in self.receiver.take():
            response = ReceivedMessage(delivery.payload)
            properties = response.application_properties()
            status = int(properties["statusCode"])
            result = response.body()[1] if status < 300 else properties["statusDescription"]
            found.append((response.property(CORRELATION_ID), status, result))
        return found

    def call(self, *args: Any, **named: Any) -> tuple[int, Any]:
        """Send a request that must complete immediately and return its status and result."""
        number = self.post(*args, **named)
        ((id, status, result),) = self.responses()
        assert id == number
        return status, result

    def freeze(self, *exchanges: str, **named: Any) -> str:
        status, result = self.call("FREEZE", EXCHANGE, {"exchanges": list(exchanges), **named})
        assert status == 200, result
        return str(result["lease"])


def publish(sender: Sender, body: str, key: str = "k") -> list[Any]:
    payload = encode_message(properties=[None, None, None, key, None], body=(AMQP_VALUE, body))
    outcomes = sender.transfer(payload)
    sender.world.run()
    return outcomes


# --- Exchanges


def test_exchange_lifecycle(world: World) -> None:
    status, _, created = manage(world, "CREATE", EXCHANGE, {"exchange_type": "fanout", "durable": True}, name="news")
    assert status == 201 and (created["name"], created["type"], created["exchange_type"]) == (
        "news",
        "exchange",
        "fanout",
    )
    assert world.broker.exchange("news").settings.durable is created["durable"] is True
    assert (created["unroutable"], created["bindings"], created["frozen"]) == ("discard", 0, False)
    status, _, updated = manage(world, "UPDATE", EXCHANGE, {"alternate": "orders", "unroutable": "reject"}, name="news")
    assert status == 200 and (updated["alternate"], updated["unroutable"], updated["durable"]) == (
        "orders",
        "reject",
        True,
    )
    status, description, _ = manage(world, "DELETE", EXCHANGE, name="orders")
    assert status == 409 and "alternate of 'news'" in description
    assert manage(world, "UPDATE", EXCHANGE, {"alternate": ""}, name="news")[2]["alternate"] is None
    assert manage(world, "DELETE", EXCHANGE, name="orders")[0] == 204
    assert manage(world, "READ", EXCHANGE, name="orders")[0] == 404


@pytest.mark.parametrize("kind", ["direct", "topic", "fanout", "headers"])
def test_create_each_exchange_type(world: World, kind: str) -> None:
    assert manage(world, "CREATE", EXCHANGE, {"type": kind}, name="made")[0] == 201
    assert world.broker.exchange("made").type == kind
    assert manage(world, "READ", "topic", name="made")[0] == (200 if kind == "topic" else 404)


@pytest.mark.parametrize(
    ("attributes", "status", "text"),
    [
        ({}, 400, "exchange_type is missing"),
        ({"type": "fan"}, 400, "the type must be one of"),
        ({"type": "fanout", "exchange_type": "direct"}, 400, "direct and fanout"),
        ({"type": "fanout", "durabel": True}, 400, "durable"),
        ({"type": "fanout", "alternate": "nowhere"}, 400, "alternate: there is no exchange 'nowhere'"),
        ({"type": "fanout", "unroutable": "explode"}, 400, "unroutable"),
    ],
)
def test_invalid_exchange_is_not_created(world: World, attributes: Any, status: int, text: str) -> None:
    got, description, _ = manage(world, "CREATE", EXCHANGE, attributes, name="made")
    assert got == status and text in description
    assert manage(world, "READ", EXCHANGE, name="made")[0] == 404


def test_reserved_and_existing_names_are_protected(world: World) -> None:
    assert manage(world, "CREATE", EXCHANGE, {"type": "fanout"}, name="amq.mine")[0] == 400
    assert manage(world, "CREATE", EXCHANGE, {"type": "direct"}, name="orders")[0] == 409
    assert manage(world, "DELETE", EXCHANGE, name="amq.match")[0] == 400


def test_immutable_settings_cannot_be_updated(world: World) -> None:
    """Only alternate and unroutable can change. Other settings may be repeated with their current values."""
    before = manage(world, "READ", EXCHANGE, name="orders")[2]
    for attributes in ({"durable": True}, {"sequence": True}, {"type": "topic"}):
        assert manage(world, "UPDATE", EXCHANGE, attributes, name="orders")[0] == 400
    assert manage(world, "UPDATE", EXCHANGE, {"durable": False, "type": "direct"}, name="orders")[0] == 200
    assert manage(world, "READ", EXCHANGE, name="orders")[2] == before


def test_query_lists_exchanges_with_counters(world: World) -> None:
    publish(world.connect().sender("orders"), "m1")
    columns = ["name", "exchange_type", "bindings", "routed"]
    table = manage(world, "QUERY", EXCHANGE, {"attributeNames": columns})[2]
    assert table["results"] == [
        ["amq.direct", "direct", 0, 0], ["amq.topic", "topic", 0, 0], ["amq.fanout", "fanout", 0, 0],
        ["amq.match", "headers", 0, 0], ["orders", "direct", 1, 1],
    ]  # fmt: skip


# --- Bindings


def test_binding_lifecycle(world: World) -> None:
    attributes = {"exchange": "orders", "queue": "green", "key": "k"}
    status, _, created = manage(world, "CREATE", BINDING, attributes)
    assert status == 201 and created["identity"] == "orders/green/k" and created["kind"] == "queue"
    assert manage(world, "CREATE", BINDING, attributes)[0] == 200  # already bound
    publish(world.connect().sender("orders"), "m1")
    status, _, read = manage(world, "READ", BINDING, name="orders/green/k")
    assert (status, read["matched"], read["durable"], read["arguments"]) == (200, 1, False, None)
    assert manage(world, "DELETE", BINDING, attributes)[0] == 204
    assert manage(world, "DELETE", BINDING, attributes)[0] == 404
    assert bound(world) == {("blue", "k")}


def test_binding_name_is_exchange_queue_and_key(world: World) -> None:
    assert manage(world, "CREATE", BINDING, name="orders/green/k/with/slashes")[0] == 201
    assert manage(world, "CREATE", BINDING, name="orders/red")[0] == 201
    assert bound(world) == {("blue", "k"), ("green", "k/with/slashes"), ("red", "")}
    assert manage(world, "READ", BINDING, identity="orders/red")[2]["key"] == ""
    for name in ("orders/green/k/with/slashes", "orders/red"):
        assert manage(world, "DELETE", BINDING, name=name)[0] == 204
    for name, status in (("orders", 400), ("nowhere/blue", 404), ("orders/nowhere/k", 404)):
        assert manage(world, "CREATE", BINDING, name=name)[0] == status
        assert manage(world, "READ", BINDING, name=name)[0] == status


def test_ambiguous_binding_name_is_rejected(world: World) -> None:
    world.broker.declare_queue("blue/k")
    world.broker.exchange("orders").bind("blue/k", "x")
    world.broker.exchange("orders").bind("blue", "k/x")
    status, description, _ = manage(world, "DELETE", BINDING, name="orders/blue/k/x")
    assert status == 409 and "blue/k" in description
    assert manage(world, "CREATE", BINDING, name="orders/blue/k/y")[0] == 400
    assert manage(world, "DELETE", BINDING, {"exchange": "orders", "queue": "blue/k", "key": "x"})[0] == 204


def test_exchange_to_exchange_binding(world: World) -> None:
    world.broker.declare_exchange("all", "fanout")
    status, _, created = manage(world, "CREATE", BINDING, name="all/exchange://orders")
    assert status == 201 and (created["kind"], created["queue"]) == ("exchange", "orders")
    assert manage(world, "READ", BINDING, name=created["identity"])[0] == 200
    assert manage(world, "CREATE", BINDING, {"exchange": "all", "queue": "orders", "kind": "queue"})[0] == 404
    assert manage(world, "DELETE", BINDING, {"exchange": "all", "queue": "orders", "kind": "exchange"})[0] == 204
    assert bound(world, "all") == set()


def test_binding_arguments(world: World) -> None:
    world.broker.declare_exchange("match", "headers")
    attributes = {"exchange": "match", "queue": "blue", "arguments": {"x-match": "all", "eu": True, "size": 3}}
    assert manage(world, "CREATE", BINDING, attributes)[2]["arguments"] == attributes["arguments"]
    assert manage(world, "READ", BINDING, name="match/blue")[2]["arguments"] == attributes["arguments"]
    other = {**attributes, "arguments": '{"x-match": "any", "eu": false}'}  # for clients without nested maps
    status, description, _ = manage(world, "CREATE", BINDING, other)
    assert status == 409 and "'blue'" in description
    assert manage(world, "CREATE", BINDING, {**other, "replace": True})[0] == 201
    assert manage(world, "READ", BINDING, name="match/blue")[2]["arguments"] == {"x-match": "any", "eu": False}


def test_update_replaces_binding_arguments(world: World) -> None:
    selector = {"x-filter-jms-selector": "a = 1"}
    status, _, updated = manage(world, "UPDATE", BINDING, {"arguments": selector}, name="orders/blue/k")
    assert (status, updated["arguments"]) == (200, selector)
    assert manage(world, "READ", BINDING, name="orders/blue/k")[2]["arguments"] == selector
    assert manage(world, "UPDATE", BINDING, {"exchange": "orders", **BLUE})[0] == 200
    assert manage(world, "READ", BINDING, name="orders/blue/k")[2]["arguments"] is None
    for named in ({"name": "orders/green/k"}, {"body": {"exchange": "orders", "queue": "green", "key": "k"}}):
        assert manage(world, "UPDATE", BINDING, **named)[0] == 404
    assert manage(world, "UPDATE", BINDING, {"arguments": {"colour": 1}}, name="orders/blue/k")[0] == 400
    assert bound(world) == {("blue", "k")}


@pytest.mark.parametrize(
    ("attributes", "status", "text"),
    [
        ({"queue": "nowhere"}, 404, "no queue 'nowhere'"),
        ({"exchange": "nowhere"}, 404, "no exchange 'nowhere'"),
        ({"queue": None}, 400, "name of the queue"),
        ({"key": 5}, 400, "key must be a string"),
        ({"kind": "cat"}, 400, "'cat'"),
        ({"arguments": {"x-match": "all"}}, 400, "x-match"),
        ({"arguments": 5}, 400, "arguments must be a map"),
        ({"arguments": "{"}, 400, "JSON"),
        ({"arguments": {"x-filter-jms-selector": "a ="}}, 400, "x-filter-jms-selector"),
        ({"replace": "perhaps"}, 400, "replace"),
    ],
)
def test_invalid_binding_changes_nothing(world: World, attributes: Any, status: int, text: str) -> None:
    got, description, _ = manage(world, "CREATE", BINDING, {"exchange": "orders", "queue": "green", **attributes})
    assert got == status and text in description
    assert bound(world) == {("blue", "k")}


def test_query_lists_all_bindings(world: World) -> None:
    world.broker.exchange("amq.fanout").bind("red")
    table = manage(world, "QUERY", BINDING, {"attributeNames": ["identity", "exchange", "queue", "key", "matched"]})[2]
    assert table["results"] == [
        ["amq.fanout/red", "amq.fanout", "red", "", 0], ["orders/blue/k", "orders", "blue", "k", 0]
    ]  # fmt: skip


def test_bind_and_unbind_operations(world: World) -> None:
    assert manage(world, "BIND", EXCHANGE, {"queue": "green", "key": "k"}, name="orders")[0] == 201
    assert manage(world, "UNBIND", EXCHANGE, {"queue": "blue", "key": "k"}, name="orders")[0] == 204
    assert bound(world) == {("green", "k")}
    assert manage(world, "BIND", EXCHANGE, {"queue": "green"}, name="nowhere")[0] == 404
    assert manage(world, "BIND", QUEUE, {"queue": "green"}, name="blue")[0] == 501


# --- Rebind


def test_rebind_adds_and_removes(world: World) -> None:
    body = {"add": [{"queue": "green", "key": "k"}, ["red", "x"]], "remove": [{"queue": "blue", "key": "k"}]}
    status, _, response = manage(world, "REBIND", EXCHANGE, body, name="orders")
    assert (status, response) == (200, {"exchange": "orders", "added": 2, "removed": 1, "bindings": 2})
    assert bound(world) == {("green", "k"), ("red", "x")}


@pytest.mark.parametrize(
    ("body", "status", "text"),
    [
        ({"add": [["green", "k"], ["nowhere", "k"]]}, 404, "add[1]: there is no queue 'nowhere'"),
        ({"add": [["green", "k"]], "remove": [["red", "k"]]}, 404, "remove[0] ('red', key 'k')"),
        ({"add": [["green", "k"], {"queue": "red", "arguments": {"colour": 1}}]}, 400, "add[1] ('red'"),
        ({"remove": [], "add": [{**BLUE, "arguments": {"qpid.exclusive-binding": True}}]}, 409, "add[0]"),
        ({"add": [{"queue": "green", "exchange": "amq.direct"}]}, 400, "not of 'orders'"),
        ({"add": [{"que": "green"}]}, 400, "add[0]: unknown binding attribute 'que'"),
        ({"add": [5]}, 400, "add[0]"),
        ({"add": "green"}, 400, "JSON"),
        ({"add": 5}, 400, "add must be a list"),
    ],
)
def test_invalid_item_aborts_rebind(world: World, body: Any, status: int, text: str) -> None:
    got, description, _ = manage(world, "REBIND", EXCHANGE, {"remove": [["blue", "k"]], **body}, name="orders")
    assert got == status and text in description
    assert bound(world) == {("blue", "k")}


def test_rebind_switches_between_messages(world: World) -> None:
    client, sender = Client(world), world.connect().sender("orders")
    publish(sender, "m1")
    client.call("REBIND", EXCHANGE, {"add": [["green", "k"]], "remove": [["blue", "k"]]}, name="orders")
    publish(sender, "m2")
    assert world.bodies("blue") == ["m1"] and world.bodies("green") == ["m2"]


# --- Freezes


def test_thaw_applies_staged_changes_before_routing(world: World) -> None:
    client, sender = Client(world), world.connect().sender("orders")
    publish(sender, "m1")
    lease = client.freeze("orders")
    assert manage(world, "READ", EXCHANGE, name="orders")[2]["frozen"] is True
    assert publish(sender, "m2") == []
    assert client.call("BIND", EXCHANGE, {"queue": "green", "key": "k"}, name="orders", lease=lease)[0] == 202
    assert client.call("UNBIND", EXCHANGE, {"queue": "blue", "key": "k"}, name="orders", lease=lease)[0] == 204
    assert bound(world) == {("blue", "k")}  # staged
    assert client.call("THAW", EXCHANGE, lease=lease) == (200, {"lease": lease, "bindings": {"orders": 1}})
    assert bound(world) == {("green", "k")}
    assert world.bodies("blue") == ["m1"] and world.bodies("green") == ["m2"]


def test_thaw_accepts_add_and_remove_lists(world: World) -> None:
    client = Client(world)
    lease = client.freeze("orders", "amq.fanout")
    wrong = {"lease": lease, "add": [{"queue": "green", "key": "k"}]}
    status, text = client.call("THAW", EXCHANGE, wrong)
    assert status == 400 and "add[0]: exchange must be one of" in text
    body = {
        "lease": lease,
        "add": [{"exchange": "orders", "queue": "green", "key": "k"}, {"exchange": "amq.fanout", "queue": "red"}],
        "remove": [{"exchange": "orders", "queue": "blue", "key": "k"}],
    }
    assert client.call("THAW", EXCHANGE, body)[0] == 200  # the failed THAW kept the lease
    assert bound(world) == {("green", "k")} and bound(world, "amq.fanout") == {("red", "")}


def test_invalid_thaw_keeps_lease_and_staged_changes(world: World) -> None:
    client = Client(world)
    lease = client.freeze("orders")
    client.call("BIND", EXCHANGE, {"queue": "red", "key": "k"}, name="orders", lease=lease)
    status, text = client.call("THAW", EXCHANGE, {"lease": lease, "add": [["green", "k"], ["nowhere", "k"]]})
    assert status == 404 and "add[1]" in text
    assert client.call("THAW", EXCHANGE, lease=lease)[0] == 200
    assert bound(world) == {("blue", "k"), ("red", "k")}


def test_cancel_discards_staged_changes(world: World) -> None:
    client = Client(world)
    lease = client.freeze("orders")
    client.call("REBIND", EXCHANGE, {"remove": [["blue", "k"]]}, name="orders", lease=lease)
    assert client.call("CANCEL", EXCHANGE, lease=lease)[0] == 204
    assert bound(world) == {("blue", "k")}
    for operation in ("THAW", "CANCEL"):
        status, text = client.call(operation, EXCHANGE, lease=lease)
        assert status == 410 and "has ended" in text


def test_invalid_staged_change_fails_immediately(world: World) -> None:
    client = Client(world)
    lease = client.freeze("orders")
    body = {"add": [["green", "k"], ["nowhere", "k"]]}
    assert client.call("REBIND", EXCHANGE, body, name="orders", lease=lease)[0] == 404
    assert client.call("BIND", EXCHANGE, {"queue": "red"}, name="amq.fanout", lease=lease)[0] == 400
    client.call("THAW", EXCHANGE, lease=lease)
    assert bound(world) == {("blue", "k")}


def test_disconnect_ends_freeze(world: World) -> None:
    client, sender = Client(world), world.connect().sender("orders")
    lease = client.freeze("orders")
    client.call("UNBIND", EXCHANGE, {"queue": "blue", "key": "k"}, name="orders", lease=lease)
    outcomes = publish(sender, "m1")
    assert outcomes == []
    client.peer.cut()
    assert outcomes == [ACCEPTED] and world.bodies("blue") == ["m1"]


def test_max_hold_expires_lease(world: World) -> None:
    client, sender = Client(world), world.connect().sender("orders")
    lease = client.freeze("orders", max_hold=5)
    client.call("UNBIND", EXCHANGE, {"queue": "blue", "key": "k"}, name="orders", lease=lease)
    outcomes = publish(sender, "m1")
    world.advance(4.9)
    assert outcomes == []
    world.advance(0.2)
    assert outcomes == [ACCEPTED] and bound(world) == {("blue", "k")}
    status, text = client.call("THAW", EXCHANGE, lease=lease)
    assert status == 410 and "'orders'" in text and "longer than 5 s" in text
    assert client.call("BIND", EXCHANGE, {"queue": "red"}, name="orders", lease=lease)[0] == 410


def test_lease_belongs_to_one_connection(world: World) -> None:
    client, other = Client(world), Client(world)
    lease = client.freeze("orders")
    for operation in ("THAW", "CANCEL"):
        assert other.call(operation, EXCHANGE, lease=lease)[0] == 404
    assert client.call("THAW", EXCHANGE)[0] == 400
    assert client.call("THAW", EXCHANGE, lease=lease)[0] == 200


def test_waiting_request_does_not_block_others(world: World) -> None:
    holder, other, third = Client(world), Client(world), Client(world)
    lease = holder.freeze("orders")
    bind = other.post("BIND", EXCHANGE, {"queue": "green", "key": "k"}, name="orders")
    freeze = other.post("FREEZE", EXCHANGE, name="orders")
    wrong = other.post("REBIND", EXCHANGE, {"remove": [["red", "k"]]}, name="orders")
    assert other.responses() == []
    assert other.call("CREATE", QUEUE, name="made")[0] == 201  # on the same link
    assert third.call("READ", EXCHANGE, name="orders")[1]["waiting"] == 3
    holder.call("THAW", EXCHANGE, lease=lease)
    (first, status, _), (second, _, result) = other.responses()
    assert (first, status, second) == (bind, 201, freeze)
    assert world.broker.exchange("orders").is_frozen
    other.post("THAW", EXCHANGE, lease=result["lease"])
    assert sorted((id, status) for id, status, _ in other.responses()) == [(wrong, 404), ("r5", 200)]


def test_waiting_request_times_out(world: World) -> None:
    holder, other = Client(world), Client(world)
    lease = holder.freeze("orders")
    assert other.call("FREEZE", EXCHANGE, {"timeout": 0}, name="orders")[0] == 408
    for operation, body in [("FREEZE", {}), ("BIND", {"queue": "red"}), ("DELETE", {})]:
        number = other.post(operation, EXCHANGE, {"timeout": 2, **body}, name="orders")
        world.advance(1.9)
        assert other.responses() == []
        world.advance(0.2)
        ((id, status, text),) = other.responses()
        assert (id, status) == (number, 408) and "'orders'" in text
    holder.call("THAW", EXCHANGE, lease=lease)
    assert bound(world) == {("blue", "k")} and other.responses() == []


def test_holder_request_without_lease_conflicts(world: World) -> None:
    client = Client(world)
    lease = client.freeze("orders")
    status, text = client.call("BIND", EXCHANGE, {"queue": "red"}, name="orders")
    assert status == 409 and "through the freeze" in text
    status, text = client.call("FREEZE", EXCHANGE, {"exchanges": ["amq.fanout", "orders"]})
    assert status == 409 and lease in text
    assert client.call("THAW", EXCHANGE, lease=lease)[0] == 200


def test_connection_can_hold_several_leases(world: World) -> None:
    client = Client(world)
    first, second = client.freeze("orders"), client.freeze("amq.fanout")
    assert first != second
    assert client.call("CANCEL", EXCHANGE, lease=second)[0] == 204
    assert manage(world, "READ", EXCHANGE, name="orders")[2]["frozen"] is True
    assert client.call("THAW", EXCHANGE, lease=first)[0] == 200


def test_holder_can_delete_exchange(world: World) -> None:
    client, other = Client(world), Client(world)
    lease = client.freeze("orders", "amq.fanout")
    number = other.post("BIND", EXCHANGE, {"queue": "red"}, name="orders")
    assert client.call("DELETE", EXCHANGE, name="orders")[0] == 204
    assert [(id, status) for id, status, _ in other.responses()] == [(number, 404)]
    assert client.call("THAW", EXCHANGE, lease=lease) == (200, {"lease": lease, "bindings": {"amq.fanout": 0}})


def test_deletion_by_others_waits_for_thaw(world: World) -> None:
    world.broker.declare_exchange("news", "topic")
    holder, other = Client(world), Client(world)
    lease = holder.freeze("orders", "news")
    numbers = [other.post("DELETE", EXCHANGE, name="orders"), other.post("DELETE", "topic", name="news")]
    assert other.responses() == [] and manage(world, "READ", EXCHANGE, name="orders")[0] == 200
    holder.call("THAW", EXCHANGE, lease=lease)
    assert sorted((id, status) for id, status, _ in other.responses()) == [(number, 204) for number in numbers]


def test_thaw_fails_if_staged_queue_was_deleted(world: World) -> None:
    client = Client(world)
    lease = client.freeze("orders")
    client.call("REBIND", EXCHANGE, {"add": [["green", "k"]], "remove": [["blue", "k"]]}, name="orders", lease=lease)
    assert client.call("DELETE", QUEUE, name="green")[0] == 204
    status, text = client.call("THAW", EXCHANGE, lease=lease)
    assert status == 404 and "green" in text
    assert bound(world) == {("blue", "k")}
    assert manage(world, "READ", EXCHANGE, name="orders")[2]["frozen"] is False


@pytest.mark.parametrize(
    ("body", "status", "text"),
    [
        ({"exchanges": ["nowhere"]}, 404, "nowhere"),
        ({"exchanges": []}, 400, "exchanges must be a list"),
        ({"exchanges": [5]}, 400, "exchanges must be a list"),
        ({}, 400, "name"),
        ({"exchanges": ["orders"], "timeout": -1}, 400, "timeout"),
        ({"exchanges": ["orders"], "timeout": "soon"}, 400, "timeout"),
        ({"exchanges": ["orders"], "max_hold": 0}, 400, "max_hold"),
        ({"exchanges": ["orders"], "max_hold": float("nan")}, 400, "max_hold"),
        ({"exchanges": ["orders"], "max_hold": True}, 400, "max_hold"),
    ],
)
def test_invalid_freeze_is_explained(world: World, body: Any, status: int, text: str) -> None:
    client = Client(world)
    got, description = client.call("FREEZE", EXCHANGE, body)
    assert got == status and text in description
    assert manage(world, "READ", EXCHANGE, name="orders")[2]["frozen"] is False


@pytest.mark.parametrize(
    ("operation", "kind", "body"),
    [
        ("BIND", EXCHANGE, {"queue": "green", "kee": "k"}),
        ("UNBIND", EXCHANGE, {**BLUE, "timeot": 1}),
        ("CREATE", BINDING, {"exchange": "orders", "queue": "green", "kee": "k"}),
        ("DELETE", BINDING, {"exchange": "orders", **BLUE, "kee": "k"}),
        ("REBIND", EXCHANGE, {"remove": [["blue", "k"]], "ad": []}),
        ("FREEZE", EXCHANGE, {"max_hld": 1}),
    ],
)
def test_misspelled_argument_is_rejected_with_suggestion(world: World, operation: str, kind: str, body: Any) -> None:
    client = Client(world)
    wrong = next(key for key in body if key in ("kee", "timeot", "ad", "max_hld"))
    status, text = client.call(operation, kind, body, **({} if kind == BINDING else {"name": "orders"}))
    assert status == 400 and repr(wrong) in text and "did you mean" in text
    assert bound(world) == {("blue", "k")} and not world.broker.exchange("orders").is_frozen


def test_read_result_can_be_passed_to_delete(world: World) -> None:
    read = manage(world, "READ", BINDING, name="orders/blue/k")[2]
    assert manage(world, "DELETE", BINDING, read)[0] == 204
    assert bound(world) == set()


def test_deadlock_between_holders_is_detected(world: World) -> None:
    one, other = Client(world), Client(world)
    first, second = one.freeze("orders"), other.freeze("amq.fanout")
    waiting = one.post("FREEZE", EXCHANGE, name="amq.fanout")
    status, text = other.call("FREEZE", EXCHANGE, name="orders")
    assert status == 409 and "wait" in text
    assert other.call("THAW", EXCHANGE, lease=second)[0] == 200
    ((id, status, result),) = one.responses()
    assert (id, status) == (waiting, 200)
    assert {one.call("THAW", EXCHANGE, lease=lease)[0] for lease in (first, result["lease"])} == {200}


@pytest.mark.parametrize("seed", range(20))
def test_random_freezes_keep_order_and_count(world: World, seed: int) -> None:
    """Clients freeze, switch between blue and green, thaw, cancel, time out and disconnect while others send."""
    rng = random.Random(seed)
    senders = [world.connect().sender("orders") for _ in range(3)]
    clients = [Client(world) for _ in range(3)]
    leases: dict[Client, str] = {}
    sent: list[list[Any]] = []
    statuses: set[int] = set()
    for number in range(300):
        roll, client = rng.random(), rng.choice(clients)
        if roll < 0.5:
            each = rng.randrange(3)
            sent.append(publish(senders[each], f"{each}-{number}"))
        elif roll < 0.55:
            client.peer.cut()
            leases.pop(client, None)
            clients[clients.index(client)] = Client(world)
        elif roll < 0.65:
            world.advance(2)
        elif client not in leases:
            client.post("FREEZE", EXCHANGE, {"max_hold": 1, "exchanges": ["orders", "amq.fanout"]})
        else:
            new, old = ("green", "blue") if ("blue", "k") in bound(world) else ("blue", "green")
            # With two exchanges frozen, each item must name its exchange.
            items = [{"exchange": "orders", "queue": queue, "key": "k"} for queue in (new, old)]
            body = {"lease": leases.pop(client), "add": items[:1], "remove": items[1:]}
            if rng.random() < 0.3:
                client.post("CANCEL", EXCHANGE, {"lease": body["lease"]})
            else:
                client.post("THAW", EXCHANGE, body)
        for each_client in clients:
            for _, status, result in each_client.responses():
                statuses.add(status)
                assert status in (200, 204, 409, 410)
                if status == 200 and "exchanges" in result:
                    leases[each_client] = result["lease"]
    for client in clients:
        client.peer.cut()
    assert all(outcomes == [ACCEPTED] for outcomes in sent)
    bodies = [body.split("-") for name in ("blue", "green") for body in world.bodies(name)]
    assert len(bodies) == len({number for _, number in bodies}) == len(sent)
    assert world.bodies("green") and world.bodies("blue") and 410 in statuses
    for name in ("blue", "green"):
        for each in "012":
            numbers = [int(body[2:]) for body in world.bodies(name) if body[0] == each]
            assert numbers == sorted(numbers)


def test_freeze_requires_connection(world: World) -> None:
    assert manage(world, "FREEZE", EXCHANGE, name="orders")[0] == 400


def test_disconnect_cancels_pending_freeze(world: World) -> None:
    holder, other = Client(world), Client(world)
    lease = holder.freeze("orders")
    other.post("FREEZE", EXCHANGE, name="orders")
    other.peer.cut()
    holder.call("THAW", EXCHANGE, lease=lease)
    assert manage(world, "READ", EXCHANGE, name="orders")[2]["frozen"] is False


def test_transactional_freeze_starts_at_commit(world: World) -> None:
    client = Client(world)
    control = client.peer.controller()
    id = control.declare()
    client.sender.transfer(
        request("FREEZE", EXCHANGE, name="orders", reply_to=client.address), state=in_transaction(id)
    )
    world.run()
    assert manage(world, "READ", EXCHANGE, name="orders")[2]["frozen"] is False
    control.commit(id)
    world.run()
    ((_, status, result),) = client.responses()
    assert status == 200 and client.call("THAW", EXCHANGE, lease=result["lease"])[0] == 200


def test_ended_leases_are_bounded(world: World) -> None:
    client = Client(world)
    leases = []
    for _ in range(MAX_ENDED_LEASES + 10):
        leases.append(client.freeze("orders"))
        assert client.call("THAW", EXCHANGE, lease=leases[-1])[0] == 200
    assert client.call("THAW", EXCHANGE, lease=leases[0])[0] == 404
    assert client.call("THAW", EXCHANGE, lease=leases[-1])[0] == 410


# --- Broker-J


@pytest.mark.parametrize(
    ("type", "created"),
    [
        ("org.apache.qpid.DirectExchange", "direct"),
        ("org.apache.qpid.TopicExchange", "topic"),
        ("org.apache.qpid.FanoutExchange", "fanout"),
        ("org.apache.qpid.HeadersExchange", "headers"),
    ],
)
def test_broker_j_exchange_lifecycle(world: World, type: str, created: str) -> None:
    body = {
        "name": "x", "object-path": "x", "durable": "true", "unroutableMessageBehaviour": "REJECT",
        "alternateBinding": {"destination": "orders"}, "lifetimePolicy": "PERMANENT",
    }  # fmt: skip
    assert manage(world, "CREATE", type, body)[0] == 201
    exchange = world.broker.exchange("x")
    assert (exchange.type, exchange.settings.durable) == (created, True)
    assert (exchange.settings.alternate, exchange.settings.unroutable) == ("orders", "reject")
    assert manage(world, "READ", "org.apache.qpid.Exchange", {"object-path": "x"})[2]["exchange_type"] == created
    assert manage(world, "DELETE", "org.apache.qpid.Exchange", {"object-path": "x"})[0] == 204


def test_broker_j_exchange_type_in_body(world: World) -> None:
    assert manage(world, "CREATE", "org.apache.qpid.Exchange", {"type": "fanout", "name": "x"})[0] == 201
    assert world.broker.exchange("x").type == "fanout"


def test_broker_j_bind_and_unbind(world: World) -> None:
    """Arguments are in the body or the properties, and the response is a boolean."""
    kind, named = "org.apache.qpid.DirectExchange", {"key": "orders", "index": "object-path"}
    binding = {"destination": "green", "bindingKey": "k"}
    assert manage(world, "bind", kind, binding, **named)[::2] == (200, True)
    assert manage(world, "bind", kind, **binding, **named)[::2] == (200, False)
    assert bound(world) == {("blue", "k"), ("green", "k")}
    selecting = {"arguments": '{"x-filter-jms-selector": "a = 1"}', **binding}
    assert manage(world, "bind", kind, **selecting, **named)[0] == 409
    assert manage(world, "bind", kind, **selecting, replaceExistingArguments="true", **named)[::2] == (200, True)
    assert manage(world, "unbind", kind, binding, **named)[::2] == (200, True)
    assert manage(world, "unbind", kind, binding, **named)[::2] == (200, False)
    assert bound(world) == {("blue", "k")}
    assert manage(world, "bind", kind, {"destination": "nowhere"}, **named)[0] == 404


def test_broker_j_destination_can_be_exchange(world: World) -> None:
    world.broker.declare_exchange("all", "fanout")
    assert manage(world, "bind", "org.apache.qpid.Exchange", {"destination": "orders"}, name="all")[::2] == (200, True)
    (binding,) = world.broker.exchange("all").bindings()
    assert (binding.kind, binding.queue) == ("exchange", "orders")


def test_deferred_response_is_future(world: World) -> None:
    client = Client(world)
    lease = client.freeze("orders")
    _, later = process_request(world.broker, request("BIND", EXCHANGE, {"queue": "red"}, name="orders"))
    assert not isinstance(later, bytes) and not later.done()
    client.call("THAW", EXCHANGE, lease=lease)
    assert ReceivedMessage(later.result()).application_properties()["statusCode"] == 201
