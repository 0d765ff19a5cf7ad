"""Subscriptions: identity, lifetime, sharing and unsubscribing."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.states import ACCEPTED, RELEASED, Modified
from jmsish.codec.termini import Source
from tests.support.broker.pubsub import (
    attach,
    condition,
    durable,
    look_up,
    no_local,
    only_subscription,
    publisher,
    selector,
    shared,
    shared_durable,
    subscriber,
)
from tests.support.broker.world import World, in_transaction


def publish(world: World, *bodies: str, topic: str = "news") -> None:
    """Publish over a short-lived connection."""
    peer = world.connect("publisher")
    publisher(peer, topic).send(*bodies)
    peer.close()


def depths(world: World) -> dict[str, int]:
    """Return the depth of each subscription by name."""
    return {view.name: view.depth for view in world.broker.subscriptions()}


def leave(world: World, peer: Any, receiver: Any, way: str) -> None:
    """End the receiver's link, session or connection."""
    if way == "detach":
        receiver.detach(closed=False)
    elif way == "end":
        receiver.session.end()
        world.run()
    elif way == "close":
        peer.close()
    else:
        peer.cut()


WAYS = ["detach", "end", "close", "cut"]

# --- Unshared, non-durable


def test_non_durable_ends_with_consumer(world: World) -> None:
    peer = world.connect()
    receiver = subscriber(peer)
    view = only_subscription(world)
    assert (view.topic, view.durable, view.shared, view.consumers) == ("news", False, False, 1)
    assert view.queue.startswith("jmsish.subscription.") and world.broker.queue(view.queue).consumer_count == 1
    receiver.detach()
    assert world.broker.subscriptions() == [] and world.broker.queues() == []
    assert world.broker.exchange("amq.topic").bindings() == []


@pytest.mark.parametrize("way", WAYS)
def test_expiry_policy_link_detach(world: World, way: str) -> None:
    peer = world.connect()
    receiver = subscriber(peer, expiry_policy="link-detach")
    publish(world, "m1")
    leave(world, peer, receiver, way)
    assert world.broker.subscriptions() == [] and world.broker.queues() == []


@pytest.mark.parametrize("way", WAYS)
def test_expiry_policy_session_end(world: World, way: str) -> None:
    peer = world.connect()
    receiver = attach(peer, "link", address="news", capabilities=("topic",), credit=0)
    assert receiver.link.remote_source.expiry_policy == "session-end"
    leave(world, peer, receiver, way)
    publish(world, "m1")
    if way == "detach":
        assert depths(world) == {"link": 1}
        again = attach(peer, "link", address="news", capabilities=("topic",))
        assert again.receive() == ["m1"]
        again.detach(closed=True)
    assert world.broker.subscriptions() == [] and world.broker.queues() == []


@pytest.mark.parametrize("way", WAYS)
def test_expiry_policy_connection_close(world: World, way: str) -> None:
    peer = world.connect()
    receiver = attach(peer, "link", address="news", expiry_policy="connection-close", credit=0)
    # Without the capability "topic", "news" is a queue.
    assert world.broker.subscriptions() == [] and not receiver.detached
    receiver.detach()
    receiver = attach(peer, "link", address="amq.topic/news", expiry_policy="connection-close", credit=0)
    leave(world, peer, receiver, way)
    publish(world, "m1")
    assert depths(world) == ({"link": 1} if way in ("detach", "end") else {})
    if way == "end":
        again = attach(peer, "link", address="amq.topic/news", expiry_policy="connection-close", session=peer.begin())
        assert again.receive() == ["m1"]
    peer.cut()
    assert world.broker.subscriptions() == []


def test_timeout_delays_expiry(world: World) -> None:
    peer = world.connect()
    options = {"address": "amq.topic/news", "expiry_policy": "link-detach", "timeout": 30, "credit": 0}
    attach(peer, "link", **options).detach(closed=False)
    publish(world, "m1")
    world.advance(29)
    again = attach(peer, "link", **{**options, "credit": 10})
    assert again.receive() == ["m1"]
    world.advance(60)
    assert len(world.broker.subscriptions()) == 1
    again.detach(closed=False)
    world.advance(29)
    assert len(world.broker.subscriptions()) == 1
    world.advance(2)
    assert world.broker.subscriptions() == []


def test_non_durable_is_per_connection(world: World) -> None:
    first = attach(world.connect("client"), "link", address="amq.topic/news")
    second = attach(world.connect("client"), "link", address="amq.topic/news")
    publish(world, "m1")
    assert first.receive() == second.receive() == ["m1"]


def test_reattach_with_other_topic_recreates(world: World) -> None:
    peer = world.connect()
    attach(peer, "link", address="amq.topic/news", credit=0).detach(closed=False)
    publish(world, "m1")
    again = attach(peer, "link", address="amq.topic/weather")
    publish(world, "m2", topic="weather")
    assert again.receive() == ["m2"] and depths(world) == {"link": 1}


def test_durable_is_per_client_id(world: World) -> None:
    one, two = world.connect("one"), world.connect("two")
    first, second = durable(one), durable(two)
    publish(world, "m1")
    assert first.receive() == second.receive() == ["m1"]
    assert {view.client_id for view in world.broker.subscriptions()} == {"one", "two"}


# --- Unshared, durable


@pytest.mark.parametrize("way", WAYS)
def test_durable_collects_without_consumer(world: World, way: str) -> None:
    peer = world.connect("client")
    receiver = durable(peer)
    publish(world, "m1")
    receiver.accept(receiver.take())
    leave(world, peer, receiver, way)
    publish(world, "m2", "m3")
    assert depths(world) == {"sub": 2} and only_subscription(world).consumers == 0
    peer.close()
    assert durable(world.connect("client")).receive() == ["m2", "m3"]


def test_attach_reply_echoes_durable_source(world: World) -> None:
    receiver = durable(world.connect(), filter={**selector("colour = 'red'"), **no_local()})
    source = receiver.link.remote_source
    assert isinstance(source, Source)
    assert (source.address, source.durable, source.expiry_policy, source.distribution_mode, source.capabilities) == (
        "news", 2, "never", "copy", ("topic",),
    )  # fmt: skip
    assert source.filter == {**selector("colour = 'red'"), **no_local()}


def test_closing_detach_deletes_durable(world: World) -> None:
    peer = world.connect()
    receiver = durable(peer)
    publish(world, "m1")
    receiver.detach(closed=True)
    assert world.broker.subscriptions() == [] and world.broker.queues() == [] and receiver.error is None


def test_unshared_durable_rejects_second_consumer(world: World) -> None:
    peer, same = world.connect("client"), world.connect("client")
    first = durable(peer)
    refused = durable(same)
    assert condition(refused) == "amqp:resource-locked"
    assert refused.error is not None and "'sub'" in str(refused.error.description)
    publish(world, "m1")
    assert first.receive() == ["m1"]
    first.detach(closed=False)
    assert not durable(same).detached


CHANGES: list[tuple[str, dict[str, Any]]] = [
    ("weather", {}),
    ("news", {"filter": selector("colour = 'red'")}),
    ("news", {"filter": no_local()}),
]


@pytest.mark.parametrize(("topic", "options"), CHANGES)
def test_changed_idle_durable_is_recreated(world: World, topic: str, options: dict[str, Any]) -> None:
    peer = world.connect()
    durable(peer).detach(closed=False)
    publish(world, "old")
    again = durable(peer, topic=topic, **options)
    assert again.receive() == [] and depths(world) == {"sub": 0}
    assert only_subscription(world).topic == topic
    again.detach(closed=False)
    back = durable(peer)
    publish(world, "new")
    assert back.receive() == ["new"]


def test_equivalent_pattern_resumes_durable(world: World) -> None:
    peer = world.connect()
    options = {"topic": "news.*.#", "filter": selector("TRUE")}
    durable(peer, **options).detach(closed=False)
    publish(world, "m1", topic="news.eu")
    assert durable(peer, **{**options, "topic": "news.#.*"}).receive() == ["m1"]


@pytest.mark.parametrize(("topic", "options"), CHANGES)
def test_changed_active_durable_is_rejected(world: World, topic: str, options: dict[str, Any]) -> None:
    peer, same = world.connect("client"), world.connect("client")
    receiver = durable(peer)
    assert condition(durable(same, topic=topic, **options)) == "amqp:resource-locked"
    publish(world, "m1")
    assert receiver.receive() == ["m1"] and only_subscription(world).topic == "news"


def test_invalid_attach_keeps_existing_durable(world: World) -> None:
    peer = world.connect()
    durable(peer).detach(closed=False)
    publish(world, "m1")
    assert condition(durable(peer, filter=selector("("))) == "amqp:invalid-field"
    assert condition(durable(peer, topic=".".join("a" * 300))) == "amqp:invalid-field"
    assert durable(peer).receive() == ["m1"]


def test_arbitrary_names_are_accepted(world: World) -> None:
    peer = world.connect("client/1")
    names = ["x" * 128, "a_b.c-d", "ü/%|", "a/b", "a%2Fb", "x" * 5000]
    for name in names:
        assert not durable(peer, name, credit=0).detached
    assert [view.name for view in world.broker.subscriptions()] == names
    assert len({view.queue for view in world.broker.subscriptions()}) == len(names)


# --- Unsettled deliveries


def test_unsettled_are_requeued_at_session_end(world: World) -> None:
    peer = world.connect("client")
    receiver = durable(peer, credit=0)
    publish(world, "m1", "m2", "m3")
    receiver.flow(2)
    first, _ = receiver.take()
    receiver.dispose([first], RELEASED)
    receiver.detach(closed=False)
    peer.close()
    assert world.bodies(only_subscription(world).queue) == ["m1", "m2", "m3"]
    assert durable(world.connect("client")).receive() == ["m1", "m2+1", "m3"]


def test_release_after_detach_requeues_immediately(world: World) -> None:
    peer = world.connect("client")
    receiver = durable(peer)
    publish(world, "m1", "m2")
    deliveries = receiver.take()
    receiver.detach(closed=False)
    assert world.depth(only_subscription(world).queue) == (0, 2)
    receiver.dispose(deliveries, RELEASED)
    assert durable(peer).receive() == ["m1", "m2"]


def test_connection_loss_requeues_in_order(world: World) -> None:
    peer = world.connect("client")
    durable(peer)
    publish(world, "m1", "m2")
    peer.cut()
    publish(world, "m3")
    assert durable(world.connect("client")).receive() == ["m1+1", "m2+1", "m3"]


def test_subscription_dead_letters(world: World) -> None:
    peer = world.connect()
    receiver = durable(peer)
    world.broker.declare_queue(only_subscription(world).queue, max_delivery_attempts=1, dead_letter="dead")
    publish(world, "m1")
    receiver.dispose(receiver.take(), Modified(delivery_failed=True))
    assert world.bodies("dead") == ["m1"]


# --- Shared


def test_shared_ends_with_last_consumer(world: World) -> None:
    one, two = world.connect("client"), world.connect("client")
    first, second = shared(one, "sub|volatile1"), shared(two, "sub|volatile2")
    assert (only_subscription(world).name, only_subscription(world).client_id, only_subscription(world).consumers) == (
        "sub",
        "client",
        2,
    )
    first.detach()
    publish(world, "m1")
    assert second.receive() == ["m1"]
    two.cut()
    assert world.broker.subscriptions() == [] and world.broker.queues() == []


def test_shared_consumers_split_messages(world: World) -> None:
    peer = world.connect()
    first, second = shared(peer, "sub|volatile1"), shared(peer, "sub|volatile2")
    publish(world, "m1", "m2", "m3", "m4")
    assert (first.receive(), second.receive()) == (["m1", "m3"], ["m2", "m4"])


def test_shared_is_per_client_id_unless_global(world: World) -> None:
    """``global`` means that the client has no client id."""
    one, two = world.connect("one"), world.connect("two")
    for is_global, count in ((False, 2), (True, 1)):
        first = shared(one, "sub|volatile1", is_global=is_global)
        second = shared(two, "sub|volatile1", is_global=is_global)
        assert len(world.broker.subscriptions()) == count
        publish(world, "m1", "m2")
        assert len(first.receive() + second.receive()) == 4 // (3 - count)
        assert [view.client_id for view in world.broker.subscriptions()] == ([None] if is_global else ["one", "two"])
        first.detach()
        second.detach()
    assert world.broker.subscriptions() == []


def test_shared_capabilities_are_echoed(world: World) -> None:
    receiver = shared(world.connect(), is_global=True)
    assert receiver.link.remote_source.capabilities == ("topic", "shared", "global")


@pytest.mark.parametrize(("kind", "names"), [
    (shared, ["sub|volatile1", "sub|volatile2", "sub|volatile3"]),
    (shared_durable, ["sub", "sub|2", "sub|3"]),
])  # fmt: skip
@pytest.mark.parametrize("is_global", [False, True])
def test_shared_name_ignores_suffix_after_bar(world: World, kind: Any, names: list[str], is_global: bool) -> None:
    peer = world.connect()
    if is_global:
        names = [name.replace("volatile", "global-volatile") for name in names]
        names = ["sub|global", "sub|global2", "sub|global3"] if kind is shared_durable else names
    receivers = [kind(peer, name, is_global=is_global) for name in names]
    assert (only_subscription(world).name, only_subscription(world).consumers) == ("sub", 3)
    publish(world, "m1", "m2", "m3")
    assert [receiver.receive() for receiver in receivers] == [["m1"], ["m2"], ["m3"]]


@pytest.mark.parametrize("kind", [shared, shared_durable])
@pytest.mark.parametrize(("topic", "options"), CHANGES[:2])
def test_changed_active_shared_is_rejected(world: World, kind: Any, topic: str, options: dict[str, Any]) -> None:
    peer = world.connect()
    first = kind(peer)
    refused = kind(peer, "sub|x2", topic, **options)
    assert condition(refused) == "amqp:precondition-failed"
    assert refused.error is not None and "'sub' is in use for 'news'" in str(refused.error.description)
    publish(world, "m1")
    assert first.receive() == ["m1"] and only_subscription(world).consumers == 1


@pytest.mark.parametrize(("topic", "options"), CHANGES[:2])
def test_changed_idle_shared_durable_is_recreated(world: World, topic: str, options: dict[str, Any]) -> None:
    peer = world.connect()
    shared_durable(peer).detach(closed=False)
    publish(world, "old")
    again = shared_durable(peer, topic=topic, **options)
    assert again.receive() == [] and only_subscription(world).topic == topic


def test_shared_durable_collects_without_consumer(world: World) -> None:
    one, two = world.connect(), world.connect()
    shared_durable(one, "sub|global", is_global=True).detach(closed=False)
    publish(world, "m1", "m2")
    assert shared_durable(two, "sub|global", is_global=True).receive() == ["m1", "m2"]


@pytest.mark.parametrize("idle", [True, False])
@pytest.mark.parametrize(("older", "newer"), [(durable, shared_durable), (shared_durable, durable)])
def test_shared_and_unshared_durable_names_conflict(world: World, older: Any, newer: Any, idle: bool) -> None:
    peer, same, other = world.connect("client"), world.connect("client"), world.connect("other")
    receiver = older(peer)
    if idle:
        receiver.detach(closed=False)
    assert condition(newer(same)) == "amqp:precondition-failed"
    assert not newer(other).detached
    publish(world, "m1")
    assert depths(world) == {"sub": 1} and len(world.broker.subscriptions()) == 2


def test_non_durable_and_durable_names_are_separate(world: World) -> None:
    peer = world.connect()
    volatile, lasting = shared(peer), durable(peer)
    publish(world, "m1")
    assert volatile.receive() == lasting.receive() == ["m1"] and len(world.broker.subscriptions()) == 2


def test_close_keeps_shared_durable_in_use(world: World) -> None:
    peer = world.connect()
    first, second = shared_durable(peer, "sub"), shared_durable(peer, "sub|2")
    first.detach(closed=True)
    assert condition(first) == "amqp:resource-locked"
    publish(world, "m1")
    assert second.receive() == ["m1"]
    second.detach(closed=True)
    assert second.error is None and world.broker.subscriptions() == []


def test_released_messages_go_to_other_consumer(world: World) -> None:
    peer = world.connect()
    first, second = shared(peer, "sub|volatile1"), shared(peer, "sub|volatile2", credit=0)
    publish(world, "m1", "m2")
    deliveries = first.take()
    first.detach()
    first.dispose(deliveries, RELEASED)
    assert second.receive(10) == ["m1", "m2"]


# --- Unsubscribe


@pytest.mark.parametrize(("kind", "name", "is_global"), [
    (durable, "sub", False), (shared_durable, "sub", False), (shared_durable, "sub|global", True),
    (shared_durable, "sub|2", False),
])  # fmt: skip
def test_lookup_and_close_unsubscribes(world: World, kind: Any, name: str, is_global: bool) -> None:
    peer = world.connect("client")
    options = {"is_global": True} if is_global else {}
    kind(peer, name, filter=selector("TRUE"), **options).detach(closed=False)
    client = world.connect("other" if is_global else "client")
    lookup = look_up(client, name.split("|")[0] + "|global" * is_global, is_global=is_global)
    source = lookup.link.remote_source
    assert isinstance(source, Source) and not lookup.detached
    assert (source.address, source.durable, source.expiry_policy, source.distribution_mode) == (
        "news", 2, "never", "copy",
    )  # fmt: skip
    assert source.filter == selector("TRUE") and "topic" in source.capabilities
    lookup.detach(closed=True)
    assert lookup.error is None
    assert world.broker.subscriptions() == [] and world.broker.queues() == []


def test_lookup_alone_changes_nothing(world: World) -> None:
    receiver = durable(world.connect("client"))
    publish(world, "m1")
    lookup = look_up(world.connect("client"))
    assert not lookup.detached and only_subscription(world).consumers == 1
    lookup.detach(closed=False)
    assert receiver.receive() == ["m1"] and lookup.error is None


@pytest.mark.parametrize("is_global", [False, True])
def test_lookup_of_unknown_name_fails(world: World, is_global: bool) -> None:
    peer = world.connect("client")
    durable(world.connect("another client"))
    shared_durable(peer, "mine")
    lookup = look_up(peer, "mine|global" if is_global else "sub", is_global=is_global)
    assert condition(lookup) == "amqp:not-found" and lookup.link.remote_source is None
    assert lookup.error is not None and "no subscription" in str(lookup.error.description)


def test_lookup_of_non_durable_fails(world: World) -> None:
    peer = world.connect()
    shared(peer, "sub|volatile1")
    attach(peer, "link", address="amq.topic/news")
    same = world.connect(peer.engine.container_id)
    assert condition(look_up(same, "sub")) == condition(look_up(same, "link")) == "amqp:not-found"


def unsubscribe(world: World, name: str = "sub", *, is_global: bool = False) -> str | None:
    """Unsubscribe over a new connection with the same client id and return the error condition, if any."""
    lookup = look_up(world.connect("client"), name, is_global=is_global)
    assert not lookup.detached
    lookup.detach(closed=True)
    return None if lookup.error is None else lookup.error.condition


@pytest.mark.parametrize("kind", [durable, shared_durable])
def test_unsubscribe_fails_with_active_consumer(world: World, kind: Any) -> None:
    peer = world.connect("client")
    receiver = kind(peer)
    assert unsubscribe(world) == "amqp:resource-locked"
    publish(world, "m1")
    assert receiver.receive() == ["m1"]
    receiver.detach(closed=False)


def test_unsubscribe_fails_with_unsettled_messages(world: World) -> None:
    peer = world.connect("client")
    receiver = durable(peer)
    publish(world, "m1", "m2")
    first, second = receiver.take()
    receiver.detach(closed=False)
    assert unsubscribe(world) == "amqp:resource-locked"
    receiver.dispose([first], ACCEPTED)
    assert unsubscribe(world) == "amqp:resource-locked"
    receiver.dispose([second], ACCEPTED)
    assert unsubscribe(world) is None
    assert world.broker.subscriptions() == []


@pytest.mark.parametrize("commit", [True, False])
def test_unsubscribe_fails_with_open_transaction(world: World, commit: bool) -> None:
    peer = world.connect("client")
    receiver, controller = durable(peer), peer.controller()
    publish(world, "m1")
    txn = controller.declare()
    receiver.dispose(receiver.take(), in_transaction(txn, ACCEPTED))
    receiver.detach(closed=False)
    assert unsubscribe(world) == "amqp:resource-locked"
    assert (controller.commit if commit else controller.roll_back)(txn) is None
    assert depths(world) == {"sub": 0 if commit else 1}
    assert unsubscribe(world) is None


def test_lookup_fails_after_unsubscribe(world: World) -> None:
    peer = world.connect("client")
    durable(peer).detach(closed=False)
    first, second = look_up(peer), look_up(world.connect("client"))
    first.detach(closed=True)
    second.detach(closed=True)
    assert first.error is None and second.error is None
    assert condition(look_up(peer)) == "amqp:not-found"


def test_stolen_link_keeps_subscription(world: World) -> None:
    """Attaching the same link name in another session steals the link (AMQP 2.6.1)."""
    peer = world.connect("client")
    first = durable(peer)
    publish(world, "m1")
    peer.engine.link_names.clear()  # bypass the client engine's duplicate name check
    second = durable(peer, session=peer.begin(), credit=0)
    assert condition(first) == "amqp:link:stolen" and not second.detached
    publish(world, "m2")
    assert depths(world) == {"sub": 2}
    first.dispose(first.take(), RELEASED)
    assert second.receive(10) == ["m1", "m2"]


def test_lookup_link_cannot_consume(world: World) -> None:
    peer = world.connect()
    durable(peer).detach(closed=False)
    publish(world, "m1")
    lookup = look_up(peer)
    lookup.flow(10)
    assert condition(lookup) == "amqp:not-allowed" and lookup.receive() == []
    assert depths(world) == {"sub": 1}


def test_lost_lookup_link_keeps_subscription(world: World) -> None:
    peer = world.connect()
    durable(peer).detach(closed=False)
    lookup = look_up(peer, session=peer.begin())
    lookup.session.end()
    world.run()
    peer.cut()
    assert depths(world) == {"sub": 0}


# --- Subscription queues


def test_queue_name_identifies_subscription(world: World) -> None:
    peer = world.connect("client/1")
    durable(peer, "a|b")
    shared_durable(peer, "c|2")
    shared_durable(peer, "d|global", is_global=True)
    shared(peer, "e|volatile1")
    shared(peer, "e|global-volatile1", is_global=True)
    subscriber(peer, name="f")
    assert [view.queue.removeprefix("jmsish.subscription.") for view in world.broker.subscriptions()] == [
        "durable/client%2F1/a%7Cb", "durable/client%2F1/c", "durable.global/d",
        "shared/client%2F1/e", "shared.global/e", "volatile/client%2F1/f",
    ]  # fmt: skip


def test_queue_can_be_purged_browsed_and_sent_to(world: World) -> None:
    peer = world.connect()
    durable(peer, credit=0)
    publish(world, "m1", "m2")
    queue = world.broker.queue(only_subscription(world).queue)
    assert (queue.depth, queue.available, queue.consumer_count) == (2, 2, 1)
    assert queue.purge() == 2 and depths(world) == {"sub": 0}
    browser = attach(peer, address=queue.name, distribution_mode="copy")
    peer.sender(queue.name).send("m3")
    assert browser.receive() == ["m3"] and depths(world) == {"sub": 1}


def test_attach_by_queue_name_respects_exclusivity(world: World) -> None:
    peer = world.connect()
    receiver, together = durable(peer, "sub"), shared_durable(peer, "together")
    alone, many = (view.queue for view in world.broker.subscriptions())
    assert condition(peer.receiver(alone)) == "amqp:resource-locked"
    assert condition(peer.receiver(many)) is None and not together.detached
    receiver.detach(closed=False)
    by_name = peer.receiver(alone)
    assert condition(by_name) is None and condition(durable(peer, "sub")) == "amqp:resource-locked"


def test_browser_does_not_lock_subscription(world: World) -> None:
    peer = world.connect("client")
    receiver = durable(peer, credit=0)
    browser = attach(world.connect(), address=only_subscription(world).queue, distribution_mode="copy")
    receiver.detach(closed=False)
    publish(world, "m1")
    again = durable(peer)
    assert again.receive() == browser.receive() == ["m1"]
    again.detach(closed=True)
    assert condition(browser) == "amqp:resource-deleted" and world.broker.subscriptions() == []


def test_queue_deletion_ends_subscription(world: World) -> None:
    receiver = durable(world.connect())
    world.broker.delete_queue(only_subscription(world).queue)
    world.run()
    assert condition(receiver) == "amqp:resource-deleted" and world.broker.subscriptions() == []
    assert world.broker.exchange("amq.topic").bindings() == []


def test_queue_name_is_reserved(world: World) -> None:
    peer = world.connect()
    name = "jmsish.subscription.durable/client/sub"
    assert condition(peer.sender(name)) == condition(peer.receiver(name)) == "amqp:not-found"
    with pytest.raises(ValueError, match="reserved"):
        world.broker.declare_queue(name)


def test_subscription_view(world: World) -> None:
    world.broker.declare_exchange("prices", "topic")
    peer = world.connect("client")
    durable(peer, "a", "news", filter=selector("TRUE"))
    durable(peer, "b", "prices", filter=no_local())
    attach(
        peer,
        "c|volatile1",
        address="prices/eu.#",
        capabilities=("topic", "shared", "global"),
        expiry_policy="link-detach",
    )
    rows = [
        (v.name, v.client_id, v.topic, v.selector, v.no_local, v.durable, v.shared, v.depth, v.consumers)
        for v in world.broker.subscriptions()
    ]
    assert rows == [
        ("a", "client", "news", "TRUE", False, True, False, 0, 1),
        ("b", "client", "prices", None, True, True, False, 0, 1),
        ("c", None, "prices/eu.#", None, False, False, True, 0, 1),
    ]


def test_ended_subscriptions_leave_no_state(world: World) -> None:
    peer = world.connect()
    for number in range(200):
        subscriber(peer, f"topic.{number}").detach()
        attach(peer, f"link{number}", address=f"amq.topic/{number}").detach(closed=False)
    peer.session.end()
    world.run()
    nodes = world.broker.nodes
    assert world.broker.queues() == [] and world.broker.subscriptions() == []
    assert nodes.exchanges.topic.table.size == 0 and not nodes.subscriptions._held
    assert not nodes.exchanges._by_target
