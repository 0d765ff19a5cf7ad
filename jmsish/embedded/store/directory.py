"""The files in a store's directory: their names, the lock, and replacing the database so that a crash does no harm."""

from __future__ import annotations

import os
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path, PurePath
from typing import Final
from urllib.parse import quote

from jmsish.broker.store_records import StoreError
from jmsish.drivers.files import flush_to_disk, rename_file

FILE_NAME: Final = "store.db"
LOG_NAME: Final = f"{FILE_NAME}-wal"
INDEX_NAME: Final = f"{FILE_NAME}-shm"
COPY_NAME: Final = f"{FILE_NAME}.new"
"""An unfinished backup, restore or compaction."""
_READY_PREFIX: Final = f"{FILE_NAME}.ready-"
"""A finished copy that is about to replace the database. The rest of its name says where the old files go."""
_DISCARD: Final = "discard"


class DirectoryLock:
    """Excludes other brokers, in this process or another, until :meth:`close` or the death of the process."""

    def __init__(self, directory: Path, advice: str = "stop that one or use another directory") -> None:
        if sys.platform == "win32":
            self._descriptor = os.open(directory / "lock", os.O_RDWR | os.O_CREAT, 0o600)
        else:
            self._descriptor = os.open(directory, os.O_RDONLY)
        try:
            _lock(self._descriptor)
        except OSError as error:
            self.close()
            if not isinstance(error, (BlockingIOError, PermissionError)):
                raise
            raise StoreError(f"the store {str(directory)!r} is in use by another broker or command: {advice}") from None

    def close(self) -> None:
        """Close this process's handle. In a forked child, that leaves the parent's lock in place."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


def _lock(descriptor: int) -> None:
    if sys.platform == "win32":
        import msvcrt

        msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
    else:
        import fcntl

        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)


def database_uri(directory: PurePath, mode: str) -> str:
    """Return the SQLite URI of the database in an absolute directory. ``mode`` is a URI parameter.

    The separators are escaped too, so that SQLite passes the path on unchanged. ``Path.as_uri`` would make the server
    of a UNC path the URI's authority, which SQLite refuses.
    """
    return f"file:{quote(os.fsencode(directory / FILE_NAME), safe='')}?{mode}"


def check_is_directory(directory: Path) -> None:
    if directory.exists() and not directory.is_dir():
        raise StoreError(f"{str(directory)!r} is a file, but a store is a directory")


def make_directory(directory: Path) -> None:
    """Create a private directory and its parents, so that they survive a power failure."""
    check_is_directory(directory)
    missing = [path for path in (directory, *directory.absolute().parents) if not path.exists()]
    directory.mkdir(0o700, parents=True, exist_ok=True)
    for path in missing:
        with suppress(PermissionError):
            _sync_directory(path.absolute().parent)


def check_complete(directory: Path) -> None:
    """Raise StoreError, with the likely cause, unless the directory has a database that is ready to open."""
    check_is_directory(directory)
    if ready_copies(directory):
        cause = "a restore or compaction was interrupted; run it again, or start the broker to finish it"
    elif (directory / FILE_NAME).is_file():
        return
    elif (directory / COPY_NAME).exists():
        cause = f"{COPY_NAME} is left from an interrupted backup or restore; run that command again"
    else:
        cause = f"{FILE_NAME} is missing"
    raise StoreError(f"{str(directory)!r} is not a complete store: {cause}")


def is_new(directory: Path) -> bool:
    """Return whether the directory holds no store, nor any part of one."""
    return not any(os.path.lexists(directory / name) for name in (FILE_NAME, LOG_NAME, INDEX_NAME, COPY_NAME))


@contextmanager
def create_database(path: Path, final_name: str) -> Iterator[sqlite3.Connection]:
    """Yield an empty private database at ``path``, which gets its final name only once it is complete and synced.

    After a failure in a directory without a store, an empty file remains, so that a broker can tell it is incomplete.
    """
    path.touch(0o600)
    os.truncate(path, 0)
    _copy_owner(path)
    try:
        with closing(sqlite3.connect(path, isolation_level=None)) as database:
            database.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")
            yield database
            database.execute("PRAGMA journal_mode = WAL").fetchall()
        _sync(path, os.O_RDWR)
    except BaseException:
        with suppress(OSError):
            os.truncate(path, 0)
            if path.with_name(FILE_NAME).exists():
                path.unlink()
        raise
    rename_file(path, path.with_name(final_name))
    _sync_directory(path.parent)


@contextmanager
def replace_database(directory: Path, keep: Path | None) -> Iterator[sqlite3.Connection]:
    """Yield an empty database that then replaces the locked directory's own.

    The old files move to ``keep``, a new subdirectory, or are deleted if that is None.
    """
    ready_name = _READY_PREFIX + (_DISCARD if keep is None else keep.name)
    with create_database(directory / COPY_NAME, ready_name) as database:
        yield database
    finish_replacement(directory)


def finish_replacement(directory: Path) -> None:
    """Put a finished copy in place, if there is one. Any step may have been done before. Requires the lock."""
    for ready in ready_copies(directory):
        keep = directory / ready.name.removeprefix(_READY_PREFIX)
        if keep.name != _DISCARD:
            make_directory(keep)
            for name in (LOG_NAME, FILE_NAME):
                with suppress(FileNotFoundError):
                    rename_file(directory / name, keep / name)
            _sync_directory(keep)
        for name in (LOG_NAME, INDEX_NAME):
            (directory / name).unlink(missing_ok=True)
        _sync_directory(directory)  # the old log must never meet the new database
        rename_file(ready, directory / FILE_NAME)
        _sync_directory(directory)


def ready_copies(directory: Path) -> list[Path]:
    return list(directory.glob(f"{_READY_PREFIX}*"))


def _copy_owner(path: Path) -> None:
    """Give a file that root creates to the store's owner, whose broker could not open it otherwise."""
    if sys.platform != "win32" and os.geteuid() == 0:
        database = path.with_name(FILE_NAME)
        with suppress(OSError):
            status = (database if database.exists() else path.parent).stat()
            os.chown(path, status.st_uid, status.st_gid)


def _sync_directory(directory: Path) -> None:
    if sys.platform != "win32":
        _sync(directory, os.O_RDONLY)


def _sync(path: Path, flags: int) -> None:
    descriptor = os.open(path, flags)
    try:
        flush_to_disk(descriptor)
    finally:
        os.close(descriptor)
