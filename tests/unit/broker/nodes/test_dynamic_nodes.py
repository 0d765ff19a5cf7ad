"""Properties and lifetime policies of dynamic nodes (AMQP 3.5.9 to 3.5.13)."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.termini import Target
from jmsish.types import Array, Described, Symbol, ULong
from tests.support.broker.pubsub import attach, condition
from tests.support.broker.world import Peer, World

TOPIC = "topic"
TYPES = ("direct", TOPIC, "fanout", "headers")


@pytest.fixture
def peer(world: World) -> Peer:
    """Connect to a broker that has one exchange of each type, named after the type."""
    for type in TYPES:
        world.broker.declare_exchange(type, type, unroutable="discard")
    return world.connect("client")


def create_node(
    peer: Peer, role: str = "target", *, kind: str = "topic", **properties: Any
) -> tuple[Any, str, dict[Any, Any]]:
    """Attach to a dynamic node. Return the link, the address and the granted node properties."""
    requested = {Symbol(name.replace("_", "-")): value for name, value in properties.items()}
    options: dict[str, Any] = {"dynamic": True, "capabilities": (kind,), "dynamic_node_properties": requested or None}
    if role == "target":
        end: Any = peer.sender(target=Target(**options))
        terminus = end.link.remote_target
    else:
        end = attach(peer, **options)
        terminus = end.link.remote_source
    assert not end.detached, end.error
    return end, terminus.address, dict(terminus.dynamic_node_properties or {})


def policy(code: int) -> Described:
    return Described(ULong(code), [])


ON_CLOSE = {"lifetime-policy": policy(0x2B)}


@pytest.mark.parametrize("type", TYPES)
def test_topic_capability_creates_exchange(world: World, peer: Peer, type: str) -> None:
    _, address, granted = create_node(peer, exchange_type=type)
    view = world.broker.exchange(address)
    assert view.type == type and granted == {"exchange-type": type, **ON_CLOSE}
    receiver = attach(peer, address=address)
    peer.sender(address).send("m1")
    assert receiver.receive() == ["m1"]


def test_exchange_type_defaults_to_topic(world: World, peer: Peer) -> None:
    _, address, granted = create_node(peer)
    assert world.broker.exchange(address).type == TOPIC and granted == ON_CLOSE


@pytest.mark.parametrize("role", ["target", "source"])
@pytest.mark.parametrize("kind", ["topic", "queue"])
def test_only_supported_properties_are_echoed(world: World, peer: Peer, role: str, kind: str) -> None:
    alternate = {} if kind == "queue" else {"alternate_exchange": "fanout"}
    _, address, granted = create_node(
        peer, role, kind=kind, durable=True, exclusive=True, auto_delete=True, unheard_of=1,
        lifetime_policy=policy(0x2C), supported_dist_modes=Symbol("copy"), exchange_type="direct", **alternate,
    )  # fmt: skip
    modes = granted.pop("supported-dist-modes")
    common = {"durable": True, "exclusive": True, "auto-delete": True, "lifetime-policy": policy(0x2C)}
    if kind == "topic":
        view = world.broker.exchange(address)
        assert granted == {**common, "exchange-type": "direct", "alternate-exchange": "fanout"} and modes == "copy"
        assert view.settings.durable and view.settings.alternate == "fanout" and view.type == "direct"
    else:
        assert granted == common and list(modes) == ["move", "copy"]
        assert world.broker.queue(address).settings.durable


def test_queue_ignores_alternate_exchange(peer: Peer) -> None:
    _, _, granted = create_node(peer, kind="queue", alternate_exchange="fanout")
    assert granted == ON_CLOSE


def test_exclusive_node_rejects_other_consumers(world: World, peer: Peer) -> None:
    for kind in ("queue", "topic"):
        _, address, _ = create_node(peer, kind=kind, exclusive=True)
        assert condition(attach(world.connect(), address=address)) == "amqp:resource-locked"
        assert not attach(peer, address=address).detached
        assert not world.connect().sender(address).detached


@pytest.mark.parametrize(("name", "value", "refused"), [
    ("durable", 1, "amqp:invalid-field"), ("exclusive", "yes", "amqp:invalid-field"),
    ("auto-delete", 0, "amqp:invalid-field"), ("exchange-type", "unknown", "amqp:invalid-field"),
    ("exchange-type", 7, "amqp:invalid-field"), ("exchange-type", [], "amqp:invalid-field"),
    ("alternate-exchange", 7, "amqp:invalid-field"), ("alternate-exchange", "nobody", "amqp:not-found"),
    ("lifetime-policy", Described(ULong(0x2F), []), "amqp:invalid-field"), ("lifetime-policy", 7, "amqp:invalid-field"),
    ("lifetime-policy", Described([], []), "amqp:invalid-field"), ("supported-dist-modes", 7, "amqp:invalid-field"),
])  # fmt: skip
def test_invalid_property_creates_nothing(world: World, peer: Peer, name: str, value: Any, refused: str) -> None:
    target = Target(dynamic=True, capabilities=("topic",), dynamic_node_properties={Symbol(name): value})
    sender = peer.sender(target=target)
    assert condition(sender) == refused and name in str(sender.error.description)
    assert len(world.broker.exchanges()) == 8 and world.broker.queues() == []


def exists(world: World, address: str) -> bool:
    return address in {
        *(view.name for view in world.broker.queues()),
        *(view.name for view in world.broker.exchanges()),
    }


@pytest.mark.parametrize("form", [policy(0x2B), Described(Symbol("amqp:delete-on-close:list"), [])])
@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_delete_on_close(world: World, peer: Peer, kind: str, form: Described) -> None:
    end, address, granted = create_node(peer, kind=kind, lifetime_policy=form)
    reader = attach(world.connect(), address=address)
    end.detach()
    assert granted == {"lifetime-policy": form} and not exists(world, address)
    assert condition(reader) == "amqp:resource-deleted"


@pytest.mark.parametrize("code", [0x2C, 0x2E])
@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_delete_on_no_links(world: World, peer: Peer, kind: str, code: int) -> None:
    end, address, granted = create_node(peer, kind=kind, lifetime_policy=policy(code))
    reader, sender = (
        attach(world.connect(), address=address, expiry_policy="link-detach"),
        world.connect().sender(address),
    )
    assert granted == {"lifetime-policy": policy(code)}
    for left in (end, reader):
        left.detach()
        world.advance(1)
        assert exists(world, address)
    sender.detach()
    world.advance(1)
    assert not exists(world, address)


@pytest.mark.parametrize(("code", "stays"), [(0x2C, False), (0x2D, True), (0x2E, True)])
def test_no_messages_policies_keep_nonempty_queue(world: World, peer: Peer, code: int, stays: bool) -> None:
    end, address, _ = create_node(peer, kind="queue", lifetime_policy=policy(code))
    end.send("m1", "m2")
    end.detach()
    world.advance(1)
    assert exists(world, address) == stays
    if not stays:
        return
    reader = attach(world.connect(), address=address)
    first, second = reader.take()
    reader.accept([first])
    world.advance(1)
    assert exists(world, address)
    reader.accept([second])
    world.advance(1)
    assert exists(world, address) == (code == 0x2E)  # this policy also waits for the last link
    reader.detach()
    world.advance(1)
    assert not exists(world, address)


@pytest.mark.parametrize("code", [0x2C, 0x2D, 0x2E])
def test_node_can_outlive_its_connection(world: World, peer: Peer, code: int) -> None:
    end, address, _ = create_node(peer, kind="queue", lifetime_policy=policy(code))
    end.send("m1")
    reader = attach(world.connect(), address=address, credit=0)
    peer.close()
    world.advance(1)
    assert reader.receive(1) == ["m1"] and exists(world, address)


@pytest.mark.parametrize("code", [0x2B, 0x2C, 0x2D, 0x2E])
@pytest.mark.parametrize("kind", ["queue", "topic"])
@pytest.mark.parametrize("closed", [True, False])
def test_exclusive_node_ends_with_its_connection(world: World, peer: Peer, kind: str, code: int, closed: bool) -> None:
    end, address, _ = create_node(peer, kind=kind, lifetime_policy=policy(code), exclusive=True)
    sender = world.connect().sender(address)
    if kind == "queue":
        end.send("m1")
    end.detach(closed=closed)
    world.advance(1)
    peer.close()
    world.advance(1)
    assert not exists(world, address) and condition(sender) == "amqp:resource-deleted"


@pytest.mark.parametrize("properties", [{"durable": True}, {"auto_delete": False}])
@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_durable_node_stays_until_deleted(world: World, peer: Peer, kind: str, properties: dict[str, Any]) -> None:
    end, address, granted = create_node(peer, kind=kind, **properties)
    assert "lifetime-policy" not in granted
    end.detach()
    peer.close()
    world.advance(1)
    assert exists(world, address)
    (world.broker.delete_queue if kind == "queue" else world.broker.delete_exchange)(address)
    assert not exists(world, address)


@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_auto_delete_means_delete_on_no_links(world: World, peer: Peer, kind: str) -> None:
    end, address, granted = create_node(peer, kind=kind, durable=True, auto_delete=True)
    assert granted == {"durable": True, "auto-delete": True, "lifetime-policy": policy(0x2C)}
    end.detach()
    world.advance(1)
    assert not exists(world, address)


def test_lifetime_policy_overrides_auto_delete(peer: Peer) -> None:
    assert create_node(peer, auto_delete=False, lifetime_policy=policy(0x2C))[2] == {"lifetime-policy": policy(0x2C)}


def test_distribution_modes_can_be_array(peer: Peer) -> None:
    _, _, granted = create_node(peer, kind="queue", supported_dist_modes=Array([Symbol("move"), Symbol("copy")], 0xA3))
    assert list(granted["supported-dist-modes"]) == ["move", "copy"]


@pytest.mark.parametrize("code", [0x2B, 0x2C, 0x2D, 0x2E])
@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_non_closing_detach_keeps_node(world: World, peer: Peer, kind: str, code: int) -> None:
    end, address, _ = create_node(peer, kind=kind, lifetime_policy=policy(code))
    other = world.connect().sender(address)
    end.detach(closed=False)
    other.detach()
    world.advance(1)
    assert exists(world, address)
    peer.close()
    world.advance(1)
    assert not exists(world, address)


@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_reattach_reports_original_properties(peer: Peer, kind: str) -> None:

    def attach_link(**source: Any) -> Any:
        receiver = attach(peer, "link", capabilities=(kind,), **source)
        return receiver, receiver.link.remote_source.address, receiver.link.remote_source.dynamic_node_properties

    requested = {Symbol("exclusive"): True, **ON_CLOSE}
    first, address, granted = attach_link(dynamic=True, dynamic_node_properties=requested)
    first.detach(closed=False)
    second, *reply = attach_link(dynamic=True, dynamic_node_properties={Symbol("durable"): True})
    assert granted == requested and reply == [address, requested]
    second.detach(closed=False)
    assert attach_link(address=address)[1:] == (address, requested)
