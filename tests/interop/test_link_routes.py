"""Artemis behaves the same directly and behind the bundled routers, with messages of several frames."""

import pytest

import jmsish
from jmsish import AcknowledgeMode
from jmsish.testing import RouterNetwork
from tests.interop.support import TIMEOUT, drain_queue, fill, on_brokers

pytestmark = [on_brokers("artemis"), pytest.mark.extended]

# Artemis keeps a message above 100 KiB in a file, and can answer a drain while it is still sending it.
sizes = pytest.mark.parametrize("size", [40_000, 300_000])


@pytest.fixture(params=["direct", "A", "A-B"])
def route(request, server, queue):
    """The URL through which a client reaches the queue."""
    if request.param == "direct":
        yield server.url
        return
    with RouterNetwork(request.param, routes={queue.name: (request.param[-1], server.url)}, transport="tcp") as network:
        yield network["A"].url


def numbered(count, size):
    return [str(number).ljust(size) for number in range(count)]


def receive_number(consumer):
    return int(consumer.receive(TIMEOUT).body.rstrip())


@sizes
@pytest.mark.parametrize("prefetch", [0, 10, 1000])
@pytest.mark.parametrize("mode", [AcknowledgeMode.TRANSACTED, AcknowledgeMode.CLIENT], ids=["rollback", "recover"])
def test_redelivery_keeps_order(server, queue, route, size, prefetch, mode):
    fill(server.url, queue, numbered(20, size))
    with jmsish.connect(route, profile="artemis", prefetch=prefetch) as connection:
        session = connection.create_session(acknowledge_mode=mode)
        consumer = session.create_consumer(queue)
        for number in range(20):
            assert receive_number(consumer) == number
            (session.rollback if session.transacted else session.recover)()
            message = consumer.receive(TIMEOUT)
            assert int(message.body.rstrip()) == number
            (session.commit if session.transacted else message.acknowledge)()
    assert drain_queue(server.url, queue) == []


@sizes
def test_successive_consumers_keep_order(server, queue, route, size):
    fill(server.url, queue, numbered(20, size))
    with jmsish.connect(route, profile="artemis", prefetch=10) as connection:
        session = connection.create_session()
        for number in range(20):
            with session.create_consumer(queue) as consumer:
                assert receive_number(consumer) == number


def test_rollback_discards_large_sends(server, queue, route):
    with jmsish.connect(route, profile="artemis") as connection:
        session = connection.create_session(transacted=True)
        producer = session.create_producer(queue)
        for end in (session.rollback, session.commit):
            for body in numbered(20, 40_000):
                producer.send(body)
            end()
    assert [int(body.rstrip()) for body in drain_queue(server.url, queue, 20)] == list(range(20))


@pytest.mark.parametrize("closes_sender", [True, False])
def test_close_keeps_presettled_messages(server, queue, route, closes_sender):
    proton = pytest.importorskip("proton")
    from proton.reactor import AtMostOnce
    from proton.utils import BlockingConnection

    # Without a queue, Artemis would take the address of this sender for a topic.
    fill(server.url, queue, [])
    connection = BlockingConnection(route, timeout=TIMEOUT)
    sender = connection.create_sender(queue.name, options=AtMostOnce())
    for body in numbered(5, 300_000):
        sender.send(proton.Message(body=body))
    connection.wait(lambda: not sender.queued)
    if closes_sender:
        sender.close()
    connection.close()
    assert [int(body.rstrip()) for body in drain_queue(server.url, queue, 5)] == list(range(5))
