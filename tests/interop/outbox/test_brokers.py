"""How the relay reads the refusals of real brokers."""

import re
import signal
import time
from contextlib import closing

import pytest

import jmsish
from jmsish.contrib.relay import group_sender, loop, sender
from tests.interop.brokers import CAPACITY
from tests.interop.support import TIMEOUT, drain_queue, extended, not_with, on_brokers, wait_until
from tests.support.outbox.projects import SQLAlchemyProject

BROKERS = ("artemis", "rabbitmq:quorum", *extended("rabbitmq:classic", "classic", "broker-j"))
both_orders = pytest.mark.parametrize("order", ["all", "group"])


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setattr(sender, "MISSING_GRACE", 0.1)
    monkeypatch.setattr(loop, "_MAX_RETRY_DELAY", 0.05)
    monkeypatch.setattr(group_sender, "_MAX_RETRY_DELAY", 0.05)
    with closing(SQLAlchemyProject(f"sqlite:///{tmp_path}/shop.db")) as project:
        yield project


@on_brokers(*BROKERS)
def test_full_queue_loses_and_reorders_nothing(server, project, connection):
    queue, bodies = server.create_queue("full"), [f"{number:0100}" for number in range(5 * CAPACITY)]
    project.send(queue, *bodies)
    with project.relay(server.url, timeout=2) as running:
        wait_until(lambda: running.health.problem, "the queue to fill")
        consumer = connection.create_session().create_consumer(queue)
        assert [consumer.receive(TIMEOUT).body for _ in bodies] == bodies
        wait_until(lambda: project.waiting == 0, "the outbox to empty")
    assert (project.errors, consumer.receive_no_wait()) == ([], None)


def check_that_group_order_passes(server, project, queue, connection, stuck, groups, count):
    bodies = [f"{number:01000}" for number in range(count)]
    with project.transaction() as send:
        for number, body in enumerate(bodies):
            send(stuck, body, properties={"JMSXGroupID": str(number % groups)})
        send(queue, "passes")
    with project.relay(server.url, order="group", batch_size=count // 3, timeout=2):
        assert drain_queue(server.url, queue, 1) == ["passes"]
        assert project.waiting > 0
        consumer, received = connection.create_session().create_consumer(stuck), []
        while len(set(received)) < count:
            received.append(consumer.receive(TIMEOUT).body)
        wait_until(lambda: project.waiting == 0, "the outbox to empty")
    first_copies = list(dict.fromkeys(received))
    assert sorted(first_copies, key=lambda body: int(body) % groups) == sorted(bodies, key=lambda b: int(b) % groups)
    assert project.errors == []
    return len(received) - count


@on_brokers(*BROKERS)
@pytest.mark.parametrize("groups", [2, 20])
def test_group_order_passes_a_full_queue(server, project, queue, connection, groups):
    stuck = server.create_queue("full")
    assert check_that_group_order_passes(server, project, queue, connection, stuck, groups, 6 * CAPACITY) == 0


@on_brokers(*extended("artemis", "classic-defaults"))
@pytest.mark.parametrize("groups", [2, 3000])
def test_group_order_passes_a_queue_that_blocks(server, project, queue, connection, groups):
    """With two groups, the first attempt is a transaction, which is repeated if it times out."""
    stuck = server.create_queue("blocked")
    repeats = check_that_group_order_passes(server, project, queue, connection, stuck, groups, 3000)
    assert repeats == 0 or groups == 2


@on_brokers(*BROKERS)
@both_orders
@pytest.mark.parametrize("behaviour", ["missing", "forbidden"])
def test_unusable_queue_is_set_aside(server, project, queue, behaviour, order):
    with project.transaction() as send:
        send(queue, "first")
        send(server.create_queue(behaviour), "set aside")
        send(queue, "last")
    with project.relay(server.url, order=order):
        wait_until(lambda: project.waiting == 0, "the outbox to empty")
    assert (drain_queue(server.url, queue, 2), len(project.errors)) == (["first", "last"], 1)


@on_brokers(*BROKERS)
@both_orders
def test_topic_without_subscribers_counts_as_sent(server, project, order):
    project.send("topic://plain.unheard", "a", "b")
    with project.relay(server.url, order=order):
        wait_until(lambda: project.waiting == 0, "the outbox to empty")
    assert project.errors == []


@on_brokers(*BROKERS)
def test_message_arrives_as_stored_and_an_expired_one_does_not(server, project, queue, connection):
    project.send(queue, "expired", time_to_live=0.001)
    with project.transaction() as send:
        send(queue, json={"id": 7}, message_id="ID:order-7", type="placed", reply_to=queue, properties={"n": 1})
    time.sleep(0.01)
    consumer = connection.create_session().create_consumer(queue)
    with project.relay(server.url):
        message = consumer.receive(TIMEOUT)
    assert (message.json(), message.jms_message_id, message.jms_type) == ({"id": 7}, "ID:order-7", "placed")
    assert (message.jms_reply_to, message.properties["n"]) == (queue, 1)
    assert message.jms_delivery_mode == jmsish.DeliveryMode.PERSISTENT


@on_brokers("artemis", "rabbitmq:quorum")
def test_late_confirmation_is_reported_and_causes_no_second_copy(server, project, queue):
    project.send(queue, "first")
    with project.relay(server.url, timeout=0.3, connect_timeout=TIMEOUT, request_timeout=TIMEOUT) as running:
        wait_until(lambda: project.waiting == 0, "the first row to be sent")
        server.send_signal(signal.SIGSTOP)
        try:
            project.send(queue, "late")
            wait_until(lambda: "has not confirmed" in (running.health.problem or ""), "the problem to be reported")
            wait_until(lambda: (running.health.oldest_age or 0) > 1, "several timeouts to pass")
        finally:
            server.send_signal(signal.SIGCONT)
        wait_until(lambda: running.health and project.waiting == 0, "the relay to resume")
    assert drain_queue(server.url, queue, 2) == ["first", "late"]


@on_brokers("rabbitmq:quorum", *extended("rabbitmq:classic", "artemis", "classic", "broker-j-defaults"))
@both_orders
@not_with("defaults")
def test_delayed_row_is_never_early_and_holds_up_no_other(server, project, queue, connection, order):
    """On RabbitMQ the relay keeps the row, and elsewhere the broker does."""
    if server.profile == "broker-j":
        queue = jmsish.Queue(f"{queue.name}.holding")
        server.declare_queue(queue.name, holdOnPublishEnabled=True)
    start, consumer = time.time(), connection.create_session().create_consumer(queue)
    with project.transaction() as send:
        send(queue, "in an hour", delivery_delay=3600)
        send(queue, "in a second", delivery_delay=1, type="reminder")
        send(queue, "now")
    with project.relay(server.url, order=order) as running:
        received = (consumer.receive(TIMEOUT) for _ in range(2))
        arrivals = {message.body: (time.time(), message.jms_type) for message in received}
        wait_until(lambda: running.health and running.health.backlog == 0, "the backlog to empty")
        assert running.health.set_aside == 0
    assert arrivals.keys() == {"now", "in a second"}
    assert arrivals["in a second"][0] >= start + 0.99
    assert arrivals["in a second"][1] == "reminder"
    assert len(project.stored_rows()) == (server.name == "rabbitmq")


@on_brokers(*extended("broker-j-defaults"))
@both_orders
def test_relay_keeps_a_delayed_row_for_a_queue_that_cannot_hold_it(server, project, queue, order):
    with project.transaction() as send:
        send(queue, "in an hour", delivery_delay=3600)
        send(queue, "in a second", delivery_delay=1)
        send(queue, "now")
    with project.relay(server.url, order=order):
        assert sorted(drain_queue(server.url, queue, 2)) == ["in a second", "now"]
    assert [error.split()[0] for error in project.errors] == ["delayed"]


@on_brokers("classic-defaults")
@both_orders
@pytest.mark.parametrize(
    ("url", "mebibytes", "options"),
    [
        ("{}", 11, {}),
        pytest.param("{}", 40, {}, marks=pytest.mark.extended),
        pytest.param("failover:({})", 40, {}, marks=pytest.mark.extended),
        pytest.param("failover:({})", 11, {"resend_in_flight": True}, marks=pytest.mark.extended),
    ],
    ids=str,
)
def test_row_above_classics_size_limit_is_set_aside(server, project, order, url, mebibytes, options):
    queue, neighbours = server.create_queue(), ["a" * 100_000, "b" * 100_000]
    project.send(queue, neighbours[0], bytes(mebibytes << 20), neighbours[1])
    with project.relay(url.format(f"amqp://127.0.0.1:{server.limited_port}"), order=order, **options):
        wait_until(lambda: project.waiting == 0, "the outbox to empty")
    [reason] = project.errors
    assert int(re.search(r"(\d+) bytes", reason)[1]) >> 20 == mebibytes
    assert set(drain_queue(server.url, queue, 2)) == set(neighbours)


@on_brokers("rabbitmq")
@pytest.mark.parametrize("order", ["all", "group"])
def test_relay_stays_within_the_links_of_a_session(server, tmp_path, caplog, order):
    """RabbitMQ allows 256. A topic needs no queue, so each costs only its link."""
    with closing(SQLAlchemyProject(f"sqlite:///{tmp_path}/shop.db")) as project:
        with project.transaction() as send:
            for number in range(400):
                send(jmsish.Topic(f"tenant{number}"), "a")
        with project.relay(server.url, order=order, batch_size=400) as relay:
            wait_until(lambda: relay.health.sent == 400, "the relay")
    assert caplog.messages == []
