"""Browsers and polls reach the end of a queue on real brokers. `tox -e sweep-brokers` makes thousands of passes."""

import os

import pytest

import jmsish
from tests.interop.support import on_brokers

PASSES = int(os.environ.get("JMSISH_PASSES", "50"))


def fill(session, queue, count):
    bodies = [str(number) for number in range(count)]
    with session.create_producer(queue) as producer:
        for body in bodies:
            producer.send(body, delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)
    return bodies


@on_brokers("artemis")
@pytest.mark.parametrize(
    ("count", "options", "passes"),
    [(20, {}, PASSES), (20, {"browser_prefetch": 2}, PASSES // 5), (3500, {}, PASSES // 50)],
)
def test_browser_lists_every_message(server, count, options, passes):
    queue = server.create_queue()
    with jmsish.connect(server.url, **options) as connection:
        session = connection.create_session()
        bodies = fill(session, queue, count)
        browser = session.create_browser(queue)
        listings = ([message.body for message in browser] for _ in range(passes))
        assert [len(listing) for listing in listings if listing != bodies] == []


@on_brokers("artemis")
@pytest.mark.parametrize("prefetch", [0, 2, None])
def test_polls_take_every_message(server, connection, prefetch):
    queue = server.create_queue()
    session = connection.create_session()
    for _ in range(PASSES // 10):
        bodies = fill(session, queue, 20)
        with session.create_consumer(queue, prefetch=prefetch) as consumer:
            assert [message.body for message in iter(consumer.receive_no_wait, None)] == bodies
