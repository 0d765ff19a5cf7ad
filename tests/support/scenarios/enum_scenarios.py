"""Workers whose queue, topic or subscription is named by an enum member, for the bundled broker and real ones."""

from enum import Enum

import pytest

import jmsish
from jmsish._api.bookkeeping import ORIGINAL_DESTINATION, is_replayed
from jmsish.cli.main import main
from tests.support.app import wait_for
from tests.support.cli.subscriptions import unique


def create_member():
    """Return a member that an f-string shows as `Name.MEMBER`, instead of as its value."""
    (member,) = Enum("Name", {unique("MEMBER"): unique("value")}, type=str)
    return member


def replay(url, source, dead_letter_queue, client_id=None, **settings):
    """Let one message fail, and return it as the listener gets it again after `jmsish move`."""
    worker = jmsish.Worker(url, client_id=client_id)
    received = []

    @worker.listener(source, max_attempts=1, **settings)
    def fail_once(message):
        received.append(message)
        if len(received) == 1:
            raise ValueError("not yet")

    with worker, jmsish.JMSTemplate(url) as jms:
        jms.send(source, "order")
        wait_for(lambda: worker.health.dead_lettered)
        assert main(["move", url, dead_letter_queue]) == 0
        wait_for(lambda: worker.health.processed)
    return received[1]


class EnumScenarios:
    """Needs the fixture `url`, of a broker that provides queues on demand."""

    def test_dead_letter_is_replayed_to_its_queue(self, url):
        queue = create_member()
        message = replay(url, queue, f"{queue.value}.dead")
        assert message.properties[ORIGINAL_DESTINATION] == f"queue://{queue.value}"
        assert is_replayed(message, jmsish.Queue(queue))

    @pytest.mark.parametrize(
        ("durable", "shared", "has_client_id"),
        [(True, True, False), (True, True, True), (True, False, True), (False, True, False)],
    )
    def test_dead_letter_is_replayed_to_its_subscription(self, url, durable, shared, has_client_id):
        topic = jmsish.Topic(create_member())
        name = create_member()
        client_id = create_member() if has_client_id else None
        message = replay(url, topic, f"{name.value}.dead", client_id, subscription=name, durable=durable, shared=shared)
        assert is_replayed(message, topic)

    def test_queue_is_purged(self, url):
        queue = create_member()
        with jmsish.JMSTemplate(url) as jms:
            jms.send(queue, "order")
            assert jms.purge_queue(queue) == 1
