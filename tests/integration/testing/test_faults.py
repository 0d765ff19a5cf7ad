"""The harness's faults, and `cut`."""

import asyncio
import threading
from collections import Counter
from importlib.util import find_spec

import pytest
from sqlalchemy import text

import jmsish
from jmsish.broker.emulation.products import EMULATIONS
from jmsish.testing import AsyncHarness, Harness, RouterNetwork, cut
from tests.support.app import TIMEOUT

CUTS = ["before_commit", "after_commit"]
FAULTS = ["none", *CUTS, "duplicate"]
PROTON = pytest.param("proton", marks=pytest.mark.skipif(not find_spec("proton"), reason="needs Proton"))
QUEUES = {"queues": {"orders": {}, "invoices": {}, "orders.dead": {}}}


def bodies(harness, destination):
    return [message.body for message in harness.sent(destination)]


def forward(worker, calls, **options):
    @worker.listener("orders", **options)
    def handle(message, context):
        calls.append(message.body)
        context.send("invoices", message.body)

    return worker


@pytest.mark.parametrize("engine", ["native", PROTON])
@pytest.mark.parametrize("profile", [None, *(name for name in EMULATIONS if name != "ibmmq")])  # runs no worker
@pytest.mark.parametrize("fault", FAULTS[1:])
def test_fault_happens_once_on_every_profile(api, fault, profile, engine):
    calls = []
    with api.Harness(fault=fault, profile=profile, engine=engine, config=QUEUES) as harness:
        harness.start(forward(api.Worker(), calls))
        for body in "ab":
            harness.send("orders", body)
            harness.wait_until_idle()
        has_transactions = profile is None or EMULATIONS[profile].transactions
        sends_twice = fault == "duplicate" or (fault == "before_commit" and not has_transactions)
        assert "".join(calls) == ("ab" if fault == "after_commit" else "aabb")
        assert "".join(bodies(harness, "invoices")) == ("aabb" if sends_twice else "ab")
        assert harness.broker.queue("invoices").depth == len(harness.sent("invoices"))
        assert harness.broker.queue("orders").depth == 0
        assert harness._system.record.render().count("FAULT") == 2


@pytest.mark.parametrize("fault, counts", [("before_commit", [1, 2]), ("duplicate", [1, 1])])
def test_repeat_has_the_same_id(fault, counts):
    worker, seen = jmsish.Worker(), []
    worker.listener("orders")(lambda message: seen.append(message))
    with Harness(fault=fault) as harness:
        harness.start(worker)
        harness.send("orders", "a")
        harness.wait_until_idle()
    (original,) = harness.sent("orders")
    assert [(each.jms_message_id, each.delivery_count) for each in seen] == [
        (original.jms_message_id, n) for n in counts
    ]


@pytest.mark.parametrize("profile, has_store", [(None, True), ("rabbitmq", False)])
@pytest.mark.parametrize("fault", CUTS)
def test_faults_alone_never_dead_letter_even_at_the_lowest_limits(api, tmp_path, fault, profile, has_store):
    calls, orders = [], [str(number) for number in range(22)]  # more than a quorum queue's limit
    config = {"queues": {**QUEUES["queues"], "orders": {"max_delivery_attempts": 1, "redelivery_delay": 60}}}
    workers = [forward(api.Worker(), calls, max_deliveries=1, max_attempts=1, prefetch=30) for _ in range(2)]
    with api.Harness(fault=fault, profile=profile, config=config, store=tmp_path if has_store else None) as harness:
        for order in orders:
            harness.send("orders", order)
        harness.start(*workers)
        harness.wait_until_idle(timeout=60)
        assert [queue.name for queue in harness.broker.queues() if queue.depth] == ["invoices"]
        assert set(bodies(harness, "invoices")) == set(orders)
        assert min(Counter(calls).values()) >= (2 if fault == "before_commit" else 1)


@pytest.mark.parametrize("profile", [None, "artemis", "rabbitmq"])
@pytest.mark.parametrize("fault", CUTS)
def test_faults_do_not_count_toward_max_redeliveries(api, fault, profile):
    with api.Harness(fault=fault, profile=profile, config=QUEUES) as harness:
        for body in "ab":
            harness.send("orders", body)
        harness.start(forward(api.Worker(max_redeliveries=0, redelivery_outcome="rejected"), []))
        harness.wait_until_idle()
        assert set(bodies(harness, "invoices")) == {"a", "b"}


def test_real_redelivery_counts_toward_max_redeliveries():
    harness, is_reported = Harness(fault="before_commit"), pytest.warns(UserWarning, match="never happened")
    with is_reported, harness, jmsish.connect(harness.url, max_redeliveries=0) as connection:
        harness.send("orders", "a")
        session = connection.create_session(transacted=True)
        consumer = session.create_consumer("orders")
        consumer.receive()
        session.rollback()
        assert consumer.receive_no_wait() is None


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(
    "profile, order, has_store, options",
    [
        (None, "all", True, {"batch_size": 3}),
        ("artemis", "group", False, {"concurrency": 2, "batch_size": "auto"}),
        ("rabbitmq", "group", False, {"concurrency": 2}),
    ],
)
def test_every_message_takes_effect_once(shop, production, tmp_path, fault, profile, order, has_store, options):
    worker = jmsish.Worker(f"failover:({production})", declare=True)

    @worker.listener("orders", middleware=[shop.outbox.inbox], **options)
    def accept(order: dict, context):
        context.send("topic://accepted", json=order, delivery_delay=60)

    @worker.listener("topic://accepted", subscription="bill", durable=True, shared=True, middleware=[shop.outbox.inbox])
    def bill(order: dict, context):
        context.state["db"].execute(text("INSERT INTO invoices VALUES (:id)"), order)

    with Harness(fault=fault, profile=profile, store=tmp_path / "store" if has_store else None) as harness:
        for number in range(4):
            shop.send("orders", json={"id": number})
        harness.start(shop.outbox.relay(production, order=order, declare=True), worker)
        harness.advance(60)
        assert sorted(shop.read_invoices()) == [0, 1, 2, 3]
        assert len(harness.sent("topic://accepted")) == 4
        assert not any(queue.depth for queue in harness.broker.queues())
        if fault == "duplicate":
            assert worker.health.skipped == 8


@pytest.mark.parametrize("profile", [None, "activemq", "servicebus"])
def test_message_is_recognised_although_the_store_has_dropped_its_body(profile, tmp_path):
    with Harness(fault="before_commit", profile=profile, store=tmp_path, config=QUEUES) as harness:
        harness.start(forward(jmsish.Worker(), []))
        harness.send("orders", "a")
        harness.wait_until_idle()
    assert "lost before the commit of message 1" in harness._system.record.render()


@pytest.mark.parametrize("retry", ["hold", "requeue"])
def test_fault_waits_for_the_attempt_that_succeeds(retry):
    worker, attempts = jmsish.Worker(), []

    @worker.listener("orders", retry=retry)
    def handle(message, context):
        attempts.append(context.attempt)
        assert context.attempt > 1

    with Harness(fault="before_commit") as harness:
        harness.start(worker)
        harness.send("orders", "a")
        harness.advance(60, raise_errors=False)
    assert attempts == [1, 2, 2]


@pytest.mark.parametrize("fault", CUTS)
def test_dead_letter_is_reported_and_stored_once(fault):
    with Harness(fault=fault) as harness:
        harness.start(forward(jmsish.Worker(), [], type="Order"))
        harness.send("orders", "a")
        with pytest.raises(jmsish.MessageFormatError, match="no listener handles the type"):
            harness.wait_until_idle()
        assert bodies(harness, "orders.dead") == ["a"]


@pytest.mark.parametrize("fault", FAULTS[1:])
def test_fault_spares_plain_sessions(fault):
    is_reported = pytest.warns(UserWarning, match=f"{fault} never happened")
    with is_reported, Harness(fault=fault) as harness, jmsish.connect(harness.url) as connection:
        session = connection.create_session(transacted=True)
        with session.transaction():
            session.create_producer("orders").send("a")
        with session.transaction():
            session.create_consumer("orders").receive()
        assert harness.broker.queue("orders").depth == 0


def test_missing_fault_is_reported_at_the_block_unless_that_has_failed():
    async def scenario():
        async with AsyncHarness(fault="duplicate"):
            pass

    with pytest.warns(UserWarning, match="duplicate never happened") as caught:
        asyncio.run(scenario())
        with Harness(fault="duplicate"):
            pass
        with pytest.raises(KeyError), Harness(fault="duplicate"):
            raise KeyError
    assert [warning.filename for warning in caught] == [__file__] * 2


def test_duplicate_repeats_the_sends_of_started_templates(api):
    template = api.JMSTemplate()
    with api.Harness(fault="duplicate") as harness, jmsish.JMSTemplate(harness.url) as of_test:
        harness.start(template)
        api.run(template.send("orders", "a"))
        with api.run(template.transaction()) as transaction:
            transaction.send("orders", "b")
        of_test.send("orders", "c")
        assert [message.body for message in harness.broker.queue("orders").messages()] == list("aabbc")
        assert bodies(harness, "orders") == list("abc")


def test_duplicate_does_not_overfill_a_queue(shop):
    config = {"queues": {"one": {"max_messages": 1}, "three": {"max_messages": 3}}}
    with Harness(fault="duplicate", config=config) as harness:
        harness.send("one", "a")
        shop.send("three", "a")
        shop.send("three", "b")
        harness.start(shop.outbox.relay())
        harness.wait_until_idle()
        assert harness.broker.queue("one").depth == 1
        assert [message.body for message in harness.broker.queue("three").messages()] == ["a", "b", "a"]


@pytest.mark.parametrize("engine", ["native", PROTON])
@pytest.mark.parametrize("profile, is_tcp", [(None, False), (None, True), ("activemq", False), ("broker-j", False)])
@pytest.mark.parametrize("url_form", ["{}", "failover:({})"])
@pytest.mark.parametrize("at", CUTS)
def test_cut_puts_the_next_commit_in_doubt(at, url_form, profile, is_tcp, engine):
    with jmsish.EmbeddedBroker(profile=profile, engine=engine) as broker:
        url = url_form.format(broker.listen().url if is_tcp else broker.url)
        with jmsish.connect(url, engine=engine) as connection:
            plain, session = connection.create_session(), connection.create_session(transacted=True)
            cut(connection, at=at)
            # A send, an acknowledgement and a rollback leave the cut armed.
            for queue in "orders", "other":
                plain.create_producer(queue).send("a")
            plain.create_consumer("other").receive()
            session.create_producer("invoices").send("rolled back")
            session.rollback()

            session.create_producer("invoices").send(session.create_consumer("orders").receive().body)
            with pytest.raises(jmsish.TransactionInDoubtError):
                session.commit()
            depths = broker.queue("orders").depth, broker.queue("invoices").depth
            assert depths == ((1, 0) if at == "before_commit" else (0, 1))
            if url.startswith("failover"):
                session.create_producer("invoices").send("the cut happens once")
                session.commit()


@pytest.mark.parametrize(
    "fault, has_happened, limit",
    [*((fault, True, 50) for fault in CUTS), ("before_commit", False, 10), ("duplicate", True, 10), (None, True, 10)],
)
def test_wait_has_more_time_once_a_commit_fault_has_happened(api, monkeypatch, fault, has_happened, limit):
    worker, released, readings = api.Worker(), threading.Event(), []

    @worker.listener("orders")
    def handle(body: str):
        if body == "slow":
            released.wait(TIMEOUT)

    def read_seconds():
        readings.append(len(readings))
        return readings[-1]

    with api.Harness(fault=fault) as harness:
        harness.start(worker)
        if has_happened:
            harness.send("orders", "quick")
            harness.wait_until_idle()
        harness.send("orders", "slow")
        with monkeypatch.context() as patch, pytest.raises(jmsish.OperationTimeoutError, match=f" {limit} s"):
            patch.setattr("jmsish.testing.system.monotonic", read_seconds)
            harness.wait_until_idle()
        released.set()
        harness.wait_until_idle()
    assert readings[-1] == limit


@pytest.mark.parametrize("fault", CUTS)
def test_timeout_does_not_present_the_fault_as_an_outage(api, monkeypatch, fault):
    reconnecting = threading.Event()

    def stay_disconnected(clock, seconds, is_first):
        reconnecting.set()
        return TIMEOUT

    monkeypatch.setattr("jmsish.testing.system._TimerClock.to_reconnect_delay", stay_disconnected)
    with api.Harness(fault=fault) as harness:
        harness.start(forward(api.Worker(), []))
        harness.send("orders", "a")
        reconnecting.wait(TIMEOUT)
        with pytest.raises(jmsish.OperationTimeoutError) as raised:
            harness.wait_until_idle(timeout=0)
    assert f"a worker is reconnecting after the injected fault {fault}" in str(raised.value)
    assert "cannot consume" not in str(raised.value)
    assert "The harness causes these losses" in harness._system.record.render()


@pytest.mark.parametrize("profile", [None, "rabbitmq"])
@pytest.mark.parametrize("at, expected", [(None, "ab"), ("before_commit", "aab"), ("after_commit", "ab")])
def test_cut_takes_a_worker(api, at, expected, profile, caplog):
    calls = []
    worker = forward(api.Worker(), calls)
    with api.Harness(profile=profile, config=QUEUES) as harness:
        harness.start(worker)
        cut(worker, at=at)
        for body in "ab":
            harness.send("orders", body)
            harness.wait_until_idle()
        assert "".join(calls) == expected
        assert worker.health.healthy
        assert "cannot consume from" in caplog.text


@pytest.mark.parametrize("at, expected", [("before_commit", ["b"]), ("after_commit", ["a", "b"])])
def test_cut_takes_a_template_that_has_yet_to_connect(api, at, expected):
    template = api.JMSTemplate()
    with api.Harness() as harness:
        harness.start(template)
        cut(template, at=at)
        harness.send("other", "this has another connection")
        with pytest.raises(jmsish.ConnectionLostError) as raised:
            api.run(template.send("orders", "a"))
        assert raised.value.outcome_unknown
        api.run(template.send("orders", "b"))
        assert bodies(harness, "orders") == expected

        cut(template)
        harness.wait_until_idle()
        assert len(harness.broker.connections()) == 1


def test_cut_explains_a_wrong_argument(production):
    with pytest.raises(TypeError, match="a connection, a worker or a template, not str"):
        cut("orders")
    with pytest.raises(ValueError, match="'before_commit', 'after_commit' or None, not 'commit'"):
        cut(jmsish.JMSTemplate(), at="commit")
    with pytest.raises(jmsish.IllegalStateError, match="not running"):
        cut(jmsish.Worker())
    with Harness() as harness:
        connection = jmsish.connect(harness.url)
        connection.close()
        with pytest.raises(jmsish.IllegalStateError, match="it is closed"):
            cut(connection, at="before_commit")
    with pytest.raises(jmsish.UnsupportedFeatureError, match="only an embedded broker"):
        cut(jmsish.JMSTemplate(production), at="after_commit")
    with RouterNetwork("A") as network, jmsish.connect(network["A"].url) as connection:
        with pytest.raises(jmsish.UnsupportedFeatureError, match="only an embedded broker"):
            cut(connection, at="after_commit")
