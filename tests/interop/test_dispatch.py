"""The client and the worker behind Qpid Dispatch. `tests/protocol/client/test_behind_router.py` scripts its frames."""

import json
import os
import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

import jmsish
from jmsish import AcknowledgeMode, DeliveryMode, Queue, Topic
from jmsish.conformance import check
from tests.interop.brokers.dispatch import AUTO_LINKED, Dispatch, OpenBroker
from tests.interop.support import TIMEOUT, drain, drain_queue, fill, on_brokers, wait_until

pytestmark = [
    pytest.mark.skipif(not os.environ.get("QDROUTERD"), reason="QDROUTERD does not name the router's command"),
    pytest.mark.xdist_group("dispatch"),
]
BODIES = list("12345")
both_routes = pytest.mark.parametrize("prefix", ["plain", "auto"], ids=["link route", "auto-link"])


@pytest.fixture(scope="module")
def shared_router(tmp_path_factory):
    folder = tmp_path_factory.mktemp("dispatch")
    with OpenBroker(folder / "broker") as broker, Dispatch(folder / "router", broker) as router:
        yield router


@pytest.fixture
def router(shared_router):
    shared_router.start_broker()
    yield shared_router
    shared_router.start_broker()
    for queue in (*AUTO_LINKED, "plain.in", "plain.out"):
        drain_queue(shared_router.broker.url, queue)


@pytest.fixture
def connection(router):
    with jmsish.connect(router.url, send_timeout=TIMEOUT, client_id=uuid.uuid4().hex) as connection:
        yield connection


@pytest.fixture
def background():
    with ThreadPoolExecutor(1) as executor:
        yield executor.submit


def unique(prefix):
    return f"{prefix}.{uuid.uuid4().hex[:8]}"


def stored(router, queue, count=0):
    return drain_queue(router.broker.url, queue, count)


def in_order(bodies, prefix):
    """Sort what came over auto-links, because Dispatch sometimes attaches each of them twice after a broker restart."""
    return sorted(bodies) if prefix == "auto" else bodies


def test_the_router_is_recognised(connection):
    assert connection.metadata.profile.name == "dispatch"


class TestBrowsersAndSelectors:
    def test_an_auto_linked_queue_cannot_be_browsed(self, router, connection):
        fill(router.broker.url, "auto.in", BODIES)
        for _ in range(10):
            with pytest.raises(jmsish.UnsupportedFeatureError, match="link route"):
                list(connection.create_session().create_browser("auto.in"))
        assert sorted(stored(router, "auto.in", 5)) == BODIES

    def test_a_selector_fails_at_the_first_message_that_it_excludes(self, router, connection):
        producer = connection.create_session().create_producer("auto.in")
        for colour in ("red", "blue", "red"):
            producer.send(colour, properties={"colour": colour})
        consumer = connection.create_session().create_consumer("auto.in", "colour = 'red'")
        assert consumer.receive(timeout=TIMEOUT).body == "red"
        with pytest.raises(jmsish.UnsupportedFeatureError, match="selector"):
            consumer.receive(timeout=TIMEOUT)
        with jmsish.connect(router.broker.url) as direct:
            rest = direct.create_session().create_consumer("auto.in")
            messages = [rest.receive(timeout=TIMEOUT) for _ in range(2)]
        assert sorted((each.body, each.jms_redelivered) for each in messages) == [("blue", False), ("red", False)]

    def test_a_concurrent_worker_reports_a_selector_that_is_not_applied(self, router, tmp_path):
        with Dispatch(tmp_path, router.broker, transactions=False) as plain:
            worker = jmsish.Worker(plain.url)
            worker.listener("own.paint", selector="colour = 'red'", concurrency=2)(lambda message: None)
            with worker, jmsish.JMSTemplate(plain.url) as jms:
                jms.send("own.paint", "red", properties={"colour": "red"})
                with pytest.raises(jmsish.SendRejectedError, match="released"):
                    jms.send("own.paint", "blue", properties={"colour": "blue"})
                wait_until(lambda: "selector" in (worker.health.problem or ""), "the report")
                assert worker.health.processed == 1

    def test_the_router_has_no_durable_subscriptions(self, connection):
        with pytest.raises(jmsish.UnsupportedFeatureError, match="link route"):
            connection.create_session().create_durable_consumer(Topic("news.sport"), "reader")

    @on_brokers("artemis", "classic", "broker-j")
    def test_a_link_route_to_a_real_broker_has_them_all(self, server, queue, tmp_path):
        with Dispatch(tmp_path, server) as router:
            router.wait_for_route()
            self.check_link_route(router, queue, None if server.name == "broker-j" else Topic(unique("plain")))

    def test_a_link_route_to_the_bundled_broker_has_them_all(self, router):
        self.check_link_route(router, Queue(unique("plain")), Topic(unique("plain")))

    def check_link_route(self, router, queue, topic):
        with jmsish.connect(router.url, client_id="shop") as connection:
            session = connection.create_session(transacted=True)
            producer = session.create_producer(queue)
            for colour in ("blue", "red"):
                producer.send(colour, properties={"colour": colour})
            session.commit()
            wait_until(lambda: [each.body for each in session.create_browser(queue)] == ["blue", "red"], "the browser")
            assert drain(session.create_consumer(queue, "colour = 'red'"), 1) == ["red"]
            session.commit()
            if topic is not None:
                session.create_durable_consumer(topic, "reader").close()
                fill(router.url, topic, ["while away"])
                assert drain(session.create_durable_consumer(topic, "reader"), 1) == ["while away"]
                session.commit()

    def test_the_brokers_refusal_is_raised_by_the_call(self, tmp_path, get_server):
        broker = get_server("bundled")
        broker.declare_queue("plain.ready")
        with Dispatch(tmp_path, broker) as router:
            router.wait_for_route()
            with jmsish.connect(router.url) as connection:
                session = connection.create_session(transacted=True)
                for create in (session.create_consumer, session.create_producer):
                    with pytest.raises(jmsish.InvalidDestinationError):
                        create("plain.missing")


class TestBrokerRestart:
    @both_routes
    def test_a_worker_commits_each_output_once(self, router, prefix):
        worker, reached, resume = jmsish.Worker(router.url), threading.Event(), threading.Event()
        calls = []

        @worker.listener(f"{prefix}.in")
        def forward(body: str, context):
            calls.append(body)
            if len(calls) == 2:
                reached.set()
                resume.wait(TIMEOUT)
            context.send(f"{prefix}.out", body)

        fill(router.broker.url, f"{prefix}.in", BODIES)
        with worker:
            assert reached.wait(TIMEOUT)
            wait_until(lambda: worker.health.processed == 1, "the first commit")
            router.kill_broker()
            router.start_broker()
            fill(router.broker.url, f"{prefix}.in", ["last"])
            resume.set()
            wait_until(lambda: worker.health.processed >= 6, "the commits")
            assert worker.health.transactional
        assert in_order(stored(router, f"{prefix}.out", 6), prefix) == [*BODIES, "last"]
        assert stored(router, f"{prefix}.in") == []

    @both_routes
    def test_an_idle_worker_carries_on(self, router, prefix):
        worker = jmsish.Worker(router.url)
        worker.listener(f"{prefix}.in")(lambda message, context: context.send(f"{prefix}.out", message.body))
        with worker:
            for count, body in enumerate("12", 1):
                fill(router.broker.url, f"{prefix}.in", [body])
                wait_until(lambda count=count: worker.health.processed == count, "the commit")
                router.kill_broker()
                router.start_broker()
            assert worker.health.failures == 0
        assert stored(router, f"{prefix}.out", 2) == ["1", "2"]

    @both_routes
    @pytest.mark.parametrize("has_received", [False, True])
    def test_a_session_commits_each_message_once(self, router, connection, prefix, has_received):
        fill(router.broker.url, f"{prefix}.in", BODIES)
        session = connection.create_session(transacted=True)
        consumer = session.create_consumer(f"{prefix}.in")
        wait_until(lambda: len(consumer._core.buffer) == 5, "the prefetch")
        if has_received:
            consumer.receive()
        router.kill_broker()
        router.start_broker()
        if has_received:
            with pytest.raises(jmsish.TransactionRolledBackError):
                session.commit()
        fill(router.broker.url, f"{prefix}.in", ["last"])
        assert in_order(drain(consumer, 6), prefix) == [*BODIES, "last"]
        session.commit()
        connection.close()
        assert stored(router, f"{prefix}.in") == []

    @both_routes
    def test_a_listener_carries_on(self, router, connection, prefix):
        session, bodies = connection.create_session(transacted=True), []

        def on_message(message):
            session.commit()
            bodies.append(message.body)

        session.create_consumer(f"{prefix}.in").listener = on_message
        router.kill_broker()
        router.start_broker()
        fill(router.broker.url, f"{prefix}.in", BODIES)
        wait_until(lambda: in_order(bodies, prefix) == BODIES, "the listener")

    @pytest.mark.parametrize(
        ("kind", "target"),
        [("event", "auto.out"), ("reply", "auto.out"), ("queue", "auto.out"), ("queue", "plain.out")],
    )
    def test_a_worker_pauses_while_its_target_is_down(self, router, tmp_path, kind, target):
        with Dispatch(tmp_path, router.broker, transactions=False) as plain:
            plain.wait_for_route()
            worker = jmsish.Worker(plain.url, timeout=0.5)

            @worker.listener("own.requests", backoff=0.05, max_attempts=1)
            def handle(body: str, context):
                if kind == "reply":
                    return body
                context.send(Topic(target) if kind == "event" else target, body)

            with worker, jmsish.JMSTemplate(plain.url, timeout=TIMEOUT) as jms, ThreadPoolExecutor(1) as executor:
                assert not worker.health.transactional
                jms.send("own.requests", "1", reply_to=target)
                plain.kill_broker()
                second = executor.submit(jms.send, "own.requests", "2", reply_to=target)
                wait_until(lambda: worker.health.problem, "the pause")
                plain.start_broker()
                second.result(TIMEOUT)
        assert stored(router, target, 2) == ["1", "2"]

    def test_a_worker_that_starts_during_an_outage_waits_for_transactions(self, router, connection):
        router.kill_broker()
        with pytest.raises(jmsish.JMSError, match="at the moment") as raised:
            connection.create_session(transacted=True)
        assert not isinstance(raised.value, jmsish.UnsupportedFeatureError)
        worker = jmsish.Worker(router.url)
        worker.listener("auto.in")(lambda message: None)
        with worker:
            router.start_broker()
            fill(router.broker.url, "auto.in", ["1"])
            wait_until(lambda: worker.health.processed == 1, "the message")
            assert worker.health.transactional


class TestSends:
    def test_a_send_whose_receiver_died_has_an_unknown_outcome(self, router, connection, background):
        address = unique("own")
        with jmsish.connect(router.url) as other:
            other.exception_listener = lambda error: None
            consumer = other.create_session(acknowledge_mode=AcknowledgeMode.CLIENT).create_consumer(address)
            sending = background(connection.create_session().create_producer(address).send, "payment")
            assert consumer.receive(timeout=TIMEOUT).body == "payment"
            other._driver.cut()
            assert sending.exception(TIMEOUT).outcome_unknown

    def test_an_anonymous_producer_reaches_every_kind_of_address(self, router, connection):
        session = connection.create_session()
        producer = connection.create_session().create_producer()
        queues = [Queue(unique("plain")), Queue("auto.in"), Queue(unique("own")), session.create_temporary_queue()]
        for destination in (*queues, Topic(unique("plain")), Topic(unique("news"))):
            consumer = session.create_consumer(destination)
            for body in BODIES:
                producer.send(body, destination=destination, delivery_mode=DeliveryMode.NON_PERSISTENT)
            assert in_order(drain(consumer, 5), destination.name.partition(".")[0]) == BODIES

    def test_an_anonymous_producer_does_not_wait_for_a_subscriber_or_requester(self, connection):
        session = connection.create_session()
        for destination in (Topic(unique("news")), Queue("amqp:/_$temp.gone")):
            with pytest.raises(jmsish.SendRejectedError, match="released"):
                session.create_producer().send("unheard", destination=destination)


class TestTransactionsWithoutABroker:
    def test_a_consumer_is_warned(self, connection, caplog):
        session = connection.create_session(transacted=True)
        session.create_consumer(unique("plain"))
        assert not caplog.text
        session.create_consumer("own.orders")
        assert "transactions cover queue://own.orders only if" in caplog.text

    def test_a_producer_is_warned(self, connection, caplog):
        session = connection.create_session(transacted=True)
        session.create_producer("auto.out").send("enlisted")
        session.commit()
        assert not caplog.text
        consumer = connection.create_session().create_consumer("own.events")
        session.create_producer("own.events").send("not enlisted")
        consumer.receive(timeout=TIMEOUT)
        session.commit()
        assert "queue://own.events sent a message past the transaction" in caplog.text


class TestDiagnostics:
    def doctor(self, router, *arguments):
        command = [sys.executable, "-m", "jmsish", "doctor", router.url, "--json", *arguments]
        return json.loads(subprocess.run(command, capture_output=True, check=True, timeout=TIMEOUT).stdout)

    def test_doctor_asks_for_a_queue(self, router):
        assert "dispatch-under-test is a router" in str(self.doctor(router))

    def test_doctor_finds_no_fault_behind_a_link_route(self, router):
        assert "failed" not in [each["result"] for each in self.doctor(router, "--queue", unique("plain"))["findings"]]

    def test_no_scenario_fails_behind_a_link_route(self, router):
        card = check(router.url, queue=unique("plain"))
        assert [(each.scenario, each.why) for each in card.results if each.result == "fail"] == []
        assert card.passed > 90


@on_brokers("artemis")
def test_rollback_over_a_link_route_keeps_the_order(server, tmp_path):
    bodies = [str(number) for number in range(50)]
    with Dispatch(tmp_path, server) as router:
        router.wait_for_route()
        for _ in range(3):
            queue = server.create_queue()
            fill(server.url, queue, bodies)
            with jmsish.connect(router.url) as connection:
                session = connection.create_session(transacted=True)
                consumer = session.create_consumer(queue)
                for body in bodies:
                    for finish in (session.rollback, session.commit):
                        assert consumer.receive(TIMEOUT).body == body
                        finish()


@on_brokers("artemis", "classic", "broker-j")
class TestTheEndOfABacklog:
    """If a message used up a drain's credit, Dispatch would fetch too many, and keep the last until another came."""

    @pytest.fixture
    def url(self, server, tmp_path):
        with Dispatch(tmp_path, server) as router:
            router.wait_for_route()
            yield router.url

    @pytest.mark.parametrize("concurrency", [1, 3])
    def test_a_worker_gets_it(self, server, queue, url, concurrency):
        bodies = [str(number) for number in range(12)]
        fill(server.url, queue, bodies)
        worker, handled = jmsish.Worker(url), []

        @worker.listener(queue, concurrency=concurrency)
        def handle(body: str):
            handled.append(body)

        with worker:
            wait_until(lambda: len(handled) >= len(bodies), "the last message")
        assert sorted(handled) == sorted(bodies)

    @pytest.mark.parametrize("prefetch", [0, 1, 5])
    def test_a_listener_gets_it_after_a_poll_and_rollbacks(self, server, queue, url, prefetch):
        """The messages are small, because Dispatch lets its response to a drain overtake large ones."""
        bodies = list("abcdefghijkl")
        fill(server.url, queue, bodies)
        failing, committed = set(bodies[2::5]), []

        def handle(message):
            if message.body in failing:
                failing.remove(message.body)
                session.rollback()
            else:
                session.commit()
                committed.append(message.body)

        with jmsish.connect(url) as connection:
            session = connection.create_session(transacted=True)
            consumer = session.create_consumer(queue, prefetch=prefetch)
            if (first := consumer.receive_no_wait()) is not None:
                handle(first)
            consumer.listener = handle
            wait_until(lambda: len(committed) >= len(bodies), "the last message")
        assert sorted(committed) == bodies
