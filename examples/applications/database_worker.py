import os
import sqlite3
from contextlib import closing

import jmsish

SCHEMA = "CREATE TABLE IF NOT EXISTS seen (id TEXT PRIMARY KEY); CREATE TABLE IF NOT EXISTS orders (id INTEGER)"
worker = jmsish.Worker(os.environ["BROKER_URL"])


@worker.listener("orders")
def store(order: dict, context: jmsish.ListenerContext) -> None:
    with closing(sqlite3.connect(os.environ["DATABASE"])) as database:
        database.executescript(SCHEMA)
        with database:  # both rows or neither
            if database.execute("INSERT OR IGNORE INTO seen VALUES (?)", [context.message.jms_message_id]).rowcount:
                database.execute("INSERT INTO orders VALUES (?)", [order["id"]])
    # Send for a repeated message too: the first attempt's send was not committed.
    context.send("stored", json=order)
