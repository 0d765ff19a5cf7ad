"""Events that arrive while the broker has deferred work: a timer, a dead letter, a commit or output."""

import pytest

from jmsish.codec import encode, encode_described
from jmsish.codec.states import MODIFIED_FAILED, Modified, Rejected
from jmsish.codec.transactions import Discharge
from jmsish.types import Symbol, Timestamp
from tests.support.broker.pubsub import durable, publisher, subscriber
from tests.support.broker.stored import StoredWorld
from tests.support.broker.world import World, in_transaction, message, properties

LARGE = encode_described(0x75, encode(bytes(40_000)))


@pytest.fixture(params=["memory", "store"])
def either(request, tmp_path):
    world = World() if request.param == "memory" else StoredWorld(tmp_path)
    yield world
    if request.param == "store":
        world.store.close()


def annotation(name, value):
    return encode_described(0x72, encode({Symbol(name): value}))


def send_due(sender, body, due, **options):
    annotations = annotation("x-opt-delivery-time", Timestamp(round(due * 1000)))
    sender.send(body, durable=True, annotations=annotations, **options)


def test_message_that_is_due_on_arrival_follows_those_due_before_it(either):
    sender = either.connect().sender()
    start = either.clock.now
    send_due(sender, "first", start + 1)
    send_due(sender, "much later", start + 60)
    either.clock.now += 2
    send_due(sender, "second", start + 1)
    sender.send("plain", durable=True)
    either.advance(0)
    assert either.bodies() == ["first", "second", "plain"]


def test_message_that_is_due_on_arrival_follows_an_unsynced_one(tmp_path):
    world = StoredWorld(tmp_path)
    sender = world.connect().sender()
    start = world.clock.now
    world.sync_held = True
    send_due(sender, "first", start + 1)
    world.clock.now += 2
    send_due(sender, "second", start + 1)
    world.release_sync()
    world.advance(0)
    assert world.bodies() == ["first", "second"]
    world.crash()
    assert sorted(world.bodies()) == ["first", "second"]
    world.store.close()


@pytest.mark.parametrize("subscribe", [subscriber, durable])
def test_rejections_are_dead_lettered_although_their_subscription_ends_at_once(either, subscribe):
    peer = either.connect()
    receiver = subscribe(peer, credit=10)
    publisher(peer).send("a", "b", "unsettled", durable=True)
    for delivery in reversed(receiver.take()[:2]):
        receiver.session.disposition(delivery, Rejected(), True)
    receiver.detach()
    assert either.broker.subscriptions() == []
    if isinstance(either, StoredWorld):
        either.crash()
    assert either.bodies("DLQ") == ["a", "b"]


def test_stop_does_not_confirm_a_commit_that_waits_for_a_freeze(either):
    either.broker.declare_queue("q")
    either.broker.declare_exchange("x", "fanout").bind("q")
    peer = either.connect()
    controller = peer.controller()
    txn_id = controller.declare()
    either.broker.freezes.acquire(["x"], "owner")
    peer.sender("x").send("a", "b", durable=True, state=in_transaction(txn_id))
    answers = controller.command(Discharge(txn_id, False))
    either.broker.close()
    either.run()
    (answer,) = answers
    assert answer.error.condition == "amqp:transaction:rollback"


def test_answer_to_the_brokers_detach_keeps_a_durable_subscription(world):
    peer = world.connect()
    receiver = durable(peer, credit=0)
    publisher(peer).send("kept")
    receiver.flow(1, properties={Symbol("txn-id"): b"unknown"})
    assert receiver.detached
    receiver.detach()
    assert durable(peer).drain() == ["kept"]


@pytest.mark.parametrize("is_handover", [False, True])
def test_waiting_exclusive_consumer_drains_while_its_connection_is_full(world, is_handover):
    world.broker.declare_queue("q", exclusive_consumer=True)
    active = world.connect().receiver(credit=1)
    peer = world.connect()
    peer.sender().send("held", "waiting")
    waiting = peer.receiver()
    if is_handover:
        active.detach(closed=False)
    peer.sender("other").send_payload(LARGE)
    peer.receiver("other").flow(1, run=False)
    assert waiting.drain() == []


def test_drain_ends_when_the_session_and_the_output_fill_together():
    world = World({"limits": {"max_unsettled": 1}})
    peer = world.connect()
    sender = peer.sender()
    sender.send_payload(LARGE)
    sender.send_payload(LARGE)
    receiver = peer.receiver()
    receiver.flow(5, drain=True)
    assert len(receiver.take()) == 1
    assert receiver.link.credit == 0


def test_end_of_a_redirect_moves_a_message_whose_annotations_have_outgrown_the_limit(world):
    world.broker.declare_queue("DLQ")
    world.broker.declare_queue("spare")
    world.broker.redirect("DLQ", "spare")
    peer = world.connect()
    peer.sender().send("large", annotations=annotation("x-opt-trace", "x" * 65_450))
    peer.sender().send("small")
    receiver = peer.receiver(credit=2)
    receiver.dispose(receiver.take(), Rejected())
    world.broker.end_redirect("DLQ")
    assert world.bodies("DLQ") == ["large", "small"]


def test_highest_delivery_count_is_redelivered_and_dead_lettered(either):
    peer = either.connect()
    peer.sender().send("worn", durable=True, delivery_count=0xFFFFFFFF)
    receiver = peer.receiver(credit=2)
    receiver.dispose(receiver.take(), MODIFIED_FAILED)
    receiver.dispose(receiver.take(), Rejected())
    assert either.bodies("DLQ") == ["worn"]


@pytest.mark.parametrize("syncs", [1, 2, 3])
def test_rejections_that_wait_for_their_bodies_survive_a_deletion_and_a_crash(tmp_path, syncs):
    world = StoredWorld(tmp_path, paged=True)
    peer = world.connect()
    peer.sender().send("a", "b", "unsettled", durable=True)
    receiver = peer.receiver(credit=3)
    world.broker.journal.trim_cache()
    world.sync_held = True
    receiver.dispose(reversed(receiver.take()[:2]), Rejected())
    world.broker.delete_queue("q")
    for _ in range(syncs):
        world.sync_once()
    assert world.bodies("DLQ") == ["a", "b"]
    world.crash()
    assert world.bodies("DLQ") == ["a", "b"]
    assert world.rows("bodies") == 2
    world.store.close()


@pytest.mark.parametrize("syncs", [1, 2, 3])
def test_expired_messages_that_wait_for_their_bodies_survive_a_deletion_and_a_crash(tmp_path, syncs):
    world = StoredWorld(tmp_path, paged=True)
    world.broker.declare_queue("q", expiry_address="expired")
    sender = world.connect().sender()
    sender.send("a", "b", durable=True, ttl=1000)
    sender.send("alive", durable=True, ttl=60_000)
    world.sync_held = True
    world.advance(2)
    world.broker.delete_queue("q")
    for _ in range(syncs):
        world.sync_once()
    assert world.bodies("expired") == ["a", "b"]
    world.crash()
    assert world.bodies("expired") == ["a", "b"]
    assert world.rows("bodies") == 2
    world.store.close()


@pytest.mark.parametrize("syncs", [1, 3])
def test_truncated_message_that_waits_for_other_moves_survives_a_deletion_and_a_crash(tmp_path, monkeypatch, syncs):
    monkeypatch.setattr("jmsish.broker.persistence.moves.MAX_PENDING_BYTES", 1)
    world = StoredWorld(tmp_path)
    peer = world.connect()
    for body in ("first", "second"):
        peer.sender().send_payload(message(body, durable=True)[:-1])
    receiver = peer.receiver(credit=2)
    world.sync_held = True
    receiver.dispose(receiver.take(), Modified(undeliverable_here=True))
    world.broker.delete_queue("q")
    for _ in range(syncs):
        world.sync_once()
    world.crash()
    first, second = world.payloads("DLQ")
    assert first.endswith(b"firs")
    assert second.endswith(b"secon")
    assert b"x-opt-dead-letter-from" in second
    world.store.close()


def send_to(sender, address, body):
    sender.send_payload(properties(encode(None), encode(None), encode(address)) + encode_described(0x77, encode(body)))


@pytest.mark.parametrize("topic", ["news", "news/sport"])
def test_anonymous_sender_keeps_its_order_when_a_frozen_topic_gets_an_exchange(world, topic):
    peer = world.connect()
    receiver = subscriber(peer, topic, credit=10)
    sender = peer.sender(None)
    freeze = world.broker.freezes.acquire(["amq.topic"], "owner")
    send_to(sender, f"topic://{topic}", "first")
    world.broker.declare_exchange("news", "topic")
    send_to(sender, f"topic://{topic}", "second")
    world.broker.freezes.release(freeze)
    world.run()
    assert receiver.receive() == ["first", "second"]

    world.broker.freezes.acquire(["amq.topic"], "owner")
    send_to(sender, f"amq.topic/{topic}", "waits")
    send_to(sender, f"topic://{topic}", "passes")
    assert receiver.receive() == ["passes"]
