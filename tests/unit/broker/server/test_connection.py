"""Opening and closing connections."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.states import AmqpError
from jmsish.sasl.negotiation import SaslClient
from tests.support.broker.world import World

SOLE = "sole-connection-for-container"
USERS = {"users": {"alice": {"password": "secret"}, "bob": {"password": "hidden"}}}


def test_open_reports_capabilities_and_product(world: World) -> None:
    remote = world.connect().engine.remote
    assert remote is not None
    assert set(remote.offered_capabilities) >= {SOLE, "ANONYMOUS-RELAY", "DELAYED_DELIVERY", "SHARED-SUBS"}
    assert remote.properties is not None and remote.properties["product"] == "jmsish"
    assert set(remote.properties) == {"product", "version", "platform"}


@pytest.mark.parametrize(
    ("sasl", "identity"),
    [
        (SaslClient(), "anonymous"),
        (SaslClient(username="carol", password="whatever"), "carol"),
        (SaslClient(mechanisms=["ANONYMOUS"]), "anonymous"),
    ],
)
@pytest.mark.parametrize("trusted", [True, False])
def test_any_login_succeeds_without_users(world: World, sasl: SaslClient, identity: str, trusted: bool) -> None:
    peer = world.connect(sasl=sasl, trusted=trusted)
    assert not peer.failed and world.broker.connections()[0].identity == identity


@pytest.mark.parametrize(
    ("sasl", "succeeds"),
    [
        (SaslClient(username="alice", password="secret"), True),
        (SaslClient(username="bob", password="hidden"), True),
        (SaslClient(username="alice", password="hidden"), False),
        (SaslClient(username="alice", password=""), False),
        (SaslClient(username="carol", password="\0"), False),
        (SaslClient(), False),
        (SaslClient(mechanisms=["ANONYMOUS"]), False),
    ],
)
def test_only_configured_users_can_log_in(sasl: SaslClient, succeeds: bool) -> None:
    world = World(USERS)
    peer = world.connect(sasl=sasl, trusted=False)
    assert bool(peer.failed) is not succeeds
    assert len(world.broker.connections()) == succeeds
    if not succeeds:
        assert peer.failed[0].condition == "amqp:unauthorized-access"
        peer.cut()
        assert peer.connection.closed


def test_in_process_connection_skips_password_check() -> None:
    world = World(USERS)
    peer = world.connect(sasl=SaslClient(username="anybody", password="x"), trusted=True)
    assert not peer.failed and world.broker.connections()[0].identity == "anybody"


def _container(world: World, **options: Any) -> Any:
    return world.connect("same", **options)


@pytest.mark.parametrize(("first", "second"), [((), (SOLE,)), ((SOLE,), ()), ((SOLE,), (SOLE,))])
def test_sole_container_rejects_second_connection(
    world: World, first: tuple[str, ...], second: tuple[str, ...]
) -> None:
    one = _container(world, desired_capabilities=first)
    two = _container(world, desired_capabilities=second)
    (error,) = two.closed
    assert isinstance(error, AmqpError) and error.condition == "amqp:invalid-field"
    assert error.info == {"invalid-field": "container-id"}
    assert two.engine.remote.properties["amqp:connection-establishment-failed"] is True
    assert not one.closed and len(world.broker.connections()) == 1
    one.close()
    assert not _container(world, desired_capabilities=second).closed


def test_duplicate_container_id_is_allowed_by_default(world: World) -> None:
    assert not _container(world).closed and not _container(world).closed


def test_connection_view(world: World) -> None:
    peer = world.connect("c1")
    peer.sender()
    peer.receiver()
    peer.receiver("other", session=peer.begin())
    peer.controller().declare()
    (view,) = world.broker.connections()
    assert (view.container_id, view.peer) == ("c1", "memory")
    assert (view.sessions, view.senders, view.receivers, view.transactions) == (2, 2, 2, 1)
    peer.close()
    assert world.broker.connections() == []


def test_broker_close_forces_connections_closed(world: World) -> None:
    peer = world.connect()
    peer.sender().send("m1")
    peer.receiver(credit=1)
    world.broker.close()
    world.run()
    (error,) = peer.closed
    assert error is not None and error.condition == "amqp:connection:forced"
    assert peer.connection.closed
    assert world.depth() == (1, 0)


def test_transfer_pipelined_with_close_is_enqueued(world: World) -> None:
    peer = world.connect()
    peer.sender()
    late = world.connect("pipelined")
    assert not late.failed
    sender = late.sender()
    sender.send("m1", run=False, settled=True)
    late.engine.close()
    world.run()
    assert late.connection.closed and world.bodies() == ["m1"]


def test_garbage_closes_only_its_connection(world: World) -> None:
    healthy = world.connect()
    healthy.sender().send("m1")
    held = healthy.receiver(credit=1)
    garbage = world.connect()
    garbage.connection.receive(b"\x00\x00\x00\x08\x02\x00\x00\x00garbage that is no frame at all")
    world.run()
    assert garbage.connection.closed
    assert len(world.broker.connections()) == 1
    held.accept(held.take())
    assert world.queue().depth == 0


def test_repeated_eof_is_harmless(world: World) -> None:
    peer = world.connect()
    peer.close()
    peer.connection.receive_eof()
    peer.connection.receive_eof()
    assert peer.connection.closed and world.broker.connections() == []
