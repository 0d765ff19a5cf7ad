"""Permissions to create, delete, bind, freeze, purge and manage, and the queue count limit."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.management.operations import REQUIRED_PERMISSIONS
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.states import ACCEPTED, Rejected
from jmsish.codec.termini import Source, Target
from tests.support.broker.management import manage_as, request
from tests.support.broker.policies import (
    LINK,
    LinkRecorder,
    as_user,
    config,
    denial_counts,
    error_fields,
    group,
    policy_world,
    to,
)
from tests.support.broker.world import Peer, World

BINDING = {"exchange": "amq.topic", "queue": "q", "key": "k"}

REQUESTS: list[tuple[str, str, str, dict[str, Any], Any]] = [
    ("may_create", "CREATE", "queue", {"name": "new"}, {}),
    ("may_create", "UPDATE", "queue", {"name": "q"}, {"max_messages": 5}),
    ("may_create", "CREATE", "exchange", {"name": "new"}, {"exchange_type": "topic"}),
    ("may_create", "CREATE", "topic", {"name": "new"}, None),
    ("may_delete", "DELETE", "queue", {"name": "q"}, None),
    ("may_delete", "DELETE", "exchange", {"name": "x"}, None),
    ("may_purge", "PURGE", "queue", {"name": "q"}, None),
    ("may_bind", "BIND", "exchange", {"name": "x"}, {"queue": "q", "key": "k"}),
    ("may_bind", "UNBIND", "exchange", {"name": "x"}, {"queue": "q", "key": "bound"}),
    ("may_bind", "REBIND", "exchange", {"name": "x"}, {"add": [["q", "k"]]}),
    ("may_bind", "CREATE", "binding", {"name": "x/q/k"}, {"exchange": "x", "queue": "q", "key": "k"}),
    ("may_bind", "DELETE", "binding", {"name": "x/q/bound"}, None),
    ("may_bind", "REDIRECT", "queue", {"name": "q"}, {"target": "r"}),
    ("may_freeze", "FREEZE", "exchange", {"name": "x"}, {}),
]


def managed_world(**settings: Any) -> tuple[World, Peer]:
    """Create two queues, an exchange and a binding, and connect with the given permissions."""
    world = policy_world(may_manage=True, **settings)
    for name in ("q", "r"):
        world.broker.declare_queue(name)
    world.broker.declare_exchange("x", "direct").bind("q", "bound")
    return world, world.connect()


@pytest.mark.parametrize(("permission", "operation", "kind", "named", "body"), REQUESTS)
@pytest.mark.parametrize("allowed", [True, False])
def test_management_operation_requires_permission(
    permission: str, operation: str, kind: str, named: dict[str, Any], body: Any, allowed: bool
) -> None:
    world, peer = managed_world(**{permission: allowed})
    before = _snapshot(world)
    status, description, _ = manage_as(peer, operation, kind, body, **named)
    if allowed:
        assert 200 <= status < 300, description
    else:
        assert status == 403 and permission in description and "'anonymous'" in description
        assert _snapshot(world) == before


def _snapshot(world: World) -> Any:
    broker = world.broker
    return (
        [(view.name, view.settings, view.redirected_to) for view in broker.queues()],
        [(view.name, view.bindings(), view.is_frozen) for view in broker.exchanges()],
    )


def test_required_permissions_cover_all_mutations() -> None:
    changing = {operation for _, operation, _, _, _ in REQUESTS} | {"THAW", "CANCEL", "bind", "unbind"}
    assert set(REQUIRED_PERMISSIONS) == changing


@pytest.mark.parametrize("operation", ["READ", "QUERY"])
def test_reading_needs_no_permission(operation: str) -> None:
    _, peer = managed_world(**dict.fromkeys(set(REQUIRED_PERMISSIONS.values()), False))
    assert manage_as(peer, operation, "queue", name="q")[0] == 200


BYPASSING: list[tuple[str, str, dict[str, Any], Any]] = [
    ("CREATE", "queue", {"name": "joe.new"}, {"dead_letter": "others"}),
    ("UPDATE", "queue", {"name": "joe.q"}, {"expiry_address": "others"}),
    ("CREATE", "exchange", {"name": "joe.x"}, {"exchange_type": "topic", "alternate": "prices"}),
    ("UPDATE", "exchange", {"name": "mine"}, {"alternate": "prices"}),
    ("REDIRECT", "queue", {"name": "joe.q"}, {"target": "others"}),
    ("REDIRECT", "queue", {"name": "others"}, {"target": "joe.q"}),
    ("BIND", "exchange", {"name": "prices"}, {"queue": "joe.q", "key": "eu.fr"}),
    ("BIND", "exchange", {"name": "mine"}, {"queue": "others", "key": "k"}),
    ("BIND", "exchange", {"name": "mine"}, {"queue": "prices", "kind": "exchange", "key": "k"}),
    ("BIND", "exchange", {"name": "news"}, {"queue": "joe.q", "key": "#"}),
    ("REBIND", "exchange", {"name": "prices"}, {"add": [["joe.q", "k"]]}),
    ("CREATE", "binding", {"name": "prices/joe.q/k"}, None),
    ("bind", "org.apache.qpid.Exchange", {"name": "prices"}, {"destination": "joe.q", "bindingKey": "k"}),
]
"""Requests that would route messages around the user's access lists."""
NARROW = ["joe.*", "mine", "news/eu.*", "$management"]


def narrow(**settings: Any) -> tuple[World, Peer]:
    world = policy_world(sources=NARROW, targets=NARROW, **settings)
    for name in ("joe.q", "joe.r", "others"):
        world.broker.declare_queue(name)
    for name in ("prices", "mine", "news"):
        world.broker.declare_exchange(name, "topic")
    return world, as_user(world)


@pytest.mark.parametrize(("operation", "kind", "named", "body"), BYPASSING)
def test_management_cannot_bypass_access_lists(operation: str, kind: str, named: dict[str, Any], body: Any) -> None:
    world, peer = narrow()
    before = _snapshot(world)
    status, description, _ = manage_as(peer, operation, kind, body, **named)
    assert status == 403 and "'joe'" in description and _snapshot(world) == before
    world, peer = narrow(may_manage=True)
    status, description, _ = manage_as(peer, operation, kind, body, **named)
    assert 200 <= status < 300, description


@pytest.mark.parametrize(
    ("operation", "kind", "named", "body"),
    [
        ("CREATE", "queue", {"name": "joe.new"}, {"dead_letter": "joe.dead", "expiry_address": ""}),
        ("CREATE", "exchange", {"name": "joe.x"}, {"exchange_type": "topic", "alternate": "mine"}),
        ("REDIRECT", "queue", {"name": "joe.q"}, {"target": "joe.r"}),
        ("BIND", "exchange", {"name": "mine"}, {"queue": "joe.q", "key": "any"}),
        ("BIND", "exchange", {"name": "news"}, {"queue": "joe.q", "key": "eu.fr"}),
    ],
)
def test_routing_within_access_lists_is_allowed(operation: str, kind: str, named: dict[str, Any], body: Any) -> None:
    status, description, _ = manage_as(narrow()[1], operation, kind, body, **named)
    assert 200 <= status < 300, description


# --- Access to the management node


@pytest.mark.parametrize(
    ("settings", "allowed"),
    [
        ({"may_manage": True}, True),
        ({"may_manage": True, "sources": [], "targets": []}, True),
        ({"may_manage": False}, False),
        ({}, True),
        ({"sources": ["a*"], "targets": ["a*"]}, False),
        ({"sources": ["$management"], "targets": ["$management"]}, True),
    ],
)
def test_may_manage_overrides_access_lists(settings: dict[str, Any], allowed: bool) -> None:
    world = policy_world(**settings)
    peer = world.connect()
    sender, receiver = peer.sender("$management"), peer.receiver("$management")
    for end in (sender, receiver):
        assert end.detached is not allowed
        assert allowed or error_fields(end.error) == LINK
    assert denial_counts(world) == ((0, 0, 0, 0) if allowed else (2, 0, 1, 1))
    relayed = peer.sender(None).send("m1", properties=to("$management"))
    assert (relayed[0][0] == ACCEPTED) is allowed


# --- Implicit creation


def test_auto_create_requires_may_create() -> None:
    world = policy_world(may_create=False)
    world.broker.declare_queue("there")
    peer = world.connect()
    assert not peer.sender("there").detached and not peer.receiver("there").detached
    for end in (peer.sender("new"), peer.receiver("new")):
        assert end.error is not None and end.error.condition == "amqp:unauthorized-access"
        assert "may_create" in (end.error.description or "")
    assert denial_counts(world) == (2, 0, 1, 1)
    anonymous = peer.sender(None)
    replies = [anonymous.send("m", properties=to(name))[0][0] for name in ("there", "new")]
    assert replies[0] == ACCEPTED and isinstance(replies[1], Rejected) and replies[1].error is not None
    assert replies[1].error.condition == "amqp:unauthorized-access" and not anonymous.detached
    assert [view.name for view in world.broker.queues()] == ["there"]


def test_dynamic_node_requires_may_create() -> None:
    world = policy_world(may_create=False)
    peer = world.connect()
    for end in (peer.receiver(None, dynamic=True), peer.sender(target=Target(dynamic=True))):
        assert error_fields(end.error) == LINK
    assert world.broker.queues() == []


def durable(peer: Peer, topic: str = "news", policy: str = "never") -> Any:
    source = Source(address=topic, durable=2, expiry_policy=policy, capabilities=("topic",))
    return peer.receiver(source=source)


@pytest.mark.parametrize("missing", ["may_create", "may_bind"])
def test_only_durable_subscribe_needs_create_and_bind(missing: str) -> None:
    world = policy_world(**{missing: False})
    peer = world.connect()
    refused = durable(peer)
    assert refused.error is not None and refused.error.condition == "amqp:unauthorized-access"
    assert missing in (refused.error.description or "") and world.broker.subscriptions() == []
    assert not durable(peer, policy="link-detach").detached


def test_resuming_subscription_needs_no_create_or_bind() -> None:
    world = World(config({"groups": {
        "maker": {**group(), "users": ["alice"]}, "reader": {**group(may_create=False, may_bind=False)},
    }}))  # fmt: skip
    ends = [LinkRecorder(), LinkRecorder()]
    for name, end in zip(("alice", "bob"), ends, strict=True):
        peer = as_user(world, name, container_id="desk")
        source = Source(address="news", durable=2, expiry_policy="never", capabilities=("topic",))
        peer.session.receiver("mine", source=source, target=Target(address="x"), context=end)
        world.run()
        assert not end.detached
        peer.cut()


# --- Queue count


def limited(**policy: Any) -> World:
    return World({"policy": {"max_queues": 2, **policy}, "queues": {"one": {}}})


def test_max_queues_applies_to_every_way_of_creation() -> None:
    world = limited()
    peer = world.connect()
    assert not peer.sender("two").detached
    ends = [peer.sender("three"), peer.receiver("three"), peer.receiver(None, dynamic=True), durable(peer),
            durable(peer, policy="link-detach")]  # fmt: skip
    for end in ends:
        assert end.error is not None and end.error.condition == "amqp:resource-limit-exceeded"
        assert "max_queues is 2" in (end.error.description or "")
    ((outcome,),) = peer.sender(None).send("m", properties=to("three"))
    assert isinstance(outcome, Rejected) and outcome.error is not None
    assert outcome.error.condition == "amqp:resource-limit-exceeded"
    assert manage_as(peer, "CREATE", "queue", name="three")[0] == 409
    assert manage_as(peer, "UPDATE", "queue", {"max_messages": 1}, name="one")[0] == 200
    assert not peer.sender("one").detached and len(world.broker.queues()) == 2
    world.broker.delete_queue("two")
    assert not peer.sender("three").detached


def test_management_replies_need_no_queue() -> None:
    world = World(
        {
            "policy": {"max_queues": 1},
            "queues": {"one": {}},
            **config(may_manage=True, may_create=False, allow_dynamic_source=False, sources=[], targets=[]),
        }
    )
    peer = world.connect()
    replies = peer.receiver("$management", credit=9, target=Target(address="me"))
    sender = peer.sender("$management")
    sender.send_payload(request("DELETE", "queue", name="one", reply_to="me"))
    sender.send_payload(request("QUERY", "queue", reply_to="me"))
    deleted, queried = (ReceivedMessage(delivery.payload) for delivery in replies.take())
    assert deleted.application_properties()["statusCode"] == 204
    assert queried.body()[1]["results"] == [] == world.broker.queues(), "the reply queue is not listed"
    assert world.connect().receiver("$management").detached is False
    replies.detach(closed=False)
    assert not peer.connection.temporaries and next(iter(peer.connection.reply_queues.values())).deleted
    again = peer.receiver("$management", credit=9, target=Target(address="me"))
    sender.send_payload(request("QUERY", "queue", reply_to="me"))
    assert len(again.take()) == 1


def test_dead_letter_queue_is_exempt_from_max_queues() -> None:
    world = limited(max_queues=1)
    world.broker.declare_queue("one", max_delivery_attempts=1)
    peer = world.connect()
    peer.sender("one").send("m1")
    receiver = peer.receiver("one", credit=1)
    receiver.dispose(receiver.take(), Rejected())
    assert world.bodies("DLQ") == ["m1"]


def test_subscription_can_be_replaced_at_max_queues() -> None:
    world = limited()
    peer = world.connect(container_id="desk")
    for topic in ("news", "sport"):
        source = Source(address=topic, durable=2, expiry_policy="never", capabilities=("topic",))
        link = peer.session.receiver("mine", source=source, target=Target(address="x"), context=LinkRecorder())
        world.run()
        assert link.local_open and world.broker.subscriptions()[0].topic == topic
        link.detach(closed=False)
        world.run()
