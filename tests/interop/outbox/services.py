"""The processes of the kill campaign.

    HTTP -> web -> orders -> billing -> invoices -> shipping -> shipments -> billing
                -> audit

The web process and billing use SQLAlchemy and the database `shop`; shipping uses Django and its own database. Each step
appends to a table without a unique constraint, so that a repeated effect shows. Nothing consumes from `audit`, which
therefore records the relay's order and repeats. Each HTTP client has its own group there.

After SIGUSR1, a process kills itself at its next *crash point*: between a commit and the step that must follow it.
"""

import faulthandler
import logging
import os
import signal
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

import django
import django.db.backends.postgresql.base  # imported once by the fork server, to make restarts cheap
import sqlalchemy.dialects.postgresql.psycopg
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from sqlalchemy.orm import Session

import jmsish
import jmsish.contrib.django
from jmsish.contrib.relay.loop import RelayLoop
from jmsish.contrib.sqlalchemy import Outbox

CLIENTS = 2
CREATE_EFFECTS = "CREATE TABLE effects (step text, number integer)"
ADD_EFFECT = sqlalchemy.text("INSERT INTO effects VALUES (:step, :number)")
RELAY = {"lease": 1.0, "poll_interval": 0.05}
LISTENER = {"concurrency": 2, "backoff": 0.05, "max_backoff": 0.5}

_crash_requested = threading.Event()


class Config(NamedTuple):
    broker: str
    queues: dict[str, str]
    shop: str
    shipping: str
    web_port: int
    log: str
    order: str


def run(role, config):
    faulthandler.enable()  # an exit status alone does not show where the interpreter crashed
    signal.signal(signal.SIGUSR1, lambda *_: _crash_requested.set())
    logging.basicConfig(
        filename=config.log, level="INFO", format=f"%(asctime)s {role.__name__} %(process)d %(message)s"
    )
    role(config)


def crash_point():
    if _crash_requested.is_set():
        logging.info("dying at a crash point")
        os.kill(os.getpid(), signal.SIGKILL)


def crash_before_acknowledging(context, call_next):
    result = call_next()
    crash_point()
    return result


def run_relay(relay):
    record_outcomes = RelayLoop._record_outcomes

    def crash_before_deleting(loop):
        if loop.unrecorded.sent:
            crash_point()
        record_outcomes(loop)

    RelayLoop._record_outcomes = crash_before_deleting
    relay.run()


def web(config):
    engine = sqlalchemy.create_engine(config.shop)
    outbox = Outbox(engine)

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            number = int(self.path[1:])
            try:
                with Session(engine) as db, db.begin():
                    db.execute(ADD_EFFECT, {"step": "ordered", "number": number})
                    outbox.send(db, config.queues["orders"], json=number)
                    outbox.send(
                        db, config.queues["audit"], json=number, properties={"JMSXGroupID": str(number % CLIENTS)}
                    )
                    if number % 10 == 0:
                        raise ValueError("declined")
            except ValueError:
                self.send_response(402)
            except sqlalchemy.exc.DBAPIError:
                self.send_response(503)
            else:
                crash_point()
                self.send_response(201)
            self.end_headers()

        def log_message(self, *_):
            pass

    ThreadingHTTPServer(("127.0.0.1", config.web_port), Handler).serve_forever()


def billing(config):
    outbox, worker, queues = Outbox(sqlalchemy.create_engine(config.shop)), jmsish.Worker(config.broker), config.queues
    options = {"middleware": [crash_before_acknowledging, outbox.inbox], "dead_letter": queues["dead"], **LISTENER}

    @worker.listener(queues["orders"], **options)
    def bill(message, context):
        context.state["db"].execute(ADD_EFFECT, {"step": "billed", "number": message.json()})
        context.send(queues["invoices"], json=message.json())

    @worker.listener(queues["shipments"], **options)
    def complete(message, context):
        context.state["db"].execute(ADD_EFFECT, {"step": "completed", "number": message.json()})

    worker.run()


def shop_relay(config):
    run_relay(Outbox(sqlalchemy.create_engine(config.shop)).relay(config.broker, order=config.order, **RELAY))


def _set_up_django(config):
    url = sqlalchemy.make_url(config.shipping)
    database = {"NAME": url.database, "HOST": url.host, "PORT": url.port, "USER": url.username, "CONN_MAX_AGE": None}
    if url.get_backend_name() == "mysql":
        import pymysql

        pymysql.install_as_MySQLdb()
    settings.configure(
        DATABASES={"default": {"ENGINE": f"django.db.backends.{url.get_backend_name()}", **database}},
        INSTALLED_APPS=["jmsish.contrib.django"],
        JMSISH={"URL": config.broker, "RELAY": {"order": config.order, **RELAY}},
        LOGGING_CONFIG=None,
    )
    django.setup()
    return jmsish.contrib.django.outbox


def migrate(config):
    _set_up_django(config)
    call_command("migrate", verbosity=0)
    connection.cursor().execute(CREATE_EFFECTS)
    engine = sqlalchemy.create_engine(config.shop)
    Outbox(engine).create_tables()
    with engine.begin() as shop:
        shop.exec_driver_sql(CREATE_EFFECTS)


def shipping(config):
    middleware = [crash_before_acknowledging, _set_up_django(config).inbox]
    worker, queues = jmsish.contrib.django.create_worker(), config.queues

    @worker.listener(queues["invoices"], middleware=middleware, dead_letter=queues["dead"], **LISTENER)
    def ship(message, context):
        with connection.cursor() as cursor:
            cursor.execute("INSERT INTO effects VALUES ('shipped', %s)", [message.json()])
        context.send(queues["shipments"], json=message.json())

    worker.run()


def shipping_relay(config):
    run_relay(_set_up_django(config).relay())
