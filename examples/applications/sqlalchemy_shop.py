"""Saves orders and bills each exactly once. `python sqlalchemy_shop.py 25` places an order."""

import os
import sys

try:
    from sqlalchemy import create_engine
    from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
except ImportError:
    sys.exit("This example needs SQLAlchemy 2: pip install sqlalchemy")

import jmsish
from jmsish.contrib.sqlalchemy import Outbox


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    total: Mapped[int]


class Invoice(Base):
    __tablename__ = "invoices"
    id: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int]
    total: Mapped[int]


engine = create_engine(os.environ.get("DATABASE_URL", "sqlite:///shop.db"))
outbox = Outbox(engine)
Base.metadata.create_all(engine)
outbox.create_tables()

worker = jmsish.Worker()
relay = outbox.relay()


def place_order(total: int) -> None:
    with Session(engine) as db, db.begin():  # needs no broker
        order = Order(total=total)
        db.add(order)
        db.flush()  # assigns the ID
        outbox.send(db, "orders", json={"id": order.id, "total": total})


@worker.listener("orders", middleware=[outbox.inbox])
def bill(order: dict, context: jmsish.ListenerContext) -> None:
    context.state["db"].add(Invoice(order_id=order["id"], total=order["total"]))
    context.send("invoices", json={"order": order["id"]})


if __name__ == "__main__":
    place_order(int(sys.argv[1]))
