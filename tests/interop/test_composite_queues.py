"""A listener on a name with a comma, which only ActiveMQ Classic takes for a list of queues."""

import pytest

import jmsish
from jmsish.cli.main import main
from tests.interop.support import drain_queue, extended, on_brokers, wait_until
from tests.support.cli.subscriptions import unique


def fail_twice(url, source, target):
    """Send a message whose third attempt succeeds. Return the number and the queue of each attempt."""
    attempts = []
    worker = jmsish.Worker(url)

    @worker.listener(source, retry="requeue", backoff=0, dead_letter=unique("dead"))
    def handle(message, context):
        attempts.append((context.attempt, message.jms_destination.name))
        if context.attempt < 3:
            raise ValueError("not yet")

    with worker, jmsish.JMSTemplate(url) as jms:
        jms.send(target, "order")
        wait_until(lambda: worker.health.processed, "the third attempt")
    return attempts


@on_brokers("classic")
@pytest.mark.parametrize("pattern", ["{},{}", *extended("{}, queue://{}?consumer.priority=1")])
def test_delayed_copy_returns_only_to_its_own_queue(server, pattern):
    other = unique("other")
    own = unique("own")
    assert fail_twice(server.url, pattern.format(other, own), own) == [(1, own), (2, own), (3, own)]
    assert drain_queue(server.url, jmsish.Queue(other), 0) == []


def test_comma_is_part_of_the_name_on_the_bundled_broker():
    with jmsish.EmbeddedBroker() as broker:
        assert fail_twice(broker.url, "a,b", "a,b") == [(1, "a,b"), (2, "a,b"), (3, "a,b")]


def dead_letter_one(url, source, target):
    """Let a listener dead-letter a message, and return the name of its dead-letter queue."""
    dead = unique("dead")
    worker = jmsish.Worker(url)

    @worker.listener(source, dead_letter=dead)
    def handle(message):
        raise jmsish.DeadLetter("no lines")

    with worker, jmsish.JMSTemplate(url) as jms:
        jms.send(target, "order")
        wait_until(lambda: worker.health.dead_lettered, "the dead letter")
    return dead


@on_brokers("classic")
def test_replay_asks_for_a_member(server, capfd):
    own = unique("own")
    source = f"{unique('other')},{own}"
    dead = dead_letter_one(server.url, source, own)
    assert main(["move", server.url, dead]) == 1
    assert "give one of them as TO" in capfd.readouterr().err
    assert main(["move", server.url, dead, own]) == 0
    assert drain_queue(server.url, jmsish.Queue(source), 1) == ["order"]


def test_replay_needs_no_target_on_the_bundled_broker(broker):
    assert main(["move", broker.url, dead_letter_one(broker.url, "a,b", "a,b")]) == 0
    assert drain_queue(broker.url, jmsish.Queue("a,b"), 1) == ["order"]
