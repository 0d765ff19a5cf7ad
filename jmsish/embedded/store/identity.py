"""Verify that a database and a log belong together, and that a running broker still writes to the files at its path.

SQLite checks neither. Each start of a broker and each copy of a store therefore puts a random *stamp* into the database
header, as its schema cookie (section 1.3.9 of the SQLite file format). The log carries the stamp in its copies of the
first page.

One bit of the stamp marks the database as *in use*: it may be incomplete without its log.
"""

from __future__ import annotations

import hashlib
import os
import secrets
import sqlite3
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

from jmsish.broker.store_records import StoreError
from jmsish.embedded.store.directory import FILE_NAME, LOG_NAME
from jmsish.embedded.store.errors import StoreLost, damaged
from jmsish.embedded.store.wal import read_log

_HEADER: Final = struct.Struct(">16sHB9xI8xI")  # magic, page size, write version, page count, schema cookie
_ROLLBACK_JOURNAL: Final = 1  # the write version of a database that is not in WAL mode (section 1.3.3)
IN_USE: Final = 1 << 30


class MissingLogError(StoreError):
    """A database that is marked as in use has no log."""


def set_stamp(database: sqlite3.Connection, *, in_use: bool = False) -> None:
    database.execute(f"PRAGMA schema_version = {secrets.randbelow(IN_USE) | (IN_USE if in_use else 0)}")


def check_files(directory: Path) -> bool:
    """Return whether there is a log to replay. Nothing may write to the store meanwhile.

    Raises:
        StoreError: The log is damaged, foreign or missing, or the database is short. SQLite would silently drop every
            transaction after the damage, and replay any log onto any database.
    """
    log = read_log(directory / LOG_NAME)
    with open(directory / FILE_NAME, "rb") as file:
        magic, page_size, write_version, pages, stamp = _parse_header(file.read(_HEADER.size))
        size = os.fstat(file.fileno()).st_size
    if log is None:
        if magic.startswith(b"SQLite") and size < page_size * pages:
            raise damaged(directory, f"{FILE_NAME} is incomplete: it has {size} of {page_size * pages} bytes")
        # VACUUM INTO copies the mark, but into a database that is not in WAL mode, and so never had a log.
        if magic.startswith(b"SQLite") and stamp & IN_USE and write_version != _ROLLBACK_JOURNAL:
            raise MissingLogError(
                f"the store {str(directory)!r} was not stopped cleanly, and its log {LOG_NAME} is missing or empty, so "
                "it may lack confirmed messages and repeat consumed ones; it was not changed: put the log back, "
                "restore a backup, or run `jmsish store accept-missing-log`, which loses nothing if another SQLite "
                "program has opened the store and merged the log"
            )
        return False
    if log.damage is not None:
        raise damaged(directory, f"{LOG_NAME} is damaged at byte {log.damage}")
    if log.stamps and stamp not in log.stamps:
        raise StoreError(
            f"the store {str(directory)!r} mixes two stores: {LOG_NAME} was not written for this {FILE_NAME}, as "
            "happens when a backup is copied over a crashed store; it was not changed, use `jmsish store restore`"
        )
    return True


def check_unlocked_files(directory: Path) -> bool:
    """Do what ``check_files`` does, for a store that a broker may be using.

    A log that is overwritten during the read looks damaged, so an error counts only if the files have not changed.
    A broker that changes them has checked them at its start. Its lock would prove less: a broker also holds the lock
    while it refuses a damaged store. Trying the lock could also fail a broker's start.
    """
    before = _fingerprint(directory)
    try:
        return check_files(directory)
    except StoreError:
        if _fingerprint(directory) == before:
            raise
        return True


def _fingerprint(directory: Path) -> bytes:
    """Return a hash of what ``check_files`` reads. A modification time can be too coarse to show a write."""
    with open(directory / FILE_NAME, "rb") as database:
        digest = hashlib.sha256(database.read(_HEADER.size))
    with suppress(FileNotFoundError), open(directory / LOG_NAME, "rb") as log:
        while piece := log.read(1 << 20):
            digest.update(piece)
    return digest.digest()


def _parse_header(data: bytes) -> tuple[bytes, int, int, int, int]:
    return _HEADER.unpack(data.ljust(_HEADER.size, b"\0"))


class FileWatch:
    """Notices that the open files of a store were deleted, replaced or overwritten.

    Close it only after the database: closing any descriptor of a file releases the process's POSIX locks on that file.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._paths = str(directory / FILE_NAME), str(directory / LOG_NAME)
        self._file = open(self._paths[0], "r+b", buffering=0)  # noqa: SIM115
        self._stamps: set[int] = set()
        self._inodes: list[tuple[int, int]] = []
        self._modified = self._log_size = 0
        self._problem: str | None = None
        self.overwritten = False
        self.checkpointed = False
        """Set when the database file has changed, which means that SQLite is about to start a new log."""
        self.size = 0
        """Bytes of the database and its log at the last check."""

    def expect(self, stamp: int) -> None:
        """Accept a new stamp, which may be only in the log so far."""
        self._stamps.add(stamp)

    def start(self) -> None:
        """Begin watching, now that the log exists."""
        self.expect(self.read_stamp())
        self._inodes = [(status.st_dev, status.st_ino) for status in map(os.stat, self._paths)]
        self.check()

    def check(self) -> None:
        """Raise StoreLost if the files are no longer the ones that were opened."""
        database, log = self.check_paths()
        if database.st_mtime_ns != self._modified:
            self._modified, self.checkpointed = database.st_mtime_ns, True
            if self.read_stamp() not in self._stamps:
                self.overwritten = True
                raise self._lost(f"{FILE_NAME} was overwritten")
        elif self._log_size and not log.st_size:
            raise self._lost(f"{LOG_NAME} was emptied")
        self._log_size, self.size = log.st_size, database.st_size + log.st_size

    def check_paths(self) -> list[os.stat_result]:
        """Raise StoreLost if a file was deleted or replaced, and return the status of each. Safe in any thread."""
        if self._problem is not None:
            raise self._lost(self._problem)
        found = []
        for path, inode in zip(self._paths, self._inodes, strict=False):  # no inodes before `start`
            try:
                status = os.stat(path)
            except FileNotFoundError:
                raise self._lost(f"{os.path.basename(path)} was deleted or moved") from None
            except OSError as error:
                raise self._lost(f"{os.path.basename(path)} became inaccessible ({error.strerror})") from None
            if (status.st_dev, status.st_ino) != inode:
                raise self._lost(f"{os.path.basename(path)} was replaced")
            found.append(status)
        return found

    def _lost(self, problem: str) -> StoreLost:
        self._problem = problem
        return StoreLost(
            f"the store {str(self._directory)!r} changed while the broker was running: {problem}; "
            "stop a broker before you restore, move or delete its store"
        )

    def read_stamp(self) -> int:
        """Return the stamp in the database file itself, whatever the log says."""
        self._file.seek(0)
        return _parse_header(self._file.read(_HEADER.size))[-1]

    def close(self) -> None:
        self._file.close()
