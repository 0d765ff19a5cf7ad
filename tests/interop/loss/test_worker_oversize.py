"""A message that is too large, sent or received, puts the worker into no endless loop."""

import threading
import uuid
from collections import Counter

import pytest

import jmsish
from tests.interop.support import TIMEOUT, extended, fill, on_brokers
from tests.support.app import run_until, take, take_bodies, wait_for
from tests.support.worker_time import WorkerTime

MIB = 1 << 20


@on_brokers("classic-defaults")
@pytest.mark.parametrize(
    ("url", "options"), [("{}", {}), ("failover:({})", {"concurrency": 3}), ("{}", {"batch_size": 10})], ids=str
)
def test_send_that_closes_the_connection_uses_an_attempt(server, app, url, options):
    source, target, dead = (server.create_queue() for _ in range(3))
    worker, calls = app.Worker(url.format(f"amqp://127.0.0.1:{server.limited_port}")), Counter()

    @worker.listener(source, dead_letter=dead, max_attempts=2, backoff=0.01, **options)
    def render(body: str, context):
        calls[body] += 1
        context.send(target, bytes(11 * MIB) if body == "huge" else body)

    fill(server.url, source, ["first", "huge", "last"])
    with worker:
        [letter] = take(server.url, dead)
        assert sorted(take_bodies(server.url, target, 2)) == ["first", "last"]
    assert (letter.body, letter.properties["jmsish_attempts"], worker.health.failures) == ("huge", 2, 2)
    assert "maxFrameSize" in letter.properties["jmsish_error"]
    assert calls["huge"] == 2 or options  # another unit may get the redelivery before the failure is recorded


@on_brokers("classic-defaults")
def test_send_that_closes_the_connection_goes_on_from_the_attempts_of_other_workers(server, site, app):
    worker = app.Worker(f"amqp://127.0.0.1:{server.limited_port}")
    site.listen(worker)(lambda message, context: context.send(site.target, bytes(11 * MIB)))
    site.send("huge")
    site.fail_deliveries(4)
    run_until(worker, dead_lettered=1)
    [letter] = take(server.url, site.dead)
    assert (letter.properties["jmsish_attempts"], worker.health.failures) == (5, 1)


@on_brokers("classic-defaults")
def test_smaller_send_beside_it_is_not_blamed(server, app):
    sources = {size: server.create_queue() for size in (9, 11)}
    target, dead = server.create_queue(), server.create_queue()
    worker, together = app.Worker(f"amqp://127.0.0.1:{server.limited_port}"), threading.Barrier(2)

    def render(body: str, context):
        if not context.message.jms_redelivered:
            together.wait(TIMEOUT)
        context.send(target, bytes(int(body) * MIB))

    for size, source in sources.items():
        worker.listener(source, dead_letter=dead, max_attempts=1)(render)
        fill(server.url, source, [str(size)])
    with worker:
        assert (take_bodies(server.url, dead), len(take_bodies(server.url, target)[0])) == (["11"], 9 * MIB)
    assert worker.health.failures == 1


@on_brokers("classic-defaults")
def test_send_that_closes_the_connection_keeps_its_backoff(server, app):
    source, worker, calls = server.create_queue(), app.Worker(f"amqp://127.0.0.1:{server.limited_port}"), []
    time = WorkerTime(worker)

    @worker.listener(source, backoff=600, max_backoff=600)
    def render(body: str, context):
        calls.append(time.now())
        if context.attempt == 1:
            context.send(server.create_queue(), bytes(11 * MIB))

    fill(server.url, source, ["huge"])
    with worker:
        wait_for(lambda: (idle := time.read_idle()) and idle.until == 600)
        time.jump_to(600)
        wait_for(lambda: worker.health.processed)
    assert calls == [0, 600]


@on_brokers("rabbitmq:quorum", *extended("artemis", "classic-defaults"))
@pytest.mark.parametrize("concurrency", [1, 3])
def test_message_above_max_message_size_is_still_there_after_half_an_hour(server, app, concurrency, caplog):
    source = server.create_queue()
    worker = app.Worker(server.url, max_message_size=20_000)
    worker.listener(source, concurrency=concurrency)(lambda message: None)
    time, waits = WorkerTime(worker), []
    fill(server.url, source, [bytes(60_000)])
    with worker:
        while time.now() < 1800:
            until = wait_for(lambda: (idle := time.read_idle()) and idle.until < 1e9 and idle.until)
            assert not worker.health and "max_message_size" in worker.health.problem
            waits.append(until - time.now())
            if until > 1800:
                break
            time.jump_to(until)
    assert waits == [5, 25, 125, 625, 1800] and caplog.text.count("Raise the limit or remove the message") == 5
    successor = app.Worker(server.url)
    successor.listener(source, max_deliveries=19)(lambda message: None)
    run_until(successor, processed=1)


@on_brokers("artemis")
def test_plain_subscriber_does_not_wait_after_a_message_above_max_message_size(server, app):
    topic, bodies = jmsish.Topic(f"news.{uuid.uuid4().hex}"), []
    worker = app.Worker(server.url, max_message_size=20_000)
    worker.listener(topic)(lambda message: bodies.append(message.body))
    WorkerTime(worker)  # a wait on this clock would never end
    with worker, jmsish.JMSTemplate(server.url) as jms:
        jms.send(topic, bytes(60_000))
        wait_for(lambda: worker._supervisor.units[0].subscriber.dispatcher.state.loss_count)

        def publish_and_look():
            jms.send(topic, "small")
            return bodies

        wait_for(publish_and_look)


def declare_with_dead_letter_exchange(server, delivery_limit):
    source, dead = f"orders.{uuid.uuid4().hex}", server.create_queue()
    arguments = {
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": dead.name,
        "x-delivery-limit": delivery_limit,
    }
    with jmsish.JMSTemplate(server.url) as jms:
        jms.declare_queue(source, arguments=arguments)
    return source, dead


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("concurrency", [1, *extended(3)])
def test_listener_does_not_wait_if_rabbitmq_will_dead_letter_the_oversized_message(server, app, concurrency, caplog):
    source, dead = declare_with_dead_letter_exchange(server, 5)
    worker = app.Worker(server.url, max_message_size=20_000)
    worker.listener(source, concurrency=concurrency)(lambda message: None)
    fill(server.url, source, [bytes(60_000), *"0123456789"])
    with worker:
        assert take_bodies(server.url, dead) == [bytes(60_000)]
        wait_for(lambda: worker.health.processed == 10)
    assert "its listener stops" not in caplog.text


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("limit", [-1, 101, 1_000_000])
def test_listener_waits_if_the_dead_letter_exchange_is_out_of_reach(server, app, limit, caplog):
    source, _ = declare_with_dead_letter_exchange(server, limit)
    worker = app.Worker(server.url, max_message_size=20_000)
    worker.listener(source)(lambda message: None)
    fill(server.url, source, [bytes(60_000)])
    with worker:
        wait_for(lambda: "its listener stops for 5 s" in caplog.text)
