"""The contenders of `volume --only store`. Each stores a list of orders in one transaction.

The hand-written ones store plain JSON, without the AMQP encoding and its checks.
"""

import asyncio
import json
import time
import uuid

from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from jmsish.contrib.sqlalchemy import Outbox, tables

INSERT_ARRAYS = text(
    "INSERT INTO jmsish_outbox (message_id, destination, message, created_at) "
    "SELECT * FROM unnest(CAST(:message_id AS text[]), CAST(:destination AS text[]), "
    "CAST(:message AS bytea[]), CAST(:created_at AS bigint[]))"
)


def to_rows(orders):
    shared = {"destination": "queue://orders", "created_at": int(time.time() * 1000)}
    return [{"message_id": f"ID:{uuid.uuid4()}", "message": json.dumps(order).encode(), **shared} for order in orders]


def with_sqlalchemy(stack, engine):
    outbox, async_engine, loop = Outbox(engine), create_async_engine(engine.url), asyncio.new_event_loop()
    async_outbox = Outbox(async_engine)
    stack.callback(loop.close)
    stack.callback(lambda: loop.run_until_complete(async_engine.dispose()))

    def insert_arrays(orders):
        rows = to_rows(orders)
        with Session(engine) as db, db.begin():
            db.execute(INSERT_ARRAYS, {name: [row[name] for row in rows] for name in rows[0]})

    def insert_rows(orders):
        with Session(engine) as db, db.begin():
            db.execute(tables.outbox.insert(), to_rows(orders))

    def send_each(orders):
        with Session(engine) as db, db.begin():
            for order in orders:
                outbox.send(db, "orders", json=order)

    def send_many(orders):
        with Session(engine) as db, db.begin():
            outbox.send_many(db, "orders", json=orders)

    async def send_many_async(orders):
        async with AsyncSession(async_engine) as db, db.begin():
            await async_outbox.send_many(db, "orders", json=orders)

    return {
        "SQLAlchemy, by hand with `unnest`": insert_arrays,
        "SQLAlchemy, by hand with `insert(table)`": insert_rows,
        "SQLAlchemy, `send` in a loop": send_each,
        "SQLAlchemy, `send_many`": send_many,
        "SQLAlchemy, `send_many` with asyncio": lambda orders: loop.run_until_complete(send_many_async(orders)),
    }


def with_django(url):
    import django
    from django.conf import settings

    address = {"NAME": url.database, "HOST": url.host, "PORT": url.port, "USER": url.username}
    settings.configure(
        DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **address}},
        INSTALLED_APPS=["jmsish.contrib.django"],
        JMSISH={"URL": "vm://unused"},
    )
    django.setup()
    from jmsish.contrib.django import outbox
    from jmsish.contrib.django.models import OutboxMessage

    def create_rows(orders):
        OutboxMessage.objects.bulk_create([OutboxMessage(**row) for row in to_rows(orders)])

    return {
        "Django, by hand with `bulk_create`": create_rows,
        "Django, `send_many`": lambda orders: outbox.send_many("orders", json=orders),
    }
