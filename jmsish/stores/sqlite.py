"""A message store in one SQLite database, as specified in ``docs/reference/store-format.md``."""

from __future__ import annotations

import json
import os
import shutil
import sqlite3
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import chain
from pathlib import Path
from typing import Any, Final
from zlib import crc32

from jmsish.broker.store_records import Changes, MessageRecord, StoredState, StoreError
from jmsish.stores.wal import find_damage

FILE_NAME: Final = "store.db"
LOG_NAME: Final = f"{FILE_NAME}-wal"
FORMAT_VERSION: Final = 1
APPLICATION_ID: Final = int.from_bytes(b"JMSH", "big")

RESERVE_BYTES: Final = 32 << 20
"""Disk space that sends may not use, so that acknowledgements can still be recorded. At most a quarter of the disk."""

_MAX_IDLE_LOG_BYTES: Final = 16 << 20
_LOG_INDEX_BYTES: Final = 32 << 10
_MAX_VARIABLES: Final = 999
"""Parameters per statement that every SQLite version accepts."""
_MAX_STATEMENT_BYTES: Final = 1 << 19
"""Limit on the data in one statement. It is small because each cached statement keeps a copy of its last parameters."""

_SCHEMA: Final = f"""
PRAGMA application_id = {APPLICATION_ID};
PRAGMA user_version = {FORMAT_VERSION};
CREATE TABLE bodies (
    id INTEGER PRIMARY KEY,
    crc32 INTEGER NOT NULL,
    data BLOB NOT NULL
);
CREATE TABLE messages (
    body INTEGER NOT NULL,
    queue INTEGER NOT NULL,
    position INTEGER NOT NULL,
    size INTEGER NOT NULL,
    priority INTEGER NOT NULL,
    delivery_count INTEGER NOT NULL,
    attempts INTEGER NOT NULL,
    expires REAL NOT NULL,
    due REAL NOT NULL,
    state INTEGER NOT NULL,
    group_id TEXT,
    closes_group INTEGER NOT NULL,
    error TEXT,
    PRIMARY KEY (body, queue, position)
) WITHOUT ROWID;
CREATE TABLE definitions (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    value TEXT NOT NULL,
    PRIMARY KEY (kind, name)
) WITHOUT ROWID;
PRAGMA journal_mode = WAL;
"""

# Inserting keys into this connection-local view deletes their records, and any body that loses its last one.
_DELETION_VIEW: Final = """
CREATE TEMP VIEW deletions AS SELECT 0 AS body, 0 AS queue, 0 AS position;
CREATE TEMP TRIGGER delete_message INSTEAD OF INSERT ON deletions BEGIN
    DELETE FROM messages WHERE body = new.body AND queue = new.queue AND position = new.position;
    DELETE FROM bodies WHERE id = new.body AND NOT EXISTS (SELECT 1 FROM messages WHERE body = new.body);
END;
"""

# Inserting into this view stores a record together with its body.
_SEND_VIEW: Final = f"""
CREATE TEMP VIEW sends AS SELECT *, 0 AS crc32, NULL AS data FROM messages;
CREATE TEMP TRIGGER store_message INSTEAD OF INSERT ON sends BEGIN
    REPLACE INTO bodies VALUES (new.body, new.crc32, new.data);
    REPLACE INTO messages VALUES ({",".join(f"new.{column}" for column in MessageRecord._fields)});
END;
"""
_MAX_SENDS: Final = _MAX_VARIABLES // (len(MessageRecord._fields) + 2)


class DirectoryLock:
    """Excludes other brokers, in this process or another, until :meth:`release` or the death of the process."""

    def __init__(self, directory: Path) -> None:
        if sys.platform == "win32":
            self._descriptor = os.open(directory / "lock", os.O_RDWR | os.O_CREAT, 0o600)
        else:
            self._descriptor = os.open(directory, os.O_RDONLY)
        try:
            _lock(self._descriptor)
        except OSError as error:
            self.release()
            if not isinstance(error, (BlockingIOError, PermissionError)):
                raise
            raise StoreError(
                f"the store {str(directory)!r} is in use by another broker: stop that one or use another directory"
            ) from None

    def release(self) -> None:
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


class SqliteStore:
    """A locked store directory, created if necessary.

    The database is read-only until :meth:`start_writing`, so a store that fails to load is left untouched.
    """

    def __init__(self, directory: str | os.PathLike[str]) -> None:
        self.directory = Path(directory).absolute()
        with translate_errors("open", self.directory):
            self.directory.mkdir(0o700, parents=True, exist_ok=True)
            self.lock = DirectoryLock(self.directory)
            try:
                has_log = check_log(self.directory)
                if not (has_log or (self.directory / FILE_NAME).exists()):
                    with create_database(self.directory) as database:
                        database.executescript(_SCHEMA)
                # Without a log to replay, "immutable" keeps SQLite from creating its side files.
                self._database = connect(self.directory, "mode=ro" if has_log else "immutable=1")
            except BaseException:
                self.lock.release()
                raise

    @property
    def size(self) -> int:
        """Bytes of the database and its log."""
        total = 0
        for name in (FILE_NAME, LOG_NAME):
            with suppress(OSError):
                total += (self.directory / name).stat().st_size
        return total

    def load(self) -> StoredState:
        """Return the definitions and a lazy iterator over the message records. No bodies are read."""
        with translate_errors("read", self.directory):
            rows = self._database.execute("SELECT kind, name, value FROM definitions")
            return StoredState({(kind, name): json.loads(value) for kind, name, value in rows}, self._records())

    def _records(self) -> Iterator[MessageRecord]:
        with translate_errors("read", self.directory):
            self._database.execute("SELECT min(id) FROM bodies UNION ALL SELECT max(id) FROM bodies").fetchall()
            yield from map(
                MessageRecord._make, self._database.execute("SELECT * FROM messages ORDER BY queue, position")
            )

    def start_writing(self) -> None:
        with translate_errors("open", self.directory):
            self._database.close()
            self._database = connect(self.directory, "mode=rw")
            self._database.executescript(f"""
                PRAGMA journal_mode = WAL;
                PRAGMA synchronous = FULL;
                PRAGMA fullfsync = ON;  -- on macOS, fsync does not flush the drive's cache
                PRAGMA secure_delete = OFF;  -- some builds would overwrite every consumed body
                PRAGMA journal_size_limit = {_MAX_IDLE_LOG_BYTES};
                {_DELETION_VIEW}
                {_SEND_VIEW}
            """)

    def write(self, changes: Changes) -> None:
        """Apply all changes or none, and return once they are synced. Errors reach clients, so they omit the path."""
        database = self._database
        try:
            if changes.has_sends:
                self._check_space(sum(map(len, changes.bodies.values())))
            try:
                if rows := _as_sends(changes):
                    self._insert("INSERT INTO sends", rows)
                else:
                    database.execute("BEGIN IMMEDIATE")
                    self._apply(changes)
                    database.execute("COMMIT")
            except BaseException:
                self._undo()
                raise
        except (sqlite3.Error, OSError) as error:
            reason = error.strerror if isinstance(error, OSError) else error
            if is_corruption(error):
                reason = f"it is corrupt ({error}); run `jmsish store check` and restore it from a backup"
            raise StoreError(f"cannot write to the broker's store: {reason}") from error

    def _apply(self, changes: Changes) -> None:
        messages, definitions = changes.messages, changes.definitions
        bodies = [(body_id, crc32(data), data) for body_id, data in changes.bodies.items()]
        largest = max(map(len, changes.bodies.values()), default=1)
        self._insert("REPLACE INTO bodies", bodies, max_rows=max(1, _MAX_STATEMENT_BYTES // largest))
        self._insert("REPLACE INTO messages", [record for record in messages.values() if record is not None])
        self._insert("INSERT INTO deletions", [key for key, record in messages.items() if record is None])
        values = [(*key, json.dumps(value)) for key, value in definitions.items() if value is not None]
        self._insert("REPLACE INTO definitions", values)
        for key, value in definitions.items():
            if value is None:
                self._database.execute("DELETE FROM definitions WHERE kind = ? AND name = ?", key)

    def _insert(self, statement: str, rows: Sequence[Sequence[Any]], max_rows: int = _MAX_VARIABLES) -> None:
        """Insert many rows per statement. ``executemany`` would compete with the broker for the GIL after every row."""
        if not rows:
            return
        width = len(rows[0])
        placeholder, step = f"({','.join('?' * width)})", min(max_rows, _MAX_VARIABLES // width)
        for start in range(0, len(rows), step):
            chunk = rows[start : start + step]
            parameters = list(chain.from_iterable(chunk))
            sql = f"{statement} VALUES {','.join([placeholder] * len(chunk))}"
            self._database.execute(sql, parameters)

    def _undo(self) -> None:
        """Clean up after a failed write, as far as the disk allows."""
        for statement in (
            "ROLLBACK",
            # If only the sync failed, the log holds a complete transaction that a crash would revive. Overwrite it.
            f"PRAGMA user_version = {FORMAT_VERSION}",
            # Let the next write reuse the log instead of extending it.
            "PRAGMA wal_checkpoint(PASSIVE)",
        ):
            with suppress(sqlite3.Error):
                self._database.execute(statement).fetchall()

    def _check_space(self, size: int) -> None:
        """Refuse ``size`` bytes of new bodies if they would eat into the reserve. Free pages count as space."""
        disk = shutil.disk_usage(self.directory)
        reserve = min(RESERVE_BYTES, disk.total // 4)
        shortfall = 2 * size + reserve - disk.free  # a body is written to the log and then to the database
        if shortfall > 0 and disk.total:
            query = "SELECT freelist_count * page_size FROM pragma_freelist_count, pragma_page_size"
            if self._database.execute(query).fetchall()[0][0] < shortfall:
                raise StoreError(
                    f"cannot write to the broker's store: the disk is full ({disk.free} bytes free, {reserve} reserved)"
                )

    def read(self, body_ids: Sequence[int]) -> dict[int, bytes]:
        with translate_errors("read", self.directory):
            return read_bodies(self._database, body_ids)

    def close(self) -> None:
        try:
            self._database.close()
        finally:
            self.lock.release()


def _as_sends(changes: Changes) -> list[tuple[Any, ...]] | None:
    """Return rows for the ``sends`` view if one statement, which is atomic by itself, can make all the changes.

    Each statement hands the GIL to the broker's thread several times, and an explicit transaction needs four
    statements.
    """
    bodies, records = changes.bodies, changes.messages.values()
    if changes.definitions or not len(bodies) == len(records) <= _MAX_SENDS:
        return None
    if sum(map(len, bodies.values())) > _MAX_STATEMENT_BYTES:
        return None
    pairs = zip(records, bodies.items(), strict=True)
    rows = [(*record, crc32(data), data) for record, (body_id, data) in pairs if record and record.body == body_id]
    return rows if len(rows) == len(records) else None


def check_log(directory: Path) -> bool:
    """Return whether there is a write-ahead log, and raise StoreError if the log is damaged.

    SQLite itself would silently drop every transaction after the damage.
    """
    path = directory / LOG_NAME
    try:
        offset = find_damage(path)
        # A running broker may have been writing that frame, so look twice.
        if offset is not None and find_damage(path) == offset:
            raise damaged(directory, f"{path.name} is damaged at byte {offset}")
    except FileNotFoundError:
        return False
    return True


def read_bodies(database: sqlite3.Connection, body_ids: Sequence[int]) -> dict[int, bytes]:
    """Return the bodies that exist and are intact."""
    bodies: dict[int, bytes] = {}
    for start in range(0, len(body_ids), _MAX_VARIABLES):
        chunk = body_ids[start : start + _MAX_VARIABLES]
        query = f"SELECT id, crc32, CAST(data AS BLOB) FROM bodies WHERE id IN ({','.join('?' * len(chunk))})"
        try:
            rows = database.execute(query, chunk)
            bodies.update((body_id, data) for body_id, checksum, data in rows if data and crc32(data) == checksum)
        except sqlite3.DatabaseError as error:
            if not is_corruption(error):
                raise
            for body_id in chunk if len(chunk) > 1 else ():  # salvage those on intact pages
                bodies.update(read_bodies(database, [body_id]))
    return bodies


def connect(directory: Path, mode: str) -> sqlite3.Connection:
    """Open an existing database and verify its format. ``mode`` is a SQLite URI parameter."""
    path = directory.absolute() / FILE_NAME
    if not path.is_file():
        raise StoreError(f"{str(directory)!r} is not a complete store: {FILE_NAME} is missing")
    if not path.stat().st_size:  # SQLite would take it for a new database and delete its log
        raise damaged(directory, f"{FILE_NAME} is empty")
    database = sqlite3.connect(
        f"{path.as_uri()}?{mode}", uri=True, isolation_level=None, check_same_thread=False, cached_statements=64
    )
    try:
        database.execute("PRAGMA temp_store = MEMORY")
        ((application, version),) = database.execute("SELECT * FROM pragma_application_id, pragma_user_version")
        if application != APPLICATION_ID or version < 1:
            raise StoreError(f"{str(path)!r} is a database of another program, not a jmsish store")
        if version > FORMAT_VERSION:
            raise StoreError(
                f"the store {str(directory)!r} has the newer format version {version}; "
                f"this release reads version {FORMAT_VERSION}, so upgrade jmsish"
            )
    except BaseException:
        database.close()
        raise
    return database


@contextmanager
def create_database(directory: Path) -> Iterator[sqlite3.Connection]:
    """Yield an empty private database that becomes the directory's store only once it is complete and synced."""
    temporary = directory / f"{FILE_NAME}.new"
    temporary.unlink(missing_ok=True)
    temporary.touch(0o600, exist_ok=False)
    try:
        with closing(sqlite3.connect(temporary, isolation_level=None)) as database:
            database.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")
            yield database
        _sync(temporary, os.O_RDWR)
        temporary.replace(directory / FILE_NAME)
    finally:
        temporary.unlink(missing_ok=True)
    if sys.platform != "win32":
        _sync(directory, os.O_RDONLY)
        with suppress(PermissionError):
            _sync(directory.parent, os.O_RDONLY)


def _sync(path: Path, flags: int) -> None:
    descriptor = os.open(path, flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def damaged(directory: Path, detail: object) -> StoreError:
    return StoreError(
        f"the store {str(directory)!r} is corrupt ({detail}); it was not changed, restore it from a backup"
    )


def is_corruption(error: Exception) -> bool:
    """Return whether an error means that the database file is damaged.

    ``sqlite3`` raises ``DatabaseError`` itself, not a subclass, for SQLITE_CORRUPT and SQLITE_NOTADB.
    """
    return type(error) is sqlite3.DatabaseError or isinstance(error, ValueError)


@contextmanager
def translate_errors(action: str, directory: Path) -> Iterator[None]:
    try:
        yield
    except (sqlite3.Error, OSError, json.JSONDecodeError, UnicodeDecodeError) as error:
        if is_corruption(error):
            raise damaged(directory, error) from error
        hint = "; its disk is full" if _is_disk_full(directory) else ""
        raise StoreError(f"cannot {action} the store {str(directory)!r}: {error}{hint}") from error


def _is_disk_full(directory: Path) -> bool:
    """Return whether SQLite has no room for its index of the log, which it reports only as "disk I/O error"."""
    try:
        disk = shutil.disk_usage(directory)
    except OSError:
        return False
    return disk.free < _LOG_INDEX_BYTES < disk.total
