"""Run a network of four routers and a broker in one process.

    shop - EA1 - INT.A - INT.B - EB1 - worker
                           |
                         broker (queues that begin with "work.")

Routers store nothing, so a send returns when the worker has accepted the message. A link route gives a client at EA1
transactions on the broker's queues.

Usage: python examples/router_network.py [amqp://host]
"""

from __future__ import annotations

import queue
import sys
from contextlib import nullcontext

import jmsish
from jmsish.testing import RouterNetwork

LIMIT = 50_000


def send_across_network(network: RouterNetwork) -> None:
    """Send orders from edge to edge, then one that exceeds the size limit."""
    with jmsish.connect(network["EA1"].url, send_timeout=10) as shop, jmsish.connect(network["EB1"].url) as worker:
        received: queue.SimpleQueue[str] = queue.SimpleQueue()
        session = worker.create_session()
        session.create_consumer(session.create_queue("orders")).listener = lambda message: received.put(message.body)
        network.wait_for_address("orders", at="EA1")  # optional: send also waits for a receiver

        session = shop.create_session()
        producer = session.create_producer(session.create_queue("orders"))
        for number in range(3):
            producer.send(f"order {number}")  # returns when the worker has accepted it
        print("the worker received", [received.get(timeout=10) for _ in range(3)])

        assert producer.max_message_size == LIMIT
        try:
            producer.send("x" * 2 * LIMIT)
        except jmsish.JMSError as error:
            print("too large for EA1:", type(error).__name__)
        else:
            raise AssertionError("the edge accepted a message above its limit")

        address = network["INT.A"].router.address("orders")
        assert address is not None and address.hops == 2 and address.deliveries_out == 3
        print(f"INT.A: orders is {address.hops} hops away, via {address.towards[0]}; {address.deliveries_out} sent")


def use_link_route(network: RouterNetwork) -> None:
    """Roll back and commit on a broker that is three routers away."""
    with jmsish.connect(network["EA1"].url) as connection:
        with connection.create_session(transacted=True) as session:
            work = session.create_queue("work.example")
            session.create_producer(work).send("a parcel")
            session.commit()
            consumer = session.create_consumer(work)
            first = consumer.receive(timeout=10)
            session.rollback()
            redelivered = consumer.receive(timeout=10)
            session.commit()
        assert first is not None and redelivered is not None and redelivered.delivery_count == 2
        print(f"{redelivered.body!r}: rolled back, redelivered, committed")


def main(url: str | None) -> None:
    with nullcontext() if url else jmsish.EmbeddedBroker("store") as broker:
        routes = {"work.": ("INT.B", url or broker.url)}
        with RouterNetwork("EA1-INT.A-INT.B-EB1", limits={"EA1": LIMIT}, routes=routes) as network:
            for edge in network["EA1"].router.topology:
                print(f"{edge.initiator} - {edge.acceptor} ({edge.role})")
            send_across_network(network)
            use_link_route(network)


if __name__ == "__main__":
    main(sys.argv[1] if len(sys.argv) > 1 else None)
