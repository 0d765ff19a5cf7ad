"""Exchange freezes: atomicity, ordering, fairness, and the operations that continue meanwhile."""

from __future__ import annotations

import random
from typing import Any

import pytest

from jmsish.codec import encode_string
from jmsish.codec.states import ACCEPTED, RELEASED, Accepted
from jmsish.codec.termini import Target
from jmsish.errors import FreezeTimeoutError
from tests.support.broker.frozen import TYPES, FreezeWorld, feed_partial, numbers_from
from tests.support.broker.pubsub import attach, durable, shared_durable, subscriber
from tests.support.broker.world import message, properties


def send_interleaved(
    world: FreezeWorld, senders: list[Any], rng: random.Random, count: int, middle: Any
) -> dict[str, int]:
    """Send with randomly interleaved I/O, calling ``middle`` once on the way. Return the count per publisher."""
    sent = {f"p{number}": 0 for number in range(len(senders))}
    at = rng.randrange(count)
    for step in range(count):
        if step == at:
            middle()
        number = rng.randrange(len(senders))
        name, sender = f"p{number}", senders[number]
        if sender.link.credit > 0:
            sender.send(f"{name}:{sent[name]}", run=False)
            sent[name] += 1
        if rng.random() < 0.5:
            rng.choice(senders).peer.flush()
        if rng.random() < 0.2:
            world.broker.step()
        if rng.random() < 0.2:
            rng.choice(senders).peer.poll()
    world.run()
    return sent


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("type", TYPES)
def test_swap_loses_and_reorders_nothing(type: str, seed: int) -> None:
    world = FreezeWorld()
    world.exchange(type=type)
    world.queues("q1", "q2")
    world.bind("x", "q1")
    rng = random.Random(seed)
    senders = [world.publisher() for _ in range(3)]
    freeze: list[Any] = []

    def hold() -> None:
        freeze.append(world.held())
        world.swap(freeze[0], "q1", "q2")

    sent = send_interleaved(world, senders, rng, 60, hold)
    world.thaw(freeze[0])
    more = send_interleaved(world, senders, rng, 20, lambda: None)
    first, second = world.bodies("q1"), world.bodies("q2")
    assert len(first) + len(second) == sum(sent.values()) + sum(more.values())
    for number in range(3):
        name = f"p{number}"
        # Everything in q1 was sent before everything in q2, and both are in order.
        late = list(range(sent[name]))
        assert numbers_from(name, first) + numbers_from(name, second) == late + list(range(more[name]))
        assert len(numbers_from(name, first)) <= sent[name]


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize(
    ("type", "keys"), [("fanout", ("", "", "")), ("topic", ("a.*", "#", "*.b")), ("headers", ("1", "2", "3"))]
)
def test_message_sees_old_or_new_bindings(type: str, keys: tuple[str, ...], seed: int) -> None:
    world = FreezeWorld()
    world.exchange(type=type)
    old, new = ("q1", "q2", "q3"), ("q4", "q5")
    world.queues(*old, *new)
    for queue, key in zip(old, keys, strict=True):
        world.bind("x", queue, key)
    senders = [world.publisher("x/a.b") for _ in range(3)]
    freeze: list[Any] = []

    def swap() -> None:
        freeze.append(world.held())
        for queue, key in zip(old, keys, strict=True):
            world.stage(freeze[0], queue, key, remove=True)
        for queue, key in zip(new, keys, strict=False):
            world.stage(freeze[0], queue, key)

    sent = send_interleaved(world, senders, random.Random(seed), 60, swap)
    world.thaw(freeze[0])
    assert len({tuple(world.bodies(queue)) for queue in old}) == 1
    assert len({tuple(world.bodies(queue)) for queue in new}) == 1
    together = world.bodies("q1") + world.bodies("q4")
    assert len(together) == len(set(together)) == sum(sent.values())


@pytest.mark.parametrize("type", ["direct", "topic"])
def test_multiple_keys_change_atomically(type: str) -> None:
    world = FreezeWorld()
    world.exchange(type=type)
    world.queues("q1", "q2")
    keys = [f"k{number}" for number in range(10)]
    for key in keys:
        world.bind("x", "q1", key)
    peer = world.connect()
    senders = [world.publisher(f"x/{key}", peer) for key in keys]
    count = 0
    for phase in range(4):
        if phase == 1:
            freeze = world.held()
        for sender in senders:
            if phase == 1:
                world.swap(freeze, "q1", "q2", keys[senders.index(sender)])
            sender.send(f"p:{count}")
            count += 1
        if phase == 1:
            world.thaw(freeze)
    first, second = numbers_from("p", world.bodies("q1")), numbers_from("p", world.bodies("q2"))
    assert first == list(range(10)) and second == list(range(10, 40))


def test_arrival_order_is_kept_across_links() -> None:
    world = FreezeWorld()
    world.exchange(type="fanout")
    world.queues("q1", "q2")
    world.bind("x", "q1", "")
    senders = [world.publisher("x") for _ in range(3)]
    for number in range(9):
        senders[number % 3].send(f"m:{number}")
    freeze = world.held()
    world.swap(freeze, "q1", "q2", "")
    for number in range(9, 30):
        senders[number % 3].send(f"m:{number}")
    assert len(world.bodies("q2")) == 0 and world.gate().waiting == 21
    world.thaw(freeze)
    for number in range(30, 39):
        senders[number % 3].send(f"m:{number}")
    assert numbers_from("m", world.bodies("q1")) == list(range(9))
    assert numbers_from("m", world.bodies("q2")) == list(range(9, 39))


@pytest.mark.parametrize("type", TYPES)
def test_aborted_freeze_changes_nothing(type: str) -> None:
    world = FreezeWorld()
    exchange = world.exchange(type=type)
    world.queues("q1", "q2")
    world.bind("x", "q1")
    before, table = world.broker.exchange("x").bindings(), exchange.table
    freeze = world.held()
    world.swap(freeze, "q1", "q2")
    assert [bound.binding.queue for bound in freeze.hold_of("x").changes.table] == ["q2"]
    assert world.broker.exchange("x").bindings() == before
    world.thaw(freeze, commit=False)
    assert world.broker.exchange("x").bindings() == before and exchange.table is table
    assert world.publisher().send("m") == [[ACCEPTED]]
    assert world.bodies("q1") == ["m"] and world.bodies("q2") == []


def test_partial_transfer_is_routed_after_thaw() -> None:
    world = FreezeWorld()
    world.exchange(type="fanout")
    world.queues("q1", "q2")
    world.bind("x", "q1", "")
    world.bind("x", "q2", "")
    sender, other = world.publisher("x"), world.publisher("x")
    sender.send("whole", run=False)
    sender.peer.flush()  # routed to both queues atomically
    sender.send("in part", run=False)
    rest = feed_partial(sender.peer, 10)
    freeze = world.held()
    assert world.bodies("q1") == world.bodies("q2") == ["whole"]
    sender.peer.connection.receive(rest)
    world.run()
    assert world.bodies("q1") == world.bodies("q2") == ["whole"] and world.gate().waiting == 1
    world.thaw(freeze)
    assert world.bodies("q1") == world.bodies("q2") == ["whole", "in part"]
    assert other.send("after") == [[ACCEPTED]]


@pytest.mark.parametrize("type", TYPES)
def test_thaw_invalidates_route_cache(type: str) -> None:
    world = FreezeWorld()
    world.exchange(type=type)
    world.queues("q1", "q2")
    world.bind("x", "q1")
    sender = world.publisher()
    for number in range(3):
        sender.send(f"warm{number}")
    freeze = world.held()
    world.swap(freeze, "q1", "q2")
    assert sender.send("frozen") == [[]]
    world.thaw(freeze)
    assert world.bodies("q1") == ["warm0", "warm1", "warm2"] and world.bodies("q2") == ["frozen"]


# --- Readers and writers


def test_publishers_do_not_block_each_other() -> None:
    world = FreezeWorld()
    world.exchange(type="fanout")
    world.queues("q1", "q2")
    world.bind("x", "q1", "")
    world.bind("x", "q2", "")
    first, second = world.publisher("x"), world.publisher("x")
    first.send("first", run=False)
    rest = feed_partial(first.peer, 10)  # incomplete transfer
    assert second.send("second") == [[ACCEPTED]]
    assert world.bodies("q1") == world.bodies("q2") == ["second"]
    first.peer.connection.receive(rest)
    world.run()
    assert world.bodies("q2") == ["second", "first"]
    assert not world.gate().closed


def test_cyclic_route_does_not_deadlock() -> None:
    world = FreezeWorld()
    world.exchange("x", "topic", initial_value=True)
    world.exchange("y", "topic", alternate="x")
    world.queues("q1")
    world.broker.exchange("x").bind_exchange("y", "#")
    world.broker.exchange("y").bind_exchange("x", "#")
    sender = world.publisher()
    first = world.held()
    sender.send("m1")
    second = world.freeze(owner="next")  # queued behind m1
    sender.send("m2")
    bound = world.submit_bind("q1", "#")
    world.thaw(first)
    assert second.granted.done() and world.gate().waiting == 2
    world.thaw(second)
    assert bound.result() is True and world.all_open()
    assert world.bodies("q1") == ["m2"]  # m2 was routed before the bind and arrives as the initial value


@pytest.mark.parametrize("way", ["bound", "alternate"])
def test_delivery_parks_at_first_frozen_exchange(way: str) -> None:
    """A delivery never holds one exchange while it waits for another."""
    world = FreezeWorld()
    world.exchange("b", "fanout")
    world.exchange("a", "topic", alternate="b" if way == "alternate" else None)
    world.queues("qa", "qb")
    world.bind("b", "qb", "")
    if way == "bound":
        world.bind("a", "qa", "#")
        world.broker.exchange("a").bind_exchange("b", "k")
    sender, other = world.publisher("a/k"), world.publisher("a/other")
    freeze = world.held("b")
    assert sender.send("m1") == [[]]
    assert world.bodies("qa") == world.bodies("qb") == []  # no partial delivery
    assert world.broker.exchange("a").received == world.broker.exchange("b").received == 0
    if way == "bound":
        assert other.send("free") == [[ACCEPTED]]  # this route avoids b
        assert world.bodies("qa") == ["free"]
    both = world.freeze("a", "b", owner="both")
    assert world.gate("a").closed and not both.granted.done()  # holds a and waits for b
    world.thaw(freeze)
    assert both.granted.done()
    world.thaw(both)
    assert world.all_open()
    assert world.bodies("qb") == ["m1"]
    assert world.broker.exchange("b").routed == 1


def test_parked_message_is_not_overtaken_on_its_link() -> None:
    world = FreezeWorld()
    world.exchange("a", "topic")
    world.exchange("b", "fanout")
    world.queues("q")
    world.bind("a", "q", "#")
    world.broker.exchange("a").bind_exchange("b", "long")
    peer = world.connect()
    sender = world.publisher("a", peer)
    freeze = world.held("b")

    def send(body: str, subject: str) -> list[Any]:
        payload = message(body, properties=properties(b"\x40", b"\x40", b"\x40", encode_string(subject)))
        outcome = sender.transfer(payload)
        world.run()
        return outcome

    outcomes = [send("m1", "long"), send("m2", "short"), send("m3", "short")]
    assert outcomes == [[], [], []]
    assert world.publisher("a/short").send("other link") == [[ACCEPTED]]
    third = world.held("a", owner="third")
    world.thaw(freeze)  # m1 resumes and parks again, at a
    assert outcomes == [[], [], []] and world.gate("a").waiting == 3
    world.thaw(third)
    assert world.bodies("q") == ["other link", "m1", "m2", "m3"]
    assert outcomes == [[ACCEPTED]] * 3 and world.all_open()


@pytest.mark.parametrize("seed", range(40))
def test_random_freezes_of_chain_keep_order_and_count(seed: int) -> None:
    world, rng = FreezeWorld(), random.Random(seed)
    chain = ("a", "b", "c")
    for name in chain:
        world.exchange(name, "fanout")
        world.queues(f"q{name}")
        world.bind(name, f"q{name}", "")
    world.broker.exchange("a").bind_exchange("b", "")
    world.broker.exchange("b").bind_exchange("c", "")
    world.broker.exchange("c").bind_exchange("a", "")  # a cycle, so every message reaches every queue
    peers = [world.connect() for _ in range(2)]
    senders = {f"{name}{index}": world.publisher(name, peer) for index, peer in enumerate(peers) for name in chain}
    sent, outcomes, holds = dict.fromkeys(senders, 0), [], []
    for number in range(150):
        step = rng.random()
        if step < 0.7:
            stream = rng.choice(list(senders))
            outcomes += senders[stream].send(
                f"{stream}:{sent[stream]}", settled=rng.random() < 0.2, run=rng.random() < 0.5
            )
            sent[stream] += 1
        elif step < 0.85:
            holds.append(world.freeze(*rng.sample(chain, rng.choice([1, 1, 2])), owner=number))
        elif holds:
            freeze = holds.pop(rng.randrange(len(holds)))
            if freeze.is_held:
                world.thaw(freeze)
            else:
                world.freezes.cancel(freeze)
        # A message is in all queues or in none.
        assert world.bodies("qa") == world.bodies("qb") == world.bodies("qc")
    for freeze in holds:
        world.freezes.cancel(freeze)
    world.run()
    bodies = world.bodies("qa")
    assert world.all_open() and bodies == world.bodies("qb") == world.bodies("qc")
    for stream, count in sent.items():
        assert numbers_from(stream, bodies) == list(range(count))
    assert len(bodies) == sum(sent.values())


def test_steady_traffic_does_not_starve_freeze() -> None:
    world = FreezeWorld()
    world.exchange(type="fanout")
    world.queues("q")
    world.bind("x", "q", "")
    senders = [world.publisher("x") for _ in range(4)]
    for number in range(20):
        for sender in senders:
            sender.send(f"m{number}", run=False)
            sender.peer.flush()
        freeze = world.held(owner=number, timeout=0)  # granted immediately despite the traffic
        world.freezes.release(freeze)
    world.run()
    assert world.depth("q") == (80, 0)
    # A queued freeze waits only for messages that arrived before it.
    first = world.held(owner="first")
    for sender in senders:
        sender.send("before")
    second = world.freeze(owner="second")
    for sender in senders:
        sender.send("after")
    world.thaw(first)
    assert second.granted.done() and world.depth("q") == (84, 0)
    world.thaw(second)
    assert world.depth("q") == (88, 0)


def test_consecutive_freezes_do_not_starve_publisher() -> None:
    world = FreezeWorld()
    world.exchange(type="fanout")
    world.queues("q")
    world.bind("x", "q", "")
    sender = world.publisher("x")
    held = world.held(owner=0)
    outcomes = []
    for number in range(1, 30):
        (outcome,) = sender.send(f"m{number}")
        outcomes.append(outcome)
        following = world.freeze(owner=number)
        world.thaw(held)
        assert outcome == [ACCEPTED]  # routed between the two freezes
        assert following.granted.done()
        held = following
    world.thaw(held)
    assert len(outcomes) == 29 and world.depth("q") == (29, 0)


@pytest.mark.parametrize("how", ["timeout", "cancelled", "lost"])
def test_abandoned_freeze_request_does_not_block_queue(how: str) -> None:
    world = FreezeWorld()
    world.exchange(type="fanout")
    world.queues("q")
    world.bind("x", "q", "")
    first = world.held(owner="first")
    waiting = world.freeze(owner="second", timeout=1 if how == "timeout" else None)
    (outcome,) = world.publisher("x").send("m")
    third = world.freeze(owner="third")
    if how == "timeout":
        world.advance(1)
        with pytest.raises(FreezeTimeoutError, match="'x' was still frozen by another owner after 1 s"):
            waiting.granted.result(0)
    elif how == "cancelled":
        world.freezes.cancel(waiting)
    else:
        world.freezes.release_owner("second")
    assert outcome == []
    world.thaw(first)
    assert outcome == [ACCEPTED] and third.granted.done()
    world.thaw(third)
    assert world.all_open()


def test_timed_out_freeze_releases_partial_holds() -> None:
    world = FreezeWorld()
    world.exchange("a", "fanout")
    world.exchange("b", "fanout")
    world.queues("q")
    world.bind("a", "q", "")
    held = world.held("b", owner="first")
    both = world.freeze("b", "a", owner="second", timeout=1)
    (outcome,) = world.publisher("a").send("m")
    assert outcome == [] and not both.granted.done()
    world.advance(1)
    assert outcome == [ACCEPTED] and both.granted.exception() is not None
    world.thaw(held)
    assert world.all_open()


# --- Operations during a freeze


def test_consumers_are_unaffected() -> None:
    world = FreezeWorld()
    world.exchange(type="fanout")
    world.queues("q")
    world.bind("x", "q", "")
    peer = world.connect()
    sender = world.publisher("x", peer)
    sender.send("m1", "m2", "m3")
    world.held()
    receiver = peer.receiver("q")
    browser = peer.receiver("q", distribution_mode="copy")
    assert receiver.receive(2) == ["m1", "m2"]
    held = [delivery for delivery in peer.session.incoming.values() if delivery.link is receiver.link]
    assert browser.receive(10) == ["m3"]
    receiver.dispose(held[:1], ACCEPTED)
    receiver.dispose(held[1:], RELEASED)
    assert world.bodies("q") == ["m2", "m3"]


def test_direct_sends_to_bound_queue_continue() -> None:
    world = FreezeWorld()
    world.exchange(type="fanout")
    world.queues("q")
    world.bind("x", "q", "")
    freeze = world.held()
    (parked,) = world.publisher("x").send("by the exchange")
    assert world.publisher("q").send("straight") == [[ACCEPTED]]
    assert world.bodies("q") == ["straight"] and parked == []
    world.thaw(freeze)
    assert world.bodies("q") == ["straight", "by the exchange"]


@pytest.mark.parametrize("subscribe", [subscriber, durable, shared_durable])
def test_new_subscription_waits_for_thaw(subscribe: Any) -> None:
    world = FreezeWorld()
    world.exchange("news", "topic")
    before = len(world.broker.queues())
    freeze = world.held("news")
    receiver = subscribe(world.connect("c"), topic="news")  # the flow is pipelined after the attach
    assert not receiver.link.remote_attached and len(world.broker.queues()) == before
    assert world.broker.exchange("news").bindings() == []
    world.thaw(freeze)
    assert receiver.link.remote_attached and not receiver.detached
    assert len(world.broker.exchange("news").bindings()) == 1
    world.publisher("news").send("m")
    assert receiver.receive() == ["m"]  # uses the pipelined credit


@pytest.mark.parametrize("end", ["detach", "session", "connection", "close"])
def test_abandoned_subscribe_leaves_no_queue(end: str) -> None:
    world = FreezeWorld()
    world.exchange("news", "topic")
    before = len(world.broker.queues())
    freeze = world.held("news")
    peer = world.connect("c")
    receiver = durable(peer, topic="news")
    (parked,) = world.publisher("news").send("m")
    if end == "detach":
        receiver.detach()
        assert receiver.detached and receiver.error is None
    elif end == "session":
        peer.session.end()
        world.run()
    elif end == "connection":
        peer.cut()
    else:
        peer.close()
    assert world.gate("news").waiting == 1  # only the message
    world.thaw(freeze)
    assert parked == [ACCEPTED] and len(world.broker.queues()) == before
    assert world.broker.subscriptions() == [] and world.all_open()


def test_existing_subscription_resumes_immediately() -> None:
    world = FreezeWorld()
    world.exchange("news", "topic")
    peer = world.connect("c")
    durable(peer, topic="news").detach(closed=False)
    world.publisher("news").send("m")
    freeze = world.held("news")
    receiver = durable(peer, topic="news")
    assert receiver.receive() == ["m"]  # no new binding is needed
    world.thaw(freeze)


def test_changed_subscription_is_replaced_at_thaw() -> None:
    world = FreezeWorld()
    world.exchange("news", "topic")
    peer = world.connect("c")
    durable(peer, topic="news/a").detach(closed=False)
    world.publisher("news/a").send("m")
    freeze = world.held("news")
    receiver = durable(peer, topic="news/b")
    (view,) = world.broker.subscriptions()
    assert view.topic == "news/a" and view.depth == 1 and not receiver.link.remote_attached
    world.thaw(freeze)
    (view,) = world.broker.subscriptions()
    assert view.topic == "news/b" and view.depth == 0 and receiver.link.remote_attached


def test_subscribe_is_ordered_with_parked_messages() -> None:
    world = FreezeWorld()
    world.exchange("news", "fanout")
    freeze = world.held("news")
    sender = world.publisher("news")
    sender.send("before")
    receiver = subscriber(world.connect("c"), topic="news")
    sender.send("after")
    world.thaw(freeze)
    assert receiver.receive() == ["after"]


@pytest.mark.parametrize("end", ["detach", "session", "connection", "queue", "unsubscribed"])
def test_subscription_is_deleted_immediately(end: str) -> None:
    world = FreezeWorld()
    world.exchange("news", "topic")
    world.queues("q")
    world.bind("news", "q", "#")
    peer = world.connect("c")
    receiver = durable(peer, topic="news") if end == "unsubscribed" else subscriber(peer, topic="news")
    (view,) = world.broker.subscriptions()
    queue = world.broker.nodes.queues[view.queue]
    freeze = world.held("news")
    (parked,) = world.publisher("news").send("m")
    if end == "session":
        peer.session.end()
        world.run()
    elif end == "connection":
        peer.cut()
    elif end == "queue":
        world.broker.delete_queue(view.queue)
        world.run()
    else:
        receiver.detach()
        assert receiver.detached
    assert queue.deleted and world.broker.subscriptions() == []
    assert (view.queue, "#") in world.bound("news")  # the live table changes only at the thaw
    assert freeze.hold_of("news").changes.table.size == 1  # already removed from the staged table
    world.thaw(freeze)
    assert world.bound("news") == [("q", "#")]
    assert parked == [ACCEPTED] and world.bodies("q") == ["m"] and queue.enqueued == 0


def test_recreated_queue_can_be_bound() -> None:
    world = FreezeWorld()
    world.exchange(type="fanout")
    world.queues("q")
    world.bind("x", "q", "")
    freeze = world.held()
    world.broker.delete_queue("q")
    world.queues("q")
    world.stage(freeze, "q", "")
    world.publisher("x").send("m")
    world.thaw(freeze)
    assert world.bound() == [("q", "")] and world.bodies("q") == ["m"]


def test_deleted_queue_is_unbound_after_aborted_freeze() -> None:
    world = FreezeWorld()
    world.exchange(type="fanout")
    world.queues("q", "r")
    world.bind("x", "q", "")
    freeze = world.held()
    world.stage(freeze, "r", "")
    world.broker.delete_queue("q")
    world.thaw(freeze, commit=False)
    assert world.bound() == []


def test_sender_attaches_to_frozen_exchange() -> None:
    world = FreezeWorld()
    world.exchange(type="fanout")
    world.held()
    sender = world.connect().sender(target=Target(address="x"))
    assert sender.link.remote_attached and sender.link.credit == 1000
    assert attach(world.connect(), address="q").link.remote_attached


def test_parked_message_is_accepted_at_thaw() -> None:
    world = FreezeWorld()
    world.exchange(type="fanout")
    freeze = world.held()
    (outcome,) = world.publisher("x").send("m")
    world.thaw(freeze)
    assert [type(state) for state in outcome] == [Accepted]
