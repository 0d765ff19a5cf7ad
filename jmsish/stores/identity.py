"""Verify that a database and a log belong together, and that a running broker still writes to the files at its path.

SQLite checks neither. Each start of a broker and each copy of a store therefore puts a random *stamp* into the database
header, as its schema cookie (section 1.3.9 of the SQLite file format). The log carries the stamp in its copies of the
first page.
"""

from __future__ import annotations

import os
import secrets
import sqlite3
import struct
from pathlib import Path
from typing import Final

from jmsish.broker.store_records import StoreError
from jmsish.stores.directory import FILE_NAME, LOG_NAME
from jmsish.stores.errors import StoreLost, damaged
from jmsish.stores.wal import read_log

_HEADER: Final = struct.Struct(">16sH10xI8xI")  # magic, page size, page count, schema cookie


def set_stamp(database: sqlite3.Connection) -> None:
    database.execute(f"PRAGMA schema_version = {secrets.randbits(30)}")


def check_files(directory: Path) -> bool:
    """Return whether there is a log to replay. Raise StoreError if it is damaged or foreign, or the database is short.

    SQLite would silently drop every transaction after the damage, and replay any log onto any database.
    """
    try:
        return _check_files(directory)
    except StoreError:
        return _check_files(directory)  # a running broker may have been writing, so look twice


def _check_files(directory: Path) -> bool:
    log = read_log(directory / LOG_NAME)
    with open(directory / FILE_NAME, "rb") as file:
        magic, page_size, pages, stamp = _parse_header(file.read(_HEADER.size))
        size = os.fstat(file.fileno()).st_size
    if log is None:
        if magic.startswith(b"SQLite") and size < page_size * pages:
            raise damaged(directory, f"{FILE_NAME} is incomplete: it has {size} of {page_size * pages} bytes")
        return False
    if log.damage is not None:
        raise damaged(directory, f"{LOG_NAME} is damaged at byte {log.damage}")
    if log.stamps and stamp not in log.stamps:
        raise StoreError(
            f"the store {str(directory)!r} mixes two stores: {LOG_NAME} was not written for this {FILE_NAME}, as "
            "happens when a backup is copied over a crashed store; it was not changed, use `jmsish store restore`"
        )
    return True


def _parse_header(data: bytes) -> tuple[bytes, int, int, int]:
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

    def start(self, stamp: int) -> None:
        """Begin watching, now that the log exists. ``stamp`` is the latest, which may be only in the log so far."""
        self._stamps = {stamp, self._read_stamp()}
        self._inodes = [(status.st_dev, status.st_ino) for status in map(os.stat, self._paths)]
        self.check()

    def check(self) -> None:
        """Raise StoreLost if the files are no longer the ones that were opened."""
        database, log = self.check_paths()
        if database.st_mtime_ns != self._modified:
            self._modified, self.checkpointed = database.st_mtime_ns, True
            if self._read_stamp() not in self._stamps:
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
        for path, inode in zip(self._paths, self._inodes, strict=True):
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

    def _read_stamp(self) -> int:
        self._file.seek(0)
        return _parse_header(self._file.read(_HEADER.size))[3]

    def close(self) -> None:
        self._file.close()
