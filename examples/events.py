"""Three services share events through a RabbitMQ exchange.

Orders publishes through the outbox, billing has a handler for each type, and the archive stores everything in lists.
They share a process and a database only to keep the example short. Requires `pip install sqlalchemy`.

Usage: python examples/events.py [amqp://rabbitmq-host]
"""

import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

try:
    from sqlalchemy import Column, Engine, Integer, MetaData, String, Table, create_engine
except ImportError:
    sys.exit("This example needs SQLAlchemy 2: pip install sqlalchemy")

import jmsish
from jmsish.contrib.sqlalchemy import Outbox

EXCHANGE = "example-shop"
ORDER_EVENTS = jmsish.Topic(f"/exchanges/{EXCHANGE}/orders")
STEPS = [(1, "placed"), (2, "placed"), (1, "shipped"), (2, "cancelled")]

tables = MetaData()
orders = Table("orders", tables, Column("id", Integer, primary_key=True), Column("status", String))
invoices = Table("invoices", tables, Column("order_id", Integer, primary_key=True), Column("status", String))
history = Table("history", tables, Column("order_id", Integer), Column("type", String), Column("sent_at", Integer))


@dataclass
class OrderEvent:
    order_id: int


def change_order(engine: Engine, outbox: Outbox, order_id: int, status: str) -> None:
    """Save an order's status and its event in one transaction."""
    with engine.begin() as db:
        if status == "placed":
            db.execute(orders.insert().values(id=order_id, status=status))
        else:
            db.execute(orders.update().where(orders.c.id == order_id).values(status=status))
        group = {"JMSXGroupID": str(order_id)}
        outbox.send(db, ORDER_EVENTS, json=OrderEvent(order_id), type=f"order.{status}", properties=group)


def create_billing(url: str, outbox: Outbox) -> jmsish.Worker:
    # An unshared subscription needs a client ID. A second process with that ID stands by, which keeps the order.
    worker = jmsish.Worker(url, client_id="example-billing", declare=True)
    on_order = partial(
        worker.listener,
        ORDER_EVENTS,
        subscription="example-invoices",
        durable=True,
        concurrency=4,
        middleware=[outbox.inbox],
        # A failed event holds up its order until the code is fixed. A replay would arrive after the later events.
        pause_on=(Exception,),
        max_pause=None,
    )

    @on_order(type="order.placed")
    def open_invoice(event: OrderEvent, context: jmsish.ListenerContext) -> None:
        context.state["db"].execute(invoices.insert().values(order_id=event.order_id, status="open"))

    @on_order(type="order.cancelled")
    def void_invoice(event: OrderEvent, context: jmsish.ListenerContext) -> None:
        context.state["db"].execute(invoices.update().filter_by(order_id=event.order_id).values(status="void"))

    @on_order()
    def ignore(message: jmsish.Message) -> None:
        """Discard the other types, which would otherwise be dead-lettered."""

    return worker


def create_archive(url: str, outbox: Outbox) -> jmsish.Worker:
    worker = jmsish.Worker(url, declare=True)

    @worker.listener(
        ORDER_EVENTS,
        subscription="example-archive",
        durable=True,
        shared=True,
        list_size=100,
        middleware=[outbox.inbox],
    )
    def store(events: list[OrderEvent], context: jmsish.ListenerContext) -> None:
        rows = []
        for event, message in zip(events, context.messages, strict=True):
            # The timestamp of a replayed dead letter is the time of its replay.
            sent_at = message.properties.get("jmsish_original_timestamp", message.jms_timestamp)
            rows.append({"order_id": event.order_id, "type": message.jms_type, "sent_at": sent_at})
        context.state["db"].execute(history.insert(), rows)

    return worker


def demonstrate(url: str, engine: Engine) -> None:
    tables.create_all(engine)
    outbox = Outbox(engine)
    outbox.create_tables()
    with jmsish.JMSTemplate(url) as jms:
        jms.declare_exchange(EXCHANGE, "topic")

    # The subscribers start first, because an exchange keeps nothing for a subscription that does not exist yet.
    billing, archive = create_billing(url, outbox), create_archive(url, outbox)
    with billing, archive, outbox.relay(url, order="group"):
        for order_id, status in STEPS:
            change_order(engine, outbox, order_id, status)
        deadline = time.monotonic() + 60
        while min(billing.health.processed, archive.health.processed) < len(STEPS):
            assert time.monotonic() < deadline, "the events did not arrive"
            time.sleep(0.05)

    with engine.connect() as db:
        statuses = {row.order_id: row.status for row in db.execute(invoices.select())}
        archived = [(row.order_id, row.type) for row in db.execute(history.select())]
    print("invoices:", statuses)
    print("archive:", archived)
    assert statuses == {1: "open", 2: "void"}
    assert len(archived) == len(STEPS)


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        engine = create_engine(f"sqlite:///{folder}/shop.db")
        stack.callback(engine.dispose)
        if len(sys.argv) > 1:
            demonstrate(sys.argv[1], engine)
        else:
            with jmsish.EmbeddedBroker(profile="rabbitmq") as broker:
                demonstrate(broker.url, engine)


if __name__ == "__main__":
    main()
