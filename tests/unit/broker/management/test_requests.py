"""A management request is obeyed or refused. No part of it is ignored."""

from types import SimpleNamespace

import pytest

from jmsish.broker.management.operations import BROKER_ENTITY_TYPES, process_router_request
from jmsish.broker.router.entities import ENTITY_TYPES
from jmsish.broker.security.permissions import PERMISSIVE
from jmsish.codec.message import AMQP_SEQUENCE, AMQP_VALUE, DATA, ReceivedMessage
from tests.support.broker.management import manage, manage_as, request
from tests.support.broker.policies import as_user, policy_world
from tests.support.broker.stored import StoredWorld
from tests.support.router.network import Network

JSON = '{"selector": "n = 1"}'
unreadable_bodies = pytest.mark.parametrize(
    ("section", "body"),
    [(DATA, JSON.encode()), (AMQP_VALUE, JSON), (AMQP_SEQUENCE, [{"selector": "n = 1"}])],
    ids=["data", "text", "sequence"],
)


def changing_operations(entity_types):
    for entity_type in entity_types:
        for operation in entity_type.operations:
            if operation not in ("READ", "BROWSE", "getStatistics"):
                for kind in (entity_type.name, *entity_type.aliases):
                    yield operation, kind


@unreadable_bodies
def test_broker_refuses_every_change_with_unreadable_body(world, section, body):
    peer = world.connect()
    peer.sender("q").send("m1")
    world.broker.declare_exchange("q", "topic")
    for operation, kind in changing_operations(BROKER_ENTITY_TYPES):
        status, description, _ = manage_as(peer, operation, kind, body, section=section, name="q")
        assert status == 400, (operation, kind)
        assert "must be a map" in description, (operation, kind)
    assert world.bodies() == ["m1"]


@unreadable_bodies
def test_router_refuses_every_change_with_unreadable_body(section, body):
    router = Network("A")["A"]
    requester = SimpleNamespace(permissions=PERMISSIVE)
    for operation, kind in changing_operations(ENTITY_TYPES):
        payload = request(operation, kind, body, section=section, name="q")
        _, response = process_router_request(router, payload, requester, ENTITY_TYPES)
        properties = ReceivedMessage(response).application_properties()
        assert properties["statusCode"] == 400, (operation, kind)
        assert "must be a map" in properties["statusDescription"], (operation, kind)


@pytest.mark.parametrize(("section", "body"), [(DATA, b""), (DATA, b"{}"), (AMQP_SEQUENCE, []), (AMQP_VALUE, None)])
def test_empty_body_is_obeyed(world, section, body):
    world.connect().sender("q").send("m1")
    assert manage(world, "PURGE", "queue", body, section=section, name="q")[2] == {"purged": 1}


@pytest.mark.parametrize("operation", ["READ", "QUERY", "BROWSE"])
def test_reading_ignores_binary_body(world, operation):
    world.broker.declare_queue("q")
    assert manage(world, operation, "queue", b"\x00", section=DATA, name="q")[0] == 200


def test_purge_under_broker_j_type_refuses_misspelt_selector(world):
    world.connect().sender("q").send("m1")
    assert manage(world, "PURGE", "org.apache.qpid.Queue", {"filter": "n = 1"}, name="q")[0] == 400
    assert world.bodies() == ["m1"]


@pytest.mark.parametrize("operation", ["CREATE", "UPDATE"])
def test_null_durable_survives_restart(tmp_path, operation):
    world = StoredWorld(tmp_path)
    try:
        if operation == "UPDATE":
            world.broker.declare_queue("q")
            world.broker.declare_exchange("x", "direct")
        assert manage(world, operation, "queue", {"durable": None}, name="q")[0] < 300
        assert manage(world, operation, "exchange", {"durable": None, "exchange_type": "direct"}, name="x")[0] < 300
        world.connect().sender("q").send("m1", durable=True)
        world.crash()
        assert world.queue("q").depth == 1
        assert world.broker.exchange("x").type == "direct"
    finally:
        world.store.close()


def test_null_durable_is_false_without_store(world):
    assert manage(world, "CREATE", "queue", {"durable": None}, name="q")[2]["durable"] is False


@pytest.mark.parametrize(
    ("source", "target", "status"),
    [("blue", "green", 403), ("mine.a", "green", 403), ("blue", "mine.b", 403), ("mine.a", "mine.b", 200)],
)
def test_ending_redirect_needs_both_queues(source, target, status):
    allowed = ["mine.*", "$management"]
    world = policy_world(sources=allowed, targets=allowed, may_bind=True)
    world.broker.declare_queue(source)
    world.broker.declare_queue(target)
    world.broker.redirect(source, target)
    assert manage_as(as_user(world), "REDIRECT", "queue", name=source)[0] == status
    assert world.queue(source).redirected_to == (None if status == 200 else target)
