"""Expired dead letters, replays and forwarded messages on real brokers."""

import pytest

import jmsish
from jmsish.cli.main import main
from tests.interop.support import TIMEOUT, drain, drain_queue, extended, fill, not_with, on_brokers, wait_until
from tests.interop.test_artemis_differences import core_client
from tests.support.app import run_until, take
from tests.support.cli.subscriptions import unique
from tests.support.scenarios.replay_scenarios import ReplayScenarios
from tests.support.scenarios.replay_scenarios import advance_clients_clock as advance_clients_clock


@pytest.fixture
def create_queue(server):
    def create():
        name = unique("plain")
        is_quorum = server.name == "rabbitmq" and server.queue_type == "quorum"
        server.declare_queue(name, **({"delivery_limit": -1} if is_quorum else {}))
        return name

    return create


@pytest.fixture
def url(server):
    return server.url


@on_brokers("rabbitmq:quorum", *extended("rabbitmq:classic", "artemis", "classic", "broker-j"))
class TestReplay(ReplayScenarios):
    expired_count = 250  # More than Classic's page of 200.


@on_brokers("rabbitmq:quorum", *extended("rabbitmq:classic"))
class TestExpiredOnRabbitMQ:
    @pytest.fixture
    def dead(self, server, url, create_queue, capfd):
        """A queue with three expired dead letters, whose name does not show what it is."""
        dead = create_queue()
        server.declare_queue(f"{dead}.source", dead_letter_exchange="", dead_letter_routing_key=dead)
        with jmsish.JMSTemplate(url) as jms:
            for body in "abc":
                jms.send(f"{dead}.source", body, time_to_live=0.001)

        def has_all():
            main(["browse", url, dead])
            return "3 of these" in capfd.readouterr().err

        wait_until(has_all, "the dead letters")
        return dead

    @pytest.mark.parametrize("has_target", [True, False])
    def test_replayed_copies_do_not_expire(self, url, dead, has_target):
        assert main(["move", url, dead, *([f"{dead}.source"] if has_target else [])]) == 0
        moved = take(url, f"{dead}.source", 3)
        assert [(each.body, each.jms_expiration) for each in moved] == [("a", 0), ("b", 0), ("c", 0)]

    def test_worker_handles_and_retries_them(self, url, dead, create_queue):
        worker = jmsish.Worker(url)
        handled = []

        @worker.listener(dead, backoff=0, dead_letter=create_queue())
        def fail_once(message: jmsish.Message, context):
            if context.attempt == 1:
                raise ValueError("try again")
            handled.append((message.body, message.jms_expiration))

        with worker:
            wait_until(lambda: len(handled) == 3, "the second attempts")
        assert handled == [("a", 0), ("b", 0), ("c", 0)]

    def test_forwarded_copy_obeys_its_new_time_to_live(self, url, dead, queue, advance_clients_clock):
        with jmsish.JMSTemplate(url) as jms:
            jms.send(queue, take(url, dead, 3)[0], time_to_live=3600)
            jms.send(queue, "last")
        advance_clients_clock()
        assert drain_queue(url, queue, 1) == ["last"]


@on_brokers(*extended("classic"))
@pytest.mark.parametrize("prefetch", [0, 1])
def test_poll_finds_every_queued_message_on_classic(url, connection, queue, prefetch):
    """A move ends at the first poll that finds nothing."""
    bodies = [str(number) for number in range(1000)]
    fill(url, queue, bodies)
    assert drain(connection.create_session().create_consumer(queue, prefetch=prefetch), 1) == bodies


@on_brokers("artemis", *extended("classic", "classic-defaults"))
def test_brokers_letter_does_not_follow_a_workers_older_record(server, url, connection, create_queue):
    orders, invoices = create_queue(), create_queue()
    worker = jmsish.Worker(url)
    worker.listener(orders, max_attempts=1)(lambda message: 1 / 0)
    connection.create_session().create_producer(orders).send("order", properties={"test": orders})
    run_until(worker, dead_lettered=1)
    assert main(["move", url, f"{orders}.dead"]) == 0
    forward_one(connection, orders, invoices)
    with connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT) as session:
        message = session.create_consumer(invoices).receive(TIMEOUT)
        message.set_int_property("JMS_AMQP_ACK_TYPE", 2)  # rejected
        message.acknowledge()
    selector, session = f"test = '{orders}'", connection.create_session()
    wait_until(lambda: list(session.create_browser(server.dead_letter_queue, selector)), "the dead letter")

    status = main(["move", url, server.dead_letter_queue, "--selector", selector])
    assert drain_queue(url, orders) == []
    if server.name == "artemis":
        assert drain_queue(url, invoices, 1) == ["order"]
    else:  # Classic records no source.
        assert status == 1


def forward_one(connection, source, target):
    session = connection.create_session()
    with session.create_consumer(source) as consumer:
        message = consumer.receive(timeout=TIMEOUT)
    session.create_producer(target).send(message)
    return message


@on_brokers("rabbitmq")
def test_forwarding_does_not_repeat_cc(server, url, connection, create_queue):
    source, copied, target = (create_queue() for _ in range(3))
    request = {"routing_key": source, "payload": "order", "payload_encoding": "string"}
    server.manage("POST", "exchanges/%2F/amq.default/publish", {**request, "properties": {"headers": {"CC": [copied]}}})
    forward_one(connection, source, target)
    assert drain_queue(url, target, 1) == drain_queue(url, copied, 1) == [b"order"]


@on_brokers("rabbitmq")
def test_text_property_named_cc_is_data(url, connection, create_queue):
    source, copied, target = (create_queue() for _ in range(3))
    connection.create_session().create_producer(source).send("mail", properties={"CC": copied})
    forward_one(connection, source, target)
    assert take(url, target)[0].properties["CC"] == copied
    assert drain_queue(url, copied) == []


@on_brokers(*extended("classic", "classic-scheduler-defaults"))
@not_with("defaults")
def test_forwarding_does_not_repeat_classics_schedule(url, connection, create_queue):
    source, target = (create_queue() for _ in range(2))
    session = connection.create_session()
    schedule = {"AMQ_SCHEDULED_PERIOD": jmsish.Long(10), "AMQ_SCHEDULED_REPEAT": jmsish.Int(2)}
    session.create_producer(source).send("order", properties=schedule)
    for _ in range(3):
        forward_one(connection, source, target)
    session.create_producer(target).send("last", delivery_delay=2)
    assert drain_queue(url, target, 4) == ["order", "order", "order", "last"]


@on_brokers("artemis")
def test_artemis_takes_no_forwarded_message_for_a_duplicate(url, connection, queue):
    producer = connection.create_session().create_producer(queue)
    for _ in range(2):  # The application's own ID is sent, so Artemis drops the second.
        producer.send("order", properties={"_AMQ_DUPL_ID": "7"})
    forward_one(connection, queue, queue)
    assert drain_queue(url, queue, 1) == ["order"]


@on_brokers("artemis")
def test_forwarding_does_not_repeat_a_delay(url, connection, queue, create_queue):
    proton = pytest.importorskip("proton")
    from jmsish.proton import from_proton

    target = create_queue()
    delayed = proton.Message(body="order", annotations={proton.symbol("x-opt-delivery-delay"): 50})
    connection.create_session().create_producer(queue).send(from_proton(delayed))
    assert "x-opt-delivery-delay" in forward_one(connection, queue, target).annotations
    assert "x-opt-delivery-delay" not in take(url, target)[0].annotations


@on_brokers(*extended("artemis"))
def test_core_client_reads_a_forwarded_message_that_was_compressed(server, connection, create_queue):
    source, target = (create_queue() for _ in range(2))
    with core_client(server, "compress", source, target) as java:
        assert forward_one(connection, source, target).properties["_AMQ_LARGE_COMPRESSED"]
        assert java.wait(TIMEOUT) == 0


@on_brokers(*extended("artemis"))
def test_replayed_letter_of_a_core_client_keeps_its_inbox_key(server, url, connection, queue):
    assert core_client(server, "send", queue.name).wait(TIMEOUT) == 0
    with connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT) as session:
        message = session.create_consumer(queue).receive(TIMEOUT)
        message.set_int_property("JMS_AMQP_ACK_TYPE", 2)  # rejected
        message.acknowledge()
    selector, session = f"test = '{queue.name}'", connection.create_session()
    wait_until(lambda: list(session.create_browser("DLQ", selector)), "the dead letter")
    assert main(["move", url, "DLQ", "--selector", selector]) == 0
    (replayed,) = take(url, queue, 1)
    assert replayed.properties["jmsish_original_message_id"] == message.jms_message_id
