"""The `declare` option on RabbitMQ 4 during alarms, with few permissions, and after an operator's mistake."""

import re
from contextlib import ExitStack, closing, contextmanager

import pytest

import jmsish
from jmsish.client.vendors.rabbitmq import monitor as rabbitmq_monitor
from jmsish.client.vendors.rabbitmq.management import ManagementClient
from jmsish.client.vendors.rabbitmq.provisioner import declarer_of, queues_of
from jmsish.client.vendors.rabbitmq.queues import UNDESCRIBED, queue_name
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import TIMEOUT, drain_queue, extended, fill, on_brokers
from tests.interop.test_rabbitmq_declare import Real, add_user
from tests.support.app import blocking_api, take_bodies, wait_for
from tests.support.relay import Relay
from tests.support.scenarios.declare_scenarios import DeclareFixtures

pytestmark = on_brokers("rabbitmq")

ALARMS = {
    "memory": ("set_vm_memory_high_watermark", "0.0001", "0.6"),
    "disk": ("set_disk_free_limit", "1000000GB", "50MB"),
}
NOTHING, DEFAULT_EXCHANGE = "^$", r"^amq\.default$"


def find_queue(connection, name):
    return connection._driver.run(queues_of(connection._core).find(name))


@contextmanager
def alarm(server, kind="memory"):
    command, raised, default = ALARMS[kind]
    witness = server.create_queue().name
    with jmsish.connect(server.url) as connection:
        server.control(command, raised)
        try:
            wait_for(lambda: find_queue(connection, witness) is UNDESCRIBED)
            yield
        finally:
            server.control(command, default)
        wait_for(lambda: find_queue(connection, witness) is not UNDESCRIBED)


def subscribe(worker, name, handler=lambda message: None, topic=None, **options):
    worker.listener(f"topic://{topic or name}", subscription=name, durable=True, shared=True, **options)(handler)
    return worker


class TestAlarms(Real, DeclareFixtures):
    @pytest.mark.extended
    def test_queue_operations_name_the_alarm_and_send_nothing(self, server, queue):
        with jmsish.JMSTemplate(server.url, timeout=TIMEOUT) as jms:
            jms.send(queue, "order")
            with alarm(server):
                jms.ping()
                with pytest.raises(jmsish.OperationTimeoutError, match="alarm") as caught:
                    jms.purge_queue(queue, timeout=2)
                jms.declare_queue(queue)
                with pytest.raises(jmsish.OperationTimeoutError, match="alarm"):  # It hides the queue's settings.
                    jms.declare_queue(queue, exclusive_consumer=True, timeout=2)
            assert not caught.value.outcome_unknown and jms.queue_info(queue).available == 1

    @pytest.mark.extended
    def test_topic_consumer_closes_although_it_cannot_unbind(self, server, session, name):
        consumer = session.create_consumer(jmsish.Topic(name))
        queue = queue_name(consumer._core.queue_address)
        with alarm(server):
            consumer.close()
        wait_for(lambda: queue not in server.list_queues())

    @pytest.mark.parametrize("kind", ["memory", *extended("disk")])
    @pytest.mark.parametrize("api_name", ["sync", *extended("aio")])
    @pytest.mark.parametrize("moment", ["start", *extended("reconnect", "failover", "failover with a plain topic")])
    def test_worker_drains_what_exists(self, server, declaring, name, kind, api_name, moment):
        handled = []
        with ExitStack() as stack:
            api = stack.enter_context(blocking_api(api_name))
            proxy = stack.enter_context(closing(Relay(("127.0.0.1", server.port))))
            url = f"failover:({proxy.url})?failover.maxReconnectDelay=200" if "failover" in moment else proxy.url
            worker = api.Worker(url, declare=True, timeout=TIMEOUT)

            def handle(body: str):
                handled.append(body)

            worker.listener(f"{name}.hold", concurrency=4)(handle)
            worker.listener(f"{name}.requeue", retry="requeue", max_attempts=2)(handle)
            worker.listener(f"topic://{name}", subscription=f"{name}.volatile", shared=True)(handle)
            subscribe(worker, name, handle, retry="requeue", max_attempts=2)
            if "plain topic" in moment:  # Its exclusive queue cannot be declared again until the alarm ends.
                worker.listener(f"topic://{name}.plain")(handle)
            stack.enter_context(worker)
            if moment == "start":
                worker.stop()
            else:
                proxy.reach = lambda near: None
                proxy.cut()
            for queue in ("hold", "requeue", "retry"):
                fill(declaring, f"{name}.{queue}", [queue])
            fill(declaring, f"topic://{name}", ["event"])
            with alarm(server, kind):
                worker.start() if moment == "start" else delattr(proxy, "reach")
                wait_for(lambda: worker.health.processed == 5)
            wait_for(lambda: worker.health.healthy)
        assert sorted(handled) == ["event", "event", "hold", "requeue", "retry"]

    @pytest.mark.extended
    def test_missing_targets_are_declared_after_the_alarm(self, server, url, declaring, name, own_queues):
        server.declare_queue(name)
        fill(url, name, ["good", "bad"])
        worker = jmsish.Worker(declaring)
        worker.listener(name, retry="requeue", max_attempts=2)(lambda message: 1 / (message.body == "good"))
        with ExitStack() as stack:
            with alarm(server):
                stack.enter_context(worker)
                wait_for(lambda: worker.health.processed and worker.health.failures)
                assert own_queues() == ["N"]
            wait_for(lambda: worker.health.dead_lettered)
        assert take_bodies(url, f"{name}.dead") == ["bad"]
        assert own_queues() == ["N", "N.dead", "N.delay.1000"]

    @pytest.mark.extended
    def test_only_a_missing_queue_waits_and_says_why(self, server, name):
        with jmsish.connect(server.url, declare=True, request_timeout=2) as connection:
            connection._driver.run(queues_of(connection._core).declare_private(name, {}))  # Deleted with a consumer.
            session = connection.create_session()
            with alarm(server):
                assert find_queue(connection, f"{name}.missing") is None
                session.create_producer(name)
                with pytest.raises(jmsish.OperationTimeoutError, match="cannot declare.*memory or disk alarm"):
                    session.create_producer(f"{name}.missing")
            assert name in server.list_queues()

    @pytest.mark.extended
    def test_changed_topic_is_noticed_after_the_alarm(self, server, declaring, name):
        with subscribe(jmsish.Worker(declaring), name, topic=f"{name}.old"):
            pass
        with ExitStack() as stack:
            with alarm(server):
                worker = stack.enter_context(subscribe(jmsish.Worker(declaring), name, topic=f"{name}.new"))
            wait_for(lambda: any(each["routing_key"] == f"{name}.new" for each in server.manage("GET", "bindings")))
            fill(server.url, f"topic://{name}.new", ["event"])
            wait_for(lambda: worker.health.processed)

    @pytest.mark.extended
    def test_backlog_that_could_not_be_counted_is_not_discarded(self, server, url, declaring, name):
        """The alarm ends between a worker's check of the subscription and its subscribing."""
        with jmsish.connect(declaring) as connection:
            session, subscriptions = connection.create_session(), declarer_of(connection._core).subscriptions
            session.create_shared_durable_consumer(f"{name}.old", name).close()
            fill(url, f"topic://{name}.old", ["event"])
            with alarm(server):
                assert connection._driver.run(subscriptions.find_durable(name, "/exchanges/amq.topic/new")) is None
            with pytest.raises(jmsish.IllegalStateError, match="topic"):
                session.create_shared_durable_consumer("new", name)
        assert take_bodies(url, f"{name}.subscription") == ["event"]


class TestPermissions(Real, DeclareFixtures):
    @pytest.fixture
    def refuse_look_ups(self, monkeypatch):
        """A function that makes this broker refuse every look-up, as newer ones do if a permission is missing."""
        exchange = ManagementClient._exchange

        def refused(client, method, path, body):
            return exchange(client, *(("DELETE", "/queues/any", None) if method == "GET" else (method, path, body)))

        return lambda: monkeypatch.setattr(ManagementClient, "_exchange", refused)

    def create_failing_worker(self, url, name, **login):
        worker, options = jmsish.Worker(url, **login), {"retry": "requeue", "max_attempts": 2, "backoff": 0.005}
        worker.listener(f"{name}.orders", **options)(lambda message: 1 / 0)
        return subscribe(worker, name, lambda message: 1 / 0, **options)

    def dead_letter_both(self, worker, url, name):
        with worker:
            fill(url, f"{name}.orders", ["order"])
            fill(url, f"topic://{name}", ["event"])
            wait_for(lambda: worker.health.dead_lettered == 2)
            assert worker.health.healthy

    @pytest.mark.parametrize("is_refused", [False, True])
    def test_what_exists_needs_only_reading_and_sending(
        self, server, url, declaring, name, refuse_look_ups, is_refused
    ):
        with self.create_failing_worker(declaring, name):
            pass
        sources = rf"^{name}\.(orders|subscription|retry)$"
        login = add_user(server, name, configure=NOTHING, write=DEFAULT_EXCHANGE, read=sources)
        if is_refused:
            refuse_look_ups()
        self.dead_letter_both(self.create_failing_worker(declaring, name, **login), url, name)

    def test_permissions_in_the_manual_are_enough_to_declare(self, server, url, declaring, name):
        permissions = {
            "configure": f"^{name}",
            "read": rf"^(amq\.topic|{name}\.(orders|subscription|retry|.*\.delay\.\d+))$",
            "write": rf"^(amq\.default|{name}\.subscription)$",
        }
        login = add_user(server, name, **permissions)
        self.dead_letter_both(self.create_failing_worker(declaring, name, **login), url, name)

    def test_refused_look_up_fails_only_the_send_to_a_missing_queue(self, server, declaring, name, refuse_look_ups):
        server.declare_queue(name)
        refuse_look_ups()
        login = add_user(server, name, configure=NOTHING, write=DEFAULT_EXCHANGE, read=NOTHING)
        with jmsish.JMSTemplate(declaring, **login) as jms:
            jms.send(name, "first")
            with pytest.raises(jmsish.JMSSecurityError, match=f"cannot declare the queue '{name}.missing'"):
                jms.send(f"{name}.missing", "refused")
            jms.send(name, "second")
        assert drain_queue(server.url, name, 2) == ["first", "second"]

    def test_binding_that_cannot_be_checked_is_logged_once(self, server, declaring, name, refuse_look_ups, caplog):
        with subscribe(jmsish.Worker(declaring), name):
            pass
        refuse_look_ups()
        with jmsish.connect(declaring, **add_user(server, name, configure=NOTHING)) as connection:
            for _ in range(2):
                connection.create_session().create_shared_durable_consumer(name, name)
        assert caplog.text.count("cannot check the binding") == 1


class TestRemovedBinding(Real, DeclareFixtures):
    def remove_binding(self, server, name):
        server.manage("DELETE", f"bindings/%2F/e/amq.topic/q/{name}.subscription/{name}")

    @pytest.mark.extended
    def test_binding_is_restored_with_the_default_interval(self, server, url, declaring, name):
        with subscribe(jmsish.Worker(declaring), name) as worker:
            for _ in range(2):  # The first check follows the subscription closely.
                self.remove_binding(server, name)
                wait_for(lambda: server.manage("GET", f"bindings/%2F/e/amq.topic/q/{name}.subscription"))
            fill(url, f"topic://{name}", ["event"])
            wait_for(lambda: worker.health.processed)

    @pytest.mark.extended
    def test_binding_that_cannot_be_restored_is_reported(self, server, url, declaring, name, monkeypatch, caplog):
        monkeypatch.setattr(rabbitmq_monitor, "CHECK_SECONDS", 0)
        with subscribe(jmsish.Worker(declaring), name):
            pass
        login = add_user(server, name, configure=NOTHING, write=DEFAULT_EXCHANGE, read=f"^{name}")
        with subscribe(jmsish.Worker(declaring, **login), name) as worker:
            self.remove_binding(server, name)
            if rabbitmq_release.HIDES_BINDINGS:
                assert re.search("cannot check the binding.*write access.*silently gets nothing", caplog.text)
            else:
                wait_for(lambda: re.search("cannot bind.*write access", worker.health.problem or ""))
            server.manage("POST", f"bindings/%2F/e/amq.topic/q/{name}.subscription", {"routing_key": name})
            fill(url, f"topic://{name}", ["event"])
            wait_for(lambda: worker.health.processed and worker.health.healthy)

    def test_binding_is_restored_at_the_next_start(self, server, url, declaring, name):
        with subscribe(jmsish.Worker(declaring), name):
            pass
        self.remove_binding(server, name)
        with subscribe(jmsish.Worker(declaring), name):
            fill(url, f"topic://{name}", ["event"])  # Without the option, an unroutable message is refused.
