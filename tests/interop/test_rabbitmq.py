"""Behaviour specific to RabbitMQ 4."""

import subprocess
import sys
import uuid

import pytest

import jmsish
from jmsish import AcknowledgeMode
from tests.interop.support import RABBITMQ, TIMEOUT, drain, drain_queue, fill, on_brokers

rabbitmq = on_brokers("rabbitmq")


def basic_get(server, queue, vhost="%2F"):
    """Take all messages through the management API, which consumes with AMQP 0-9-1."""
    request = {"count": 100, "ackmode": "ack_requeue_false", "encoding": "auto"}
    return [message["payload"] for message in server.manage("POST", f"queues/{vhost}/{queue.name}/get", request)]


@rabbitmq
@pytest.mark.parametrize("vhost", ["shop", "vhost:shop"])
def test_virtual_host(server, queue, vhost):
    server.manage("PUT", "vhosts/shop", {})
    server.declare_queue(queue.name, vhost="shop")
    fill(server.url, queue, [b"order"], vhost=vhost)
    assert (basic_get(server, queue, "shop"), basic_get(server, queue)) == (["order"], [])


@rabbitmq
def test_unknown_virtual_host_is_refused(server):
    with pytest.raises(jmsish.JMSError), jmsish.connect(server.url, vhost="unknown") as connection:
        connection.create_session()


@on_brokers(*RABBITMQ)
def test_amqp_0_9_1_consumer_can_read_text(server, queue):
    fill(server.url, queue, ["Grüße"])
    assert basic_get(server, queue) == ["Grüße"]


@on_brokers(*RABBITMQ)
def test_first_delivery_from_amqp_0_9_1_is_not_marked_redelivered(server, connection, queue):
    request = {"routing_key": queue.name, "payload": "order", "payload_encoding": "string", "properties": {}}
    server.manage("POST", "exchanges/%2F/amq.default/publish", request)
    message = connection.create_session().create_consumer(queue).receive(timeout=TIMEOUT)
    assert (message.body, message.jms_redelivered) == (b"order", False)


@rabbitmq
def test_topic_send_needs_a_binding(server, connection, queue):
    producer = connection.create_session().create_producer(jmsish.Topic(queue.name))
    with pytest.raises(jmsish.SendRejectedError, match="bound|unroutable"):
        producer.send("unroutable")
    server.manage("POST", f"bindings/%2F/e/amq.topic/q/{queue.name}", {"routing_key": queue.name})
    producer.send("routed")
    assert drain_queue(server.url, queue, 1) == ["routed"]


@on_brokers(*RABBITMQ)
def test_max_redeliveries_dead_letters(server, queue):
    source = jmsish.Queue(uuid.uuid4().hex)
    server.declare_queue(source.name, dead_letter_exchange="", dead_letter_routing_key=queue.name)
    fill(server.url, source, ["bad", "good"])
    with jmsish.connect(server.url, max_redeliveries=1) as connection:
        session = connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT)
        consumer = session.create_consumer(source)
        for attempt in (1, 2):
            assert consumer.receive(timeout=TIMEOUT).delivery_count == attempt
            session.recover()
        assert drain(consumer, 1) == ["good"]
    assert drain_queue(server.url, queue, 1) == ["bad"]


def reject_into(server, target, bodies):
    """Make dead letters that have each failed four times in a quorum queue. Equal bodies give identical messages."""
    source = uuid.uuid4().hex
    server.declare_queue(
        source, queue_type="quorum", delivery_limit=3, dead_letter_exchange="", dead_letter_routing_key=target
    )
    with jmsish.connect(server.url, prefetch=0) as connection:
        session = connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT)
        producer = session.create_producer(source)
        producer.disable_message_id = producer.disable_message_timestamp = True
        consumer = session.create_consumer(source)
        for body in bodies:
            producer.send(body)
            for _ in range(4):
                assert consumer.receive(timeout=TIMEOUT).body == body
                session.recover()


@on_brokers(*RABBITMQ)
def test_max_redeliveries_applies_again_in_a_second_work_queue(server, queue):
    second = uuid.uuid4().hex
    server.declare_queue(second, dead_letter_exchange="", dead_letter_routing_key=queue.name)
    reject_into(server, second, ["bad", "bad", "good"])
    with jmsish.connect(server.url, max_redeliveries=2, redelivery_outcome="rejected", prefetch=0) as connection:
        session = connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT)
        consumer = session.create_consumer(second)
        for _ in range(6):
            assert consumer.receive(timeout=TIMEOUT).body == "bad"
            session.recover()
        assert consumer.receive(timeout=TIMEOUT).body == "good"
    assert drain_queue(server.url, queue, 2) == ["bad", "bad"]


@on_brokers(*RABBITMQ)
def test_reading_dead_letters_with_max_redeliveries_deletes_none(server, queue):
    bodies = ["same"] * 3
    reject_into(server, queue.name, bodies)
    for _ in range(4):
        with jmsish.connect(server.url, max_redeliveries=0) as connection:
            session = connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT)
            assert drain(session.create_consumer(queue), 3) == bodies


@rabbitmq
def test_long_cluster_name_does_not_prevent_connecting(server, queue):
    """Names as long as those under Kubernetes take RabbitMQ's open frame beyond 512 bytes."""
    original = server.manage("GET", "cluster-name")
    server.manage("PUT", "cluster-name", {"name": f"rabbit@{'payments-rabbitmq.' * 8}svc.cluster.local"})
    try:
        fill(server.url, queue, ["order"])
    finally:
        server.manage("PUT", "cluster-name", original)
    assert drain_queue(server.url, queue, 1) == ["order"]


@rabbitmq
def test_poison_message_does_not_harm_a_full_prefetch_buffer(server, connection, queue):
    """The client prefetches from RabbitMQ only after it has acknowledged some messages."""
    good = [str(number) for number in range(200)]
    fill(server.url, queue, [*good[:100], "bad", "bad", *good[100:]])
    session = connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT)
    consumer, handled = session.create_consumer(queue), []
    while len(handled) < len(good) and (message := consumer.receive(timeout=TIMEOUT)) is not None:
        if message.body == "bad":
            session.recover()
        else:
            handled.append(message.body)
            message.acknowledge()
    assert handled == good


@on_brokers("rabbitmq:stream")
def test_stream_offset_and_recover(server, queue):
    fill(server.url, queue, ["a", "b", "c"])
    with jmsish.connect(server.url, rabbitmq_stream_offset="first") as connection:
        session = connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT)
        consumer = session.create_consumer(queue)
        assert consumer.receive(timeout=TIMEOUT).body == "a"
        session.recover()
        assert drain(consumer, 3) == ["a", "b", "c"]


@rabbitmq
@pytest.mark.parametrize("with_queue", [False, True])
def test_doctor_succeeds_only_after_a_send(server, queue, with_queue):
    command = [sys.executable, "-m", "jmsish", "doctor", server.url, "--json", "--timeout", "30"]
    process = subprocess.run(command + ["--queue", queue.name] * with_queue, capture_output=True, text=True)
    assert (process.returncode == 0) == with_queue, process.stdout
