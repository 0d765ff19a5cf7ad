"""A list listener under `manage.py jmsish_worker`, in processes of its own."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager

from tests.support.app import TIMEOUT, wait_for
from tests.support.docs.pages import ROOT
from tests.support.scenarios.outbox.inbox_list_scenarios import replay, send

SETTINGS = """
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}}}}
INSTALLED_APPS = ["jmsish.contrib.django", "store"]
JMSISH = {{"URL": {url!r}}}
"""
LISTENERS = """
import os
import jmsish
from django.db import connection
from jmsish.contrib.django import outbox

listeners = jmsish.Listeners()

@listeners.listener("orders", list_size=10, middleware=[outbox.inbox])
def store(names: list[str]):
    connection.cursor().execute("INSERT INTO calls VALUES (%s)", ["".join(names)])
    if os.environ["ENDING"] == "crash":
        connection.connection.commit()
        os._exit(70)
"""


def test_list_that_commits_early_and_crashes_is_dead_lettered_and_can_be_replayed(broker, tmp_path):
    (tmp_path / "settings.py").write_text(SETTINGS.format(url=broker.listen().url))
    (tmp_path / "store").mkdir()
    (tmp_path / "store/__init__.py").touch()
    (tmp_path / "store/listeners.py").write_text(LISTENERS)

    @contextmanager
    def manage(command, ending="return"):
        environment = os.environ | {"ENDING": ending, "PYTHONPATH": os.pathsep.join([str(tmp_path), str(ROOT)])}
        arguments = [sys.executable, "-m", "django", command, "--settings=settings"]
        with subprocess.Popen(arguments, cwd=tmp_path, env=environment) as process:
            try:
                yield process
            finally:
                process.kill()

    def sql(statement):
        with closing(sqlite3.connect(tmp_path / "shop.db", timeout=TIMEOUT)) as connection:
            return [row[0] for row in connection.execute(statement)]

    with manage("migrate") as process:
        assert process.wait(TIMEOUT) == 0
    sql("CREATE TABLE calls (names TEXT)")
    send(broker, "abac")
    with manage("jmsish_worker", ending="crash") as process:
        assert process.wait(TIMEOUT) == 70
    letters = broker.declare_queue("orders.dead")
    with manage("jmsish_worker"):
        letters.wait_for_depth(4, timeout=TIMEOUT)
    assert sql("SELECT names FROM calls") == ["abc"]
    wait_for(lambda: broker.queue("orders").consumer_count == 0)
    replay(broker, 4)
    with manage("jmsish_worker"):
        broker.queue("orders").wait_for_depth(0, timeout=TIMEOUT)
        wait_for(lambda: len(sql("SELECT names FROM calls")) > 1)
    assert sql("SELECT names FROM calls") == ["abc", "abc"]
