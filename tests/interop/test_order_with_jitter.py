"""Redelivery keeps a backlog in order on real brokers, although some of the client's packets are late."""

import os
import random
import time
from contextlib import suppress

import pytest

import jmsish
from jmsish import AcknowledgeMode
from jmsish.client.requeue import drain_and_requeue
from tests.interop.support import TIMEOUT, extended, fill, on_brokers
from tests.support.delay_proxy import DelayProxy

CYCLES = int(os.environ.get("JMSISH_ORDER_CYCLES", "12"))
"""The number of redeliveries in each test. `tox -e order` raises it."""
DELAY, JITTER = 0.002, 0.04

pytestmark = pytest.mark.timeout(600 + CYCLES)


class Reader:
    """Receives numbered messages, and has them redelivered in one of several ways."""

    def __init__(self, connection, server, queue, way, prefetch):
        self.way = way
        self.session = connection.create_session(way != "recover", AcknowledgeMode.CLIENT)
        self.consumer = self.session.create_consumer(queue, prefetch=prefetch)
        self.driver = connection._driver
        if way == "refused commit":
            full = server.create_queue("full")
            self.target = self.session.create_producer(full)
            filler = connection.create_session().create_producer(full)
            with suppress(jmsish.SendRejectedError):
                while True:
                    filler.send("filler")

    def receive(self, count):
        self.messages = [self.consumer.receive(timeout=TIMEOUT) for _ in range(count)]
        return [int(message.body) for message in self.messages]

    def acknowledge(self):
        self.session.commit() if self.session.transacted else self.messages[-1].acknowledge()

    def redeliver(self):
        """Send messages back. Return False if only the unread ones went, as when a worker stops prefetching."""
        if self.way == "unread":
            self.acknowledge()
            self.receive(1)
            self.driver.run(drain_and_requeue(self.session._core, [self.consumer._core], None))
            return False
        if self.way == "refused commit":
            self.target.send("refused")
            with pytest.raises(jmsish.TransactionRolledBackError):
                self.session.commit()
        else:
            getattr(self.session, self.way)()
        return True


def count_reordered(server, queue, way, prefetch, cycles=CYCLES):
    fill(server.url, queue, [str(number) for number in range(6 * cycles + 2 * prefetch)])
    choices, reordered = random.Random(prefetch), 0
    expected = list(range(6 * cycles + 2 * prefetch))
    with DelayProxy(server.port, DELAY, JITTER) as proxy:
        with jmsish.connect(server.url.replace(str(server.port), str(proxy.port))) as connection:
            reader = Reader(connection, server, queue, way, prefetch)
            for _ in range(cycles):
                first = reader.receive(choices.randint(1, 3))
                time.sleep(choices.random() * 2 * DELAY)  # Varies which frames are in flight.
                consumed = [] if reader.redeliver() else [*first, int(reader.messages[0].body)]
                consumed += reader.receive(2 if consumed else len(first) + 2)
                reader.acknowledge()
                reordered += consumed != expected[: len(consumed)]
                expected = [number for number in expected if number not in consumed]
    return reordered


@on_brokers("artemis", *extended("classic", "broker-j", "rabbitmq:quorum"))
@pytest.mark.parametrize("prefetch", [*extended(1), 10, *extended(1000)])
def test_recover(server, queue, prefetch):
    assert count_reordered(server, queue, "recover", prefetch) == 0


@on_brokers("artemis", *extended("classic", "broker-j"))
@pytest.mark.parametrize("prefetch", [*extended(1), 10, *extended(1000)])
def test_rollback(server, queue, prefetch):
    assert count_reordered(server, queue, "rollback", prefetch) == 0


@on_brokers("artemis")
@pytest.mark.parametrize("prefetch", extended(1, 10))
@pytest.mark.parametrize("way", ["refused commit", "unread"])
def test_requeue_without_a_discharge(server, queue, way, prefetch):
    # Artemis does not renew a link's 1,000 credits while its address is full.
    assert count_reordered(server, queue, way, prefetch, min(CYCLES, 500)) == 0
