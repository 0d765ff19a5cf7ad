"""Check, back up, restore and compact a store. The first two read one snapshot, so a broker can keep running."""

from __future__ import annotations

import json
import os
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any

from jmsish.broker.store_records import MOVES, QUEUE, MessageRecord, StoreError
from jmsish.embedded.store.directory import (
    COPY_NAME,
    FILE_NAME,
    LOG_NAME,
    DirectoryLock,
    check_complete,
    check_is_directory,
    create_database,
    finish_replacement,
    is_new,
    make_directory,
    ready_copies,
    replace_database,
)
from jmsish.embedded.store.errors import damaged, is_corruption, translate_errors
from jmsish.embedded.store.identity import MissingLogError, check_files, check_unlocked_files, set_stamp
from jmsish.embedded.store.sqlite import FORMAT_VERSION, SCHEMA, connect, read_bodies

Progress = Callable[[str, int, int], None]
"""Called often with the current activity, the work done and the total (0 if unknown)."""


@dataclass(slots=True)
class CheckReport:
    """The contents of a store and what is wrong with it."""

    queues: Counter[str] = field(default_factory=Counter)
    """The number of messages in each queue."""
    body_bytes: int = 0
    problems: list[str] = field(default_factory=list)


@contextmanager
def snapshot(directory: Path, action: str, *, verify_log: bool = True) -> Iterator[sqlite3.Connection]:
    """Yield a read-only connection that sees the store as it is now. ``action`` is the verb for error messages."""
    with translate_errors(action, directory), _reading(directory, verify_log=verify_log) as database:
        yield database


@contextmanager
def _reading(directory: Path, *, verify_log: bool = True) -> Iterator[sqlite3.Connection]:
    check_complete(directory)
    has_log = check_unlocked_files(directory) if verify_log else (directory / LOG_NAME).exists()
    # Even a reader creates the log, unless it declares the file immutable. That is safe where no broker can start.
    immutable = not (has_log or (os.access(directory, os.W_OK) and os.access(directory / FILE_NAME, os.W_OK)))
    with closing(connect(directory, "immutable=1" if immutable else "mode=ro")) as database:
        database.execute("BEGIN")
        database.execute("SELECT count(*) FROM definitions").fetchall()  # the first read fixes the snapshot
        yield database


def check(directory: Path, progress: Progress) -> CheckReport:
    """Verify the checksum of every message and the structure of the database."""
    report = CheckReport()
    with snapshot(directory, "check") as database:
        names, targets = {}, {}
        for kind, name, text in database.execute("SELECT kind, name, value FROM definitions"):
            try:
                value = json.loads(text)
                if kind == QUEUE:
                    names[value["id"]] = name
                    report.queues[name] = 0
                elif kind == MOVES:
                    targets.update(dict.fromkeys(map(tuple, value["origins"]), value["target"]))
            except ValueError, KeyError, TypeError:
                report.problems.append(f"the definition of the {kind} {name!r} is damaged")
        ((total,),) = database.execute("SELECT count(*) FROM messages")
        last_id = actual_size = 0
        records = database.execute("SELECT body, queue, position, size FROM messages ORDER BY body")
        for done, (body_id, queue_id, position, size) in enumerate(records, 1):
            if body_id != last_id:
                last_id, actual_size = body_id, len(read_bodies(database, [body_id]).get(body_id, b""))
                report.body_bytes += actual_size
            queue = targets.get((body_id, queue_id, position), names.get(queue_id))
            if queue is not None:  # the broker removes the other records of deleted queues when it starts
                report.queues[queue] += 1
                if actual_size != size:
                    report.problems.append(f"message {body_id} in the queue {queue!r} is damaged")
            progress("checking messages", done, total)
        progress("checking the database structure", 0, 0)
        try:
            report.problems += [line for (line,) in database.execute("PRAGMA integrity_check") if line != "ok"]
        except sqlite3.DatabaseError as error:
            if not is_corruption(error):
                raise
            report.problems.append(str(error))  # keep the list of damaged messages
    return report


def pending_migration(directory: Path) -> str | None:
    """Describe what the next start would migrate, if anything. This changes neither the database nor the log.

    Raises:
        StoreError: A broker would refuse the store's files.
    """
    with translate_errors("read", directory):
        if is_new(directory) or ready_copies(directory):
            return None
        check_complete(directory)
        has_log = check_unlocked_files(directory)
        with closing(connect(directory, "mode=ro" if has_log else "immutable=1")) as database:
            ((version,),) = database.execute("PRAGMA user_version")
    if version == FORMAT_VERSION:
        return None
    return (
        f"the next start migrates the store from format {version} to {FORMAT_VERSION}, which the release that wrote it "
        "cannot open; back it up first if you may have to go back"
    )


def accept_missing_log(directory: Path) -> bool:
    """Let a store that has lost its log open again. Return whether the log was missing."""
    with translate_errors("open", directory):
        check_complete(directory)
        with closing(DirectoryLock(directory, "stop it first")):
            try:
                check_files(directory)
            except MissingLogError:
                with closing(connect(directory, "mode=rw")) as database:
                    database.executescript("PRAGMA synchronous = FULL; PRAGMA fullfsync = ON")
                    # If this is interrupted, the new log must match the old stamp too.
                    ((stamp,),) = database.execute("PRAGMA schema_version")
                    database.execute(f"PRAGMA schema_version = {stamp}")
                    set_stamp(database)
                return True
    return False


def backup(directory: Path, destination: Path, progress: Progress) -> None:
    """Copy a store into a new or empty directory, from which a broker can start."""
    with snapshot(directory, "back up") as database, translate_errors("create", destination):
        make_directory(destination)
        if any(path.name not in (COPY_NAME, "lock", "lost+found") for path in destination.iterdir()):
            raise StoreError(f"cannot back up to {str(destination)!r}: the directory is not empty")
        with closing(DirectoryLock(destination)):
            with create_database(destination / COPY_NAME, FILE_NAME) as copy:
                _copy(database, copy, directory, progress)
            # If the backup's files are copied over a crashed store, this replaces the crashed store's log.
            (destination / LOG_NAME).touch(0o600)


def restore(source: Path, directory: Path, progress: Progress) -> Path | None:
    """Replace a stopped store with a verified copy of a backup. Return where the old files went, if there were any."""
    if source.resolve() == directory.resolve():
        raise StoreError(f"cannot restore {str(source)!r} onto itself")
    with translate_errors("restore", directory):
        with translate_errors("read", source):
            check_complete(source)
        make_directory(directory)
        with closing(DirectoryLock(directory, "stop it first")):
            finish_replacement(directory)
            if is_new(directory):
                (directory / COPY_NAME).touch(0o600)  # so that no broker starts an empty store here
            problems = check(source, progress).problems
            if problems:
                raise StoreError(f"the backup {str(source)!r} is corrupt ({problems[0]}); nothing was restored")
            kept = None
            if (directory / FILE_NAME).exists() or (directory / LOG_NAME).exists():
                kept = next(path for number in count(1) if not (path := directory / f"replaced-{number}").exists())
            with replace_database(directory, kept) as copy, _reading(source) as database:
                _copy(database, copy, source, progress)
            return kept


def compact(directory: Path, progress: Progress) -> tuple[int, int]:
    """Rewrite a stopped store without its free pages. Return its size in bytes before and after."""
    with translate_errors("compact", directory):
        check_is_directory(directory)
        with closing(DirectoryLock(directory, "stop it first")):
            finish_replacement(directory)
            check_complete(directory)
            before = _size(directory)
            with replace_database(directory, None) as copy, _reading(directory) as database:
                _copy(database, copy, directory, progress)
            return before, _size(directory)


def _size(directory: Path) -> int:
    return sum(path.stat().st_size for name in (FILE_NAME, LOG_NAME) if (path := directory / name).exists())


def _copy(database: sqlite3.Connection, copy: sqlite3.Connection, source: Path, progress: Progress) -> None:
    """Copy the rows, but no free pages, into an empty database. The format version stays the same."""

    def rows(activity: str, query: str, total: int) -> Iterator[Any]:
        try:
            for done, row in enumerate(database.execute(query), 1):
                yield row
                progress(activity, min(done, total), total)
        except sqlite3.DatabaseError as error:
            if is_corruption(error):
                raise damaged(source, error) from error
            raise

    ((version, bodies, records),) = database.execute(
        "SELECT user_version, (SELECT count(DISTINCT body) FROM messages), (SELECT count(*) FROM messages) "
        "FROM pragma_user_version"
    )
    copy.executescript(f"{SCHEMA} PRAGMA user_version = {version}; BEGIN")
    copy.executemany("INSERT INTO definitions VALUES (?, ?, ?)", database.execute("SELECT * FROM definitions"))
    insert = f"INSERT INTO messages VALUES ({','.join('?' * len(MessageRecord._fields))})"
    copy.executemany(insert, rows("copying the index", "SELECT * FROM messages", records))
    query = "SELECT id, crc32, CAST(data AS BLOB) FROM bodies"
    copy.executemany("INSERT INTO bodies VALUES (?, ?, ?)", rows("copying", query, bodies))
    copy.execute("COMMIT")
    set_stamp(copy)
