"""The failure handling of Worker, and request-reply with JMSTemplate, on every broker."""

import threading
from contextlib import suppress

import pytest

import jmsish
from tests.interop.brokers import CAPACITY
from tests.interop.support import REAL_BROKERS, TIMEOUT, drain_queue, fill, on_brokers
from tests.support.app import record_waits, take, wait_for

pytestmark = on_brokers(*REAL_BROKERS, "bundled")

ATTEMPTS = 25  # above every default delivery limit


def fail(message):
    raise RuntimeError("poison")


def test_retries_outlast_delivery_limit(server):
    source, dead = server.create_queue(), server.create_queue()
    fill(server.url, source, ["a", "b"])
    worker = jmsish.Worker(server.url)
    worker.listener(source, max_attempts=ATTEMPTS, backoff=0, dead_letter=dead)(fail)
    with worker:
        wait_for(lambda: worker.health.dead_lettered == 2)
    letters = take(server.url, dead, 2)
    assert [(each.body, each.properties["jmsish_attempts"]) for each in letters] == [("a", ATTEMPTS), ("b", ATTEMPTS)]
    take(server.url, source, 0)


@pytest.mark.parametrize("target", ["full", "forbidden", "missing"])
def test_message_survives_refusing_dead_letter_queue(server, target, monkeypatch):
    waits = record_waits(monkeypatch)
    source, dead = server.create_queue(), server.create_queue(target)
    fillers = 0
    with suppress(jmsish.JMSError), jmsish.JMSTemplate(server.url) as jms:
        while fillers < 4 * CAPACITY:
            jms.send(dead, "filler")
            fillers += 1
    fill(server.url, source, ["a", "b"])
    worker = jmsish.Worker(server.url, send_timeout=0.1)  # Artemis blocks a sender to a full queue
    worker.listener(source, max_attempts=1, backoff=0, max_backoff=0, dead_letter=dead)(fail)
    with worker:
        wait_for(lambda: len(waits) >= ATTEMPTS or worker.health.dead_lettered == 2)
        assert not worker.health or worker.health.dead_lettered
    moved = worker.health.dead_lettered  # ActiveMQ Classic sometimes accepts more after it has refused a message
    found = drain_queue(server.url, source, 2 - moved)
    if moved:
        found += [body for body in drain_queue(server.url, dead, fillers + moved) if body != "filler"]
    assert set(found) == {"a", "b"}


def test_backlog_reaches_every_slot(server):
    source, together = server.create_queue(), threading.Barrier(4)
    fill(server.url, source, [str(number) for number in range(12)])
    worker, waited = jmsish.Worker(server.url), set()

    @worker.listener(source, concurrency=4)
    def handle(message):
        if threading.get_ident() not in waited:
            together.wait(TIMEOUT)
            waited.add(threading.get_ident())

    with worker:
        wait_for(lambda: worker.health.processed == 12)
    assert len(waited) == 4 and not worker.health.failures


def test_request_reply_after_requester_left(server):
    queue = server.create_queue()
    with jmsish.JMSTemplate(server.url) as jms, pytest.raises(jmsish.OperationTimeoutError, match="no reply"):
        jms.request(queue, json=0, timeout=0.01)
    worker = jmsish.Worker(server.url)
    worker.listener(queue)(lambda message: {"echo": message.json()})
    with worker:
        for number in (1, 2):
            with jmsish.JMSTemplate(server.url, timeout=TIMEOUT) as jms:
                assert jms.request(queue, json=number).json() == {"echo": number}
    assert (worker.health.processed, worker.health.failures) == (3, 0)
