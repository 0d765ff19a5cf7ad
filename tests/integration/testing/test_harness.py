"""Starting and restoring parts, waiting, the record of sends, and what a failure says."""

import asyncio
import threading
import time

import pytest

import jmsish
from jmsish.testing import AsyncHarness, Harness
from tests.support.app import TIMEOUT, blocking_api, wait_for


def bodies(harness, destination):
    return [message.body for message in harness.sent(destination)]


def look_up_price(message):
    raise KeyError(message.body)


def test_parts_leave_production_alone_and_serve_the_next_test(api, shop, production):
    secure = production.replace("amqp://", "amqps://user:secret@")
    options = {"tls_ca": "missing.pem", "vhost": "live", "profile": "rabbitmq", "validate_property_names": False}
    worker = api.Worker(secure, client_id="billing", **options)
    template = jmsish.JMSTemplate(f"failover:({secure})", **options)
    relay = shop.outbox.relay(secure, **options)
    described = repr((worker, template, relay))

    @worker.listener("topic://orders", subscription="billing", durable=True)
    def bill(message):
        template.send("invoices", message.body, properties={"x-request-id": "1"})

    for body in "ab":
        with api.Harness() as harness:
            shop.send("topic://orders", body)
            harness.start(relay, worker, template)
            harness.wait_until_idle()
            assert bodies(harness, "invoices") == [body]
        assert repr((worker, template, relay)) == described
        assert worker.health.problem == relay.health.problem == "not running"


def test_connected_template_is_redirected_and_restored():
    with jmsish.EmbeddedBroker() as production, jmsish.JMSTemplate(production.url) as template:
        template.send("orders", "before")
        with Harness() as harness:
            harness.start(template)
            template.send("orders", "during")
        template.send("orders", "after")
        assert [message.body for message in production.queue("orders").messages()] == ["before", "after"]
        assert bodies(harness, "orders") == ["during"]


def test_handler_that_outlives_the_harness_cannot_reach_production(production, monkeypatch):
    monkeypatch.setattr("jmsish.testing.harness.TIMEOUT", 0.01)
    worker, template = jmsish.Worker(production), jmsish.JMSTemplate(production)
    running, released = threading.Event(), threading.Event()

    @worker.listener("orders")
    def handle(message):
        running.set()
        released.wait(TIMEOUT)
        template.send("invoices", "late")

    with pytest.raises(jmsish.OperationTimeoutError, match="did not stop"), Harness() as harness:
        harness.start(worker, template)
        harness.send("orders", "a")
        running.wait(TIMEOUT)
    released.set()
    worker.stop()
    assert worker.health.failures == 1


def test_wait_covers_slow_handlers_observers_rows_and_listeners(api, shop):
    first, second, seen = api.Worker(), jmsish.Worker(), []

    @first.listener("orders")
    def accept(message, context):
        time.sleep(0.01)
        context.send("topic://accepted", message.body)

    second.listener("topic://accepted")(lambda message: None)

    @second.observer
    def audit(context, error):
        time.sleep(0.01)
        shop.send("audit", context.message.body)

    def listen(message):
        time.sleep(0.01)
        seen.append(message.body)

    with api.Harness() as harness, jmsish.connect(harness.url) as connection:
        connection.create_session().create_consumer("audit").listener = listen
        harness.send("orders", "a")  # the first worker must not publish before the second has subscribed
        harness.start(first, second, shop.outbox.relay(poll_interval=3600))
        harness.wait_until_idle()
        assert (seen, second.health.processed) == (["a"], 1)
        assert harness.broker.queue("audit").depth == 0


@pytest.mark.parametrize("profile", [None, "solace"])
def test_wait_never_returns_between_two_workers(api, profile):
    ping, pong = api.Worker(), jmsish.Worker()

    @ping.listener("ping", concurrency=2)
    def serve(message, context):
        context.send("pong", message.body)

    @pong.listener("pong")
    def answer(message, context):
        context.send("ping" if message.body else "done", message.body[1:])

    with api.Harness(profile=profile) as harness:
        harness.start(ping, pong)
        for number in range(1, 11):
            harness.send("ping", "xx")
            harness.wait_until_idle()
            assert (len(harness.sent("done")), harness.broker.queue("pong").depth) == (number, 0)


@pytest.mark.parametrize("name", ["sync", "aio"])
def test_worker_that_starts_itself_on_the_url_is_followed(name):
    with Harness() as harness, blocking_api(name) as api:  # as a web framework's test client runs its loop
        worker = api.Worker(harness.url)
        worker.listener("orders", backoff=600, max_attempts=2)(look_up_price)
        with worker:
            harness.send("orders", "a")
            harness.advance(600, raise_errors=False)
            assert worker.health.dead_lettered == 1


def test_handler_error_is_raised_once_with_its_traceback(api):
    worker = api.Worker()
    worker.listener("orders", max_attempts=1)(look_up_price)
    with api.Harness() as harness:
        harness.start(worker)
        harness.send("orders", "first")
        harness.send("orders", "second")
        with pytest.raises(KeyError, match="first") as raised:
            harness.wait_until_idle()
        assert raised.traceback[-1].name == "look_up_price"
        harness.wait_until_idle()
        harness.send("orders", "third")
        harness.wait_until_idle(raise_errors=False)
        harness.wait_until_idle()
        assert len(harness.sent("orders.dead")) == 3


def test_crashed_worker_reports_its_error_and_can_start_again():
    worker, calls = jmsish.Worker(), []

    @worker.listener("orders")
    def crash_once(message):
        calls.append(message.jms_redelivered)
        if len(calls) == 1:
            raise SystemExit

    with Harness() as harness:
        harness.send("orders", "a")
        harness.start(worker)
        with pytest.raises(SystemExit):
            harness.wait_until_idle()
        harness.start(worker)
        harness.wait_until_idle()
    assert calls == [False, True]


def test_dead_letter_of_the_broker_is_raised_and_recorded():
    config = {"queues": {"orders": {"max_delivery_attempts": 1}}}
    with Harness(config=config) as harness, jmsish.connect(harness.url) as connection:
        harness.send("orders", "a")
        session = connection.create_session(transacted=True)
        session.create_consumer("orders").receive()
        session.rollback()
        with pytest.raises(jmsish.JMSError, match="'orders': max-delivery-attempts"):
            harness.wait_until_idle()
        assert bodies(harness, "DLQ") == ["a"]


@pytest.mark.parametrize("url_form", ["{}", "failover:({})"])
def test_parts_outlast_an_outage_of_the_broker(api, shop, production, url_form):
    worker, seen = api.Worker(url_form.format(production)), []
    worker.listener("orders")(lambda message: seen.append(message.body))
    with api.Harness() as harness:
        harness.start(worker, shop.outbox.relay(url_form.format(production)))
        harness.send("orders", "before")
        harness.wait_until_idle()
        harness.broker.stop()
        shop.send("orders", "during")
        harness.advance(7200)
        assert not worker.health.connected
        harness.broker.start()
        harness.send("orders", "after")
        harness.wait_until_idle()
        assert sorted(seen) == sorted(bodies(harness, "orders")) == ["after", "before", "during"]


def test_second_relay_stands_by_and_takes_over(shop):
    first, second = shop.outbox.relay(), shop.outbox.relay()
    with Harness() as harness:
        harness.start(first, second)
        harness.wait_until_idle()
        first.stop()
        shop.send("orders", "a")
        harness.wait_until_idle()
        assert second.health.sent == 1


@pytest.mark.parametrize("profile", [None, "artemis", "activemq"])
def test_sent_has_what_the_broker_accepted(profile):
    config = {"queues": {"full": {"max_messages": 1}}}
    with Harness(profile=profile, config=config) as harness, jmsish.connect(harness.url) as connection:
        session = connection.create_session(transacted=True)
        producer = session.create_producer()
        producer.send("rolled back", destination="orders")
        session.rollback()
        producer.send("committed", destination="orders")
        producer.send("unheard", destination="topic://orders.eu", properties={"_type": "Order"})
        harness.send("orders", "delayed", delivery_delay=60)
        assert bodies(harness, "orders") == ["delayed"]
        session.commit()
        connection.create_session().create_consumer("orders").receive()
        harness.send("full", "accepted")
        with pytest.raises(jmsish.SendRejectedError):
            harness.send("full", "refused")
        producer.send("refused", destination="full")
        with pytest.raises(jmsish.TransactionRolledBackError):
            session.commit()

        assert bodies(harness, jmsish.Queue("orders")) == ["delayed", "committed"]
        assert [each.properties["_type"] for each in harness.sent("topic://orders.eu")] == ["Order"]
        assert bodies(harness, "full") == ["accepted"]
        assert harness.sent("orders.eu") == harness.sent("topic://orders") == []


@pytest.mark.parametrize(
    "profile, addresses",
    [
        (None, ["topic://shop/a.b", "shop/a.b"]),
        (None, ["topic://a.b", "topic://amq.topic/a.b", "amq.topic/a.b"]),
        ("rabbitmq", ["/exchanges/shop/a.b", "topic:///exchanges/shop/a.b", "/exchanges/shop/a%2Eb"]),
        ("rabbitmq", ["topic://a.b", "/exchanges/amq.topic/a.b"]),
        ("rabbitmq", ["all orders", "/queues/all%20orders"]),
        ("rabbitmq-3", ["topic://a.b", "/topic/a.b", "/exchange/amq.topic/a.b"]),
        ("rabbitmq-3", ["all orders", "/amq/queue/all orders"]),
        ("artemis", ["all orders", "all orders::all orders"]),
        ("activemq", ["all orders", "queue://queue://all orders"]),
        ("broker-j", ["topic://a.b", "topic://amq.topic/a.b"]),
        ("servicebus", ["all orders", "ALL ORDERS"]),
    ],
)
def test_sent_finds_a_message_under_every_address_that_leads_there(profile, addresses):
    with Harness(profile=profile) as harness, jmsish.connect(harness.url) as connection:
        harness.broker.declare_queue("all orders")
        for exchange in harness.broker.declare_exchange("shop", "topic"), harness.broker.exchange("amq.topic"):
            exchange.bind("all orders", "#")
        for address in addresses:
            harness.send(address, address)
        connection.create_session().create_producer().send("anonymous", destination=addresses[-1])
        for address in *addresses, "all orders":
            assert bodies(harness, address) == [*addresses, "anonymous"]


def test_sent_finds_a_message_under_the_key_that_its_subject_gave_it():
    with Harness() as harness:
        harness.broker.declare_exchange("shop", "topic")
        harness.send("topic://shop", "a", type="price")
        assert bodies(harness, "topic://shop") == bodies(harness, "shop/price") == ["a"]
        assert harness.sent("shop/stock") == []


def test_sent_finds_a_message_whose_exchange_has_gone():
    with Harness(profile="rabbitmq") as harness:
        harness.broker.declare_queue("audit")
        harness.broker.declare_exchange("shop", "topic").bind("audit", "#")
        harness.send("/exchanges/shop/price", "a")
        harness.broker.restart()
        assert bodies(harness, "/exchanges/shop/price") == bodies(harness, "/queues/audit") == ["a"]


@pytest.mark.parametrize("profile", [None, "artemis"])
def test_sent_creates_nothing(profile):
    with Harness(profile=profile) as harness:
        assert harness.sent("orders") == harness.sent("topic://news::archive") == []
        assert harness.broker.queues() == []


def test_sent_has_a_commit_that_waited_for_a_frozen_exchange():
    with Harness() as harness, jmsish.connect(harness.url) as connection:
        harness.broker.declare_exchange("news", "fanout").bind(harness.broker.declare_queue("archive").name)
        session = connection.create_session(transacted=True)
        producer = session.create_producer("topic://news")

        def publish():
            producer.send("a")
            session.commit()

        committing = threading.Thread(target=publish)
        with harness.broker.freeze("news"):
            committing.start()
            wait_for(lambda: session._core.controller._is_discharging)
            harness.wait_until_idle()
            assert harness.sent("topic://news") == []
        committing.join()
        assert bodies(harness, "topic://news") == bodies(harness, "archive") == ["a"]


@pytest.mark.parametrize("has_harness", [True, False])
def test_timeout_lists_queues_dead_letters_and_handlers(has_harness):
    running, released = threading.Event(), threading.Event()

    def hang(message):
        running.set()
        released.wait(TIMEOUT)

    with (Harness if has_harness else jmsish.EmbeddedBroker)() as server, jmsish.JMSTemplate(server.url) as template:
        dead = (server.broker if has_harness else server).declare_queue("orders.dead")
        worker = jmsish.Worker(server.url)
        worker.listener("orders", max_attempts=1)(look_up_price)
        worker.listener("slow")(hang)
        with worker, pytest.raises(jmsish.OperationTimeoutError) as raised:
            try:
                for queue in "orders", "ordres", "slow":
                    template.send(queue, "lamp", message_id="ID:\x1b[2J")
                dead.wait_for_depth(1, TIMEOUT)
                running.wait(TIMEOUT)
                if has_harness:
                    with pytest.raises(KeyError):  # the likely cause comes first
                        server.wait_until_idle(timeout=0)
                    server.wait_until_idle(timeout=0)
                dead.wait_for_depth(2, timeout=0)
            finally:
                released.set()
    raised.match("'ordres' holds 1, with no consumer")
    raised.match("'orders.dead' holds 1.*KeyError: 'lamp'")
    raised.match(r"hang is still running on message ID:\\u001b")


def test_failure_has_a_short_timeline_without_bodies():
    with pytest.raises(AssertionError) as raised, Harness(fault="duplicate") as harness:
        for _ in range(30):
            harness.send("orders", "secret")
        raise AssertionError
    report = raised.value.__notes__[0]
    assert "message 1 is sent to queue://orders" in report and "FAULT: message 30 arrives twice" in report
    assert "20 more events" in report and "secret" not in report


def test_timeline_shows_a_publication_that_reaches_nobody():
    with Harness() as harness, jmsish.connect(harness.url) as connection:
        harness.send("topic://news", "missed")
        connection.create_session().create_consumer("topic://news")
        harness.send("topic://news", "heard")
    missed, heard = harness._system.record.render().splitlines()
    assert missed.endswith("message 1 is sent to topic://news, but no subscriber takes it")
    assert heard.endswith("message 2 is sent to topic://news")


def test_send_to_a_missing_queue_says_how_a_test_declares_it(api):
    with api.Harness(profile="rabbitmq") as harness, pytest.raises(jmsish.InvalidDestinationError) as raised:
        harness.send("orders", "a")
    advice = raised.value.__notes__[0]
    assert "broker.declare_queue(NAME)" in advice


def test_wrong_arguments_are_explained(shop):
    with pytest.raises(ValueError, match="'duplicate', not 'crash'"):
        Harness(fault="crash")
    with pytest.raises(TypeError, match="sessions must be True or False"):
        Harness(sessions="yes")
    for clock in time.time, 0:
        with pytest.raises(TypeError, match="VirtualClock"):
            Harness(clock=clock)
    with pytest.raises(TypeError, match="profil"):
        Harness(profil="artemis")
    with pytest.raises(TypeError, match="async with"), AsyncHarness():
        pass
    with pytest.raises(jmsish.IllegalStateError, match="with block"):
        asyncio.run(AsyncHarness().send("orders", "a"))
    with Harness() as harness:
        for part, advice in [(shop.outbox, "outbox.relay"), (jmsish.aio.Worker(), "AsyncHarness"), ([], "not list")]:
            with pytest.raises(TypeError, match=advice):
                harness.start(part)
        with pytest.raises(ValueError, match="duration must be 0 or more"):
            harness.advance(-1)
        with pytest.raises(TypeError, match="timeout must be"):
            harness.wait_until_idle(timeout="10")
        with pytest.raises(jmsish.InvalidDestinationError):
            harness.sent(7)
        worker = jmsish.Worker(harness.url)
        worker.listener("orders")(lambda message: harness.advance(1))
        with worker:
            with pytest.raises(jmsish.IllegalStateError, match="already running"):
                harness.start(worker)
            harness.send("orders", "a")
            with pytest.raises(jmsish.IllegalStateError, match="a handler cannot wait"):
                harness.wait_until_idle()
    with pytest.raises(jmsish.IllegalStateError, match="create a new one"), harness:
        pass
