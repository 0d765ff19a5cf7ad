"""Turn orders into invoices, receiving and sending in one transaction.

Any failure rolls back, and the order is redelivered. One order is invalid; after three attempts the loop moves it to a
dead-letter queue, in a transaction of its own.

This is the loop of the transaction tutorial, which ends when the queue is empty. A service should copy the loop for
production in docs/how-to/failover.md, which also outlasts a lost connection and stops on SIGTERM.

Usage: python examples/transacted_worker.py [amqp://host]
"""

from __future__ import annotations

import csv
import sys
import uuid
from decimal import Decimal
from pathlib import Path
from typing import Any

import jmsish

ORDERS = Path(__file__).with_name("data") / "orders.csv"
ORDER_COUNT = 40
MAX_ATTEMPTS = 3


class RateTable:
    """Exchange rates to the euro. The first lookup of a foreign currency times out."""

    RATES = {"EUR": "1", "CHF": "1.04", "GBP": "1.17", "BRL": "0.18", "PLN": "0.23", "SEK": "0.089", "DKK": "0.134",
             "NOK": "0.087", "USD": "0.92", "CAD": "0.68", "JPY": "0.0061", "CZK": "0.0395"}  # fmt: skip

    def __init__(self) -> None:
        self.loaded = {"EUR"}

    def rate(self, currency: str) -> Decimal:
        rate = Decimal(self.RATES[currency])
        if currency not in self.loaded:
            self.loaded.add(currency)
            raise TimeoutError(f"no rate for {currency} yet")
        return rate


def create_invoice(order: dict[str, Any], rates: RateTable) -> dict[str, str]:
    total = int(order["quantity"]) * Decimal(order["unit_price"]) * rates.rate(order["currency"])
    return {"order_id": order["order_id"], "customer": order["customer"], "total_eur": f"{total:.2f}"}


def read_orders() -> list[dict[str, Any]]:
    with open(ORDERS, encoding="utf-8", newline="") as stream:
        orders: list[dict[str, Any]] = list(csv.DictReader(stream))[:ORDER_COUNT]
    orders[10]["quantity"] = "a dozen"  # this one can never be invoiced
    return orders


def process_orders(session: jmsish.Session, prefix: str) -> int:
    """Process one order in each transaction until none is left. Return the number of failed attempts."""
    orders = session.create_consumer(f"{prefix}.orders")
    invoices = session.create_producer(f"{prefix}.invoices")
    dead_letters = session.create_producer(f"{prefix}.dead")
    rates = RateTable()
    failures = 0
    while message := orders.receive(timeout=1):
        try:
            if message.delivery_count > MAX_ATTEMPTS:
                dead_letters.send(message)
            else:
                invoices.send(create_invoice(message.body, rates))
        except Exception as error:
            print(f"  an attempt failed: {error!r}")
            failures += 1
            session.rollback()
        else:
            session.commit()
    return failures


def drain(session: jmsish.Session, queue: str) -> list[Any]:
    bodies = []
    with session.create_consumer(session.create_queue(queue)) as consumer:
        while (message := consumer.receive(timeout=1)) is not None:
            bodies.append(dict(message.body))
    session.commit()
    return bodies


def demonstrate(url: str) -> None:
    prefix = f"invoicing-{uuid.uuid4().hex[:8]}"
    orders = read_orders()
    with jmsish.connect(url) as connection, connection.create_session(transacted=True) as session:
        producer = session.create_producer(session.create_queue(f"{prefix}.orders"))
        for order in orders:
            producer.send(order)
        session.commit()
        print(f"{len(orders)} orders sent")

        failures = process_orders(session, prefix)

        invoices = drain(session, f"{prefix}.invoices")
        dead_letters = drain(session, f"{prefix}.dead")
    expected = [order["order_id"] for order in orders if order["quantity"] != "a dozen"]
    assert [invoice["order_id"] for invoice in invoices] == expected, "expected one invoice per order, in order"
    assert [order["order_id"] for order in dead_letters] == [orders[10]["order_id"]]
    assert failures >= MAX_ATTEMPTS
    print(f"{len(invoices)} invoices, {len(dead_letters)} order dead-lettered, {failures} rollbacks")
    print("none lost, none duplicated")


def main() -> None:
    if len(sys.argv) > 1:
        demonstrate(sys.argv[1])
    else:
        with jmsish.EmbeddedBroker() as broker:
            demonstrate(broker.url)


if __name__ == "__main__":
    main()
