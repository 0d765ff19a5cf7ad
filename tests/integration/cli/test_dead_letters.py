"""`jmsish move` returns a dead letter to its subscription, and `jmsish browse` shows its reason."""

import pytest

import jmsish
from jmsish.cli.main import main
from jmsish.codec.message.forwarding import copy_for_forwarding
from tests.support.cli.commands import bodies, dead_letter
from tests.support.cli.subscriptions import fail_in_worker, send_letter

EVENTS = jmsish.Topic("events")
MAIL = "jmsish.subscription.durable.global/mail"


def subscribe(connection, *names, topic=EVENTS):
    with connection.create_session() as session:
        for name in names:
            session.create_shared_durable_consumer(topic, name)


def depths(broker):
    return {(each.client_id, each.name): each.depth for each in broker.subscriptions() if each.depth}


@pytest.mark.parametrize(
    ("topic", "options"),
    [
        ("events", {"shared": True}),
        ("events", {"shared": True, "selector": "JMSType = 'order.billed'"}),
        ("events", {"client_id": "shop/eu.1"}),
        ("amq.topic/events", {"shared": True}),
        ("#", {"shared": True}),
    ],
)
def test_letter_returns_to_its_subscription_only(broker, connection, run, topic, options):
    fail_in_worker(broker.url, topic, "failed", published_to="events", subscription="mail", durable=True, **options)
    subscribe(connection, "shipping")
    assert run("move", broker.url, "failed").startswith("1 to queue://jmsish.subscription.")
    assert depths(broker) == {(options.get("client_id"), "mail"): 1}
    assert bodies(broker, "failed") == []


def test_replayed_letter_keeps_what_the_inbox_needs(broker, connection, run):
    subscribe(connection, "mail")
    send_letter(connection, "mail.dead", "events", jmsish_original_subscription="mail")
    run("move", broker.url, "mail.dead")
    [message] = broker.queue(MAIL).messages()
    assert message.properties["jmsish_original_destination"] == "topic://events"
    assert message.properties["jmsish_original_message_id"] == "ID:first"


def test_subscriptions_can_share_a_dead_letter_queue(broker, connection, run):
    subscribe(connection, "mail", "shipping", "audit")
    with jmsish.connect(broker.url, client_id="shop") as other:
        subscribe(other, "mail")
    send_letter(connection, "mail.dead", "events", jmsish_original_subscription="shipping")
    send_letter(
        connection, "mail.dead", "events", jmsish_original_subscription="mail", jmsish_original_client_id="shop"
    )
    run("move", broker.url, "mail.dead")
    assert depths(broker) == {(None, "shipping"): 1, ("shop", "mail"): 1}


def test_letter_returns_to_a_non_durable_subscription(broker, connection, run):
    consumer = connection.create_session().create_shared_consumer(EVENTS, "mail")
    send_letter(connection, "mail.dead", "events", jmsish_original_subscription="mail")
    run("move", broker.url, "mail.dead")
    assert consumer.receive(timeout=30).body == "event"


@pytest.mark.parametrize(
    ("topic", "subscription", "problem"),
    [
        ("events", "gone", "the topic has no subscriptions named 'gone'"),
        ("users", "mail", "the topic has no subscriptions named 'mail'"),
        ("events", "", "it has no name"),
    ],
)
def test_letter_without_a_subscription_stays(broker, connection, run_failing, topic, subscription, problem):
    subscribe(connection, "mail")
    send_letter(connection, "mail.dead", topic, jmsish_original_subscription=subscription)
    status, line = run_failing("move", broker.url, "mail.dead")
    assert status == 1 and problem in line
    assert (bodies(broker, "mail.dead"), depths(broker)) == (["event"], {})


def test_unrecorded_subscription_is_found_if_the_topic_has_no_other(broker, connection, run):
    subscribe(connection, "mail")
    subscribe(connection, "shipping", topic=jmsish.Topic("users"))
    send_letter(connection, "mail.dead", "events")
    assert run("move", broker.url, "mail.dead") == f"1 to queue://{MAIL}\n"


@pytest.mark.parametrize(("queue", "others"), [("mail.dead", ["shipping"]), ("failed", [])])
def test_uncertain_subscription_is_only_named(broker, connection, run, run_failing, queue, others):
    subscribe(connection, "mail", *others)
    send_letter(connection, queue, "events")
    status, line = run_failing("move", broker.url, queue)
    assert status == 1 and f"give TO, probably 'queue://{MAIL}', and" in line
    assert depths(broker) == {}
    run("move", broker.url, queue, f"queue://{MAIL}")
    assert depths(broker) == {(None, "mail"): 1}


def test_retry_queue_is_named_without_permission_to_manage(run_failing):
    group = {"users": ["*"], "remote_hosts": ["*"], "sources": ["*"], "targets": ["mail.dead"], "may_manage": False}
    config = {"queues": {"mail.dead": {}}, "vhosts": {"$default": {"groups": {"all": group}}}}
    with jmsish.EmbeddedBroker(config=config) as broker, jmsish.connect(broker.url) as connection:
        send_letter(connection, "mail.dead", "events", jmsish_original_subscription="mail")
        status, line = run_failing("move", broker.url, "mail.dead")
        assert status == 1 and "permission to manage it" in line and "'mail.retry'" in line
        assert bodies(broker, "mail.dead") == ["event"]


def test_workers_record_outranks_an_earlier_one_of_the_broker(broker, connection, run):
    dead_letter(broker, "red 1")
    subscribe(connection, "mail")
    session = connection.create_session()
    message = session.create_consumer(jmsish.Queue("dead")).receive(timeout=30)
    record = {"jmsish_original_destination": "topic://events", "jmsish_original_subscription": "mail"}
    session.create_producer(jmsish.Queue("mail.dead")).send(copy_for_forwarding(message), properties=record)
    assert "x-opt-dead-letter-from" in next(broker.queue("mail.dead").messages()).annotations
    assert run("move", broker.url, "mail.dead") == f"1 to queue://{MAIL}\n"


ARTEMIS_RECORD = {"_AMQ_ORIG_ADDRESS": "orders", "_AMQ_ORIG_QUEUE": "orders"}


@pytest.mark.parametrize(
    ("queue", "workers_record", "origin"),
    [
        ("DLQ", {}, "orders"),
        ("DLQ.orders", {}, "orders"),
        ("ExpiryQueue", {}, "orders"),
        ("DLQ", {"jmsish_original_destination": "queue://repairs"}, "repairs"),
    ],
)
def test_properties_of_artemis_are_the_origin_of_last_resort(broker, connection, run, queue, workers_record, origin):
    broker.declare_queue(origin)
    connection.create_session().create_producer(queue).send("order", properties=ARTEMIS_RECORD | workers_record)
    assert run("move", broker.url, queue) == f"1 to queue://{origin}\n"


def test_properties_of_a_divert_are_no_origin(broker, connection, run_failing):
    connection.create_session().create_producer("audit").send("order", properties=ARTEMIS_RECORD)
    assert "is unknown; give TO" in run_failing("move", broker.url, "audit")[1]


@pytest.mark.parametrize("origin", ["queue://", "topic://", "orders", 7])
def test_invalid_record_is_no_origin(broker, connection, run_failing, origin):
    send_letter(connection, "mail.dead", "events", jmsish_original_destination=origin)
    assert "is unknown; give TO" in run_failing("move", broker.url, "mail.dead")[1]


def test_browse_shows_a_workers_reason_beside_the_output(broker, connection, capfd):
    send_letter(connection, "mail.dead", "events", jmsish_error="ValueError: two\nlines \x1b[2J")
    [letter] = broker.queue("mail.dead").messages()
    assert main(["browse", broker.url, "mail.dead"]) == 0
    reason = f"jmsish: {letter.jms_message_id} failed on topic://events: ValueError: two lines \\u001b[2J\n"
    assert capfd.readouterr() == ("event\n", reason)


def test_browse_shows_the_brokers_reason(broker, capfd):
    dead_letter(broker, "red 1")
    assert main(["browse", broker.url, "dead"]) == 0
    assert "failed on queue://orders: max-delivery-attempts" in capfd.readouterr().err


def test_browse_shows_no_reason_after_a_replay(broker, run):
    dead_letter(broker, "red 1")
    run("move", broker.url, "dead")
    assert run("browse", broker.url, "orders") == "red 1\n"
