"""Product-specific behaviour, checked on both the emulations and the real brokers."""

import uuid
from contextlib import nullcontext

import pytest

import jmsish
from jmsish import Queue, Topic

TIMEOUT = 60

# A case maps each consumer's destination to the indexes of the sends that it receives. X becomes a unique name.
ROUTING = {
    "artemis": {
        "multicast": ([Topic("X")], {Topic("X::Xa"): [0], Topic("X::Xb"): [0], Topic("X"): [0]}),
        "one-multicast-queue": ([Topic("X::Xa")], {Topic("X::Xa"): [0], Topic("X::Xb"): []}),
        "wildcard": ([Topic("X"), Topic("X.a.b"), Topic("Xother")], {Topic("X.#::Xa"): [0, 1]}),
        "anycast": ([Queue("X"), Topic("X"), Queue("X::Xa")], {Queue("X::Xa"): [0, 2]}),
        "same-name": ([Queue("X::X")], {Queue("X"): [0]}),
    },
    "activemq": {
        "virtual-topic": (
            [Topic("VirtualTopic.X")],
            {Queue("Consumer.A.VirtualTopic.X"): [0], Queue("Consumer.B.VirtualTopic.X"): [0]},
        ),
        "virtual-wildcard": ([Topic("VirtualTopic.X.a")], {Queue("Consumer.A.VirtualTopic.X.>"): [0]}),
        "wildcards": ([Topic("X"), Topic("X.a"), Topic("X.a.b")], {Topic("X.>"): [0, 1, 2], Topic("X.*"): [1]}),
        "inner-wildcard-is-literal": (
            [Topic("X"), Topic("X.a.b"), Topic("X.>.b")],
            {Topic("X.>.b"): [2], Topic("X.>.*"): [2]},
        ),
        "prefixes": ([Queue("X"), Topic("X")], {Queue("queue://X"): [0], Topic("topic://X"): [1]}),
    },
    "rabbitmq": {
        "version-1": ([Queue("/amq/queue/X"), Queue("/queues/X"), Queue("/queue/X")], {Queue("X"): [0, 1, 2]}),
        "version-1-topic": ([Queue("/exchanges/amq.topic/X.a")], {Queue("/topic/X.*"): [0]}),
    },
}


def _connect(url, **options):
    """Connect without a profile, so that the client does not compensate for the broker."""
    return jmsish.connect(url, profile="unknown", **options)


def _unique_name():
    return f"u{uuid.uuid4().hex[:12]}"


def check_routing(url, sends, expected):
    name = _unique_name()

    def rename(destination):
        return type(destination)(destination.name.replace("X", name))

    with _connect(url) as connection:
        session = connection.create_session()
        consumers = {source: session.create_consumer(rename(source)) for source in expected}
        for index, target in enumerate(sends):
            session.create_producer(rename(target)).send(str(index))
        for source, consumer in consumers.items():
            received = sorted(int(consumer.receive(timeout=TIMEOUT).body) for _ in expected[source])
            assert received == expected[source] and consumer.receive_no_wait() is None, source


def check_subscription_queue_outlives_its_consumer(url, profile):
    name = _unique_name()
    topic, source = {
        "artemis": (Topic(name), Topic(f"{name}::{name}.audit")),
        "activemq": (Topic(f"VirtualTopic.{name}"), Queue(f"Consumer.audit.VirtualTopic.{name}")),
    }[profile]
    with _connect(url) as connection:
        session = connection.create_session()
        session.create_consumer(source).close()
        session.create_producer(topic).send("kept")
        assert session.create_consumer(source).receive(timeout=TIMEOUT).body == "kept"


def check_artemis_queue_belongs_to_one_address(url):
    name = _unique_name()
    with _connect(url) as connection:
        session = connection.create_session()
        session.create_consumer(Topic(f"{name}.first::{name}"))
        with pytest.raises(jmsish.InvalidDestinationError):
            session.create_consumer(Topic(f"{name}.second::{name}"))


def check_groups_are_ignored(url, queue):
    with jmsish.connect(url, prefetch=0) as connection:
        session = connection.create_session()
        for body in "ab":
            session.create_producer(queue).send(body, properties={"JMSXGroupID": "same"})
            assert session.create_consumer(queue).receive(timeout=TIMEOUT).body == body


def check_classic_returns(url, queue):
    """Returned messages go back to the same consumer, in the order of their return, until it closes."""
    with jmsish.connect(url, prefetch=0) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.INDIVIDUAL)
        producer, first = session.create_producer(queue), session.create_consumer(queue)
        for body in "abc":
            producer.send(body)
        for message in reversed([first.receive(timeout=TIMEOUT) for _ in "ab"]):
            message.properties["JMS_AMQP_ACK_TYPE"] = 4  # modified with delivery-failed
            message.acknowledge()
        second = session.create_consumer(queue)
        assert second.receive(timeout=TIMEOUT).body == "c"
        for consumer, expected in ((first, ("b", 2)), (second, ("a", 1))):
            message = consumer.receive(timeout=TIMEOUT)
            assert (message.body, message.delivery_count) == expected
            message.acknowledge()
            consumer.close()


def commit_fails_after_refused_presettled_send(url, missing):
    """Return whether the commit fails. The jmsish profile makes the client send pre-settled."""
    with jmsish.connect(url, profile="jmsish") as connection:
        session = connection.create_session(transacted=True)
        session.create_producer().send("refused", destination=missing)
        try:
            session.commit()
        except jmsish.TransactionRolledBackError:
            return True
    return False


def expect_refused_address(is_refused):
    """Return a block that must fail as RabbitMQ 4.3 fails a version 1 address, or else must succeed."""
    return pytest.raises(jmsish.JMSError, match="amqp_address_v1_not_permitted") if is_refused else nullcontext()


def check_rabbitmq_routes(url, name, takes_version_1=True):
    """Check the exchange and routing key for each form of address, with a producer of its own and an anonymous one."""
    direct = dict.fromkeys([name, f"/queues/{name}", f"/queue/{name}", f"/amq/queue/{name}"], ("", name))
    through_exchange = [f"/topic/{name}", f"/exchange/amq.topic/{name}", f"/exchanges/amq.topic/{name}"]
    with jmsish.connect(url, declare=True) as subscriber, _connect(url) as sender:
        receiving, sending = subscriber.create_session(), sender.create_session()
        queue, topic = (receiving.create_consumer(kind(name)) for kind in (Queue, Topic))
        for address, route in (direct | dict.fromkeys(through_exchange, ("amq.topic", name))).items():
            is_version_2 = address.startswith(("/queues/", "/exchanges/"))
            is_taken = is_version_2 or takes_version_1
            with expect_refused_address(not is_taken):
                sending.create_producer(Queue(address)).send("a")
            if is_version_2:  # only these are valid in a message
                sending.create_producer().send("a", destination=Queue(address))
            for _ in range(is_taken + is_version_2):
                annotations = (topic if route[0] else queue).receive(timeout=TIMEOUT).annotations
                assert (annotations["x-exchange"], annotations["x-routing-key"]) == route


def check_quorum_queue(url, name, counts_releases=True):
    queue, missing = Queue(f"/queues/{name}"), Queue("/queues/missing")
    with _connect(url) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        for attach in (session.create_producer, session.create_consumer):
            with pytest.raises(jmsish.InvalidDestinationError) as raised:
                attach(missing)
            assert raised.value.scope == "link"
        with pytest.raises(jmsish.SendRejectedError):
            session.create_producer().send("unroutable", destination=missing)
        with pytest.raises(jmsish.UnsupportedFeatureError):
            session.create_temporary_topic()
        with pytest.raises(jmsish.JMSError) as raised:
            session.create_producer(queue).send(session.create_message())
        assert raised.value.condition == "amqp:decode-error"

        producer, consumer = session.create_producer(queue), session.create_consumer(queue, prefetch=0)
        producer.send("released")
        producer.send("next")
        counts = []
        while (message := consumer.receive(timeout=TIMEOUT)).body == "released" and len(counts) < 30:
            counts.append(message.delivery_count)
            message.properties["JMS_AMQP_ACK_TYPE"] = 3  # released
            message.acknowledge()
        assert counts == [1] * (21 if counts_releases else 30)
