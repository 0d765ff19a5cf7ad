"""What differs on Windows and macOS, as far as it can be tested anywhere."""

import errno
import os
import sqlite3
import sys
from contextlib import closing
from pathlib import Path, PureWindowsPath
from types import SimpleNamespace

import pytest

import jmsish
from jmsish.drivers import files
from jmsish.embedded.store.directory import database_uri
from tests.integration.store.support import command, send, stored


@pytest.mark.skipif(sys.platform == "win32", reason="relies on a backslash being an ordinary character")
@pytest.mark.parametrize(
    "directory", [r"\\files\share\mon day", r"\\?\C:\data", r"\\?\UNC\files\share\a", r"C:\ü #%41"]
)
def test_windows_path_reaches_the_file_system_unchanged(directory, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with closing(sqlite3.connect(database_uri(PureWindowsPath(directory), "mode=rwc"), uri=True)) as database:
        database.execute("PRAGMA user_version = 1")
    assert os.listdir() == [rf"{directory}\store.db"]


@pytest.mark.skipif(sys.platform != "win32", reason="only Windows has extended paths")
def test_backup_with_an_extended_path_is_restored(tmp_path):
    with jmsish.EmbeddedBroker(store=tmp_path / "data") as broker:
        send(broker.url, "orders", "saved")
    backup = rf"\\?\{tmp_path}\backup"
    assert command("backup", tmp_path / "data", backup) == command("restore", backup, tmp_path / "new") == 0
    assert stored(tmp_path / "new") == ["saved"]


def refuse_renames(monkeypatch, times):
    replace, refusals = os.replace, iter(range(times))

    def refuse(source, target):
        if next(refusals, None) is not None:
            raise PermissionError(errno.EACCES, "Access denied", source)
        replace(source, target)

    monkeypatch.setattr(os, "replace", refuse)


def test_replacement_waits_for_a_reader(tmp_path, monkeypatch):
    monkeypatch.setattr(files, "RENAME_TIMEOUT", 60)
    refuse_renames(monkeypatch, 2)
    files.replace_file(str(tmp_path / "users"), "new")
    assert (tmp_path / "users").read_text() == "new"


def test_replacement_that_stays_refused_names_the_file(tmp_path, monkeypatch):
    monkeypatch.setattr(files, "RENAME_TIMEOUT", 0.01)
    refuse_renames(monkeypatch, 1000)
    with pytest.raises(PermissionError, match="close any program") as raised:
        files.replace_file(str(tmp_path / "users"), "new")
    assert Path(raised.value.filename).name == "users"
    assert os.listdir(tmp_path) == []


@pytest.fixture
def macos(monkeypatch):
    """Record the flushes of a pretended macOS. Its full flush fails with ``error``, if that is set."""
    system = SimpleNamespace(flushes=[], error=None, F_FULLFSYNC=51)

    def fcntl(descriptor, operation):
        assert operation == system.F_FULLFSYNC
        if system.error:
            raise OSError(system.error, "failed")
        system.flushes.append("full")

    system.fcntl, system.flock, system.LOCK_EX, system.LOCK_NB = fcntl, lambda *arguments: None, 2, 4
    monkeypatch.setitem(sys.modules, "fcntl", system)
    monkeypatch.setattr(files, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(os, "fsync", lambda descriptor: system.flushes.append("plain"))
    return system


@pytest.mark.parametrize(("error", "expected"), [(None, "full"), (errno.ENOTSUP, "plain")])
def test_macos_flushes_the_cache_of_the_drive_if_it_can(tmp_path, macos, error, expected):
    macos.error = error
    jmsish.EmbeddedBroker(store=tmp_path).stop()
    macos.flushes.clear()
    assert command("compact", tmp_path) == 0
    assert set(macos.flushes) == {expected}
    macos.flushes.clear()
    files.replace_file(str(tmp_path / "users"), "new")
    assert macos.flushes == [expected]


def test_failed_flush_on_macos_keeps_the_old_file(tmp_path, macos):
    (tmp_path / "users").write_text("old")
    macos.error = errno.EIO
    with pytest.raises(OSError, match="failed"):
        files.replace_file(str(tmp_path / "users"), "new")
    assert (tmp_path / "users").read_text() == "old"
