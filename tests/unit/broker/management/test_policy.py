"""Changing policy at run time, through management and in process, and reading its counters."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker import ConfigurationError, Denials, VhostDenials
from jmsish.types import Symbol, UInt, ULong
from tests.support.broker.management import manage, manage_as, request
from tests.support.broker.policies import OPEN, as_user, config, group, is_admitted, policy_world
from tests.support.broker.world import World

VHOST = "$default"


def test_vhost_lifecycle(world: World) -> None:
    status, _, created = manage(world, "CREATE", "vhost", {"max_connections": UInt(5), "aliases": [Symbol("second")],
                          "groups": {"all": {"users": ["*"], "remote_hosts": ["*"]}}}, name="shop")  # fmt: skip
    assert status == 201 and created["name"] == "shop" and created["max_connections"] == 5
    assert created["groups"]["all"]["sources"] == [] and created["connections_approved"] == 0
    assert world.connect(hostname="second").connection.permissions.vhost == "shop"
    status, _, read = manage(world, "READ", "vhost", name="shop")
    assert (status, read["connections_current"], read["per_user"], read["per_host"]) == (
        200, 1, {"anonymous": 1}, {"memory": 1}
    )  # fmt: skip
    status, _, updated = manage(world, "UPDATE", "vhost", {"max_connections": 7}, name="shop")
    assert status == 200 and updated["max_connections"] == 7 and updated["aliases"] == ["second"] and updated["groups"]
    assert manage(world, "DELETE", "vhost", name="shop")[0] == 204
    assert manage(world, "READ", "vhost", name="shop")[0] == 404
    assert world.connect(hostname="second").connection.permissions.vhost == VHOST


def test_group_lifecycle(world: World) -> None:
    name = f"{VHOST}/staff"
    status, _, created = manage(world, "CREATE", "group", {"users": ["joe"], **OPEN, "max_senders": 1}, name=name)
    assert status == 201 and created["identity"] == name and created["vhost"] == VHOST and created["max_senders"] == 1
    assert as_user(world).connection.permissions.max_senders == 1
    status, _, updated = manage(world, "UPDATE", "group", {"target_pattern": ["a.#"]}, name=name)
    assert (
        status == 200
        and updated["target_pattern"] == ["a.#"]
        and "targets" not in updated
        and updated["sources"] == ["*"]
    )
    permissions = as_user(world).connection.permissions
    assert permissions.may_send_to("a.b") and not permissions.may_send_to("b") and permissions.max_senders == 1
    assert manage(world, "READ", "group", name=name)[2]["users"] == ["joe"]
    assert manage(world, "DELETE", "group", name=name)[0] == 204
    assert manage(world, "READ", "group", name=name)[0] == 404
    assert as_user(world).connection.permissions.group == "$default"


@pytest.mark.parametrize("pattern", ["a.#", ["a.#"], '["a.#"]'])
def test_single_pattern_can_be_string(world: World, pattern: Any) -> None:
    name = f"{VHOST}/staff"
    attributes = {"users": ["joe"], "remote_hosts": ["*"], "source_pattern": pattern, "target_pattern": pattern}
    status, _, created = manage(world, "CREATE", "group", attributes, name=name)
    assert status == 201 and created["source_pattern"] == created["target_pattern"] == ["a.#"]
    permissions = as_user(world).connection.permissions
    assert permissions.may_send_to("a.b") and not permissions.may_send_to("b")


def test_global_policy_is_read_and_updated(world: World) -> None:
    status, _, found = manage(world, "READ", "policy", name="x")
    assert (status, found["max_connections"], found["max_queues"], found["total_denials"]) == (200, 65535, 0, 0)
    assert manage(world, "UPDATE", "policy", {"max_queues": 1, "auto_create": False}, name="x")[0] == 200
    assert world.connect().sender("q").detached
    world.broker.declare_queue("q")
    assert manage(world, "CREATE", "queue", name="r")[0] == 409
    assert manage(world, "UPDATE", "policy", {"max_connections": 1}, name="x")[2]["max_connections"] == 1
    assert world.connect().connection.closed


@pytest.mark.parametrize(
    ("operation", "kind", "name", "body", "status", "fragment"),
    [
        ("CREATE", "vhost", VHOST, {}, 409, "virtual host '$default' already exists"),
        ("UPDATE", "vhost", "$defult", {}, 404, "did you mean '$default'?"),
        ("DELETE", "vhost", "shop", None, 404, "there is no virtual host 'shop'"),
        ("CREATE", "group", f"{VHOST}/{VHOST}", {}, 409, "group '$default' already exists"),
        ("UPDATE", "group", f"{VHOST}/staff", {}, 404, "there is no group 'staff'"),
        ("READ", "group", "shop/staff", None, 404, "there is no virtual host 'shop'"),
        ("READ", "group", "staff", None, 400, "vhost/group"),
        ("CREATE", "vhost", "shop", {"max_conections": 1}, 400, "did you mean 'max_connections'?"),
        ("CREATE", "vhost", "shop", {"allow_unknown_user": "yes"}, 400, "must be true or false, not 'yes'"),
        ("CREATE", "group", f"{VHOST}/", {}, 400, "a group needs a name"),
        ("CREATE", "vhost", "shop", {"aliases": [VHOST]}, 400, "is already a name of the virtual host '$default'"),
        ("UPDATE", "group", f"{VHOST}/{VHOST}", {"max_senders": -1}, 400, "[vhosts.$default.groups.$default]"),
        ("UPDATE", "group", f"{VHOST}/{VHOST}", {"sources": [], "source_pattern": []}, 400, "mutually exclusive"),
        ("UPDATE", "policy", "x", {"on_oversize": "session"}, 400, "must be one of connection, link"),
        ("DELETE", "policy", "x", None, 501, "READ, UPDATE, RESET"),
    ],
)
def test_invalid_request_changes_nothing(
    world: World, operation: str, kind: str, name: str, body: Any, status: int, fragment: str
) -> None:
    before = (world.broker.admission.vhosts, world.broker.config)
    found, description, _ = manage(world, operation, kind, body, name=name)
    assert found == status and fragment in description
    assert (world.broker.admission.vhosts, world.broker.config) == before


def test_all_errors_are_reported_together(world: World) -> None:
    _, description, _ = manage(world, "CREATE", "vhost", {"max_connections": -1, "groups": {"a": {"max_senders": "x"}},
                            "aliases": [""]}, name="shop")  # fmt: skip
    for place in ("[vhosts.shop] max_connections", "[vhosts.shop.groups.a] max_senders", "[vhosts.shop] aliases: ''"):
        assert place in description


def test_user_in_two_groups_is_rejected(world: World) -> None:
    manage(world, "CREATE", "group", {"users": ["joe"]}, name=f"{VHOST}/a")
    status, description, _ = manage(world, "CREATE", "group", {"users": ["joe"]}, name=f"{VHOST}/b")
    assert status == 400 and "'a' and 'b'" in description


def test_open_connections_keep_their_permissions() -> None:
    world = policy_world(max_senders=1, max_message_size=100)
    old = as_user(world)
    world.broker.admission.put_group(VHOST, "all", {"max_senders": 0, "targets": [], "max_message_size": 5})
    assert not old.sender().detached and old.connection.permissions.max_message_size == 100
    new = as_user(world)
    assert new.sender().detached and new.connection.permissions.max_message_size == 5
    world.broker.admission.delete_vhost(VHOST)
    assert old.session is not None and old.receiver().detached is False
    assert not is_admitted(as_user(world))
    old.close(), new.close()
    assert VHOST not in world.broker.denials.vhosts and world.broker.denials.connections_current == 0


def test_vhost_update_keeps_user_and_host_limits() -> None:
    world = policy_world({"max_connections_per_user": 2, "max_connections_per_host": 5})
    world.broker.admission.put_vhost(VHOST, {"max_connections": 100})
    peers = [as_user(world, "joe", peer=f"10.0.0.{number}:1") for number in range(3)]
    assert [is_admitted(peer) for peer in peers] == [True, True, False]
    others = [as_user(world, f"user{number}", peer="10.0.0.9:1") for number in range(6)]
    assert [is_admitted(peer) for peer in others] == [True] * 5 + [False]


def test_connection_count_survives_vhost_recreation() -> None:
    world = policy_world({"max_connections": 2})
    first = as_user(world)
    world.broker.admission.put_vhost(VHOST, {"max_connections_per_user": 9})
    settings = config({"max_connections": 2})["vhosts"][VHOST]
    world.broker.admission.delete_vhost(VHOST)
    world.broker.admission.put_vhost(VHOST, settings)
    assert is_admitted(as_user(world)) and not is_admitted(as_user(world))
    first.close()
    assert is_admitted(as_user(world))


def test_vhost_update_keeps_default_group_implicit() -> None:
    world = World({"vhosts": {VHOST: {"allow_unknown_user": True}}})
    world.broker.admission.put_vhost(VHOST, {"max_connections": 5})
    assert as_user(world).connection.permissions.may_send_to("anything")
    world.broker.admission.put_vhost(VHOST, {"allow_unknown_user": False})
    assert not is_admitted(as_user(world)) and world.broker.admission.vhosts[VHOST].groups == {}


@pytest.mark.parametrize("call", ["vhost", "group", "policy"])
@pytest.mark.parametrize("name", ["", 5, None, "\ud800"])
def test_invalid_in_process_change_raises(call: str, name: Any) -> None:
    world = policy_world()
    with pytest.raises(ConfigurationError):
        if call == "vhost":
            world.broker.admission.put_vhost(name, {})
        elif call == "group":
            world.broker.admission.put_group(VHOST, name, {})
        else:
            world.broker.change_policy({"max_queue": 1})


# --- Authorization


@pytest.mark.parametrize(("may_manage", "status"), [(True, 200), (None, 403)])
def test_policy_change_requires_explicit_may_manage(may_manage: bool | None, status: int) -> None:
    """Access to the node is not enough, since editing a group can grant any permission."""
    world = policy_world(**({} if may_manage is None else {"may_manage": may_manage}))
    peer = world.connect()
    for kind, name in (("policy", "x"), ("vhost", VHOST), ("group", f"{VHOST}/all")):
        assert manage_as(peer, "READ", kind, name=name)[0] == 200
        assert manage_as(peer, "UPDATE", kind, {}, name=name)[0] == status
    assert manage_as(peer, "RESET", "policy", name="x")[0] == (204 if status == 200 else 403)


@pytest.mark.parametrize(("may_manage", "status"), [(True, 204), (None, 403)])
def test_closing_connection_requires_explicit_may_manage(may_manage: bool | None, status: int) -> None:
    world = policy_world(**({} if may_manage is None else {"may_manage": may_manage}))
    peer, other = as_user(world, "ann"), as_user(world, "joe")
    name = str(other.connection.number)
    read = manage_as(peer, "READ", "connection", name=name)[2]
    assert read["user"] == "joe" and read["identity"] == name
    assert manage_as(peer, "DELETE", "connection", name=name)[0] == status
    world.run()
    ended = [error.condition for error in other.closed if error is not None]
    assert ended == (["amqp:connection:forced"] if status == 204 else [])
    assert manage_as(peer, "READ", "connection", name=name)[0] == (404 if status == 204 else 200)


def test_connection_can_delete_itself() -> None:
    world = policy_world(may_manage=True)
    peer = as_user(world)
    peer.sender("$management").send_payload(request("DELETE", "connection", name=str(peer.connection.number)))
    assert len(peer.closed) == 1 and world.broker.connections() == []


# --- Counters


def test_counters_are_read_queried_and_reset() -> None:
    world = policy_world({"max_connections": 2}, max_senders=0, max_receivers=0)
    peer = as_user(world)
    peer.sender(), peer.receiver(), peer.receiver()
    as_user(world), as_user(world)
    counters = world.broker.denials
    vhost_counters = VhostDenials(connections_approved=2, connections_denied=1, connections_current=2, senders_denied=1,
                            receivers_denied=2)  # fmt: skip
    assert counters.snapshot() == Denials(3, 1, 2, 3, 0, 4, {VHOST: vhost_counters})
    _, _, read = manage(world, "READ", "policy", name="x")
    assert (read["connections_processed"], read["links_denied"], read["total_denials"]) == (3, 3, 4)
    names = ["name", "senders_denied", "receivers_denied", "per_user"]
    _, _, table = manage(world, "QUERY", "vhost", {"attributeNames": names})
    assert table["results"] == [[VHOST, 1, 2, {"joe": 2}]]
    assert manage(world, "RESET", "policy", name="x")[0] == 204
    assert counters.snapshot() == Denials(connections_current=2, vhosts={VHOST: VhostDenials(connections_current=2)})


def test_snapshot_is_independent() -> None:
    world = policy_world()
    taken = world.broker.denials.snapshot()
    as_user(world)
    assert taken == Denials(vhosts={VHOST: VhostDenials()})


def test_query_groups(world: World) -> None:
    _, _, table = manage(world, "QUERY", "group", {"attributeNames": ["name", "may_manage", "target_pattern"]})
    assert table["results"] == [[f"{VHOST}/{VHOST}", True, None]]


def test_lists_and_maps_can_be_json_strings(world: World) -> None:
    status, _, created = manage(
        world, "CREATE", "vhost", {"groups": '{"all": {"users": ["*"]}}', "aliases": "[]"}, name="s"
    )
    assert status == 201 and created["groups"]["all"]["users"] == ["*"]


# --- Resetting and converting attributes


def test_none_restores_inheritance() -> None:
    """Unset differs from 0, which means unlimited."""
    world = World({"policy": {"max_message_size": 5000}, **config({"max_message_size": 1000}, max_message_size=10)})
    admission = world.broker.admission

    def size() -> int:
        return admission.evaluate("joe", "127.0.0.1", None).max_message_size

    assert size() == 10
    admission.put_group(VHOST, "all", {"max_message_size": None, "max_senders": 3})
    assert size() == 1000
    admission.put_vhost(VHOST, {"max_message_size": None})
    assert size() == 5000
    world.broker.change_policy({"max_message_size": None})
    assert size() == 0 == world.broker.config.max_message_size
    assert admission.evaluate("joe", "127.0.0.1", None).max_senders == 3


def test_unsetting_targets_keeps_target_pattern() -> None:
    world = policy_world(target_pattern=["a.#"])
    world.broker.admission.put_group(VHOST, "all", {"targets": None})
    assert as_user(world).connection.permissions.may_send_to("a.b")
    world.broker.admission.put_group(VHOST, "all", {"target_pattern": None})
    assert not as_user(world).connection.permissions.may_send_to("a.b")


@pytest.mark.parametrize(
    ("kind", "name", "set_to", "defaults"),
    [
        ("group", f"{VHOST}/all", {"max_message_size": 10, "may_manage": False}, {}),
        ("vhost", VHOST, {"max_message_size": 10, "max_connections": 7}, {"max_connections": 65535}),
        ("policy", "x", {"max_message_size": 10, "auto_create": False}, {"max_message_size": 0, "auto_create": True}),
        ("queue", "q", {"max_messages": 5, "dead_letter": "dead"}, {"max_messages": 0, "dead_letter": "DLQ"}),
        ("exchange", "e", {"alternate": "amq.topic"}, {"alternate": None, "durable": False}),
    ],
)
def test_null_resets_attribute(kind: str, name: str, set_to: dict[str, Any], defaults: dict[str, Any]) -> None:
    world = policy_world()
    world.broker.declare_queue("q")
    world.broker.declare_exchange("e", "topic")
    assert manage(world, "UPDATE", kind, set_to, name=name)[0] == 200
    status, _, updated = manage(world, "UPDATE", kind, dict.fromkeys({*set_to, *defaults}), name=name)
    assert status == 200 and {key: updated.get(key) for key in defaults} == defaults
    assert all(updated.get(key) != value for key, value in set_to.items())


def test_null_in_create_means_default(world: World) -> None:
    status, _, created = manage(world, "CREATE", "queue", {"max_messages": None, "durable": None}, name="q")
    assert status == 201 and created["max_messages"] == 0 and created["durable"] is False


def test_string_values_are_converted(world: World) -> None:
    attributes = {"max_senders": "5", "may_bind": "False", "max_message_size": "7", "allow_dynamic_source": "True"}
    status, _, updated = manage(world, "UPDATE", "group", attributes, name=f"{VHOST}/{VHOST}")
    assert status == 200 and (updated["max_senders"], updated["max_message_size"]) == (5, 7)
    assert updated["may_bind"] is False and updated["allow_dynamic_source"] is True
    attributes = {"max_connections": "9", "allow_unknown_user": "True"}
    assert manage(world, "UPDATE", "vhost", attributes, name=VHOST)[2]["max_connections"] == 9
    status, _, updated = manage(
        world, "UPDATE", "policy", {"transaction_timeout": "1.5", "auto_create": "true"}, name="x"
    )
    assert status == 200 and updated["transaction_timeout"] == 1.5 and updated["auto_create"] is True
    assert manage(world, "CREATE", "queue", {"redelivery_delay": "1.5"}, name="q")[2]["redelivery_delay"] == 1.5
    status, description, _ = manage(world, "UPDATE", "queue", {"redelivery_delay": "soon"}, name="q")
    assert status == 400 and "'soon'" in description


@pytest.mark.parametrize("size", [(1 << 63) - 1, 1 << 63, (1 << 64) - 1])
def test_largest_message_sizes_are_readable(size: int) -> None:
    """max-message-size is a ulong (AMQP 2.7.3), so it can exceed a long."""
    limits = {"max_message_size": size}
    world = World({"policy": limits, **config(limits, max_message_size=size)})
    for kind in ("policy", "vhost", "group"):
        status, _, table = manage(world, "QUERY", kind, {"attributeNames": ["max_message_size"]})
        assert status == 200 and table["results"] == [[size]], kind
    status, _, vhost = manage(world, "READ", "vhost", name=VHOST)
    assert status == 200 and vhost["groups"]["all"]["max_message_size"] == size
    assert manage(world, "UPDATE", "group", {"max_message_size": ULong(size)}, name=f"{VHOST}/all")[0] == 200


def test_integer_delay_beyond_long_is_readable(world: World) -> None:
    world.broker.declare_queue("q", redelivery_delay=1 << 64, redelivery_multiplier=2)
    status, _, table = manage(
        world, "QUERY", "queue", {"attributeNames": ["redelivery_delay", "redelivery_multiplier"]}
    )
    assert status == 200 and table["results"] == [[float(1 << 64), 2.0]]


def test_default_group_in_use_cannot_be_deleted() -> None:
    """The implied group that would replace it is unrestricted."""
    groups = {"$default": group(users=[], sources=[], targets=["complaints"])}
    world = World({"vhosts": {VHOST: {"allow_unknown_user": True, "groups": groups}}})
    status, description, _ = manage(world, "DELETE", "group", name=f"{VHOST}/$default")
    assert status == 400 and "allow_unknown_user" in description
    with pytest.raises(ValueError, match="would become unrestricted"):
        world.broker.admission.delete_group(VHOST, "$default")
    assert not world.broker.admission.evaluate("joe", "127.0.0.1", None).may_send_to("orders")
    world.broker.admission.put_vhost(VHOST, {"allow_unknown_user": False})
    assert manage(world, "DELETE", "group", name=f"{VHOST}/$default")[0] == 204
    assert not is_admitted(as_user(world))


def test_name_with_slashes_resolves_to_existing_group() -> None:
    world = World({"vhosts": {VHOST: {}, f"{VHOST}/b": {"groups": {"c": group()}}}})
    assert manage(world, "READ", "group", name=f"{VHOST}/b/c")[2]["vhost"] == f"{VHOST}/b"
    assert manage(world, "CREATE", "group", group(users=["x"]), name=f"{VHOST}/b/d")[2]["vhost"] == f"{VHOST}/b"
    world.broker.admission.put_group(VHOST, "b/e", {})
    assert manage(world, "READ", "group", name=f"{VHOST}/b/e")[2]["vhost"] == VHOST
    names = [row[0] for row in manage(world, "QUERY", "group", {"attributeNames": ["name"]})[2]["results"]]
    assert [manage(world, "READ", "group", name=name)[2]["name"] for name in names] == names
