"""Stores of every format version open whole. Each fixture was written by its version: never regenerate one."""

import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import jmsish
from jmsish.stores.sqlite import FORMAT_VERSION
from tests.integration.store.support import bodies, command, send

CONFIG = {
    "queues": {"orders": {}},
    "exchanges": {"shop": {"type": "direct"}},
    "bindings": [{"exchange": "shop", "queue": "orders", "key": "replaced"}],
}

KILLED_BEFORE_COMMIT = """
import os, sys
import jmsish
from jmsish.stores.sqlite import SqliteStore

def apply_and_die(store, changes, apply=SqliteStore._apply):
    store._database.execute("PRAGMA cache_size = 1")  # so that the unfinished transaction reaches the log
    apply(store, changes)
    os._exit(9)

SqliteStore._apply = apply_and_die
jmsish.EmbeddedBroker(store=sys.argv[1]).stop()
"""


def copy_fixture(version, tmp_path):
    return shutil.copytree(Path(__file__).parent / f"version-{version}-crashed", tmp_path / "store")


def version_of(directory):
    with closing(sqlite3.connect(f"{(directory / 'store.db').as_uri()}?mode=ro", uri=True)) as database:
        return database.execute("PRAGMA user_version").fetchone()[0]


def assert_opens_whole(directory):
    with jmsish.EmbeddedBroker(store=directory, config=CONFIG) as broker:
        for _ in range(2):
            messages = [(each.body, each.jms_redelivered) for each in broker.queue("orders").messages()]
            assert messages == [("seen", True), ("waiting", False)]
            assert broker.queue("audit").settings.max_messages == 100
            bindings = sorted((each.queue, each.key) for each in broker.exchange("shop").bindings())
            assert bindings == [("audit", "new"), ("audit", "paid"), ("orders", "new")]
            broker.restart()
        for body, priority in (("filtered out", 4), ("urgent", 5)):
            send(broker.url, jmsish.Topic("news"), body, priority=priority)
        (subscription,) = broker.subscriptions()
        assert bodies(broker, subscription.queue) == ["headline", "urgent"]
    assert version_of(directory) == FORMAT_VERSION


@pytest.mark.parametrize("version", range(1, FORMAT_VERSION + 1))
def test_crashed_store_opens(version, tmp_path):
    assert_opens_whole(copy_fixture(version, tmp_path))


def test_kill_during_the_migration_leaves_version_1(tmp_path):
    directory = copy_fixture(1, tmp_path)
    assert subprocess.run([sys.executable, "-c", KILLED_BEFORE_COMMIT, directory], timeout=60).returncode == 9
    assert version_of(directory) == 1
    assert_opens_whole(directory)


def test_maintenance_keeps_the_version(tmp_path):
    directory = copy_fixture(1, tmp_path)
    assert command("backup", directory, tmp_path / "backup") == 0
    assert command("restore", tmp_path / "backup", directory) == command("compact", directory) == 0
    assert version_of(directory) == 1
    assert_opens_whole(directory)
