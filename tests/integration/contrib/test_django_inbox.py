"""Django's inbox beside a second database, in a process of its own because Django's settings are global."""

import subprocess
import sys

SETUP = """
import logging, sys, threading
import django, jmsish
from django.conf import settings

databases = {name: {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{name}.db"} for name in ("default", "other")}
broker = jmsish.EmbeddedBroker()
settings.configure(DATABASES=databases, INSTALLED_APPS=["jmsish.contrib.django"], JMSISH={"URL": broker.url})
django.setup()
logging.basicConfig(stream=sys.stdout, format="%(message)s")

from django.core.management import call_command
from django.db import close_old_connections, connections
from jmsish.contrib.django import create_worker, outbox, template

call_command("migrate", verbosity=0)
connections["other"].cursor().execute("CREATE TABLE audit (name TEXT)")
worker, finished = create_worker(), threading.Semaphore(0)
worker.observer(lambda context, error: (print("finished", context.attempt, bool(error)), finished.release()))
"""

PROGRAM = """
@worker.listener("orders", middleware=[outbox.inbox], max_attempts=2, backoff=0)
def handle(statement: str):
    if statement == "close":
        return close_old_connections()
    connections["other"].cursor().execute(statement)

with broker, worker:
    for statement in ("SELECT * FROM audit", "INSERT INTO audit VALUES ('a')", "DELETE FROM audit", "close"):
        template.send("orders", statement)
        assert finished.acquire(timeout=60)
    template.close()
"""

LONG_READER = """
import sqlite3
reader = sqlite3.connect("default.db", check_same_thread=False)

@worker.listener("orders", middleware=[outbox.inbox], max_attempts=1, backoff=0)
def handle(body: str):
    connections["default"].cursor().execute("PRAGMA busy_timeout = 50")
    if reader.in_transaction:
        reader.rollback()
    else:
        reader.executescript("BEGIN; SELECT count(*) FROM jmsish_inbox")

with broker, worker:
    template.send("orders", "a")
    assert finished.acquire(timeout=60)
    template.close()
"""


def test_write_to_another_database_warns_once_and_a_closed_connection_uses_attempts(tmp_path):
    result = subprocess.run([sys.executable, "-c", SETUP + PROGRAM], cwd=tmp_path, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    lines = [line[:45] for line in result.stdout.splitlines() if line.startswith(("finished", "a handler"))]
    assert lines == [
        "finished 1 False",
        "a handler under the inbox has written to the ",
        "finished 1 False",
        "finished 1 False",
        "finished 2 True",
    ]


def test_long_reader_pauses_the_message(tmp_path):
    result = subprocess.run([sys.executable, "-c", SETUP + LONG_READER], cwd=tmp_path, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    assert "database is locked; keeping the message" in result.stdout
    assert "finished 1 False" in result.stdout
