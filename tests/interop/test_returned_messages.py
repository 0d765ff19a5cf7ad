"""Each way of returning messages, on each kind of queue that `declare_queue` offers."""

import threading
import uuid

import pytest

import jmsish
from jmsish import AcknowledgeMode
from jmsish.client.vendors.rabbitmq.redelivery import ACKS_PER_PREFETCHED_MESSAGE
from jmsish.testing import RouterNetwork
from tests.interop.support import TIMEOUT, drain, drain_queue, fill, on_brokers, wait_until

BODIES = list("abcdefgh")
WARM_UP = "warm-up"
"""The body of messages that come first on RabbitMQ, where a consumer prefetches only after some acknowledgements."""
WARM_UP_COUNT = 3 * ACKS_PER_PREFETCHED_MESSAGE
KINDS = {
    "artemis": {
        "plain": {},
        "exclusive": {"exclusive": True},
        "last-value": {"last-value": True},
        "last-value-key": {"last-value-key": "key"},
        "non-destructive": {"non-destructive": True},
        "non-destructive-last-value": {"non-destructive": True, "last-value-key": "key"},
        "ring": {"ring-size": len(BODIES)},
        "transient": {"durable": False},
        "filtered": {"filter-string": "key IS NOT NULL"},
        "grouped": {"group-buckets": 1, "group-rebalance": True, "group-first-key": "first"},
        "gated": {"consumers-before-dispatch": 1, "delay-before-dispatch": 10, "max-consumers": 4},
        "auto-delete": {"auto-delete": True, "auto-delete-delay": 600_000},
        "purged": {"purge-on-no-consumers": True},
    },
    "rabbitmq": {
        "quorum": {},
        "exclusive": {"x-single-active-consumer": True},
        "bounded": {"x-max-length": 1000, "x-message-ttl": 600_000, "x-delivery-limit": 5},
        "classic": {"x-queue-type": "classic"},
        "priority": {"x-queue-type": "classic", "x-max-priority": 9},
        "stream": {"x-queue-type": "stream"},
    },
}


class Program:
    """Each public method is a way of returning messages. `finished` lists those that it has consumed for good."""

    def __init__(self, url, connection, queue):
        self.url = url
        self.connection = connection
        self.queue = queue
        self.finished = []

    def _receive(self, mode, prefetch=100):
        self.session = self.connection.create_session(acknowledge_mode=mode)
        self.consumer = self.session.create_consumer(self.queue, prefetch=prefetch)
        while (message := self.consumer.receive(TIMEOUT)).body == WARM_UP:
            message.acknowledge()
        if prefetch:
            wait_until(lambda: self.consumer._core.buffer, "an unread message")
        return message.body

    def close_connection(self):
        self.finished.append(self._receive(AcknowledgeMode.AUTO))

    def close_session(self):
        self.finished.append(self._receive(AcknowledgeMode.AUTO))
        self.session.close()

    def close_consumer(self):
        self.finished.append(self._receive(AcknowledgeMode.AUTO))
        self.consumer.close()

    def close_lazy_consumer(self):
        self.finished.append(self._receive(AcknowledgeMode.DUPS_OK))
        self.consumer.close()

    def close_unacknowledged(self):
        self._receive(AcknowledgeMode.CLIENT)

    def recover(self):
        self._receive(AcknowledgeMode.CLIENT)
        self.session.recover()

    def fail_in_listener(self):
        has_failed = threading.Event()

        def fail(message):
            if message.body == WARM_UP:
                return
            consumer.listener = None
            has_failed.set()
            raise RuntimeError("the listener fails once")

        consumer = self.connection.create_session().create_consumer(self.queue)
        consumer.listener = fail
        assert has_failed.wait(TIMEOUT)

    def second_consumer(self):
        self.finished.append(self._receive(AcknowledgeMode.AUTO))
        self.session.create_consumer(self.queue)

    def stop_worker(self, fails=False, **options):
        worker = jmsish.Worker(self.url)
        has_started = threading.Event()

        @worker.listener(self.queue, dead_letter="returned.dead", **options)
        def handle(body: str):
            if body == WARM_UP:
                return
            worker.stop()
            has_started.set()
            if fails:
                raise RuntimeError("the handler fails")
            self.finished.append(body)

        with worker:
            assert has_started.wait(TIMEOUT)

    def stop_failing_worker(self):
        self.stop_worker(fails=True)

    def stop_concurrent_worker(self):
        self.stop_worker(concurrency=2, prefetch=3)

    def stop_concurrent_worker_without_prefetch(self):
        self.stop_worker(concurrency=2, prefetch=0)

    def stop_shared_commit(self):
        self.stop_worker(concurrency=2, batch_size="shared")

    def close_uncommitted(self):
        self._receive(AcknowledgeMode.TRANSACTED)

    def commit_then_close(self):
        self.finished.append(self._receive(AcknowledgeMode.TRANSACTED))
        self.session.commit()
        self.consumer.close()

    def close_then_commit(self, prefetch=100):
        self.finished.append(self._receive(AcknowledgeMode.TRANSACTED, prefetch))
        self.consumer.close()
        self.session.commit()

    def close_then_commit_without_prefetch(self):
        self.close_then_commit(prefetch=0)

    def commit_always(self):
        with jmsish.connect(self.url, cancel_on_commit="always") as self.connection:
            self.commit_then_close()

    def rollback(self, prefetch=100):
        self._receive(AcknowledgeMode.TRANSACTED, prefetch)
        self.session.rollback()

    def rollback_without_prefetch(self):
        self.rollback(prefetch=0)

    def rollback_after_empty_poll(self):
        self._receive(AcknowledgeMode.TRANSACTED, prefetch=0)
        drain(self.consumer, len(BODIES) - 1)
        self.session.rollback()


WAYS = [name for name in vars(Program) if not name.startswith("_")]
REDELIVERING = {"fail_in_listener", "recover"}
WITH_OUTCOMES = {
    *REDELIVERING,
    "close_then_commit",
    "close_unacknowledged",
    "commit_always",
    "rollback",
    "second_consumer",
    "stop_shared_commit",
}
"""The ways that release or modify a message on Artemis. The manual warns of each."""


def list_cases():
    for broker, kinds in KINDS.items():
        for kind in kinds:
            for way in WAYS:
                if broker == "rabbitmq" and ("commit" in way or "rollback" in way):
                    continue
                if kind == "stream" and "concurrent" in way:
                    continue
                is_quick = kind == "last-value-key" and way not in WITH_OUTCOMES
                yield pytest.param(broker, kind, way, marks=() if is_quick else pytest.mark.extended)


def send_values(connection, queue, is_grouped=False):
    with connection.create_session() as session:
        producer = session.create_producer(queue)
        group = {"JMSXGroupID": "all"} if is_grouped else {}
        for body in BODIES:
            producer.send(body, properties={"key": body, "_AMQ_LVQ_NAME": body, **group})


@pytest.mark.parametrize(("server", "kind", "way"), list(list_cases()), indirect=["server"])
def test_unfinished_messages_stay_in_the_queue(server, connection, kind, way):
    queue = uuid.uuid4().hex
    url = f"{server.url}?jms.rabbitmq_stream_offset=0" if kind == "stream" else server.url
    with jmsish.JMSTemplate(url) as jms:
        jms.declare_queue(queue, arguments=KINDS[server.name][kind])
        jms.declare_queue("returned.dead")
    if kind == "purged":
        connection.create_session().create_consumer(queue, prefetch=0)
    if server.name == "rabbitmq":
        fill(url, queue, [WARM_UP] * WARM_UP_COUNT)
    send_values(connection, queue, is_grouped=kind == "grouped")
    with jmsish.connect(url) as own_connection:
        program = Program(url, own_connection, queue)
        getattr(program, way)()

    keeps_finished = kind == "stream" or "non-destructive" in kind
    expected = [body for body in BODIES if keeps_finished or body not in program.finished]
    if kind.startswith("last-value") and way in WITH_OUTCOMES:
        # Artemis can delete these values, but must not repeat a finished one.
        assert set(drain_queue(url, queue)) <= set(expected)
    elif kind.startswith("last-value") and (way == "close_uncommitted" or "concurrent" in way):
        # Such a queue puts each return at its head, and these ways make two.
        assert sorted(drain_queue(url, queue, len(expected))) == expected
    elif server.name == "rabbitmq" and kind in ("quorum", "exclusive", "bounded") and way in REDELIVERING:
        # A quorum queue requeues in the order of delivery, so the redelivered message follows the unread ones.
        assert sorted(drain_queue(url, queue, len(expected))) == expected
    elif "non-destructive" in kind and way in WITH_OUTCOMES:
        # Artemis adds a copy of each returned message.
        assert list(dict.fromkeys(drain_queue(url, queue, len(expected)))) == expected
    else:
        warm_up_count = WARM_UP_COUNT if kind == "stream" else 0
        remaining = drain_queue(url, queue, warm_up_count + len(expected))
        assert [body for body in remaining if body != WARM_UP] == expected


@on_brokers("artemis")
@pytest.mark.parametrize("closed", ["consumer", "session"])
@pytest.mark.parametrize("source", ["queue", "subscription"])
def test_close_neither_delays_nor_counts_unread_messages(server, closed, source):
    queue = server.create_queue("postponed")
    destination = queue if source == "queue" else jmsish.Topic(queue.name)
    with jmsish.connect(server.url, client_id=uuid.uuid4().hex) as connection:
        for body in BODIES:
            session = connection.create_session()
            if source == "queue":
                consumer = session.create_consumer(queue)
            else:
                consumer = session.create_durable_consumer(destination, "all")
            if body == BODIES[0]:
                send_values(connection, destination)
            message = consumer.receive(TIMEOUT)
            assert (message.body, message.delivery_count) == (body, 1)
            (consumer if closed == "consumer" else session).close()


@on_brokers("artemis")
@pytest.mark.parametrize("options", [{}, {"profile": "artemis"}], ids=["detected", "artemis"])
@pytest.mark.parametrize("way", ["close_consumer", "close_connection"])
def test_close_behind_a_router_keeps_the_order_and_counts_nothing(server, connection, queue, options, way):
    send_values(connection, queue)
    with RouterNetwork("INT.A", routes={"plain.": ("INT.A", server.url)}) as network:
        url = network["INT.A"].url
        with jmsish.connect(url, **options) as routed:
            getattr(Program(url, routed, queue), way)()
        with jmsish.JMSTemplate(server.url) as jms:
            wait_until(lambda: not jms.queue_info(queue).consumer_count, "the router to detach")
    consumer = connection.create_session().create_consumer(queue)
    messages = [consumer.receive(TIMEOUT) for _ in BODIES[1:]]
    assert [(each.body, each.delivery_count) for each in messages] == [(body, 1) for body in BODIES[1:]]


@on_brokers("artemis")
def test_close_leaves_a_ring_queue_its_newest_messages(server, connection):
    queue = uuid.uuid4().hex
    with jmsish.JMSTemplate(server.url) as jms:
        jms.declare_queue(queue, arguments={"ring-size": 3})
    with connection.create_session().create_consumer(queue):
        send_values(connection, queue)
    assert drain_queue(server.url, queue, 3) == BODIES[-3:]


@on_brokers("artemis")
@pytest.mark.parametrize("way", ["close_consumer", "close_then_commit"])
def test_equal_messages_keep_their_order_after_a_purge(server, connection, queue, way):
    producer = connection.create_session().create_producer(queue)
    producer.disable_message_id = producer.disable_message_timestamp = True
    for body in ["off", "on"]:
        producer.send(body)
    program = Program(server.url, connection, queue)
    getattr(program, way)()
    with jmsish.JMSTemplate(server.url) as jms:
        jms.purge_queue(queue)
    later = ["a", "b", "off", "on"]
    for body in later:
        producer.send(body)
    assert drain(program.session.create_consumer(queue), 4) == later
