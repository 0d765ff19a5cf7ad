"""A process of the partition campaign. Its arguments are a configuration in JSON, and the roles that it plays.

    template -> orders -> worker, under the inbox -> outbox -> relay -> invoices

The template prints a line for each order: its number, the outcome, and when the send began and ended.
"""

import asyncio
import faulthandler
import itertools
import json
import logging
import signal
import sys
import threading
import time
from contextlib import ExitStack
from types import SimpleNamespace

import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine

import jmsish
import jmsish.aio
from jmsish.contrib.sqlalchemy import Outbox
from jmsish.monitoring import MonitoringServer

ORDER_INTERVAL = 0.5
# A handler spends this long in a statement, and as long between statements, so that a cut can meet either.
PHASE_SECONDS = 0.2


def place_orders(config, stopping):
    with jmsish.JMSTemplate(config.broker) as jms:
        for number in itertools.count():
            if stopping.wait(ORDER_INTERVAL):
                return
            start, outcome = time.monotonic(), "confirmed"
            try:
                jms.send(config.orders, json=number)
            except jmsish.JMSError as error:
                outcome = "unknown" if error.outcome_unknown else "failed"
            print(number, outcome, start, time.monotonic(), flush=True)


def set_up_django(config, url):
    import django
    import pymysql
    from django.conf import settings

    pymysql.install_as_MySQLdb()
    database = {"NAME": url.database, "HOST": url.host, "PORT": url.port, "USER": url.username, "CONN_MAX_AGE": None}
    database |= {"ENGINE": f"django.db.backends.{url.get_backend_name()}", "OPTIONS": config.driver_options}
    settings.configure(
        DATABASES={"default": database},
        INSTALLED_APPS=["jmsish.contrib.django"],
        JMSISH={"URL": config.broker},
        LOGGING_CONFIG=None,
    )
    django.setup()


def create_services(config):
    """Return a worker and a relay."""
    url = sqlalchemy.make_url(config.database)
    is_async = url.get_dialect().is_async
    if config.uses_django:
        set_up_django(config, url)
        from django.db import connection

        from jmsish.contrib.django import create_worker, outbox

        worker, relay = create_worker(), outbox.relay()
    else:
        create_engine = create_async_engine if is_async else sqlalchemy.create_engine
        outbox = Outbox(create_engine(url, connect_args=config.driver_options))
        worker, relay = (jmsish.aio if is_async else jmsish).Worker(config.broker), outbox.relay(config.broker)
    is_list = "list_size" in config.listener
    body_type = list[int] if is_list else int
    sleep = "pg_sleep" if url.get_backend_name() == "postgresql" else "sleep"

    def send_invoices(body, context):
        """Return the statements that record them."""
        numbers = body if is_list else [body]
        for number in numbers:
            context.send(config.invoices, json=number)
        return [f"SELECT {sleep}({PHASE_SECONDS})", *(f"INSERT INTO effects VALUES ({each})" for each in numbers)]

    def bill(body: body_type, context):
        for statement in send_invoices(body, context):
            if config.uses_django:
                connection.cursor().execute(statement)
            else:
                context.state["db"].execute(sqlalchemy.text(statement))
        time.sleep(PHASE_SECONDS)

    async def bill_async(body: body_type, context):
        for statement in send_invoices(body, context):
            await context.state["db"].execute(sqlalchemy.text(statement))
        await asyncio.sleep(PHASE_SECONDS)

    register = worker.listener(config.orders, middleware=[outbox.inbox], dead_letter=config.dead, **config.listener)
    register(bill_async if is_async else bill)
    return worker, relay


def main():
    config, roles = SimpleNamespace(**json.loads(sys.argv[1])), sys.argv[2:]
    logging.basicConfig(level="INFO", format=f"%(asctime)s [{config.label}] %(message)s")
    faulthandler.register(signal.SIGUSR1)
    if roles == ["template"]:
        stopping = threading.Event()
        signal.signal(signal.SIGTERM, lambda *_: stopping.set())
        place_orders(config, stopping)
        return
    worker, relay = create_services(config)
    first, *others = ({"worker": worker, "relay": relay}[role] for role in roles)
    with MonitoringServer(config.http, first, *others), ExitStack() as stack:
        for each in others:
            stack.enter_context(each)
        if asyncio.iscoroutine(running := first.run()):
            asyncio.run(running)


if __name__ == "__main__":
    main()
