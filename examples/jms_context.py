"""The simplified JMS API: two contexts that share one connection.

A `JMSContext` combines a connection and a session. The kitchen's context is transacted, so a failed dish is cooked
again. The waiter's context acknowledges a whole tray at once.

Usage: python examples/jms_context.py [amqp://host]
"""

from __future__ import annotations

import sys
import uuid

import jmsish
from jmsish import AcknowledgeMode, JMSContext, Queue

ORDERS = ["soup", "steak", "salad", "ice"]
MAX_ATTEMPTS = 3


class CookingError(Exception):
    """A simulated failure."""


def order(context: JMSContext, kitchen: Queue) -> None:
    waiter = context.create_producer().set_property("table", 7).set_jms_type("order")
    for dish in ORDERS:
        waiter.set_priority(9 if dish == "soup" else 4).send(kitchen, dish)
    print(f"ordered {', '.join(ORDERS)}")


def cook(context: JMSContext, kitchen: Queue, counter: Queue) -> None:
    """Receive each order and send its dish in one transaction. Dead-letter an order that keeps failing."""
    dishes = context.create_consumer(kitchen, "table = 7")
    chef = context.create_producer()
    while True:
        message = None
        try:
            with context.transaction():
                message = dishes.receive(timeout=1)
                if message is None:
                    return
                if message.delivery_count > MAX_ATTEMPTS:
                    chef.send(Queue(f"{kitchen.name}.dead"), message)
                else:
                    chef.send(counter, {"dish": message.body, "attempt": message.delivery_count})
                    if message.body == "steak" and not message.jms_redelivered:
                        raise CookingError("steak")
        except Exception as error:
            if message is None:  # the receive has failed, and would fail again
                raise
            print(f"  failed: {error!r}")


def serve(context: JMSContext, counter: Queue) -> list[tuple[str, int]]:
    """Receive all dishes, then acknowledge them with one call."""
    tray = []
    with context.create_consumer(counter) as dishes:
        while len(tray) < len(ORDERS):
            plate = dishes.receive_body(dict, timeout=5)
            tray.append((plate["dish"], plate["attempt"]))
        context.acknowledge()
        assert dishes.receive_body_no_wait(dict) is None
    return tray


def demonstrate(url: str) -> None:
    suffix = uuid.uuid4().hex[:8]
    with jmsish.create_context(url, AcknowledgeMode.CLIENT) as waiter:
        kitchen, counter = waiter.create_queue(f"kitchen-{suffix}"), waiter.create_queue(f"counter-{suffix}")
        with waiter.create_context(AcknowledgeMode.TRANSACTED) as chef:  # the same connection, another session
            order(waiter, kitchen)
            cook(chef, kitchen, counter)
        tray = serve(waiter, counter)
    assert tray == [("soup", 1), ("steak", 2), ("salad", 1), ("ice", 1)], tray
    print("served " + ", ".join(f"{dish} (attempt {attempt})" for dish, attempt in tray))


def main() -> None:
    if len(sys.argv) > 1:
        demonstrate(sys.argv[1])
    else:
        with jmsish.EmbeddedBroker() as broker:
            demonstrate(broker.url)


if __name__ == "__main__":
    main()
