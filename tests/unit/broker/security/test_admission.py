"""Connection admission checks, in the order that the broker applies them, and their counters."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from jmsish.broker import VhostDenials
from tests.support.broker.policies import OPEN, as_user, config, group, is_admitted, policy_world
from tests.support.broker.world import World


def denials(world: World, vhost: str = "$default") -> VhostDenials:
    return world.broker.denials.vhosts[vhost]


def test_default_policy_admits_and_counts_everyone() -> None:
    world = World()
    peer = world.connect(hostname="anything")
    permissions = world.broker.admission.evaluate("joe", "1.2.3.4", None)
    assert (permissions.vhost, permissions.group, permissions.max_senders) == ("$default", "$default", None)
    assert permissions.may_send_to("a") and permissions.may_receive_from("b") and permissions.may_administer
    assert denials(world) == VhostDenials(connections_approved=1, connections_current=1)
    peer.close()
    assert denials(world).connections_current == 0
    counters = world.broker.denials
    assert (counters.connections_processed, counters.connections_current, counters.total_denials) == (1, 0, 0)


def test_users_without_vhosts_get_default_vhost() -> None:
    world = World({"users": {"alice": {"password": "secret"}}})
    assert world.broker.admission.evaluate("alice", "1.2.3.4", "x").vhost == "$default"


# --- Broker connection limit


def test_broker_limit_closes_socket_silently() -> None:
    world = World({"policy": {"max_connections": 2}})
    first, second = world.connect(), world.connect()
    third = world.connect()
    assert third.connection.closed and third.connection.take_output() == b"" and third.engine.remote is None
    counters = world.broker.denials
    assert (counters.connections_processed, counters.connections_denied, counters.connections_current) == (3, 1, 2)
    assert counters.total_denials == 1 and not first.closed
    second.close()
    assert is_admitted(world.connect()) and counters.connections_current == 2
    third.cut()
    assert counters.connections_current == 2


def test_broker_limit_counts_pending_connections() -> None:
    world = World({"policy": {"max_connections": 1}})
    world.broker.accept(trusted=False, peer="10.0.0.1:1")
    assert world.broker.accept(trusted=False, peer="10.0.0.1:2").closed


# --- Virtual host

TWO: dict[str, Any] = {
    "vhosts": {
        "shop": {"aliases": ["shop.example.com"], "groups": {"all": group()}},
        "*.eu": {"groups": {"all": group()}},
    }
}


@pytest.mark.parametrize(
    ("hostname", "vhost"),
    [("shop", "shop"), ("SHOP.example.com", "shop"), ("fr.eu", "*.eu"), ("other", None), (None, None)],
)
def test_hostname_selects_vhost(hostname: str | None, vhost: str | None) -> None:
    world = World(TWO)
    peer = world.connect(hostname=hostname)
    assert is_admitted(peer) is (vhost is not None)
    if vhost is not None:
        assert peer.connection.permissions.vhost == vhost and denials(world, vhost).connections_approved == 1
    else:
        assert world.broker.denials.connections_denied == world.broker.denials.total_denials == 1


def test_unknown_hostname_uses_default_vhost() -> None:
    world = World({"policy": {"default_vhost": "shop"}, **TWO})
    assert world.connect(hostname="other").connection.permissions.vhost == "shop"


# --- User group

GROUPS: dict[str, Any] = {
    "vhosts": {
        "$default": {
            "allow_unknown_user": False,
            "groups": {"staff": {"users": ["alice", "bob"], **OPEN}, "guests": {"users": ["carl"], **OPEN}},
        }
    }
}


@pytest.mark.parametrize(("user", "name"), [("alice", "staff"), ("carl", "guests"), ("eve", None), ("*", None)])
def test_user_gets_listed_group(user: str, name: str | None) -> None:
    world = World(GROUPS)
    peer = as_user(world, user)
    assert is_admitted(peer) is (name is not None)
    if name is not None:
        assert (peer.connection.permissions.group, peer.connection.permissions.user) == (name, user)
    else:
        assert denials(world).connections_denied == 1


def test_wildcard_group_takes_unlisted_users() -> None:
    world = World(config(GROUPS["vhosts"]["$default"] | {"groups": {**GROUPS["vhosts"]["$default"]["groups"],
                  "all": group()}, "allow_unknown_user": True}))  # fmt: skip
    assert as_user(world, "alice").connection.permissions.group == "staff"
    assert as_user(world, "eve").connection.permissions.group == "all"


def test_allowed_unknown_user_gets_default_group() -> None:
    vhost = {"allow_unknown_user": True, "groups": {"staff": {"users": ["alice"], **OPEN},
             "$default": {**OPEN, "max_senders": 1}}}  # fmt: skip
    permissions = as_user(World({"vhosts": {"$default": vhost}}), "eve").connection.permissions
    assert (permissions.group, permissions.max_senders) == ("$default", 1)


def test_default_group_requires_allow_unknown_user() -> None:
    vhost = {"groups": {"$default": dict(OPEN)}}
    assert not is_admitted(as_user(World({"vhosts": {"$default": vhost}}), "eve"))


def test_implied_default_group_cannot_administer() -> None:
    vhost = {"allow_unknown_user": True, "max_message_size": 5, "groups": {"staff": {"users": ["alice"], **OPEN}}}
    permissions = as_user(World({"vhosts": {"$default": vhost}}), "eve").connection.permissions
    assert permissions.group == "$default" and permissions.max_message_size == 5 and permissions.may_send_to("a")
    assert not permissions.may_administer


def test_user_without_name_is_anonymous() -> None:
    world = World({"vhosts": {"$default": {"groups": {"x": {"users": ["anonymous"], **OPEN}}}}})
    assert world.connect().connection.permissions.user == "anonymous"
    assert not is_admitted(as_user(world, "joe"))


def test_in_process_user_name_selects_group() -> None:
    assert as_user(World(GROUPS), "alice", trusted=True).connection.permissions.group == "staff"


# --- Remote host


@pytest.mark.parametrize(
    ("hosts", "peer", "admitted"),
    [
        (["*"], "10.0.0.1:4000", True),
        ([], "10.0.0.1:4000", False),
        (["10.0.0.1"], "10.0.0.1:4000", True),
        (["10.0.0.1"], "10.0.0.2:4000", False),
        (["10.0.0.1-10.0.0.5", "::1"], "10.0.0.3:1", True),
        (["10.0.0.1-10.0.0.5", "::1"], "[::1]:1", True),
        (["localhost"], "vm://test", True),
        ([], "vm://test", False),
    ],
)
def test_remote_hosts(hosts: list[str], peer: str, admitted: bool) -> None:
    world = policy_world(remote_hosts=hosts)
    assert is_admitted(world.connect(peer=peer)) is admitted
    assert denials(world).connections_denied == (not admitted)


# --- Virtual host connection limits


def test_vhost_connection_limit() -> None:
    world = policy_world({"max_connections": 2})
    first = as_user(world, "a", peer="10.0.0.1:1")
    assert is_admitted(first) and is_admitted(as_user(world, "b", peer="10.0.0.2:1"))
    assert not is_admitted(as_user(world, "c", peer="10.0.0.3:1"))
    assert denials(world) == VhostDenials(connections_approved=2, connections_denied=1, connections_current=2)
    first.cut()
    assert is_admitted(as_user(world, "c"))


@pytest.mark.parametrize(("vhost", "group_limit"), [(2, None), (9, 2), (1, 2)])
def test_group_overrides_per_user_limit(vhost: int, group_limit: int | None) -> None:
    settings = {} if group_limit is None else {"max_connections_per_user": group_limit}
    world = policy_world({"max_connections_per_user": vhost}, **settings)
    joe = [as_user(world, "joe", peer=f"10.0.0.{number}:1") for number in range(3)]
    assert [is_admitted(peer) for peer in joe] == [True, True, False]
    assert is_admitted(as_user(world, "ann", peer="10.0.0.1:1"))
    joe[0].close()
    assert is_admitted(as_user(world, "joe"))


@pytest.mark.parametrize(("vhost", "group_limit"), [(2, None), (9, 2), (1, 2)])
def test_group_overrides_per_host_limit(vhost: int, group_limit: int | None) -> None:
    settings = {} if group_limit is None else {"max_connections_per_host": group_limit}
    world = policy_world({"max_connections_per_host": vhost}, **settings)
    here = [as_user(world, f"user{number}", peer=f"10.0.0.1:{number}") for number in range(3)]
    assert [is_admitted(peer) for peer in here] == [True, True, False]
    assert is_admitted(as_user(world, "ann", peer="10.0.0.2:1"))
    here[0].cut()
    assert is_admitted(as_user(world, "joe", peer="10.0.0.1:9"))


def test_zero_limit_denies_all() -> None:
    for settings in ({"max_connections": 0}, {"max_connections_per_user": 0}, {"max_connections_per_host": 0}):
        assert not is_admitted(as_user(policy_world(settings)))


def test_denied_connection_does_not_evict_existing_one() -> None:
    """Policy is checked before sole-connection enforcement."""
    world = policy_world({"max_connections": 1})
    sole = ("sole-connection-for-container",)
    first = as_user(world, "joe", container_id="same", desired_capabilities=sole)
    second = as_user(world, "eve", container_id="same", desired_capabilities=sole,
                     properties={"sole-connection-enforcement-policy": 1})  # fmt: skip
    assert not is_admitted(second) and not first.closed
    assert world.broker.admission.connection_counts("$default").total == 1


@pytest.mark.parametrize("settings", [{"users": ["joe"]}, {"max_sessions": 1, "max_senders": 0}])
def test_long_user_name_is_truncated_in_log(settings: dict[str, Any], caplog: pytest.LogCaptureFixture) -> None:
    peer = as_user(policy_world(**settings), "x" * 8000)
    if not peer.closed:
        peer.sender("q")
        assert peer.engine.remote is not None
        peer.engine.remote = replace(peer.engine.remote, channel_max=9)
        peer.begin()
    assert caplog.records and all(len(record.getMessage()) < 1000 for record in caplog.records)


def test_frames_pipelined_after_denied_open_are_ignored() -> None:
    world = policy_world(remote_hosts=[])
    peer = world.connect()
    assert not is_admitted(peer) and world.broker.queues() == [] and world.broker.connections() == []


# --- Sizes


@pytest.mark.parametrize("group_limit", [None, 0, 3])
@pytest.mark.parametrize("vhost_limit", [None, 0, 2])
def test_most_specific_message_size_wins(vhost_limit: int | None, group_limit: int | None) -> None:
    """An unset limit is inherited. Zero means unlimited."""
    vhost = {} if vhost_limit is None else {"max_message_size": vhost_limit}
    settings = {} if group_limit is None else {"max_message_size": group_limit}
    world = World({"policy": {"max_message_size": 1, "on_oversize": "link"}, **config(vhost, **settings)})
    permissions = world.connect().connection.permissions
    assert permissions.max_message_size == next(size for size in (group_limit, vhost_limit, 1) if size is not None)
    assert permissions.on_oversize == "link"


@pytest.mark.parametrize("size", [1 << 31, 1 << 32, (1 << 63) - 1, (1 << 64) - 1])
def test_message_size_supports_64_bits(size: int) -> None:
    assert policy_world(max_message_size=size).connect().connection.permissions.max_message_size == size
