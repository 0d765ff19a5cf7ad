"""Ordinary threaded programs work although garbage collections let other threads run."""

from __future__ import annotations

from functools import partial

import pytest

import jmsish
from tests.generated.stress.yielding_collections import yielding_collections
from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.drivers.calls import in_thread

THREADS = 8

pytestmark = pytest.mark.parametrize("seed", [0])


@pytest.fixture
def url():
    with jmsish.EmbeddedBroker() as broker:
        yield broker.listen().url


def run_until_processed(worker, count):
    """Read the health meanwhile, as a probe does. Leaving the block raises an error that has stopped the worker."""
    with worker:
        wait_for(lambda: worker.health.processed == count or not worker.health.alive)


@pytest.mark.parametrize("batch_size", [1, "shared"])
def test_worker_forwards_every_message(url, seed, batch_size):
    worker = jmsish.Worker(url)

    @worker.listener("in", concurrency=THREADS, batch_size=batch_size)
    def forward(body: str, context):
        context.send("out", body)

    bodies = [f"{number:03}" for number in range(100)]
    with jmsish.JMSTemplate(url) as jms:
        for body in bodies:
            jms.send("in", body)
    with yielding_collections(seed):
        run_until_processed(worker, len(bodies))
    assert sorted(take_bodies(url, "out", len(bodies))) == bodies


def test_worker_replies_to_more_queues_than_it_keeps_producers_for(url, seed, monkeypatch):
    monkeypatch.setattr("jmsish.app.sync.worker.sender.MAX_CACHED_PRODUCERS", 16)
    worker = jmsish.Worker(url)

    @worker.listener("in", concurrency=THREADS)
    def echo(body: str):
        return body

    with jmsish.connect(url) as connection:
        session = connection.create_session()
        producer = session.create_producer("in")
        queues = [session.create_temporary_queue() for _ in range(60)]
        for queue in queues:
            request = jmsish.TextMessage(queue.name)
            request.jms_reply_to = queue
            producer.send(request)
        with yielding_collections(seed):
            run_until_processed(worker, len(queues))
        replies = [session.create_consumer(queue).receive(TIMEOUT).body for queue in queues]
    assert replies == [queue.name for queue in queues]


def test_threads_share_a_template_for_requests_to_a_listener(url, seed):
    def respond(request):
        reply = jmsish.TextMessage(request.body)
        reply.jms_correlation_id = request.jms_message_id  # The template must then search its pending requests.
        producer.send(reply, destination=request.jms_reply_to)

    def ask():
        return [jms.request("in", body, timeout=TIMEOUT).body for body in bodies]

    bodies = [str(number) for number in range(10)]
    with jmsish.connect(url) as connection, jmsish.JMSTemplate(url) as jms:
        session = connection.create_session()
        producer = session.create_producer(None)
        session.create_consumer("in").listener = respond
        with yielding_collections(seed):
            callers = [in_thread(ask) for _ in range(THREADS)]
            replies = [caller.result(TIMEOUT) for caller in callers]
    assert replies == [bodies] * THREADS


def test_threads_poll_on_one_connection(url, seed):
    def poll(consumer):
        while len(received) < len(bodies):
            if (message := consumer.receive(0.001)) is not None:
                received.append(message.body)

    bodies = [f"{number:03}" for number in range(100)]
    received = []
    with jmsish.connect(url) as connection:
        consumers = [connection.create_session().create_consumer("in") for _ in range(THREADS)]
        producer = connection.create_session().create_producer("in")
        with yielding_collections(seed):
            pollers = [in_thread(partial(poll, consumer)) for consumer in consumers]
            for body in bodies:
                producer.send(body)
            for poller in pollers:
                poller.result(TIMEOUT)
    assert sorted(received) == bodies
