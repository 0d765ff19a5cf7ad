"""A store that has lost its log is refused. One that needs no log never is."""

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from jmsish import EmbeddedBroker
from jmsish.broker import StoreError
from jmsish.cli.main import main
from jmsish.embedded.store import maintenance, sqlite
from jmsish.embedded.store.identity import IN_USE
from tests.integration.store.support import command, copy_as_crashed, files, receive, send, stamp_of, stored

LOG = "store.db-wal"


@pytest.fixture
def stopped(tmp_path):
    with EmbeddedBroker(store=tmp_path / "stopped") as broker:
        send(broker.url, "orders", "old")
    return Path(broker.store)


@pytest.fixture
def crashed(stopped):
    """The database has "old". The log says that it was consumed, and has "new"."""
    with EmbeddedBroker(store=stopped) as broker:
        assert receive(broker.url, "orders") == "old"
        send(broker.url, "orders", "new")
        copy_as_crashed(stopped, stopped.with_name("crashed"))
    return stopped.with_name("crashed")


LOSSES = {
    "deleted": Path.unlink,
    "emptied": lambda log: os.truncate(log, 0),
    "newline": lambda log: log.write_bytes(b"\n"),
    "zeroed": lambda log: log.write_bytes(bytes(log.stat().st_size)),
}


@pytest.mark.parametrize("lose", LOSSES.values(), ids=LOSSES)
def test_store_without_its_log_is_refused_and_left_untouched(crashed, lose, tmp_path, capsys):
    log = (crashed / LOG).read_bytes()
    lose(crashed / LOG)
    before = files(crashed)
    with pytest.raises(StoreError, match="store.db-wal is missing or empty.*accept-missing-log"):
        EmbeddedBroker(store=crashed)
    for arguments in (["check"], ["compact"], ["backup", tmp_path / "backup"], ["restore", tmp_path / "restored"]):
        assert command(arguments[0], crashed, *arguments[1:]) == 1
        assert "is missing or empty" in capsys.readouterr().err
    main(["broker", "--store", str(crashed), "--check"])
    assert "would not start" in capsys.readouterr().out
    assert {name: data for name, data in files(crashed).items() if name != "lock"} == before
    (crashed / LOG).write_bytes(log)
    assert stored(crashed) == ["new"]


def test_new_store_without_its_log_is_refused(tmp_path):
    with EmbeddedBroker(store=tmp_path / "new") as broker:
        send(broker.url, "orders", "first")
        (tmp_path / "copy").mkdir()
        shutil.copy(tmp_path / "new" / "store.db", tmp_path / "copy")
    with pytest.raises(StoreError, match="is missing or empty"):
        EmbeddedBroker(store=tmp_path / "copy")


@pytest.mark.parametrize("lose", LOSSES.values(), ids=LOSSES)
def test_accepted_loss_opens_the_database_alone(crashed, lose, capsys):
    lose(crashed / LOG)
    assert command("accept-missing-log", crashed) == 0
    assert "1  orders" in capsys.readouterr().out
    assert stored(crashed) == ["old"]


def test_override_discards_no_log(crashed, capsys):
    assert command("accept-missing-log", crashed) == 0
    assert "no log is missing" in capsys.readouterr().out
    assert stamp_of(crashed) & IN_USE
    assert stored(crashed) == ["new"]


def test_override_refuses_a_running_broker(stopped, capsys):
    with EmbeddedBroker(store=stopped):
        assert command("accept-missing-log", stopped) == 1
    assert "stop it first" in capsys.readouterr().err


def test_backup_replaces_a_store_without_its_log(crashed, stopped):
    (crashed / LOG).unlink()
    assert command("restore", stopped, crashed) == 0
    assert stored(crashed) == ["new"]


@pytest.mark.parametrize("action", ["stop", "backup", "restore", "compact"])
def test_complete_database_needs_no_log(crashed, action, tmp_path):
    result = tmp_path / "copy" if action in ("backup", "restore") else crashed
    if action == "stop":
        stored(crashed)
    else:
        assert command(action, *dict.fromkeys((crashed, result))) == 0
    (result / LOG).unlink(missing_ok=True)
    assert stored(result) == ["new"]


def test_copy_that_sqlite_has_vacuumed_from_a_running_store_opens(stopped, tmp_path):
    (tmp_path / "copy").mkdir()
    with EmbeddedBroker(store=stopped) as broker:
        send(broker.url, "orders", "new")
        with maintenance.snapshot(stopped, "read", verify_log=False) as database:
            database.execute("COMMIT")
            database.execute("VACUUM INTO ?", [str(tmp_path / "copy" / "store.db")])
    assert stamp_of(tmp_path / "copy") & IN_USE
    assert stored(tmp_path / "copy") == ["old", "new"]
    assert not stamp_of(tmp_path / "copy") & IN_USE


def test_mark_goes_with_the_stamp_that_an_earlier_release_renews(crashed):
    with closing(sqlite3.connect(crashed / "store.db", isolation_level=None)) as database:
        database.execute(f"PRAGMA schema_version = {2**30 - 1}")  # the highest stamp of 0.2.0
    assert not (crashed / LOG).exists()
    assert stored(crashed) == ["new"]


def test_program_that_exits_without_stopping_its_broker_keeps_the_log(stopped):
    program = "import jmsish, sys; jmsish.EmbeddedBroker(store=sys.argv[1]).start()"
    subprocess.run([sys.executable, "-c", program, stopped], check=True, timeout=60)
    assert stored(stopped) == ["old"]


@contextmanager
def failing_stamps(monkeypatch):
    def fail(database, **options):
        raise sqlite3.OperationalError("database or disk is full")

    with monkeypatch.context() as patch:
        patch.setattr(sqlite, "set_stamp", fail)
        yield


def test_stop_that_cannot_clear_the_mark_keeps_the_log(stopped, monkeypatch):
    with EmbeddedBroker(store=stopped) as broker, failing_stamps(monkeypatch):
        broker.stop()
    assert stamp_of(stopped) & IN_USE
    assert stored(stopped) == ["old"]


def test_stop_during_a_backup_keeps_the_mark_and_the_log(stopped):
    with EmbeddedBroker(store=stopped) as broker, maintenance.snapshot(stopped, "read", verify_log=False):
        send(broker.url, "orders", "new")
        broker.stop()
    assert stamp_of(stopped) & IN_USE
    assert stored(stopped) == ["old", "new"]


@pytest.mark.parametrize("obstacle", ["full disk", "backup"])
def test_mark_that_cannot_be_set_at_the_start_is_set_later(stopped, obstacle, monkeypatch):
    broker = EmbeddedBroker(store=stopped)
    with failing_stamps(monkeypatch) if obstacle == "full disk" else maintenance.snapshot(stopped, "read"):
        broker.start()
        broker._driver.sync()
    with broker:
        assert not stamp_of(stopped) & IN_USE
        send(broker.url, "orders", "new")
        assert stamp_of(stopped) & IN_USE
        copy_as_crashed(stopped, stopped.with_name("crashed"))
    assert stored(stopped.with_name("crashed")) == ["old", "new"]
