"""What the RabbitMQ emulation's queue arguments do with a store, a virtual clock and a harness.

`tests/interop/test_rabbitmq_emulation.py` compares their everyday behaviour with a real node.
"""

import pytest

import jmsish
from jmsish.testing import Harness, VirtualClock

TIMEOUT = 30
RETRY_SECONDS = 180
AT_LEAST_ONCE = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}


def declare(jms, arguments):
    """Declare `orders`, whose dead letters reach `failed` through the exchange `dead`."""
    jms.declare_exchange("dead", "fanout")
    jms.declare_queue("failed")
    jms.bind_queue("failed", "dead")
    jms.declare_queue("orders", arguments={"x-dead-letter-exchange": "dead", **arguments})


def receive(broker, queue):
    with jmsish.connect(broker.url) as connection:
        return connection.create_session().create_consumer(queue).receive(TIMEOUT)


def test_arguments_and_expiry_outlast_a_restart(tmp_path):
    clock = VirtualClock()
    options = {"profile": "rabbitmq", "store": tmp_path / "store", "clock": clock}
    arguments = {"x-message-ttl": 60_000, "x-max-length": 2}
    with jmsish.EmbeddedBroker(**options) as broker, jmsish.JMSTemplate(broker.url) as jms:
        declare(jms, arguments)
        jms.send("orders", "a")
        jms.send("orders", "b")
    with jmsish.EmbeddedBroker(**options) as broker, jmsish.JMSTemplate(broker.url) as jms:
        declare(jms, arguments)
        jms.send("orders", "c")
        broker.queue("failed").wait_for_depth(1, timeout=TIMEOUT)
        clock.advance(61)
        broker.queue("failed").wait_for_depth(3, timeout=TIMEOUT)
    with jmsish.EmbeddedBroker(**options) as broker, jmsish.JMSTemplate(broker.url) as jms:
        letters = [receive(broker, "failed") for _ in range(3)]
        assert broker.queue("orders").depth == 0
    reasons = [(letter.body, letter.annotations["x-last-death-reason"]) for letter in letters]
    assert reasons == [("a", "maxlen"), ("b", "expired"), ("c", "expired")]


def test_held_dead_letter_outlasts_a_restart_and_reaches_each_queue_once(tmp_path):
    clock = VirtualClock()
    options = {"profile": "rabbitmq", "store": tmp_path / "store", "clock": clock}
    with jmsish.EmbeddedBroker(**options) as broker, jmsish.JMSTemplate(broker.url) as jms:
        declare(jms, AT_LEAST_ONCE)
        jms.declare_queue("full", arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
        jms.bind_queue("full", "dead")
        jms.send("full", "filler")
        jms.send("orders", "letter", time_to_live=60)
        jms.send("orders", "stays")
        clock.advance(61)
        broker.queue("failed").wait_for_depth(1, timeout=TIMEOUT)
        assert jms.purge_queue("full") == 1
    with jmsish.EmbeddedBroker(**options) as broker, jmsish.JMSTemplate(broker.url) as jms:
        clock.advance(RETRY_SECONDS + 1)
        late = receive(broker, "full")
        assert broker.queue("failed").depth == 1
        assert broker.queue("orders").depth == 1
        assert late.annotations == receive(broker, "failed").annotations


def test_dead_letter_waits_for_a_frozen_exchange():
    clock = VirtualClock()
    with jmsish.EmbeddedBroker(profile="rabbitmq", clock=clock) as broker, jmsish.JMSTemplate(broker.url) as jms:
        declare(jms, {"x-max-length": 1})
        with broker.freeze("dead"):
            jms.send("orders", "a")
            jms.send("orders", "b")
            assert broker.queue("failed").depth == 0
        clock.advance(2)
        assert receive(broker, "failed").body == "a"
        assert jms.queue_info("orders").available == 1


def test_harness_records_an_overflow_without_an_error():
    with Harness(profile="rabbitmq") as harness, jmsish.JMSTemplate(harness.url) as jms:
        declare(jms, {"x-max-length": 1})
        jms.send("orders", "a")
        jms.send("orders", "b")
        harness.wait_until_idle()
        assert [message.body for message in harness.sent("failed")] == ["a"]


@pytest.mark.parametrize("queue_type", ["quorum", "classic"])
def test_harness_ends_the_wait_in_a_waiting_queue(queue_type):
    with Harness(profile="rabbitmq") as harness, jmsish.JMSTemplate(harness.url) as jms:
        declare(jms, {"x-queue-type": queue_type, "x-message-ttl": 3_600_000})
        jms.send("orders", "a")
        harness.advance(3000)
        assert jms.queue_info("failed").available == 0
        harness.advance(601)
        assert jms.queue_info("failed").available == 1


@pytest.mark.parametrize("queue_type", ["quorum", "classic"])
def test_injected_fault_costs_no_attempt(queue_type):
    calls = []
    with Harness(profile="rabbitmq", fault="before_commit") as harness, jmsish.JMSTemplate(harness.url) as jms:
        declare(jms, {"x-queue-type": queue_type})
        worker = jmsish.Worker(harness.url, declare=True)

        @worker.listener("orders", max_attempts=1)
        def handle(body: str):
            calls.append(body)

        harness.start(worker)
        jms.send("orders", "a")
        harness.wait_until_idle()
    assert calls == ["a", "a"]


@pytest.mark.parametrize("durable", [True, False])
def test_exchange_of_the_bundled_broker_stands_in_for_both_kinds(durable):
    with jmsish.EmbeddedBroker(profile="rabbitmq") as broker, jmsish.JMSTemplate(broker.url) as jms:
        broker.declare_exchange("shop", "topic")
        jms.declare_exchange("shop", "topic", durable=durable)
        assert broker.exchange("shop").type == "topic"
