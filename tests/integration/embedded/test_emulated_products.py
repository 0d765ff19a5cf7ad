"""Addresses and limits of the emulated brokers. tests/interop runs the shared cases on the real brokers too."""

from contextlib import contextmanager
from queue import SimpleQueue

import pytest

import jmsish
from jmsish import EmbeddedBroker, Queue, Topic
from jmsish.cli.management import open_management
from jmsish.testing import VirtualClock
from tests.support import emulation_cases as cases


@contextmanager
def open_session(profile, config=None):
    with EmbeddedBroker(profile=profile, config=config) as broker:
        with jmsish.connect(broker.url, profile="unknown") as connection:
            yield broker, connection.create_session()


@pytest.mark.parametrize(("profile", "case"), [(name, case) for name in cases.ROUTING for case in cases.ROUTING[name]])
def test_routing(profile, case):
    with EmbeddedBroker(profile=profile) as broker:
        cases.check_routing(broker.url, *cases.ROUTING[profile][case])


@pytest.mark.parametrize("profile", ["artemis", "activemq"])
def test_subscription_queue_outlives_its_consumer(profile):
    with EmbeddedBroker(profile=profile) as broker:
        cases.check_subscription_queue_outlives_its_consumer(broker.url, profile)


def test_artemis_queue_belongs_to_one_address():
    with EmbeddedBroker(profile="artemis") as broker:
        cases.check_artemis_queue_belongs_to_one_address(broker.url)


def test_configured_virtual_topic_queue_collects_without_a_consumer():
    with open_session("activemq", {"queues": {"Consumer.A.VirtualTopic.prices": {}}}) as (broker, session):
        session.create_producer(Topic("VirtualTopic.prices")).send("kept")
        assert broker.queue("Consumer.A.VirtualTopic.prices").depth == 1


@pytest.mark.parametrize("profile", ["artemis", "activemq", "broker-j"])
def test_only_activemq_commits_after_a_refused_presettled_send(profile):
    with EmbeddedBroker(profile=profile, config={"policy": {"auto_create": False}}) as broker:
        assert cases.commit_fails_after_refused_presettled_send(broker.url, Queue("missing")) == (profile != "activemq")


@pytest.mark.parametrize(
    ("profile", "target", "source"),
    [
        ("artemis", Topic("prices"), Topic("prices::audit")),
        ("artemis", Queue("orders"), Queue("orders::audit")),
        ("activemq", Topic("VirtualTopic.prices"), Queue("Consumer.A.VirtualTopic.prices")),
    ],
)
def test_routing_survives_a_restart(tmp_path, profile, target, source):
    with EmbeddedBroker(profile=profile, store=tmp_path) as broker, jmsish.connect(broker.url) as connection:
        connection.create_session().create_consumer(source)
    with EmbeddedBroker(profile=profile, store=tmp_path) as broker, jmsish.connect(broker.url) as connection:
        session = connection.create_session()
        session.create_producer(target).send("kept")
        assert session.create_consumer(source).receive_no_wait().body == "kept"


@pytest.mark.parametrize("profile", ["broker-j", "rabbitmq", "rabbitmq-3", "servicebus"])
def test_groups_are_ignored(profile):
    with EmbeddedBroker(profile=profile) as broker:
        cases.check_groups_are_ignored(broker.url, Queue(broker.declare_queue("orders").name))


@pytest.mark.parametrize("stored", [False, True])
def test_classic_returns(tmp_path, stored):
    with EmbeddedBroker(profile="activemq", store=tmp_path if stored else None) as broker:
        cases.check_classic_returns(broker.url, Queue("orders"))


def test_classic_emulation_applies_a_delivery_limit():
    with EmbeddedBroker(profile="activemq") as broker, jmsish.connect(broker.url) as connection:
        broker.declare_queue("orders", max_delivery_attempts=2, dead_letter="dead")
        connection.create_session().create_producer("orders").send("poison")
        session = connection.create_session(transacted=True)
        consumer = session.create_consumer("orders")
        for count in (1, 2):
            assert consumer.receive(timeout=cases.TIMEOUT).delivery_count == count
            session.rollback()
        assert session.create_consumer("dead").receive(timeout=cases.TIMEOUT).body == "poison"


@pytest.mark.parametrize("stored", [False, True])
def test_service_bus_redelivers_after_a_late_acknowledgement(tmp_path, stored):
    clock, errors = VirtualClock(), SimpleQueue()
    with (
        EmbeddedBroker(profile="servicebus", clock=clock, store=tmp_path if stored else None) as broker,
        jmsish.connect(broker.url, clock=clock, idle_timeout=0) as connection,
    ):
        connection.exception_listener = errors.put
        queue = Queue(broker.declare_queue("orders").name)
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        session.create_producer(queue).send("order")
        consumer = session.create_consumer(queue)
        message = consumer.receive(timeout=cases.TIMEOUT)
        clock.advance(61)
        message.acknowledge()
        assert "lock expired" in str(errors.get(timeout=cases.TIMEOUT))
        assert consumer.receive(timeout=cases.TIMEOUT).delivery_count == 2


def test_rabbitmq_routes():
    with EmbeddedBroker(profile="rabbitmq") as broker:
        cases.check_rabbitmq_routes(broker.url, "orders")


def test_quorum_queue():
    with EmbeddedBroker(profile="rabbitmq") as broker:
        cases.check_quorum_queue(broker.url, broker.declare_queue("orders").name)


@pytest.mark.parametrize(
    ("profile", "source", "feature"),
    [
        ("artemis", Queue("orders.#"), "wildcard queues"),
        ("artemis", Queue("orders::second"), "anycast"),
        ("artemis", Queue("activemq.management"), "management"),
        ("activemq", Queue("orders.>"), "wildcard queues"),
        ("artemis", Queue("orders?consumer-priority=1"), "parameters"),
        ("activemq", Topic("ActiveMQ.Scheduler.Management"), "management"),
        ("activemq", Queue("a,b"), "composite"),
        ("activemq", Queue("orders?consumer.exclusive=true"), "options"),
        ("activemq", Topic("ActiveMQ.Advisory.Queue"), "advisory"),
        ("activemq", Topic("prices.#"), "'#'"),
        ("activemq", Topic("prices.>.>"), "before the last word"),
        ("activemq", Queue("Consumer.A.VirtualTopic.>.eu"), "before the last word"),
        ("rabbitmq", Queue("/queue"), "subject"),
        ("rabbitmq", Queue("/management"), "management"),
        ("servicebus", Queue("orders/$Transfer/$DeadLetterQueue"), "transfer"),
    ],
)
def test_unsupported_address_is_refused_by_name(profile, source, feature):
    with open_session(profile, {"queues": {"orders": {}}}) as (broker, session):
        with pytest.raises(jmsish.UnsupportedFeatureError, match=f"{profile} emulation .*{feature}"):
            session.create_consumer(source)
        assert [queue.name for queue in broker.queues()] == ["orders"]


def test_activemq_refuses_a_body_that_it_would_truncate():
    with EmbeddedBroker(profile="activemq") as broker, jmsish.connect(broker.url, profile="jmsish") as connection:
        producer = connection.create_session().create_producer(Queue("files"))
        with pytest.raises(jmsish.UnsupportedFeatureError, match="data sections"):
            producer.send(stream=iter([bytes(100_000)] * 3))
        assert broker.queue("files").depth == 0


def test_service_bus_refuses_deferral_and_keeps_the_message():
    with EmbeddedBroker(profile="servicebus") as broker, jmsish.connect(broker.url, profile="unknown") as connection:
        broker.declare_queue("orders")
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        session.create_producer(Queue("orders")).send("order")
        consumer = session.create_consumer(Queue("orders"))
        message = consumer.receive(timeout=cases.TIMEOUT)
        message.properties["JMS_AMQP_ACK_TYPE"] = 5  # modified with undeliverable-here
        message.acknowledge()
        with pytest.raises(jmsish.UnsupportedFeatureError, match="deferral"):
            consumer.receive(timeout=cases.TIMEOUT)
        assert session.create_consumer(Queue("orders")).receive(timeout=cases.TIMEOUT).body == "order"


@pytest.mark.parametrize(
    ("profile", "permissions", "source"),
    [
        ("activemq", {"source_pattern": "topic://prices.*"}, Topic("prices.>")),
        ("artemis", {"sources": ["prices*"]}, Topic("prices::payroll")),
        ("artemis", {"sources": ["*"], "may_bind": False}, Topic("prices::audit")),
    ],
)
def test_address_syntax_does_not_widen_permissions(profile, permissions, source):
    group = {"users": ["*"], "remote_hosts": ["*"], **permissions}
    with open_session(profile, {"vhosts": {"$default": {"groups": {"all": group}}}}) as (_, session):
        session.create_consumer(Topic("prices.eu"))
        with pytest.raises(jmsish.JMSSecurityError):
            session.create_consumer(source)


def test_pages_of_acquired_messages_continue_where_they_ended_on_artemis():
    """This emulation's positions are too large for a float to tell them apart."""
    with EmbeddedBroker(profile="artemis") as broker, jmsish.connect(broker.url) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        producer = session.create_producer("orders")
        consumer = session.create_consumer("orders")
        for number in range(300):
            producer.send(str(number))
            consumer.receive(timeout=10)
        with open_management(connection) as management:
            first = management.request("BROWSE", "queue", {"state": "acquired", "count": 200}, name="orders")
            rest = management.request("BROWSE", "queue", {"state": "acquired", "after": first["next"]}, name="orders")
    assert len(rest["messages"]) == 100
