"""Turn orders into invoices, up to 50 in each transaction, and dead-letter only the bad one.

The bad order fails its whole batch. The orders of that batch then come back one at a time, so the good ones succeed.
This is the loop for production of docs/how-to/failover.md, without its signal handler and its pause.

Usage: python examples/batches.py [amqp://host]
"""

from __future__ import annotations

import sys
import uuid
from collections.abc import Callable

import jmsish

ORDER_COUNT = 120
BAD_ORDER = 107
MAX_ATTEMPTS = 3


def process_orders(connection: jmsish.Connection, prefix: str, is_stopping: Callable[[], bool]) -> None:
    session = connection.create_session(transacted=True)
    orders = session.create_consumer(f"{prefix}.orders", prefetch=0)
    invoices = session.create_producer(f"{prefix}.invoices")
    session.create_producer(f"{prefix}.orders.dead").close()  # fails now if the queue is missing or forbidden
    while not is_stopping():
        try:
            with session.transaction():
                for message in orders.receive_many(50, timeout=1, linger=0.2):
                    if message.delivery_count > MAX_ATTEMPTS:
                        orders.dead_letter(message, "failed three times")
                    else:
                        order = message.json()
                        invoices.send(json={"order": order["id"], "cents": 250 * int(order["quantity"])})
        except Exception as error:
            if orders.is_closed or invoices.is_closed:
                raise
            print(f"rolled back: {error}")
    session.close()


def demonstrate(url: str) -> None:
    prefix = f"shop-{uuid.uuid4().hex[:8]}"
    with jmsish.connect(url) as connection:
        session = connection.create_session()
        producer = session.create_producer(f"{prefix}.orders")
        for number in range(ORDER_COUNT):
            producer.send(json={"id": number, "quantity": "a dozen" if number == BAD_ORDER else 2})

        invoices = session.create_consumer(f"{prefix}.invoices")
        invoiced: list[int] = []

        def has_finished() -> bool:
            invoiced.extend(message.json()["order"] for message in invoices.receive_many(ORDER_COUNT, timeout=0))
            return ORDER_COUNT - 1 in invoiced

        process_orders(connection, prefix, has_finished)
        [letter] = session.create_consumer(f"{prefix}.orders.dead").receive_many(ORDER_COUNT, timeout=5)

    assert invoiced == [number for number in range(ORDER_COUNT) if number != BAD_ORDER]
    assert letter.json()["id"] == BAD_ORDER
    print(f"{len(invoiced)} orders were invoiced, in order.")
    print(f"Order {BAD_ORDER} is a dead letter: {letter.properties['jmsish_error']}")


def main() -> None:
    if len(sys.argv) > 1:
        demonstrate(sys.argv[1])
    else:
        with jmsish.EmbeddedBroker() as broker:
            demonstrate(broker.url)


if __name__ == "__main__":
    main()
