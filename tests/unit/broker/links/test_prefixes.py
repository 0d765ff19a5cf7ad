"""The addresses `queue://NAME` and `topic://NAME`, from clients that pass them on as they are."""

import pytest

import jmsish
from jmsish.codec.states import ACCEPTED
from jmsish.codec.termini import Target
from tests.support.broker.policies import policy_world, to
from tests.support.broker.pubsub import attach, condition, durable, look_up, publisher, send_one, subscriber
from tests.support.broker.world import World
from tests.support.engine.markers import needs_proton


def queue_names(world):
    return [queue.name for queue in world.broker.queues() if not queue.name.startswith("jmsish.")]


def sender_to_queue(peer, address):
    return peer.sender(target=Target(address=address, capabilities=("queue",)))


def test_topic_prefix_names_a_topic(world):
    peer = world.connect()
    plain, prefixed = subscriber(peer, "prices"), attach(peer, address="topic://prices")
    sender = peer.sender("topic://prices")
    sender.send("a")
    publisher(peer, "prices").send("b")
    send_one(peer.sender(None), "c", properties=to("topic://prices"))
    assert plain.receive() == prefixed.receive() == ["a", "b", "c"]
    assert queue_names(world) == []
    assert sender.link.remote_target.address == prefixed.link.remote_source.address == "topic://prices"


def test_queue_prefix_names_a_queue(world):
    peer = world.connect()
    peer.sender("queue://orders").send("a")
    send_one(peer.sender(None), "b", properties=to("queue://orders"))
    assert queue_names(world) == ["orders"]
    assert attach(peer, address="queue://orders").receive() == ["a", "b"]


def test_durable_subscription_is_the_same_under_both_spellings(world):
    peer = world.connect("client")
    durable(peer, topic="topic://news", capabilities=()).detach(closed=False)
    publisher(peer, "news").send("a")
    assert durable(peer, topic="news").receive() == ["a"]


@pytest.mark.parametrize("address", ["topic://x", "queue://x"])
def test_existing_queue_keeps_its_literal_name(address):
    world = World({"queues": {address: {}}})
    peer = world.connect()
    peer.sender(address).send("a")
    send_one(peer.sender(None), "b", properties=to(address))
    assert world.bodies(address) == attach(peer, address=address).receive() == ["a", "b"]


def test_link_that_states_its_kind_is_taken_literally(world):
    peer = world.connect()
    plain, literal = subscriber(peer, "y"), subscriber(peer, "topic://y")
    sender_to_queue(peer, "topic://x").send("a")
    publisher(peer, "topic://y").send("b")
    assert (world.bodies("topic://x"), literal.receive(), plain.receive()) == (["a"], ["b"], [])


@pytest.mark.parametrize("address", ["topic://", "topics://x", "TOPIC://x"])
def test_other_addresses_name_a_queue(world, address):
    world.connect().sender(address).send("a")
    assert world.bodies(address) == ["a"]


@pytest.mark.parametrize("address", ["queue://replies", "topic://replies"])
def test_reply_of_a_jms_client_reaches_a_requester_that_uses_a_prefix(world, address):
    requester = attach(world.connect(), address=address)
    sender_to_queue(world.connect(), address).send("a")
    assert requester.receive() == ["a"]


def test_policy_applies_to_the_name():
    world = policy_world(sources=["public", "t*"], targets=["public", "t*"])
    peer = world.connect("client")
    denied = peer.sender("topic://secret"), attach(peer, address="topic://secret")
    assert {condition(link) for link in denied} == {"amqp:unauthorized-access"}
    [outcome] = send_one(peer.sender(None), "a", properties=to("topic://secret"))
    assert outcome.error.condition == "amqp:unauthorized-access"
    assert peer.sender("queue://public").send("a") == [[ACCEPTED]]
    durable(peer, topic="topic://public", capabilities=()).detach(closed=False)
    assert not look_up(peer).detached


def test_prefix_gives_no_access_to_management():
    peer = policy_world(may_manage=False).connect()
    assert condition(peer.sender("queue://$management")) == "amqp:unauthorized-access"


def test_emulation_keeps_its_own_syntax():
    world = World(profile="artemis")
    world.connect().sender("queue://orders").send("a")
    assert "orders" not in queue_names(world)


@needs_proton
def test_proton_publishes_and_gets_a_reply():
    from proton import Message
    from proton.utils import BlockingConnection

    with jmsish.EmbeddedBroker() as broker:
        worker = jmsish.Worker(broker.url)

        @worker.listener("topic://prices")
        def record(price: str, context):
            context.send("quotes", price, reply_to=jmsish.Queue(context.message.jms_reply_to.name))

        @worker.listener("quotes")
        def confirm(price: str):
            return f"{price} confirmed"

        with worker:
            peer = BlockingConnection(broker.listen().url, allow_insecure_mechs=True, timeout=60)
            replies = peer.create_receiver("queue://replies")
            peer.create_sender("topic://prices").send(Message(body="250", reply_to="queue://replies"))
            assert replies.receive().body == "250 confirmed"
            peer.close()
