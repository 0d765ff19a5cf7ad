"""A message store in one SQLite database, as specified in ``docs/bundled-broker/store-format.md``."""

from __future__ import annotations

import json
import os
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from itertools import chain
from pathlib import Path
from typing import Any, Final
from zlib import crc32

from jmsish._util.time import monotonic
from jmsish.broker.store_records import Changes, MessageRecord, StoredState, StoreError
from jmsish.embedded.store.directory import (
    COPY_NAME,
    FILE_NAME,
    INDEX_NAME,
    LOG_NAME,
    DirectoryLock,
    check_complete,
    create_database,
    database_uri,
    finish_replacement,
    is_new,
    make_directory,
)
from jmsish.embedded.store.errors import damaged, is_corruption, translate_errors
from jmsish.embedded.store.identity import IN_USE, FileWatch, check_files, set_stamp
from jmsish.embedded.store.repacking import Gaps
from jmsish.embedded.store.reserve import DiskReserve

FORMAT_VERSION: Final = 2
APPLICATION_ID: Final = int.from_bytes(b"JMSH", "big")

_RECHECK_SECONDS: Final = 0.02
"""The files are checked after every write, and also before it if the last check is older than this."""
_REPACK_SECONDS: Final = 1.0
"""How long a write that lacks space may spend on freeing pages. The next one continues."""
_LOG_PAGES: Final = 1000
_LARGE_WRITE: Final = 500
"""Records from which a write without sends starts with a checkpoint, because its log might leave no room for one."""
_MAX_VARIABLES: Final = 999
"""Parameters per statement that every SQLite version accepts."""
_MAX_STATEMENT_BYTES: Final = 1 << 19
"""Limit on the data in one statement. It is small because each cached statement keeps a copy of its last parameters."""

SCHEMA: Final = f"""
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
"""

# Inserting keys into these connection-local views deletes their records. The first also deletes any body that loses its
# last record.
_DELETION_VIEW: Final = """
CREATE TEMP VIEW deletions AS SELECT 0 AS body, 0 AS queue, 0 AS position;
CREATE TEMP TRIGGER delete_message INSTEAD OF INSERT ON deletions BEGIN
    DELETE FROM messages WHERE body = new.body AND queue = new.queue AND position = new.position;
    DELETE FROM bodies WHERE id = new.body AND NOT EXISTS (SELECT 1 FROM messages WHERE body = new.body);
END;
CREATE TEMP VIEW record_deletions AS SELECT * FROM deletions;
CREATE TEMP TRIGGER delete_record INSTEAD OF INSERT ON record_deletions BEGIN
    DELETE FROM messages WHERE body = new.body AND queue = new.queue AND position = new.position;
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


class SqliteStore:
    """A locked store directory, created if necessary.

    The database is read-only until :meth:`start_writing`, so a store whose broker fails to start is left untouched.
    """

    def __init__(self, directory: str | os.PathLike[str]) -> None:
        self.directory = directory = Path(directory).absolute()
        with translate_errors("open", directory), ExitStack() as resources:
            make_directory(directory)
            self.lock = resources.enter_context(closing(DirectoryLock(directory)))
            finish_replacement(directory)
            if is_new(directory):
                with create_database(directory / f"{FILE_NAME}.init", FILE_NAME) as database:
                    database.executescript(SCHEMA)
            check_complete(directory)
            has_log = check_files(directory)
            _check_writable(directory)
            self.files = resources.enter_context(closing(FileWatch(directory)))
            self._reserve = DiskReserve(directory)
            resources.callback(self._reserve.release)
            # Without a log to replay, "immutable" keeps SQLite from creating its side files.
            self._database = connect(directory, "mode=ro" if has_log else "immutable=1")
            resources.callback(self._database.close)
            self.version = self._pragma("user_version")
            """The format version. The first write of definitions migrates the store to the current one."""
            self._resources = resources.pop_all()
        self._gaps = Gaps()
        self._is_writing = False
        self._stamp: int | None = None
        """The stamp with which this broker has marked the store as in use."""
        self._is_marked = False
        """Whether that stamp has reached the database file."""
        self._checked_at = 0.0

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
            (self.directory / COPY_NAME).unlink(missing_ok=True)  # from an interrupted restore or compaction
            self._database = connect(self.directory, "mode=rw")
            self._is_writing = True
            self._database.executescript(f"""
                PRAGMA journal_mode = WAL;
                PRAGMA synchronous = FULL;
                PRAGMA fullfsync = ON;  -- on macOS, fsync does not flush the drive's cache
                PRAGMA secure_delete = OFF;  -- some builds would overwrite every consumed body
                PRAGMA journal_size_limit = {self._reserve.size // 2};
                BEGIN IMMEDIATE;  -- fails if SQLite has fallen back to reading only
                ROLLBACK;
                {_DELETION_VIEW}
                {_SEND_VIEW}
            """)
            self._limit_log()
            self._mark_in_use()
            self.files.start()
            self._reserve.free_space()

    def _limit_log(self) -> None:
        # A checkpoint can grow the database by the size of the log, which must therefore be well within the reserve.
        self._pragma(f"wal_autocheckpoint = {min(_LOG_PAGES, self._reserve.size // 4 // self._pragma('page_size'))}")

    def _mark_in_use(self) -> None:
        """Try to put the mark into the database file. A full disk or a running backup can delay that.

        Format 1 gets no mark before its migration, because the release that wrote it would not clear one.
        """
        with suppress(sqlite3.Error, OSError):
            if self._stamp is None and self.version == FORMAT_VERSION:
                self._stamp = self._restamp(in_use=True)
            self._checkpoint()
            self._is_marked = self.files.read_stamp() == self._stamp

    def _restamp(self, *, in_use: bool) -> int:
        """Give the database a new stamp, so that no earlier copy matches its log, and return it."""
        # Until a checkpoint, the database has the old stamp, so the log must have both.
        self._pragma("wal_autocheckpoint = 0")
        try:
            self._database.execute(f"PRAGMA user_version = {self.version}")
            set_stamp(self._database, in_use=in_use)
        finally:
            self._limit_log()
        stamp = self._pragma("schema_version")
        self.files.expect(stamp)
        return stamp

    def _pragma(self, text: str) -> int:
        value: int = self._database.execute(f"PRAGMA {text}").fetchall()[0][0]
        return value

    def write(self, changes: Changes) -> None:
        """Apply all changes or none, and return once they are synced.

        Raises:
            StoreError: Nothing was written. This error reaches clients, so it omits the path.
            StoreLost: The files were deleted or replaced, and the changes may or may not be in them.
        """
        if monotonic() - self._checked_at > _RECHECK_SECONDS:
            self.files.check()
        try:
            if changes.bodies:
                self._check_space(changes)
            elif len(changes.messages) >= _LARGE_WRITE:
                self._checkpoint()
            self._attempt(lambda: self._transact(changes))
            if not self._is_marked:
                self._mark_in_use()
        except (sqlite3.Error, OSError, MemoryError) as error:
            reason = error.strerror if isinstance(error, OSError) else str(error) or "the broker is out of memory"
            if is_corruption(error):
                reason = f"it is corrupt ({error}); run `jmsish store check` and restore it from a backup"
            raise StoreError(f"cannot write to the broker's store: {reason}") from error
        finally:
            self._checked_at = 0.0
            self.files.check()
            self._checked_at = monotonic()

    def _attempt(self, transaction: Callable[[], None]) -> None:
        """Run a transaction. If that fails, release the reserve's ballast and try again."""
        while True:
            try:
                return transaction()
            except BaseException as error:
                released = isinstance(error, sqlite3.OperationalError) and self._reserve.release()
                self._undo()
                if not released:
                    raise

    def _transact(self, changes: Changes) -> None:
        # Formats 1 and 2 differ only in definitions, and the first write of definitions replaces all of them.
        version = FORMAT_VERSION if changes.definitions else self.version
        # Setting the version writes the first page, which gives a new log its stamp.
        needs_header = self.files.checkpointed or version != self.version
        if not needs_header and (rows := _as_sends(changes)):
            self._insert("INSERT INTO sends", rows)
            return
        self._database.execute("BEGIN IMMEDIATE")
        if needs_header:
            self._database.execute(f"PRAGMA user_version = {version}")
        self._apply(changes)
        self._database.execute("COMMIT")
        self.version, self.files.checkpointed = version, False

    def _apply(self, changes: Changes) -> None:
        messages, definitions = changes.messages, changes.definitions
        deletions = [key for key, record in messages.items() if record is None]
        if deletions:
            self._gaps.add(min(deletions)[0], max(deletions)[0])
        self._insert_bodies(changes.bodies)
        self._insert("REPLACE INTO messages", [record for record in messages.values() if record is not None])
        self._insert("INSERT INTO record_deletions" if changes.keeps_bodies else "INSERT INTO deletions", deletions)
        values = [(*key, json.dumps(value)) for key, value in definitions.items() if value is not None]
        self._insert("REPLACE INTO definitions", values)
        for key, value in definitions.items():
            if value is None:
                self._database.execute("DELETE FROM definitions WHERE kind = ? AND name = ?", key)

    def _insert_bodies(self, bodies: dict[int, bytes]) -> None:
        rows = []
        for body_id, data in bodies.items():
            if len(data) > _MAX_STATEMENT_BYTES:
                self._insert_large(body_id, data)
            else:
                rows.append((body_id, crc32(data), data))
        largest = max((len(row[2]) for row in rows), default=1)
        self._insert("REPLACE INTO bodies", rows, max_rows=max(1, _MAX_STATEMENT_BYTES // largest))

    def _insert_large(self, body_id: int, data: bytes) -> None:
        """Insert a body. As a parameter, it is copied twice, and one copy stays with the cached statement."""
        self._database.execute("REPLACE INTO bodies VALUES (?, ?, zeroblob(?))", (body_id, crc32(data), len(data)))
        with self._database.blobopen("bodies", "data", body_id) as blob:
            blob.write(data)  # inserts nothing, but frees that copy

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
        # If only the sync failed, the log holds a complete transaction that a crash would revive. Overwrite it.
        for statement in ("ROLLBACK", f"PRAGMA user_version = {self.version}"):
            with suppress(sqlite3.Error):
                self._database.execute(statement)
        self._checkpoint()

    def _checkpoint(self) -> None:
        """Let the next write reuse the log instead of extending it."""
        with suppress(sqlite3.Error):
            self._pragma("wal_checkpoint(PASSIVE)")
        self.files.checkpointed = True

    def _check_space(self, changes: Changes) -> None:
        """Refuse new bodies if they would eat into the reserve. Free pages count as space.

        Moves may use half of the reserve, so that the consumers of a dead-letter queue can go on freeing space.
        """
        size, free = sum(map(len, changes.bodies.values())), self._reserve.free_space()
        reserve = self._reserve.size if changes.has_sends else self._reserve.size // 2
        shortfall = 2 * size + reserve - free  # a body is written to the log and then to the database
        deadline = monotonic() + _REPACK_SECONDS
        while shortfall > 0 and self._pragma("freelist_count") * self._pragma("page_size") < shortfall:
            if not self._gaps or monotonic() > deadline:
                detail = f"{free} bytes free, {reserve} reserved"
                raise StoreError(f"cannot write to the broker's store: the disk is full ({detail})")
            self._attempt(lambda: self._gaps.close_some(self._database))

    def read(self, body_ids: Sequence[int]) -> dict[int, bytes]:
        if monotonic() - self._checked_at > _RECHECK_SECONDS:
            self.files.check()
        with translate_errors("read", self.directory):
            return read_bodies(self._database, body_ids)

    def close(self) -> None:
        self._reserve.release()  # makes room for the last checkpoint
        with self._resources, ExitStack() as stack:
            if self._is_writing and (self.files.overwritten or not self._clear_mark()):
                # The last connection to close copies its log into the database, unless it can only read.
                with suppress(sqlite3.Error):
                    uri = database_uri(self.directory, "mode=ro")
                    stack.enter_context(closing(sqlite3.connect(uri, uri=True))).execute("PRAGMA user_version")
            self._database.close()

    def _clear_mark(self) -> bool:
        """Return whether the database is free of the mark, so that closing it may remove the log."""
        try:
            if self._pragma("schema_version") & IN_USE:
                self._pragma("wal_checkpoint(PASSIVE)")  # so that the mark is the last thing to leave the log
                self._restamp(in_use=False)
        except sqlite3.Error:
            return False
        return True


def _check_writable(directory: Path) -> None:
    """Refuse write-protected files before SQLite falls back to reading, and gives new files the same mode."""
    for name in (FILE_NAME, LOG_NAME, INDEX_NAME):
        try:
            os.close(os.open(directory / name, os.O_RDWR))
        except FileNotFoundError:
            pass
        except OSError as error:
            raise StoreError(
                f"cannot open the store {str(directory)!r}: {name} is not writable ({error.strerror}); "
                "check its owner and mode"
            ) from None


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
    if not path.stat().st_size:  # SQLite would take it for a new database and delete its log
        raise damaged(directory, f"{FILE_NAME} is empty")
    uri = database_uri(path.parent, mode)
    database = sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False, cached_statements=64)
    try:
        database.execute("PRAGMA temp_store = MEMORY")
        ((application, version),) = database.execute("SELECT * FROM pragma_application_id, pragma_user_version")
        if application != APPLICATION_ID or version < 1:
            raise StoreError(f"{str(path)!r} is a database of another program, not a jmsish store")
        if version > FORMAT_VERSION:
            raise StoreError(
                f"the store {str(directory)!r} has the newer format version {version}; "
                f"this release reads up to version {FORMAT_VERSION}, so upgrade jmsish"
            )
    except BaseException:
        database.close()
        raise
    return database
