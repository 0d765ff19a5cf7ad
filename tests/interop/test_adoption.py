"""A consumer continues where an equal one has closed, although that one's messages are not finished yet."""

import random

import pytest

import jmsish
from jmsish import AcknowledgeMode
from tests.interop.support import TIMEOUT, fill, on_brokers

pytestmark = on_brokers("artemis", "classic")


@pytest.mark.parametrize("kind", ["queue", "subscription"])
@pytest.mark.parametrize("prefetch", [0, 3, 1000])
@pytest.mark.parametrize("transacted", [False, True])
def test_successors_get_a_backlog_once_and_in_order(server, queue, kind, prefetch, transacted):
    chance, received = random.Random(prefetch), []
    source = queue if kind == "queue" else jmsish.Topic(f"topic-{queue.name}")
    with jmsish.connect(server.url, client_id=queue.name) as connection:
        session = connection.create_session(transacted, AcknowledgeMode.CLIENT)

        def open_consumer():
            if kind == "queue":
                return session.create_consumer(source, prefetch=prefetch)
            return session.create_durable_consumer(source, "audit", prefetch=prefetch)

        open_consumer().close()
        fill(server.url, source, [str(number).ljust(80_000 if number % 7 == 2 else 1) for number in range(40)])
        while len(received) < 40:
            with open_consumer() as consumer:
                received += [consumer.receive(TIMEOUT) for _ in range(min(chance.randint(1, 6), 40 - len(received)))]
        session.commit() if transacted else received[-1].acknowledge()
        assert [(int(each.body), each.delivery_count) for each in received] == [(number, 1) for number in range(40)]
        with open_consumer() as consumer:
            assert consumer.receive_no_wait() is None
        if kind == "subscription":
            session.unsubscribe("audit")
