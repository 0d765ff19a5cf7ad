"""The `declare` option on RabbitMQ 4."""

import threading
from concurrent.futures import ThreadPoolExecutor
from time import time
from urllib.parse import quote

import pytest

import jmsish
from jmsish.client.vendors.rabbitmq.provisioner import declarer_of
from tests.interop.support import TIMEOUT, drain, fill, on_brokers
from tests.support.app import run_until, wait_for
from tests.support.scenarios.declare_scenarios import QueueScenarios, TopicScenarios, WorkerScenarios

pytestmark = on_brokers("rabbitmq")


def add_user(server, name, **permissions):
    server.manage("PUT", f"users/{name}", {"password": name, "tags": ""})
    server.manage("PUT", f"permissions/%2F/{name}", {"configure": ".*", "read": ".*", "write": ".*", **permissions})
    return {"username": name, "password": name}


def count_deliveries(server, queue, at_most):
    """Return the queue's only message again and again, until the queue deletes it."""
    with jmsish.connect(server.url, prefetch=0) as connection:
        for count in range(at_most):
            with connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT) as session:
                if session.create_consumer(queue).receive_no_wait() is None:
                    return count
    return at_most


class Real:
    @pytest.fixture
    def url(self, server):
        return server.url

    @pytest.fixture
    def list_queues(self, server):
        return server.list_queues

    @pytest.fixture
    def delete_queue(self, server):
        return server.delete_queue

    @pytest.fixture
    def unbind(self, server):
        def unbind(queue, key):
            path = f"bindings/%2F/e/amq.topic/q/{queue}"
            (binding,) = server.manage("GET", path)
            server.manage("DELETE", f"{path}/{quote(binding['properties_key'], safe='')}")

        return unbind


class TestQueues(Real, QueueScenarios):
    def test_new_queue_is_a_quorum_queue_without_a_delivery_limit(self, server, session, name):
        session.create_producer(name).send("order")
        assert server.list_queues()[name] == {"x-queue-type": "quorum", "x-delivery-limit": -1}
        assert count_deliveries(server, name, 25) == 25

    def test_unread_messages_return_to_the_head(self, declaring, session, name):
        """Without a delivery limit, the queue would put a released message at its tail."""
        fill(declaring, name, bodies := [str(number) for number in range(60)])
        with session.create_consumer(name) as consumer:
            assert [consumer.receive(TIMEOUT).body for _ in range(20)] == bodies[:20]
        assert drain(session.create_consumer(name), 40) == bodies[20:]

    def test_policy_overrides_the_delivery_limit_unseen(self, server, session, name):
        """This is why a worker counts its returns even to a queue that it has declared itself."""
        server.manage("PUT", f"policies/%2F/{name}", {"pattern": f"^{name}$", "definition": {"delivery-limit": 3}})
        session.create_producer(name).send("order")
        lookup = declarer_of(session._core.connection).queues.find(name)
        assert session._driver.run(lookup).arguments["x-delivery-limit"] == -1
        assert count_deliveries(server, name, 25) == 4

    @pytest.mark.parametrize("queue_type", ["classic", "stream"])
    def test_existing_queue_is_used_as_it_is(self, server, session, name, queue_type):
        server.declare_queue(name, queue_type=queue_type, max_length_bytes=10_000_000)
        consumer = session.create_consumer(name)
        session.create_producer(name).send("order")
        assert consumer.receive(TIMEOUT).body == "order"
        assert server.list_queues()[name] == {"x-queue-type": queue_type, "x-max-length-bytes": 10_000_000}

    def test_missing_permission_fails_only_its_own_call(self, server, declaring, name):
        server.declare_queue(f"{name}.existing")
        with jmsish.connect(declaring, **add_user(server, name, configure=r"^amq\.dyn|allowed")) as connection:
            session = connection.create_session()
            temporary = session.create_consumer(session.create_temporary_queue())

            def use(queue):
                connection.create_session().create_producer(f"{name}.{queue}").send("order")

            with ThreadPoolExecutor(4) as pool:
                denied, *others = [pool.submit(use, queue) for queue in ("new", "existing", "allowed.1", "allowed.2")]
            assert [each.exception() for each in others] == [None] * 3
            with pytest.raises(jmsish.JMSSecurityError, match=f"declare the queue '{name}.new'.*configure access"):
                denied.result()
            session.create_producer(temporary.destination).send("reply")
            assert temporary.receive(TIMEOUT).body == "reply"

    def test_queue_limit_is_reported(self, server, declaring, name):
        server.manage("PUT", f"vhosts/{name}", {})
        server.manage("PUT", f"vhost-limits/{name}/max-queues", {"value": 1})
        with jmsish.connect(declaring, vhost=name) as connection:
            session = connection.create_session()
            session.create_producer("first")
            with pytest.raises(jmsish.ResourceAllocationError, match="'second'.*limit"):
                session.create_producer("second")
        assert list(server.list_queues(name)) == ["first"]


class TestTopics(Real, TopicScenarios):
    def test_missing_permission_to_bind_is_reported(self, server, declaring, name):
        with jmsish.connect(declaring, **add_user(server, name, read="^jmsish")) as connection:
            with pytest.raises(jmsish.JMSSecurityError, match="cannot bind.*read access to exchange 'amq.topic'"):
                connection.create_session().create_consumer(jmsish.Topic(name))

    def test_topic_on_another_exchange(self, server, session, name):
        topic = jmsish.Topic(f"/exchanges/{name}/key")
        with pytest.raises(jmsish.JMSError, match="cannot bind.*no exchange"):
            session.create_consumer(topic)
        server.manage("PUT", f"exchanges/%2F/{name}", {"type": "direct"})
        consumer = session.create_consumer(topic)
        session.create_producer(topic).send("event")
        assert consumer.receive(TIMEOUT).body == "event"

    @pytest.mark.parametrize("has_other_topic", [False, True])
    def test_clients_that_subscribe_together_lose_nothing(self, declaring, name, has_other_topic):
        start = threading.Barrier(5)

        def subscribe_and_publish(number):
            with jmsish.connect(declaring) as connection:
                session = connection.create_session()
                start.wait(TIMEOUT)
                session.create_shared_durable_consumer(name, name, prefetch=0).close()
                session.create_producer(jmsish.Topic(name)).send(str(number))

        with jmsish.connect(declaring) as connection, ThreadPoolExecutor(5) as pool:
            session = connection.create_session()
            if has_other_topic:
                session.create_shared_durable_consumer(f"{name}.old", name).close()
            list(pool.map(subscribe_and_publish, range(5)))
            assert sorted(drain(session.create_shared_durable_consumer(name, name), 5)) == list("01234")


class TestWorker(Real, WorkerScenarios):
    def test_delay_queue_dead_letters_at_least_once(self, server, declaring, name):
        worker = jmsish.Worker(declaring)
        worker.listener(name, retry="requeue", max_attempts=2)(lambda message: None)
        with worker:
            arguments = server.list_queues()[f"{name}.delay.1000"]
        assert (arguments["x-dead-letter-strategy"], arguments["x-overflow"]) == ("at-least-once", "reject-publish")

    def test_retry_is_not_early_if_a_policy_shortens_its_wait(self, server, declaring, name):
        policy = {"pattern": f"^{name}.delay", "definition": {"message-ttl": 1}}
        server.manage("PUT", f"policies/%2F/{name}", policy)
        worker, times = jmsish.Worker(declaring), []
        worker.listener(name, retry="requeue", max_attempts=2, backoff=0.3)(lambda message: times.append(time()) / 0)
        fill(declaring, name, ["order"])
        run_until(worker, dead_lettered=1)
        assert times[1] - times[0] >= 0.3

    @pytest.mark.parametrize(("queue_type", "expected"), [("classic", [1, 2, 3, 4, 5]), ("quorum", [2, 3, 4, 5])])
    def test_only_a_counted_redelivery_costs_an_attempt(self, server, declaring, name, queue_type, expected):
        """RabbitMQ marks a dead-lettered message as it does a redelivered one, and a copy keeps its annotations.

        A classic queue has only that mark, which a clean stop sets too.
        """
        server.declare_queue(name, queue_type=queue_type)
        fill(declaring, name, ["order"])
        assert count_deliveries(server, name, 1) == 1
        worker, attempts = jmsish.Worker(declaring), []
        listener = worker.listener(name, retry="requeue", backoff=0.005, max_backoff=0.005)
        listener(lambda message, context: attempts.append(context.attempt) / 0)
        run_until(worker, dead_lettered=1)
        assert attempts == expected

    @pytest.mark.extended
    def test_single_active_consumer_keeps_a_second_worker_waiting(self, server, declaring, name):
        server.declare_queue(name, delivery_limit=-1, single_active_consumer=True)
        active, standby = jmsish.Worker(declaring), jmsish.Worker(declaring)
        for worker in (active, standby):
            worker.listener(name, concurrency=4)(lambda message: None)
        with active, standby:
            fill(declaring, name, ["order"] * 20)
            wait_for(lambda: active.health.processed == 20)
            active.stop()
            fill(declaring, name, ["order"])
            wait_for(lambda: standby.health.processed == 1)

    def test_requeue_to_a_stream_is_refused(self, server, declaring, name):
        server.declare_queue(name, queue_type="stream")
        worker = jmsish.Worker(declaring)
        worker.listener(name, retry="requeue")(lambda message: None)
        with pytest.raises(jmsish.UnsupportedFeatureError, match="stream"), worker:
            pass

    def test_missing_permission_stops_the_worker_at_its_start(self, server, declaring, name):
        worker = jmsish.Worker(declaring, **add_user(server, name, configure=f"^{name}$"))
        worker.listener(name)(lambda message: None)
        with pytest.raises(jmsish.JMSSecurityError, match=f"cannot declare the queue '{name}.dead'"), worker:
            pass


def test_durable_consumer_does_not_reopen_before_the_acknowledgement(server, queue):
    topic = jmsish.Topic(queue.name)
    with jmsish.connect(server.url, client_id=queue.name, declare=True) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        with session.create_durable_consumer(topic, "audit") as consumer:
            fill(server.url, topic, ["order", "last"], declare=True)
            message = consumer.receive(TIMEOUT)
        with pytest.raises(jmsish.IllegalStateError, match="unacknowledged"):
            session.create_durable_consumer(topic, "audit")
        message.acknowledge()
        assert drain(session.create_durable_consumer(topic, "audit"), 1) == ["last"]
