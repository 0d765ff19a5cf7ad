"""The `declare` option, on RabbitMQ and its emulation.

Subclasses supply the fixtures `url`, `list_queues` (a function that returns the names), `delete_queue` and `unbind`.
"""

import time
import uuid
from contextlib import closing
from functools import partial
from itertools import pairwise
from urllib.parse import urlsplit

import pytest

import jmsish
from jmsish.cli.main import main as run_command
from jmsish.client.vendors.rabbitmq import queues as rabbitmq_queues
from jmsish.client.vendors.rabbitmq.provisioner import declarer_of
from tests.support.app import TIMEOUT, blocking_api, run_until, take, take_bodies, wait_for
from tests.support.relay import Relay
from tests.support.scenarios.backlog_scenarios import Subscription, expect_refusal


class DeclareFixtures:
    @pytest.fixture
    def name(self):
        return f"d{uuid.uuid4().hex[:10]}"

    @pytest.fixture
    def declaring(self, url):
        return f"{url}?jms.declare=true"

    @pytest.fixture
    def session(self, declaring, name):
        with jmsish.connect(declaring, client_id=name) as connection:
            yield connection.create_session()

    @pytest.fixture
    def own_queues(self, list_queues, name):
        """A function that returns the test's queues, with its unique name as `N`."""
        return lambda: sorted(each.replace(name, "N") for each in list_queues() if name in each)


def receive_bodies(consumer, count):
    bodies = [consumer.receive(TIMEOUT).body for _ in range(count)]
    assert consumer.receive_no_wait() is None
    return bodies


def count_requests(connection):
    return declarer_of(connection._core).queues.client._request_number


class QueueScenarios(DeclareFixtures):
    def test_sender_and_consumer_declare_their_queues(self, url, session, name, own_queues):
        session.create_producer(f"{name} a/ü%2F").send("order")
        session.create_consumer(f"/queues/{name}.b")
        assert own_queues() == ["N a/ü%2F", "N.b"]
        assert take_bodies(url, f"{name} a/ü%2F") == ["order"]

    def test_known_queue_is_not_looked_up_again(self, url, declaring, name):
        queues = [f"{name}.{number}" for number in range(2)]
        with jmsish.connect(declaring) as connection:
            session = connection.create_session()
            anonymous = session.create_producer()
            for queue in queues:
                anonymous.send("first", destination=queue)
            requests, links = count_requests(connection), connection._core._name_counter
            for queue in queues:
                anonymous.send("second", destination=queue)
            assert connection._core._name_counter == links
            session.create_producer(queues[0]).send("third")
            assert count_requests(connection) == requests
        assert take_bodies(url, queues[0], 3) == ["first", "second", "third"]

    def test_errors_name_the_option_if_it_is_off(self, url, name, own_queues):
        with jmsish.connect(url) as connection:
            session = connection.create_session()
            for use, error_class in (
                (lambda: session.create_producer(name), jmsish.InvalidDestinationError),
                (lambda: session.create_consumer(name), jmsish.InvalidDestinationError),
                (lambda: session.create_producer().send("order", destination=name), jmsish.SendRejectedError),
                (lambda: session.create_consumer(jmsish.Topic(name)), jmsish.UnsupportedFeatureError),
                (lambda: session.create_shared_consumer(name, name), jmsish.UnsupportedFeatureError),
            ):
                with pytest.raises(error_class, match="declare=True"):
                    use()
            assert declarer_of(connection._core) is None
        assert own_queues() == []

    def test_deleted_queue_is_declared_again(self, url, session, name, delete_queue):
        session.create_producer(name).close()
        delete_queue(name)
        session.create_producer(name).send("order")
        assert take_bodies(url, name) == ["order"]

    @pytest.mark.parametrize("is_anonymous", [False, True])
    def test_send_to_a_deleted_queue_fails_and_the_next_one_declares_it(
        self, url, session, name, delete_queue, is_anonymous
    ):
        def prepare():
            producer = session.create_producer(None if is_anonymous else name)
            return lambda body: producer.send(body, destination=name if is_anonymous else None)

        session.create_producer(name).close()
        send = prepare()
        delete_queue(name)
        with pytest.raises((jmsish.SendRejectedError, jmsish.InvalidDestinationError)):
            send("refused")
        prepare()("accepted")
        assert take_bodies(url, name) == ["accepted"]

    @pytest.mark.parametrize("queue", ["x" * 256, "two\nlines", "..", "amq.reserved"])
    def test_invalid_name_is_refused(self, session, name, queue):
        with pytest.raises(jmsish.InvalidDestinationError):
            session.create_producer(queue)
        session.create_producer(name).send("the session still works")

    def test_missing_features_stay_refused(self, declaring, session, name, own_queues):
        for use in (
            lambda: session.create_consumer(jmsish.Topic(name), "n = 1"),
            lambda: session.create_durable_consumer(name, "audit", no_local=True),
            lambda: session.create_producer(jmsish.Topic(name)).send("late", delivery_delay=1),
            lambda: list(session.create_browser(name)),
        ):
            with pytest.raises(jmsish.UnsupportedFeatureError):
                use()
        assert own_queues() == []
        with jmsish.connect(declaring) as connection:
            missing = {"transactions", "selectors", "browsing", "delayed delivery", "priorities"}
            assert set(connection.metadata.missing) == missing

    def test_delay_is_refused_and_the_error_names_the_outbox(self, url, session, name):
        with pytest.raises(jmsish.UnsupportedFeatureError, match="no delayed delivery.*through the outbox"):
            session.create_producer(name).send("reminder", delivery_delay=600)
        assert take(url, name, 0) == []

    def test_reply_to_is_not_declared(self, session, name, own_queues):
        session.create_producer(name).send("request", reply_to=f"{name}.gone")
        reply_to = session.create_consumer(name).receive(TIMEOUT).jms_reply_to
        with pytest.raises(jmsish.InvalidDestinationError):
            session.create_producer(reply_to)
        with pytest.raises(jmsish.SendRejectedError):
            session.create_producer().send("reply", destination=reply_to)
        assert own_queues() == ["N"]

    def test_commands_declare_their_target_but_not_their_source(self, url, declaring, name, own_queues, capsys):
        assert run_command(["receive", declaring, f"{name}.typo", "--timeout", "0"]) == 1
        assert run_command(["move", declaring, f"{name}.typo", name]) == 1
        assert run_command(["list", declaring]) == 1
        assert "declare=True" not in capsys.readouterr().err
        assert run_command(["send", declaring, name, "-m", "order"]) == 0
        assert own_queues() == ["N"]

    @pytest.mark.extended_on_brokers
    def test_doctor_tries_subscriptions_and_leaves_no_queue(self, declaring, name, list_queues, capsys):
        assert run_command(["doctor", declaring]) == 0
        assert "ok   durable subscription" in capsys.readouterr().out
        assert run_command(["doctor", declaring, "--queue", name]) == 1
        assert [queue for queue in list_queues() if "check" in queue or queue == name] == []


class TopicScenarios(DeclareFixtures):
    def test_plain_consumers_get_what_their_patterns_match(self, session, name):
        patterns = {"eu.gold": ["eu.gold"], "*.gold": ["eu.gold", "us.gold"], "#": ["eu.gold", "us.gold", "eu"]}
        consumers = {pattern: session.create_consumer(f"topic://{name}.{pattern}") for pattern in patterns}
        producer = session.create_producer()
        for key in patterns["#"]:
            producer.send(key, destination=f"topic://{name}.{key}")
        for pattern, keys in patterns.items():
            messages = [consumers[pattern].receive(TIMEOUT) for _ in keys]
            assert [message.jms_destination for message in messages] == [jmsish.Topic(f"{name}.{key}") for key in keys]
            assert consumers[pattern].receive_no_wait() is None

    @pytest.mark.parametrize("closed", ["consumer", "session", "connection"])
    def test_plain_consumer_leaves_no_queue(self, declaring, name, list_queues, closed):
        with jmsish.connect(declaring) as connection:
            session = connection.create_session()
            before = set(list_queues())
            consumer = session.create_consumer(jmsish.Topic(name))
            (queue,) = set(list_queues()) - before
            assert queue.startswith("jmsish.topic.")
            {"consumer": consumer, "session": session, "connection": connection}[closed].close()
            wait_for(lambda: queue not in list_queues())

    def test_topic_without_subscribers_accepts_a_message(self, session, name):
        session.create_producer(jmsish.Topic(name)).send("anyone?")
        session.create_producer().send("anyone?", destination=jmsish.Topic(name))
        assert session.create_consumer(jmsish.Topic(name)).receive_no_wait() is None

    def test_removed_binding_is_restored(self, declaring, name, unbind, caplog):
        clock, key, queue = jmsish.testing.VirtualClock(), f"{name}.a+b &ü=.#", f"{name}.subscription"
        with jmsish.connect(declaring, clock=clock) as connection:
            session = connection.create_session()
            consumer = session.create_shared_durable_consumer(key, name)
            producer = session.create_producer(jmsish.Topic(key.removesuffix(".#")))

            def is_bound_after_a_minute():
                clock.advance(59)
                producer.send("event")
                return consumer.receive_no_wait() is not None

            for removals in (1, 2):
                unbind(queue, key)
                wait_for(is_bound_after_a_minute)
                assert caplog.text.count(f"the queue {queue!r} has lost its binding") == removals

    def test_durable_subscription_lasts_until_unsubscribe(self, session, name, own_queues):
        session.create_durable_consumer(name, "audit").close()
        assert own_queues() == ["N.audit.subscription"]
        session.create_producer(jmsish.Topic(name)).send("while offline")
        with session.create_durable_consumer(name, "audit") as consumer:
            assert receive_bodies(consumer, 1) == ["while offline"]
            with pytest.raises(jmsish.IllegalStateError, match="close its consumers"):
                session.unsubscribe("audit")
        session.unsubscribe("audit")
        assert own_queues() == []
        with pytest.raises(jmsish.InvalidDestinationError):
            session.unsubscribe("audit")

    def test_unshared_subscription_needs_a_client_id_and_feeds_one_consumer(self, declaring, session, name, own_queues):
        with jmsish.connect(declaring) as connection, pytest.raises(jmsish.IllegalStateError, match="client id"):
            connection.create_session().create_durable_consumer(name, name)
        assert own_queues() == []
        first = session.create_durable_consumer(name, "audit")
        with jmsish.connect(declaring, client_id=name) as connection:  # RabbitMQ allows the same ID twice
            second = connection.create_session().create_durable_consumer(name, "audit")
            session.create_producer(jmsish.Topic(name)).send("event")
            assert second.receive_no_wait() is None
            assert receive_bodies(first, 1) == ["event"]

    @pytest.mark.parametrize(("kind", "queue"), [("shared", "N.shared"), ("shared_durable", "N.subscription")])
    def test_shared_subscription_divides_its_messages(self, declaring, name, own_queues, kind, queue):
        with jmsish.connect(declaring, prefetch=0) as one, jmsish.connect(declaring, prefetch=0) as other:
            consumers = [getattr(each.create_session(), f"create_{kind}_consumer")(name, name) for each in (one, other)]
            producer = one.create_session().create_producer(jmsish.Topic(name))
            for body, consumer in zip("12", consumers, strict=True):
                producer.send(body)
                assert receive_bodies(consumer, 1) == [body]
        assert own_queues() == [queue]

    def test_another_topic_replaces_the_subscription(self, session, name):
        old, new = (session.create_producer(jmsish.Topic(f"{name}.{key}")) for key in ("old", "new"))
        session.create_durable_consumer(old.destination, "audit").close()
        old.send("discarded")
        consumer = session.create_durable_consumer(new.destination, "audit")
        old.send("not subscribed")
        new.send("subscribed")
        assert receive_bodies(consumer, 1) == ["subscribed"]

    def test_subscription_in_use_elsewhere_is_not_deleted(self, declaring, name, monkeypatch):
        monkeypatch.setattr(rabbitmq_queues, "_PAUSE_SECONDS", 0.001)
        with jmsish.connect(declaring) as one, jmsish.connect(declaring) as other:
            consumer, session = one.create_session().create_shared_durable_consumer(name, name), other.create_session()
            session.create_producer(jmsish.Topic(name)).send("event")
            with pytest.raises(jmsish.JMSError, match="has a consumer"):
                session.unsubscribe(name)
            with pytest.raises(jmsish.JMSError, match="has a consumer"):
                session.create_shared_durable_consumer(f"{name}.new", name)
            assert receive_bodies(consumer, 1) == ["event"]

    def test_other_queue_with_the_same_name_is_left_alone(self, url, declaring, session, name):
        session.create_producer(f"{name}.mine.subscription").send("order")
        session.create_durable_consumer(name, "yours").close()
        with jmsish.connect(declaring) as connection:
            for subscription in (f"{name}.mine", f"{name}.yours"):
                with pytest.raises(jmsish.IllegalStateError, match="another purpose"):
                    connection.create_session().create_shared_durable_consumer(name, subscription)
                with pytest.raises(jmsish.InvalidDestinationError):
                    connection.create_session().unsubscribe(subscription)
        assert take_bodies(url, f"{name}.mine.subscription") == ["order"]

    @pytest.fixture
    def proxy(self, url):
        address = urlsplit(url)
        with closing(Relay((address.hostname, address.port))) as proxy:
            yield proxy

    def test_queues_and_bindings_return_after_a_reconnect(self, url, proxy, name, delete_queue):
        events = []
        with jmsish.connect(f"failover:({proxy.url})", declare=True) as connection:
            connection.event_listener = events.append
            session = connection.create_session()
            subscribers = [session.create_consumer(jmsish.Topic(name)), session.create_shared_consumer(name, name)]
            producer, anonymous = session.create_producer(f"{name}.a"), session.create_producer()
            anonymous.send("deleted", destination=f"{name}.b")
            proxy.reach = lambda near: None
            proxy.cut()
            for suffix in ("shared", "a", "b"):
                delete_queue(f"{name}.{suffix}")
            del proxy.reach
            wait_for(lambda: any(isinstance(event, jmsish.events.ConnectionRestored) for event in events))
            producer.send("order")
            anonymous.send("order", destination=f"{name}.b")
            anonymous.send("event", destination=jmsish.Topic(name))
            assert [receive_bodies(each, 1) for each in subscribers] == [["event"]] * 2
        assert take_bodies(url, f"{name}.a") == take_bodies(url, f"{name}.b") == ["order"]

    def test_reconnect_does_not_replace_a_changed_subscription(self, declaring, proxy, name):
        with jmsish.connect(f"failover:({proxy.url})", declare=True) as away, jmsish.connect(declaring) as connection:
            consumer = away.create_session().create_shared_durable_consumer(f"{name}.old", name)
            proxy.reach = lambda near: None
            proxy.cut()
            session = connection.create_session()
            session.create_shared_durable_consumer(name, name).close()
            session.create_producer(jmsish.Topic(name)).send("event")
            del proxy.reach
            with pytest.raises(jmsish.ConnectionLostError, match="changed the topic"):
                consumer.receive(TIMEOUT)
            assert receive_bodies(session.create_shared_durable_consumer(name, name), 1) == ["event"]


class WorkerScenarios(DeclareFixtures):
    @pytest.fixture(params=["sync", "aio"])
    def api(self, request):
        with blocking_api(request.param) as api:
            yield api

    def test_worker_declares_all_that_it_uses(self, api, url, declaring, name, own_queues):
        worker = api.Worker(declaring)

        @worker.listener(name)
        def bill(order: dict, context):
            context.send(f"{name}.invoices", json={"order": order["id"]})
            return "billed"

        with worker, api.JMSTemplate(declaring) as jms:
            assert own_queues() == ["N", "N.dead"]
            jms.send(name, "{")
            jms.send(name, json={"id": 6}, reply_to=f"{name}.gone")
            assert jms.request(name, json={"id": 7}, timeout=TIMEOUT).body == "billed"
        assert own_queues() == ["N", "N.dead", "N.invoices"]
        assert [invoice.json()["order"] for invoice in take(url, f"{name}.invoices", 2)] == [6, 7]
        assert take_bodies(url, f"{name}.dead") == ["{"]

    @pytest.mark.parametrize("source", ["queue", "subscription"])
    def test_retries_wait_in_a_queue_for_each_delay(self, api, url, declaring, name, own_queues, source):
        destination = jmsish.Queue(name) if source == "queue" else jmsish.Topic(name)
        options = {} if source == "queue" else {"subscription": name, "durable": True, "shared": True}
        worker, calls, headers = api.Worker(declaring), [], set()

        @worker.listener(destination, retry="requeue", max_attempts=12, backoff=0.005, max_backoff=0.015, **options)
        def fail(message, context):
            calls.append((context.attempt, time.time()))
            headers.add(
                (message.jms_message_id, message.jms_destination, message.jms_expiration, message.jms_redelivered)
            )
            raise ValueError

        with worker, jmsish.JMSTemplate(declaring) as jms:
            jms.send(destination, "order", message_id="ID:1")
            (letter,) = take(url, f"{name}.dead")
        assert [attempt for attempt, _ in calls] == list(range(1, 13))
        waits = [later - earlier for (_, earlier), (_, later) in pairwise(calls)]
        assert all(wait >= delay for wait, delay in zip(waits, [0.005, 0.01, *[0.015] * 9], strict=True))
        assert headers == {("ID:1", destination, 0, False)}
        assert (letter.body, letter.jms_expiration, letter.properties["jmsish_attempts"]) == ("order", 0, 12)
        target = "N" if source == "queue" else "N.retry"
        expected = {"N.dead", target, *(f"{target}.delay.{delay}" for delay in (5, 10, 15))}
        assert set(own_queues()) == expected | ({"N.subscription"} if options else set())

    def test_short_delay_does_not_wait_behind_a_long_one(self, url, declaring, name):
        worker, calls = jmsish.Worker(declaring), []

        @worker.listener(name, retry="requeue", max_attempts=3, backoff=0.005, type="short")
        @worker.listener(name, retry="requeue", max_attempts=2, backoff=3600, type="long")
        def fail(message):
            calls.append(message.jms_type)
            raise ValueError

        with jmsish.JMSTemplate(declaring) as jms:
            for kind in ("long", "short"):
                jms.send(name, kind, type=kind)
        run_until(worker, dead_lettered=1)
        assert calls == ["long", "short", "short", "short"]
        assert take_bodies(url, f"{name}.delay.3600000") == ["long"]

    @pytest.mark.parametrize("backoff", [0, 0.005])
    def test_retry_keeps_the_expiry_of_its_message(self, declaring, name, backoff):
        worker, expirations = jmsish.Worker(declaring), []

        @worker.listener(name, retry="requeue", max_attempts=3, backoff=backoff, max_backoff=backoff)
        def fail(message):
            expirations.append(message.jms_expiration)
            raise ValueError

        with jmsish.connect(declaring) as connection:
            message = jmsish.TextMessage("order")
            connection.create_session().create_producer(name).send(message, time_to_live=3600)
        run_until(worker, dead_lettered=1)
        assert expirations == [message.jms_expiration] * 3

    def test_requeue_names_the_option_if_it_is_off(self, url, session, name):
        session.create_producer(name)
        worker = jmsish.Worker(url)
        worker.listener(name, retry="requeue")(lambda message: None)
        with pytest.raises(jmsish.UnsupportedFeatureError, match="declare=True"), worker:
            pass

    @pytest.mark.parametrize(
        ("length", "options"),
        [(256, {}), (251, {}), (248, {"retry": "requeue"}), (245, None)],
        ids=["source", "dead", "delay", "subscription"],
    )
    def test_name_above_255_bytes_stops_the_worker_at_its_start(self, declaring, name, length, options):
        worker, long_name = jmsish.Worker(declaring), (name + "ü").ljust(length - 1, "x")
        if options is None:
            worker.listener(f"topic://{name}", subscription=long_name, durable=True, shared=True)(lambda message: None)
        else:
            worker.listener(long_name, **options)(lambda message: None)
        with pytest.raises(jmsish.UnsupportedFeatureError, match="up to 255 bytes"), worker:
            pass

    def test_delay_queue_with_other_settings_is_refused(self, declaring, session, name):
        session.create_producer(f"{name}.delay.1000")
        worker = jmsish.Worker(declaring)
        worker.listener(name, retry="requeue")(lambda message: None)
        with pytest.raises(jmsish.UnsupportedFeatureError, match="could lose retries"), worker:
            pass

    @pytest.fixture(params=["global", "shared", "unshared"])
    def subscription(self, request, declaring):
        subscription = Subscription(declaring, request.param)
        subscription.worker = partial(subscription.worker, selector=None)
        return subscription

    def test_changed_topic_is_refused_while_there_is_a_backlog(self, subscription):
        subscription.create("1", "2")
        for topic in ("new", "*"):
            expect_refusal(subscription.worker(f"topic://{subscription.name}.{topic}"))
        with pytest.raises(jmsish.UnsupportedFeatureError, match="selectors"), subscription.worker(selector="n = 1"):
            pass
        subscription.expect(subscription.worker(), "1", "2")

    def test_empty_subscription_is_replaced_and_logged(self, subscription, caplog):
        subscription.create()
        topic = f"topic://{subscription.name}.new"
        with subscription.worker(topic) as worker:
            wait_for(lambda: worker.health)
        subscription.publish("old")
        subscription.publish("new", topic=topic)
        subscription.expect(subscription.worker(topic), "new")
        assert f"the subscription {subscription.name!r} to {subscription.topic} has no message" in caplog.text

    def test_unacknowledged_message_is_a_backlog(self, declaring, subscription, monkeypatch):
        """The broker's count leaves it out."""
        monkeypatch.setattr(rabbitmq_queues, "_PAUSE_SECONDS", 0.001)
        subscription.create("1")
        with jmsish.connect(declaring, client_id=subscription.client_id) as connection:
            session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
            create = session.create_shared_durable_consumer if subscription.shared else session.create_durable_consumer
            assert create(subscription.topic, subscription.name).receive(TIMEOUT).body == "1"
            with subscription.worker(f"{subscription.topic}.new") as worker:
                assert "has a consumer" in worker.health.problem
        expect_refusal(subscription.worker(f"{subscription.topic}.new"))
