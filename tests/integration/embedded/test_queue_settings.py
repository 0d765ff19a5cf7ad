"""Queue setting aliases, suggestions, types and ``wait_for_depth``."""

import pickle
from concurrent.futures import ThreadPoolExecutor
from dataclasses import fields, replace

import pytest

import jmsish
from jmsish.broker import (
    BrokerConfig,
    ConfigurationError,
    ExchangeOptions,
    ExchangeSettings,
    QueueOptions,
    QueueSettings,
)
from jmsish.testing import VirtualClock


@pytest.fixture
def broker():
    with jmsish.EmbeddedBroker(clock=VirtualClock()) as broker:
        yield broker


@pytest.fixture
def session(broker):
    with jmsish.connect(broker.url) as connection:
        connection.start()
        yield connection.create_session()


@pytest.mark.parametrize("name", ["max_bytes", "max_octets"])
def test_both_names_set_the_size_limit(broker, name):
    for settings in (
        QueueSettings(**{name: 5}),
        replace(QueueSettings(max_bytes=9), **{name: 5}),
        pickle.loads(pickle.dumps(QueueSettings(**{name: 5}))),
        broker.declare_queue("q", **{name: 5}).settings,
        BrokerConfig.from_mapping({"queues": {"q": {name: 5}}}).queues["q"],
    ):
        assert settings.max_bytes == settings.max_octets == 5
    with pytest.raises(ValueError, match=name):
        broker.declare_queue("q", **{name: -1})


def test_conflicting_size_limits_are_rejected(broker):
    with pytest.raises(ValueError, match="max_bytes and max_octets"):
        broker.declare_queue("q", max_bytes=1, max_octets=2)
    with pytest.raises(ConfigurationError, match="max_bytes and max_octets"):
        BrokerConfig.from_mapping({"queues": {"q": {"max_bytes": 1, "max_octets": 2}}})


@pytest.mark.parametrize("name", ["max_bytes", "max_octets"])
def test_management_accepts_and_reports_both_names(broker, session, name):
    queue = broker.declare_queue("q", max_bytes=1000, max_messages=7)
    session.create_producer(jmsish.Queue("q")).send("one")
    request = session.create_map_message()
    request.set_string(name, "500")
    for key, value in {"operation": "UPDATE", "type": "queue", "name": "q"}.items():
        request.set_string_property(key, value)
    request.jms_reply_to = replies = session.create_temporary_queue()
    session.create_producer(jmsish.Queue("$management")).send(request)
    body = session.create_consumer(replies).receive(timeout=30).body
    assert (body["max_bytes"], body["max_octets"], body["max_messages"]) == (500, 500, 7)
    assert body["bytes"] == body["octets"] == queue.bytes == queue.octets > 0


@pytest.mark.parametrize(
    ("given", "suggested"),
    [
        ("max_retries", "max_delivery_attempts"),
        ("dlq", "dead_letter"),
        ("x-max-length", "max_messages"),
        ("max_size", "max_bytes"),
        ("durabel", "durable"),
    ],
)
def test_unknown_setting_suggests_the_right_one(broker, given, suggested):
    with pytest.raises(ValueError, match=f"did you mean '{suggested}'"):
        broker.declare_queue("q", **{given: 3})


def test_typed_keywords_cover_every_setting():
    assert set(QueueOptions.__annotations__) == {field.name for field in fields(QueueSettings)} | {"max_bytes"}
    assert set(ExchangeOptions.__annotations__) == {field.name for field in fields(ExchangeSettings)}


def test_wait_for_depth_follows_sends_and_acknowledgements(broker, session):
    queue = broker.declare_queue("q")
    with ThreadPoolExecutor(1) as pool:
        filled = pool.submit(queue.wait_for_depth, 1, 30)
        session.create_producer(jmsish.Queue("q")).send("one")
        filled.result()
    consumer = session.create_consumer(jmsish.Queue("q"))
    with pytest.raises(jmsish.OperationTimeoutError, match="depth is 1"):
        queue.wait_for_depth(0, timeout=0.02)
    assert consumer.receive(timeout=30).body == "one"
    queue.wait_for_depth(0)
    assert queue.dequeued == 1


def test_wait_for_depth_fails_on_a_deleted_queue(broker):
    queue = broker.declare_queue("q")
    broker.delete_queue(queue)
    with pytest.raises(jmsish.InvalidDestinationError):
        queue.wait_for_depth(0)


@pytest.mark.parametrize(("depth", "timeout", "error"), [(-1, 0, ValueError), ("1", 0, TypeError), (0, -1, ValueError)])
def test_wait_for_depth_validates_arguments(broker, depth, timeout, error):
    with pytest.raises(error):
        broker.declare_queue("q").wait_for_depth(depth, timeout)


def test_policy_and_configuration_aliases(broker):
    assert broker.policy.permissions_for("alice") == broker.policy.grant("alice")
    assert isinstance(broker.policy.permissions_for("alice"), jmsish.broker.Permissions)
    assert BrokerConfig.from_mapping({"limits": {"max_links": 3}}).limits.max_links == 3


def test_router_topology_aliases():
    with (
        jmsish.EmbeddedBroker(config={"router": {"id": "A", "mode": "interior"}}) as first,
        jmsish.EmbeddedBroker(config={"router": {"id": "B", "mode": "interior"}}) as second,
    ):
        first.connector(second.url, role="inter-router")
        second.router.wait_for_routers("A")
        assert [(link.initiator, link.acceptor) for link in second.router.topology] == [("A", "B")]
