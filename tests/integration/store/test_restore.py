"""Backups, restores and compaction. A broker never serves, or confirms into, the wrong files."""

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

import jmsish
from jmsish import EmbeddedBroker
from jmsish.broker import StoreError
from jmsish.cli.commands import store as store_command
from jmsish.cli.main import main
from jmsish.embedded.store import directory as store_directory
from jmsish.embedded.store import maintenance, sqlite, wal
from jmsish.embedded.store.directory import DirectoryLock
from tests.integration.store.support import broker_process, command, copy_as_crashed, files, send, stored

posix_only = pytest.mark.skipif(sys.platform == "win32", reason="Windows does not let open files be replaced")


@pytest.fixture
def crashed(tmp_path):
    """A crashed store with "saved" and "later", beside a backup with only "saved"."""
    with EmbeddedBroker(store=tmp_path / "running") as broker:
        send(broker.url, "orders", "saved")
        assert command("backup", broker.store, tmp_path / "backup") == 0
        send(broker.url, "orders", "later")
        copy_as_crashed(broker.store, tmp_path / "data")
    return tmp_path / "data"


@pytest.fixture
def backup(crashed):
    return crashed.with_name("backup")


def assert_refused(directory, reason):
    before = files(directory)
    with pytest.raises(StoreError, match=reason):
        EmbeddedBroker(store=directory)
    assert command("check", directory) == 1
    assert files(directory) == before


def test_backup_copied_over_a_crashed_store_is_restored(crashed, backup):
    shutil.copytree(backup, crashed, dirs_exist_ok=True)
    assert stored(crashed) == ["saved"]


@pytest.mark.parametrize("source", ["backup", "backup that was started", "backup of the first release"])
def test_database_copied_beside_a_foreign_log_is_refused(crashed, backup, source):
    if source == "backup that was started":
        assert stored(backup) == ["saved"]
    elif source == "backup of the first release":
        backup = Path(__file__).parent / "version-1"
    shutil.copy(backup / "store.db", crashed)
    assert_refused(crashed, "was not written for this store.db.*jmsish store restore")


def test_log_is_recognised_after_a_checkpoint(tmp_path, backup):
    with EmbeddedBroker(store=tmp_path / "running") as broker:
        send(broker.url, "orders", bytes(5 << 20))
        send(broker.url, "orders", "starts a new log, and changes no page count")
        copy_as_crashed(broker.store, tmp_path / "copy")
    assert command("check", tmp_path / "copy") == 0
    shutil.copy(backup / "store.db", tmp_path / "copy")
    assert_refused(tmp_path / "copy", "was not written for this store.db")


READERS = ["store check data", "store backup data copy", "store restore data copy", "broker --store data --check"]


@pytest.mark.parametrize("arguments", READERS)
def test_log_that_a_broker_overwrites_during_the_read_is_no_damage(arguments, tmp_path, monkeypatch, capsys):
    inspect, logs = wal._inspect, []

    def inspect_while_the_broker_writes(log):
        for _ in range(8):
            send(broker.url, "traffic", bytes(40_000))
        log.peek()  # the reader has the beginning of this log, and the broker then starts a new one
        with closing(sqlite3.connect("data/store.db")) as database:
            database.execute("PRAGMA wal_checkpoint(RESTART)")
        send(broker.url, "traffic", bytes(150_000))
        logs.append(inspect(log))
        return logs[-1]

    monkeypatch.chdir(tmp_path)
    with EmbeddedBroker(store="data") as broker, monkeypatch.context() as patch:
        send(broker.url, "orders", "saved")
        patch.setattr(wal, "_inspect", inspect_while_the_broker_writes)
        assert main(arguments.split()) == 0
    assert logs[0].damage is not None
    assert "corrupt" not in "".join(capsys.readouterr())
    if "copy" in arguments:
        assert command("check", "copy") == 0
        assert stored("copy") == ["saved"]


@pytest.mark.parametrize("arguments", READERS)
def test_damaged_log_is_reported_although_the_store_is_locked(crashed, arguments, tmp_path, monkeypatch, capsys):
    """A broker that a supervisor keeps restarting holds the lock while it refuses the store."""
    with open(crashed / "store.db-wal", "r+b") as log:
        log.write(b"garbage")
    monkeypatch.chdir(tmp_path)
    with closing(DirectoryLock(crashed)):
        main(arguments.split())
    assert "store.db-wal is damaged" in "".join(capsys.readouterr())
    assert not (tmp_path / "copy" / "store.db").exists()


INCOMPLETE = {
    "interrupted": (lambda path: (path / "store.db").rename(path / "store.db.new"), "interrupted backup"),
    "only the log": (lambda path: (path / "store.db").unlink(), "store.db is missing"),
    "cut short": (lambda path: os.truncate(path / "store.db", (path / "store.db").stat().st_size - 1), "incomplete"),
}


@pytest.mark.parametrize(("damage", "reason"), INCOMPLETE.values(), ids=INCOMPLETE)
def test_incomplete_backup_is_neither_started_nor_restored(crashed, backup, damage, reason):
    damage(backup)
    assert_refused(backup, reason)
    before = files(crashed)
    assert command("restore", backup, crashed) == 1
    assert files(crashed) == before


def interrupt(*arguments):
    raise KeyboardInterrupt


def test_interrupted_backup_does_not_start_and_can_be_repeated(crashed, tmp_path):
    with pytest.raises(KeyboardInterrupt):
        maintenance.backup(crashed, tmp_path / "copy", interrupt)
    assert_refused(tmp_path / "copy", "interrupted backup")
    assert command("backup", crashed, tmp_path / "copy") == 0
    assert stored(tmp_path / "copy") == ["saved", "later"]


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux to make file modes apply to root")
@pytest.mark.parametrize("name", ["store.db", "store.db-wal"])
def test_write_protected_file_is_refused(crashed, name):
    prefix = ["setpriv", "--bounding-set=-dac_override", "--inh-caps=-dac_override"] if os.geteuid() == 0 else []
    if prefix and (not shutil.which("setpriv") or subprocess.run([*prefix, "true"]).returncode):
        pytest.skip("file modes do not restrict this user")
    (crashed / name).chmod(0o400)
    before = files(crashed)
    argv = [*prefix, sys.executable, "-m", "jmsish", "broker", "--port", "0", "--store", crashed]
    result = subprocess.run(argv, capture_output=True, text=True, timeout=60)
    assert result.returncode == 1
    assert f"{name} is not writable" in result.stderr
    assert files(crashed) == before


def replace_directory(directory, backup):
    shutil.rmtree(directory)
    shutil.copytree(backup, directory)


CHANGES = {
    "deleted": (lambda path, _: shutil.rmtree(path), "was deleted", None),
    "log deleted": (lambda path, _: (path / "store.db-wal").unlink(), "store.db-wal was deleted", ["saved", "later"]),
    "replaced": (replace_directory, "changed while the broker was running", ["saved"]),
    "overwritten": (lambda path, backup: shutil.copytree(backup, path, dirs_exist_ok=True), "overwritten", ["saved"]),
}


@posix_only
@pytest.mark.parametrize(("change", "reason", "remaining"), CHANGES.values(), ids=CHANGES)
def test_broker_stops_when_its_files_change(crashed, backup, change, reason, remaining, monkeypatch, caplog):
    monkeypatch.setattr(sqlite, "_RECHECK_SECONDS", -1)  # an operator is slower than this test
    with EmbeddedBroker(store=crashed) as broker:
        broker._driver.sync()
        change(crashed, backup)
        with pytest.raises(jmsish.JMSError):
            send(broker.url, "orders", "must not be confirmed")
        assert not broker.is_running
        with pytest.raises(StoreError, match=reason):
            broker.declare_queue("new")
    assert reason in caplog.text
    if remaining is not None:
        assert stored(crashed) == remaining


@posix_only
def test_files_that_vanish_during_a_write_leave_the_commit_in_doubt(crashed, monkeypatch):
    transact = sqlite.SqliteStore._transact

    def transact_and_move(store, changes):
        transact(store, changes)
        if changes.has_sends:
            crashed.rename(crashed.with_name("moved"))

    monkeypatch.setattr(sqlite.SqliteStore, "_transact", transact_and_move)
    with EmbeddedBroker(store=crashed) as broker, pytest.raises(jmsish.TransactionInDoubtError):
        send(broker.url, "orders", "in doubt")
    assert stored(crashed.with_name("moved")) == ["saved", "later", "in doubt"]


@posix_only
def test_idle_broker_process_exits_with_the_reason(crashed):
    with broker_process("--store", crashed) as (process, _):
        crashed.rename(crashed.with_name("moved"))
        assert process.wait(60) == 1
        assert "was deleted" in process.stderr.readlines()[-1]


def test_restore_keeps_the_previous_store(crashed, backup, capsys):
    assert command("restore", backup, crashed) == 0
    assert "replaced-1" in capsys.readouterr().out
    assert stored(crashed) == ["saved"]
    assert stored(crashed / "replaced-1") == ["saved", "later"]


def test_restore_repairs_a_mixed_store_and_creates_a_missing_one(crashed, backup, tmp_path):
    shutil.copy(backup / "store.db", crashed)
    for directory in (crashed, tmp_path / "new" / "data"):
        assert command("restore", backup, directory) == 0
        assert stored(directory) == ["saved"]


def test_restore_refuses_a_damaged_backup(crashed, backup, capsys):
    with closing(sqlite3.connect(backup / "store.db", isolation_level=None)) as database:
        database.execute("UPDATE bodies SET crc32 = 0")
    before = files(crashed)
    assert command("restore", backup, crashed) == 1
    assert "nothing was restored" in capsys.readouterr().err
    assert files(crashed) == before


def test_restore_and_compact_refuse_a_running_broker(crashed, backup, capsys):
    with EmbeddedBroker(store=crashed):
        assert command("restore", backup, crashed) == command("compact", crashed) == 1
    assert capsys.readouterr().err.count("stop it first") == 2


@pytest.mark.parametrize("action", ["restore", "compact"])
def test_crash_at_any_step_leaves_the_old_or_the_new_store(crashed, backup, action, tmp_path, monkeypatch):
    snapshots, numbers = [], count()

    def with_snapshot(function):
        def run(*arguments, **options):
            snapshots.append(tmp_path / f"snapshot-{next(numbers)}")
            copy_as_crashed(crashed, snapshots[-1])
            return function(*arguments, **options)

        return run

    with monkeypatch.context() as patch:
        steps = (os, "replace"), (Path, "unlink"), (store_directory, "_sync"), (maintenance, "set_stamp")
        for owner, name in steps:
            patch.setattr(owner, name, with_snapshot(getattr(owner, name)))
        assert command(*((action, backup) if action == "restore" else (action,)), crashed) == 0
    results = [stored(snapshot) for snapshot in snapshots]
    old, new = ["saved", "later"], ["saved"] if action == "restore" else ["saved", "later"]
    switch = results.index(new)
    assert results[0] == old
    assert results == [old] * switch + [new] * (len(results) - switch)
    for snapshot in snapshots[switch:] if action == "restore" else ():
        assert stored(snapshot / "replaced-1") == old


def test_backup_and_compacted_store_are_as_small_as_their_contents(crashed, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(store_command, "PROGRESS_SECONDS", 0)
    with EmbeddedBroker(store=crashed) as broker:
        send(broker.url, "files", bytes(2 << 20))
        broker.queue("files").purge()
    for arguments in (("backup", crashed, tmp_path / "copy"), ("compact", crashed)):
        assert command(*arguments) == 0
        assert "copying: 100%" in capsys.readouterr().err
        assert sum(map(len, files(arguments[-1]).values())) < 50_000
        assert stored(arguments[-1]) == ["saved", "later"]


@pytest.mark.skipif(sys.platform == "win32" or os.geteuid() != 0, reason="only root can give files away")
def test_compaction_by_root_keeps_the_owner(crashed):
    os.chown(crashed / "store.db", 1234, 1234)
    assert command("compact", crashed) == 0
    assert (crashed / "store.db").stat().st_uid == 1234


@posix_only
def test_every_new_directory_is_synced_into_its_parent(tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr(store_directory, "_sync", lambda path, flags: synced.append(path))
    EmbeddedBroker(store=tmp_path / "a" / "b" / "data").stop()
    assert {tmp_path, tmp_path / "a", tmp_path / "a" / "b", tmp_path / "a" / "b" / "data"} <= set(synced)
