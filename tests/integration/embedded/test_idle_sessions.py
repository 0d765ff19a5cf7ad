"""The work of a transaction does not grow with the other sessions of its connection."""

import sys
from statistics import median

import jmsish


def count_calls_of_a_transaction(idle_sessions):
    """Count the function calls of both sides: over vm://, the calling thread also runs the broker."""
    counts = []

    def count(frame, event, argument):
        counts[-1] += event in ("call", "c_call")

    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
        for _ in range(idle_sessions):
            idle = connection.create_session(transacted=True)
            idle.create_producer("idle"), idle.create_consumer("idle")
        session = connection.create_session(transacted=True)
        producer, consumer = session.create_producer("orders"), session.create_consumer("orders")
        producer.send("order")
        session.commit()
        for _ in range(101):  # The first counts vary by a tenth, more often on a busy machine.
            counts.append(0)
            previous = sys.getprofile()
            sys.setprofile(count)
            try:
                producer.send(consumer.receive(30).body)
                session.commit()
            finally:
                sys.setprofile(previous)
    return median(counts)


def test_commit_costs_the_same_beside_idle_sessions():
    assert count_calls_of_a_transaction(50) < count_calls_of_a_transaction(0) + 25
