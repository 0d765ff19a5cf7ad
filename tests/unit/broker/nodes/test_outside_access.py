"""Subscriptions and temporary nodes under outside interference: direct readers, deletion and link stealing."""

from __future__ import annotations

import gc
import weakref
from typing import Any

import pytest

from jmsish.codec.termini import Source, Target
from tests.support.broker.management import request
from tests.support.broker.pubsub import (
    NamedReceiver,
    attach,
    condition,
    durable,
    look_up,
    only_subscription,
    publisher,
    shared,
    shared_durable,
)
from tests.support.broker.world import Peer, World


def temporary(peer: Peer, name: str = "mine", *capabilities: str) -> Any:
    """Attach a receiver to a new temporary node."""
    receiver = NamedReceiver(peer, peer.session, name, {"source": Source(dynamic=True, capabilities=capabilities)})
    peer.world.run()
    receiver.flow(10)
    return receiver


@pytest.mark.parametrize("closed", [True, False])
def test_volatile_subscription_ends_with_direct_reader(world: World, closed: bool) -> None:
    """A consumer attached by queue name delays the deletion only until it detaches."""
    peer, other = world.connect(), world.connect()
    subscriber = shared(peer)
    reader = other.receiver(only_subscription(world).queue, credit=1)
    subscriber.detach(closed=closed)
    assert only_subscription(world).consumers == 1
    reader.detach()
    assert world.broker.subscriptions() == [] and world.broker.queues() == []


def test_direct_reader_close_keeps_durable_subscription(world: World) -> None:
    peer = world.connect("client")
    for subscribe in (durable, shared_durable):
        subscribe(peer, subscribe.__name__).detach(closed=False)
    for view in world.broker.subscriptions():
        peer.receiver(view.queue, credit=1).detach(closed=True)
    assert len(world.broker.subscriptions()) == 2


@pytest.mark.parametrize("copy", [True, False])
def test_direct_reader_does_not_extend_expiry_timeout(world: World, copy: bool) -> None:
    peer = world.connect()
    options: dict[str, Any] = {"capabilities": ("topic",), "expiry_policy": "link-detach", "timeout": 10}
    attach(peer, "sub", address="news", **options).detach(closed=False)
    world.advance(6)
    peer.receiver(only_subscription(world).queue, distribution_mode="copy" if copy else None, credit=1).detach()
    world.advance(5)
    assert world.broker.subscriptions() == []


def test_stolen_lookup_link_does_not_unsubscribe(world: World) -> None:
    """Stealing a link is not a closing detach."""
    peer = world.connect("client")
    durable(peer, credit=0).detach(closed=False)
    publisher(peer).send("m1")
    lookup, session = look_up(peer), peer.begin()
    peer.engine.link_names.clear()  # bypass the client engine's duplicate name check
    reader = durable(peer, session=session)
    assert condition(lookup) == "amqp:link:stolen" and reader.receive() == ["m1"]


@pytest.mark.parametrize("kind", ["temporary-queue", "temporary-topic"])
def test_deleted_temporary_node_is_not_reused(world: World, kind: str) -> None:
    peer = world.connect()
    first = temporary(peer, "mine", kind)
    address = first.link.remote_source.address
    (world.broker.delete_queue if kind == "temporary-queue" else world.broker.delete_exchange)(address)
    world.broker.step()
    world.run()
    assert condition(first) == "amqp:resource-deleted"
    second = temporary(peer, "mine", kind)
    assert second.link.remote_source.address != address
    peer.sender(target=Target(address=second.link.remote_source.address, capabilities=(kind,))).send("m1")
    assert second.receive() == ["m1"]


def test_management_node_cannot_be_dynamic(world: World) -> None:
    """A dynamic source has no address (AMQP 3.5.3)."""
    peer = world.connect()
    assert condition(attach(peer, address="$management", dynamic=True)) == "amqp:invalid-field"
    assert condition(peer.sender(target=Target(address="$management", dynamic=True))) == "amqp:invalid-field"
    assert world.broker.queues() == []


def test_replies_go_to_queue_after_reply_link_detaches(world: World) -> None:
    """The broker must also drop its references to the reply link and its connection."""
    peer = world.connect()
    world.broker.declare_queue("back")
    replies = attach(peer, "answers", address="$management", link={"target": Target(address="back")})
    sender = peer.sender("$management")
    sender.transfer(request("GET-TYPES", "org.amqp.management"))
    world.run()
    assert len(replies.take()) == 1 and world.depth("back") == (0, 0)
    replies.detach()
    sender.transfer(request("GET-TYPES", "org.amqp.management"))
    world.run()
    assert world.depth("back") == (1, 0)
    reference = weakref.ref(peer.connection)
    peer.close()
    world.peers.clear()
    world.broker.step()
    del peer, replies, sender
    gc.collect()
    assert reference() is None
