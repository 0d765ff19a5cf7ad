"""Sources that end with their consumer: topics, non-durable subscriptions and exchanges."""

import threading
from contextlib import ExitStack, closing
from urllib.parse import urlsplit

import pytest

import jmsish
from jmsish.codec.states import RELEASED
from jmsish.testing import Harness
from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.relay import Relay

pytestmark = pytest.mark.safety

BODIES = [str(number) for number in range(10)]
SHARED = {"subscription": "billing", "shared": True}
SHARED_COMMIT = SHARED | {"concurrency": 3, "batch_size": "shared"}


def extended(*values):
    return pytest.param(*values, marks=pytest.mark.extended)


def publish(url, destination):
    with jmsish.JMSTemplate(url) as jms:
        for body in BODIES:
            jms.send(destination, body, properties={"JMSXGroupID": "customer"})


def list_warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]


@pytest.mark.parametrize("batch_size", [extended(1), 10])
@pytest.mark.parametrize(
    ("profile", "source", "options"),
    [
        ("artemis", "topic://in", {}),
        ("artemis", "topic://in", SHARED),
        ("activemq", "topic://in", {}),
        extended("activemq", "topic://in::a", {}),
        extended("artemis", "topic://in", SHARED | {"concurrency": 3}),
        extended("artemis", "topic://in", SHARED_COMMIT),
        extended("broker-j", "topic://in", {}),
        extended("broker-j", "amq.topic/in", {}),
    ],
    ids=str,
)
def test_refused_commit_keeps_the_backlog_in_order(app, caplog, profile, source, options, batch_size):
    has_backlog = threading.Event()
    with jmsish.EmbeddedBroker(profile=profile) as broker:
        broker.declare_queue("out", max_messages=5)
        worker = app.Worker(broker.url)

        @worker.listener(source, backoff=0.05, **{"batch_size": batch_size} | options)
        def forward_twice(body: str, context):
            has_backlog.wait(TIMEOUT)
            context.send("out", body)
            context.send("out", body)

        with worker:
            publish(broker.url, source)
            has_backlog.set()
            wait_for(lambda: "a commit did not succeed" in caplog.text)
            broker.declare_queue("out", max_messages=100)
            assert take_bodies(broker.url, "out", 20) == sorted(BODIES * 2)
        assert (worker.health.processed, worker.health.failures) == (10, 0)


def test_classic_gets_the_acknowledgements_of_a_topic_listener():
    with jmsish.EmbeddedBroker(profile="activemq") as broker:
        worker = jmsish.Worker(broker.url)
        worker.listener("topic://in")(lambda message, context: context.send("out", message.body))
        with worker:
            publish(broker.url, "topic://in")
            assert take_bodies(broker.url, "out", 10) == BODIES
            [subscription] = broker.subscriptions()
            wait_for(lambda: broker.queue(subscription.queue).depth == 0)


class StallingRelay(Relay):
    """Forwards nothing while `is_open` is clear."""

    def __init__(self, url):
        self.is_open = threading.Event()
        self.is_open.set()
        super().__init__(("127.0.0.1", urlsplit(url).port))

    def relay(self, source, sink, direction):
        while data := source.recv(65536):
            self.is_open.wait(TIMEOUT)
            sink.sendall(data)


@pytest.mark.parametrize("options", [{}, extended(SHARED_COMMIT), extended({"list_size": 3})], ids=str)
def test_silent_broker_costs_no_message_and_repeats_none(app, broker, caplog, options):
    handled = []
    has_backlog = threading.Event()
    with closing(StallingRelay(broker.listen().url)) as relay:
        worker = app.Worker(relay.url, request_timeout=1)

        def handle(body, context):
            has_backlog.wait(TIMEOUT)
            if not handled:
                relay.is_open.clear()
            handled.extend(message.body for message in context.messages)

        worker.listener("topic://in", **options)(handle)
        with worker:
            wait_for(lambda: worker.health)
            publish(broker.url, "topic://in")
            has_backlog.set()
            wait_for(lambda: "a commit is in doubt" in caplog.text)
            relay.is_open.set()
            wait_for(lambda: worker.health.processed == 10)
    assert handled == BODIES


@pytest.fixture
def frozen_worker(app, broker):
    """A worker whose commit has timed out at a frozen exchange, and the freeze."""
    broker.declare_queue("out")
    broker.declare_exchange("gate", type="fanout").bind("out")
    worker = app.Worker(broker.url, request_timeout=1)
    worker.listener("topic://in", backoff=0.01)(lambda message, context: context.send("gate/key", message.body))
    with worker, ExitStack() as freeze:
        freeze.enter_context(broker.freeze("gate", max_hold=2 * TIMEOUT))
        wait_for(lambda: worker.health)
        publish(broker.url, "topic://in")
        wait_for(lambda: "has not answered the commit" in (worker.health.problem or ""))
        yield worker, freeze


@pytest.mark.extended
def test_stop_ends_the_wait_for_a_late_commit(frozen_worker):
    worker, _ = frozen_worker
    worker.stop(TIMEOUT)
    assert worker.health.processed == 0


@pytest.mark.extended
def test_commit_that_is_refused_late_is_repeated(frozen_worker, broker, jms):
    worker, freeze = frozen_worker
    broker.declare_queue("out", max_messages=1)
    jms.send("out", "full")
    freeze.close()
    wait_for(lambda: "has not answered" not in (worker.health.problem or ""))
    assert take_bodies(broker.url, "out", 11) == ["full", *BODIES]


@pytest.mark.parametrize(
    ("profile", "options"),
    [(None, {}), extended("solace", SHARED | {"concurrency": 3})],
    ids=str,
)
def test_message_that_the_broker_takes_back_costs_no_other(app, broker, profile, options):
    worker = app.Worker(broker.url, profile=profile)
    has_backlog = threading.Event()
    calls = []

    @worker.listener("topic://in", **options)
    def forward(body: str, context):
        has_backlog.wait(TIMEOUT)
        calls.append(body)
        context.send("out", body)
        if len(calls) == 1:  # what RabbitMQ 4.3 does at its consumer timeout
            [job] = [job for unit in worker._supervisor.units for job in unit._jobs]
            job.delivery.remote_state = RELEASED

    with worker:
        publish(broker.url, "topic://in")
        has_backlog.set()
        assert take_bodies(broker.url, "out", 10) == BODIES


# Exchanges that are named like queues


@pytest.mark.parametrize(("batch_size", "warnings"), [(1, 1), ("shared", 0)])
def test_concurrency_on_an_exchange_handles_each_message_once(worker, broker, caplog, batch_size, warnings):
    handled = []
    worker.listener("amq.topic/in", concurrency=4, batch_size=batch_size)(lambda message: handled.append(message.body))
    with worker:
        assert len(broker.subscriptions()) == 1
        assert worker.health
        publish(broker.url, "amq.topic/in")
        wait_for(lambda: worker.health.processed == 10)
    assert handled == BODIES
    assert ["subscription=NAME" in text for text in list_warnings(caplog)] == [True] * warnings


def test_sole_unit_of_an_exchange_subscribes_again_without_another_warning(app, broker, caplog):
    with closing(StallingRelay(broker.listen().url)) as relay:
        worker = app.Worker(relay.url)
        worker.listener("amq.topic/in", concurrency=4)(lambda message: None)
        with worker:
            relay.cut()
            wait_for(lambda: "will retry" in caplog.text)
            wait_for(lambda: worker.health and len(broker.subscriptions()) == 1)
    assert caplog.text.count("is an exchange") == 1


@pytest.mark.parametrize(
    ("source", "options", "warnings"),
    [
        ("amq.topic/in", {}, 1),
        ("in", {"selector": "JMSXUserID IS NULL", "concurrency": 2}, 1),
        ("in", {"selector": "field IS NULL OR field = 'JMSXUserID'"}, 0),
        ("topic://in", {"selector": "JMSXUserID IS NULL"} | SHARED, 0),
    ],
)
def test_requeue_warns_once_if_its_copies_can_go_astray_and_still_works(caplog, source, options, warnings):
    worker = jmsish.Worker()

    @worker.listener(source, retry="requeue", **options)
    def fail_once(body: str, context):
        if context.attempt == 1:
            raise KeyError(body)

    with Harness() as harness:
        harness.start(worker)
        harness.send(source, "a")
        harness.advance(60, raise_errors=False)
        assert worker.health.processed == 1
    assert sum("use retry='hold'" in text for text in list_warnings(caplog)) == warnings
