"""A listener keeps a consumer whose close would delete its backlog, and tells an exchange from a queue."""

import threading
from collections import Counter

import pytest

import jmsish
from jmsish.cli.main import main
from tests.interop.support import REAL_BROKERS, TIMEOUT, drain_queue, extended, fill, on_brokers
from tests.support.app import wait_for
from tests.support.cli.subscriptions import unique

BODIES = [str(number) for number in range(30)]


def forward_with_refusals(server, source, **options):
    """Forward one group beside its sender, have three commits refused, and return the outputs."""
    target = server.create_queue()
    refusing = server.create_queue("refusing").name
    calls = Counter()
    has_backlog = threading.Event()
    worker = jmsish.Worker(server.url)

    @worker.listener(source, backoff=0.01, **options)
    def forward(body: str, context):
        has_backlog.wait(TIMEOUT)
        calls[body] += 1
        context.send(target, body)
        if body in ("0", "7", "18") and calls[body] == 1:
            # Classic's launcher goes by the queue's name, and Artemis by the duplicate ID.
            queue = refusing if server.name == "artemis" else f"{refusing}.{body}"
            context.send(queue, body, properties={"_AMQ_DUPL_ID": "seen"})

    with worker, jmsish.JMSTemplate(server.url) as jms:
        jms.send(refusing, "first", properties={"_AMQ_DUPL_ID": "seen"})
        for body in BODIES:
            jms.send(source, body, properties={"JMSXGroupID": "customer"})
            if body == "15":
                has_backlog.set()
        return drain_queue(server.url, target, len(BODIES))


@on_brokers("artemis", "classic")
@pytest.mark.parametrize(
    "options", [{"batch_size": 10}, *extended({}, {"batch_size": "auto"}, {"prefetch": 0})], ids=str
)
def test_refused_commit_keeps_a_topics_backlog_in_order(server, options, caplog):
    assert forward_with_refusals(server, jmsish.Topic(unique("events")), **options) == BODIES
    assert "a commit did not succeed" in caplog.text


@on_brokers(*extended("artemis"))
@pytest.mark.parametrize("concurrency", [1, 3])
@pytest.mark.parametrize("batch_size", [1, 10, "shared"])
def test_refused_commit_keeps_a_shared_subscriptions_backlog_in_order(server, concurrency, batch_size):
    options = {"subscription": unique("billing"), "shared": True, "concurrency": concurrency, "batch_size": batch_size}
    assert forward_with_refusals(server, jmsish.Topic(unique("events")), **options) == BODIES


@on_brokers(*extended("artemis", "classic"))
def test_refused_commit_keeps_a_queue_in_order(server, queue):
    assert forward_with_refusals(server, queue, batch_size=10) == BODIES


@on_brokers(*extended("artemis"))
def test_refused_commit_keeps_a_queue_that_is_purged_without_consumers(server):
    assert forward_with_refusals(server, server.create_queue("purged")) == BODIES


@on_brokers(*extended(*REAL_BROKERS))
def test_queue_is_not_taken_for_an_exchange(server, queue, caplog):
    together = threading.Barrier(2)
    worker = jmsish.Worker(server.url)

    @worker.listener(queue, concurrency=2, dead_letter=server.create_queue())
    def meet(body: str):
        together.wait(TIMEOUT)

    with worker:
        fill(server.url, queue, ["a", "b"])
        wait_for(lambda: worker.health.processed == 2)
    assert "is an exchange" not in caplog.text


@on_brokers(*extended("broker-j"))
def test_listener_on_an_exchange_handles_a_message_once_and_its_letter_stays(server, queue):
    source = f"amq.topic/{unique('orders')}"
    worker = jmsish.Worker(server.url)

    @worker.listener(source, concurrency=3, dead_letter=queue)
    def refuse(body: str):
        raise jmsish.DeadLetter

    with worker:
        fill(server.url, source, ["a"])
        wait_for(lambda: worker.health.dead_lettered)
    assert main(["move", server.url, queue.name]) == 1
    assert drain_queue(server.url, queue, 1) == ["a"]
