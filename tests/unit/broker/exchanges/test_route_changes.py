"""What a change of routes means for blocked producers, open transactions, subscriptions and initial values."""

import pytest

from jmsish.codec.message import AMQP_VALUE, encode_message
from tests.support.broker.policies import policy_world
from tests.support.broker.pubsub import condition, durable, no_local, publisher, selector, subscriber
from tests.support.broker.stored import StoredWorld
from tests.support.broker.world import World, in_transaction

ORDER = encode_message(properties=[None, None, "orders", "eu"], body=(AMQP_VALUE, "order"))


@pytest.fixture
def world():
    return World({"queues": {"blue": {"max_messages": 1, "overflow": "block"}, "green": {}}})


# Blocked producers


@pytest.mark.parametrize("address", ["orders/eu", "orders", None])
@pytest.mark.parametrize(("kind", "arguments"), [("topic", None), ("headers", {"x-match": "all"})])
def test_producer_is_blocked_for_just_as_long_as_its_route_leads_to_the_full_queue(world, address, kind, arguments):
    orders = world.broker.declare_exchange("orders", kind)
    orders.rebind(add=[("blue", "eu", arguments), ("blue", "us", arguments)])
    sender = world.connect().sender(address)
    sender.send_payload(ORDER)
    orders.unbind("blue", "us")
    world.run()
    assert sender.link.credit == 0
    orders.rebind(add=[("green", "eu", arguments)], remove=[("blue", "eu")])
    world.run()
    assert sender.link.credit > 0


def test_full_queue_behind_an_alternate_blocks_only_the_keys_that_reach_it(world):
    world.broker.exchange("amq.fanout").bind("blue")
    world.broker.exchange("amq.direct").bind("green", "us")
    orders = world.broker.declare_exchange("orders", "topic", alternate="amq.fanout")
    orders.bind("green", "eu")
    orders.bind_exchange("amq.direct", "#")
    peer = world.connect()
    peer.sender("blue").send("a")
    assert [key for key in ("eu", "us", "stray") if not peer.sender(f"orders/{key}").link.credit] == ["stray"]


def test_unroutable_message_does_not_block_an_anonymous_producer_at_an_earlier_queue(world):
    world.broker.declare_queue("blue", max_messages=2, overflow="block")
    world.broker.declare_exchange("orders", "direct")
    sender = world.connect().sender(None)
    sender.send_payload(encode_message(properties=[None, None, "blue"], body=(AMQP_VALUE, "a")))
    world.connect().sender("blue").send("b")
    sender.send_payload(ORDER)
    assert sender.link.credit > 0


# Open transactions


@pytest.mark.parametrize("address", ["orders/eu", None])
@pytest.mark.parametrize(
    ("unroutable", "counter"), [("discard", "dropped"), ("reject", "rejected"), ("release", "released")]
)
def test_message_whose_queues_are_deleted_before_the_commit_is_unroutable(world, address, unroutable, counter):
    orders = world.broker.declare_exchange("orders", "topic", unroutable=unroutable)
    orders.bind("blue", "eu")
    peer = world.connect()
    controller = peer.controller()
    txn_id = controller.declare()
    peer.sender(address).send_payload(ORDER, state=in_transaction(txn_id))
    world.broker.delete_queue("blue")
    assert controller.commit(txn_id) == (None if unroutable == "discard" else "amqp:transaction:rollback")
    assert (orders.received, getattr(orders, counter)) == (1, 1)


# A topic gets an exchange


@pytest.mark.parametrize("kind", ["topic", "direct", "fanout", "headers"])
@pytest.mark.parametrize("topic", ["news", "news/eu"])
def test_subscriptions_and_producers_move_to_the_new_exchange(world, topic, kind):
    peer = world.connect()
    durable(peer, topic=topic).detach(closed=False)
    present = subscriber(peer, topic)
    early = publisher(peer, topic)
    early.send("a")
    world.broker.declare_exchange("news", kind)
    late = subscriber(peer, topic)
    early.send("b")
    publisher(peer, topic).send("c")
    assert durable(peer, topic=topic).receive() == [*"abc"]
    assert present.receive() == [*"abc"]
    assert late.receive() == [*"bc"]
    assert world.broker.exchange("amq.topic").bindings() == []


def test_address_that_names_the_default_exchange_stays_there(world):
    peer = world.connect()
    receiver = subscriber(peer, "amq.topic/news")
    sender = publisher(peer, "amq.topic/news")
    news = world.broker.declare_exchange("news", "topic")
    sender.send("a")
    assert receiver.receive() == ["a"]
    assert news.received == 0


def test_blocked_producer_stays_blocked_when_it_moves(world):
    peer = world.connect()
    durable(peer, credit=0)
    world.broker.declare_queue(world.broker.subscriptions()[0].queue, max_messages=1, overflow="block")
    sender = publisher(peer)
    sender.send("a")
    world.broker.declare_exchange("news", "topic")
    world.run()
    assert sender.link.credit == 0


def test_messages_that_wait_for_a_freeze_keep_their_order_when_the_topic_moves(world):
    peer = world.connect()
    receiver = durable(peer)
    sender = publisher(peer)
    freeze = world.broker.freezes.acquire(["amq.topic"], "operator")
    sender.send("a")
    world.broker.declare_exchange("news", "topic")
    sender.send("b")
    world.broker.freezes.release(freeze)
    sender.send("c")
    assert receiver.receive() == [*"abc"]
    assert world.broker.exchange("amq.topic").bindings() == []


def test_move_gives_no_consumer_more_than_it_may_receive():
    world = policy_world(sources=["news/eu"])
    receiver = durable(world.connect(), topic="news/eu")
    world.broker.declare_exchange("news", "fanout")
    publisher(world.connect(), "news/us").send("secret")
    assert receiver.receive() == []
    assert condition(receiver) == "amqp:unauthorized-access"


@pytest.mark.parametrize("way", ["configured", "declared", "declared during a freeze"])
def test_stored_subscription_keeps_its_backlog_and_selector_in_the_new_exchange(tmp_path, request, way):
    world = StoredWorld(tmp_path)
    request.addfinalizer(lambda: world.store.close())
    urgent = selector("JMSPriority = 9")
    durable(world.connect("client"), filter=urgent).detach(closed=False)
    publisher(world.connect()).send("a", durable=True, priority=9)
    if way == "declared during a freeze":
        world.broker.freezes.acquire(["amq.topic"], "operator")
    if way == "configured":
        world.config = {"policy": {"auto_create": False}, "exchanges": {"news": {"type": "topic"}}}
    else:
        world.broker.declare_exchange("news", "topic")
    for body in "bc":
        world.restart()
        publisher(world.connect()).send(body, durable=True, priority=9)
        publisher(world.connect()).send("unwanted", durable=True)
    assert durable(world.connect("client"), filter=urgent).receive() == [*"abc"]
    assert world.broker.exchange("amq.topic").bindings() == []


def test_auto_delete_exchange_outlives_the_replacement_of_its_only_subscription(world):
    news = world.broker.declare_exchange("news", "topic", auto_delete=True)
    peer = world.connect()
    durable(peer, filter=selector("a = 1")).detach(closed=False)
    receiver = durable(peer, filter=selector("a = 2"))
    assert len(news.bindings()) == 1
    receiver.detach()
    assert news.is_deleted


# Initial values


def test_queue_gets_one_initial_value_for_several_new_bindings(world):
    prices = world.broker.declare_exchange("prices", "topic", initial_value=True)
    world.connect().sender("prices/eu.gold").send("a")
    prices.rebind(add=[("green", "us.*"), ("green", "eu.*"), ("green", "*.gold")])
    assert world.bodies("green") == ["a"]


@pytest.mark.parametrize("subscribe", [subscriber, durable])
def test_no_local_hides_the_initial_value_only_from_its_sender(world, subscribe):
    world.broker.declare_exchange("news", "topic", initial_value=True)
    sender = world.connect()
    publisher(sender).send("a")
    assert subscribe(sender, filter=no_local()).receive() == []
    assert subscribe(world.connect(), filter=no_local()).receive() == ["a"]
