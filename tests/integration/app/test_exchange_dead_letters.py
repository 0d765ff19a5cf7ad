"""Where the bundled broker puts the dead letter of a listener on `EXCHANGE/KEY`."""

import pytest

import jmsish
from jmsish._api.dead_letters import Detail
from jmsish.app.policy import Decision
from jmsish.testing import Harness
from tests.support.app import take_bodies, wait_for


@pytest.fixture
def broker():
    with jmsish.EmbeddedBroker() as broker:
        yield broker


def refuse(body: str):
    raise jmsish.DeadLetter


def fail_two(broker, source, **options):
    worker = jmsish.Worker(broker.url)
    worker.listener(source, **options)(refuse)
    with worker, jmsish.JMSTemplate(broker.url) as jms:
        jms.send(source, "a")
        jms.send(source, "b")
        wait_for(lambda: worker.health.dead_lettered >= 2)
    assert worker.health.failures == 2


def read_depths(broker):
    return {queue.name: queue.depth for queue in broker.queues() if queue.depth}


@pytest.mark.parametrize("kind", [jmsish.Topic, jmsish.Queue])
@pytest.mark.parametrize("exchange", ["amq.topic", "amq.direct", "amq.fanout", "amq.match"])
def test_letter_reaches_one_queue_once(broker, exchange, kind):
    fail_two(broker, kind(f"{exchange}/error"))
    assert read_depths(broker) == {f"{exchange}/error.dead": 2}
    assert take_bodies(broker.url, f"{exchange}/error.dead", 2) == ["a", "b"]
    assert broker.exchange(exchange).dropped == 0


@pytest.mark.parametrize(("kind", "key"), [("topic", "eu"), ("topic", "#"), ("direct", "eu"), ("fanout", "")])
@pytest.mark.parametrize("qualifier", ["", "shop::", "shop/Subscriptions/"])
def test_letter_from_a_queue_that_is_named_like_a_key_reaches_one_queue_once(broker, kind, key, qualifier):
    source = broker.declare_queue(f"{qualifier}orders/eu")
    broker.declare_exchange("orders", kind).bind(source, key)
    fail_two(broker, jmsish.Queue(source.name))
    assert read_depths(broker) == {"orders/eu.dead": 2}


@pytest.mark.parametrize("topic", ["orders", "orders/eu", "events"])
def test_letter_from_a_subscription_that_is_named_like_a_key_reaches_one_queue_once(broker, topic):
    broker.declare_exchange("orders", "topic")
    fail_two(broker, jmsish.Topic(topic), subscription="orders/billing", durable=True, shared=True)
    assert read_depths(broker) == {"orders/billing.dead": 2}


@pytest.mark.parametrize(("bound", "holder"), [(None, "orders.dead"), ("orders", "orders.dead"), ("kept", "kept")])
def test_exchange_with_the_name_of_the_dead_letter_queue_neither_loses_nor_returns_letters(broker, bound, holder):
    exchange = broker.declare_exchange("orders.dead", "fanout")
    if bound:
        exchange.bind(broker.declare_queue(bound))
    fail_two(broker, jmsish.Queue("orders"))
    assert read_depths(broker) == {holder: 2}


def test_topic_with_a_slash_keeps_its_queue(broker):
    fail_two(broker, jmsish.Topic("sensors/room"))
    assert read_depths(broker) == {"sensors/room.dead": 2}


@pytest.mark.parametrize(
    ("exchange", "key", "depths"),
    [
        ("amq.direct", "error.dead", {"bound": 2}),
        ("amq.topic", "*.dead", {"bound": 2}),
        ("amq.topic", "#", {"bound": 4}),
        ("amq.topic", "info.dead", {"amq.topic/error.dead": 2}),
        ("amq.fanout", "error.dead", {"bound": 2, "amq.fanout/error.dead": 2}),
    ],
)
def test_binding_keeps_the_letters_that_it_matches_unless_they_would_loop(broker, exchange, key, depths):
    broker.declare_queue("bound")
    broker.exchange(exchange).bind("bound", key)
    fail_two(broker, jmsish.Topic(f"{exchange}/error"))
    assert read_depths(broker) == depths


def test_alternate_exchange_keeps_the_letters(broker):
    broker.declare_queue("unrouted")
    broker.exchange("amq.fanout").bind("unrouted")
    broker.declare_exchange("logs", "direct", alternate="amq.fanout")
    fail_two(broker, jmsish.Topic("logs/error"))
    assert read_depths(broker) == {"unrouted": 2}


@pytest.mark.parametrize(("pattern", "depths"), [("#.dead", {}), ("#", {"amq.topic/error.dead": 2})])
def test_subscriber_gets_either_the_letters_or_the_events(broker, pattern, depths):
    with jmsish.connect(broker.url) as connection:
        consumer = connection.create_session().create_consumer(jmsish.Topic(f"amq.topic/{pattern}"))
        fail_two(broker, jmsish.Topic("amq.topic/error"))
        assert [message.body for message in iter(consumer.receive_no_wait, None)] == ["a", "b"]
    assert read_depths(broker) == depths


def test_subscriber_that_selects_the_letters_gets_them(broker):
    with jmsish.connect(broker.url) as connection:
        selector = "jmsish_original_destination IS NOT NULL"
        consumer = connection.create_session().create_consumer(jmsish.Topic("amq.topic/#"), selector=selector)
        fail_two(broker, jmsish.Topic("amq.topic/error"))
        assert [message.body for message in iter(consumer.receive_no_wait, None)] == ["a", "b"]
    assert read_depths(broker) == {}


def test_same_key_is_an_ordinary_one_for_other_messages(broker):
    with jmsish.connect(broker.url) as connection:
        session = connection.create_session()
        consumer = session.create_consumer("amq.fanout/player")
        session.create_producer("amq.fanout/player.dead").send("event")
        assert consumer.receive_no_wait().body == "event"


def test_smallest_letter_reaches_the_queue_too(broker, monkeypatch):
    monkeypatch.setattr(Decision.__new__, "__defaults__", (0.0, "", False, Detail.NOTHING))
    fail_two(broker, jmsish.Topic("amq.topic/error"))
    assert read_depths(broker) == {"amq.topic/error.dead": 2}


def test_worker_keeps_the_message_until_a_queue_that_it_may_not_create_exists():
    worker = jmsish.Worker()
    worker.listener("topic://amq.topic/error")(refuse)
    with Harness(config={"policy": {"auto_create": False}}) as harness:
        harness.start(worker)
        harness.send("topic://amq.topic/error", "a")
        harness.advance(0, raise_errors=False)
        assert "there is no queue 'amq.topic/error.dead'" in worker.health.problem
        harness.broker.declare_queue("amq.topic/error.dead")
        harness.advance(5, raise_errors=False)
        [letter] = harness.sent("amq.topic/error.dead")
    assert letter.properties["jmsish_error_type"] == "DeadLetter"
