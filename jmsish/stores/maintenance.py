"""Check and back up a store. Both read one consistent snapshot, so a broker can keep running."""

from __future__ import annotations

import json
import os
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from jmsish.broker.store_records import StoreError
from jmsish.stores.sqlite import (
    LOG_NAME,
    check_log,
    connect,
    create_database,
    is_corruption,
    read_bodies,
    translate_errors,
)

Progress = Callable[[str, int, int], None]
"""Called often with the current activity, the work done and the total (0 if unknown)."""

_PAGES_PER_STEP: Final = 2048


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
    with translate_errors(action, directory):
        if verify_log:
            check_log(directory)
        # Even a reader creates the log, unless it declares the file immutable. That is safe where no broker can start.
        immutable = not (os.access(directory, os.W_OK) or (directory / LOG_NAME).exists())
        with closing(connect(directory, "immutable=1" if immutable else "mode=ro")) as database:
            database.execute("BEGIN")
            database.execute("SELECT count(*) FROM definitions").fetchall()  # the first read fixes the snapshot
            yield database


def check(directory: Path, progress: Progress) -> CheckReport:
    """Verify the checksum of every message and the structure of the database."""
    report = CheckReport()
    with snapshot(directory, "check") as database:
        names = {}
        for kind, name, text in database.execute("SELECT kind, name, value FROM definitions"):
            try:
                value = json.loads(text)
                if kind == "queue":
                    names[value["id"]] = name
                    report.queues[name] = 0
            except (ValueError, KeyError, TypeError):
                report.problems.append(f"the definition of the {kind} {name!r} is damaged")
        ((total,),) = database.execute("SELECT count(*) FROM messages")
        last_id = actual_size = 0
        records = database.execute("SELECT body, queue, size FROM messages ORDER BY body")
        for done, (body_id, queue_id, size) in enumerate(records, 1):
            if body_id != last_id:
                last_id, actual_size = body_id, len(read_bodies(database, [body_id]).get(body_id, b""))
                report.body_bytes += actual_size
            if queue_id in names:  # the broker removes records of deleted queues when it starts
                report.queues[names[queue_id]] += 1
                if actual_size != size:
                    report.problems.append(f"message {body_id} in the queue {names[queue_id]!r} is damaged")
            progress("checking messages", done, total)
        progress("checking the database structure", 0, 0)
        try:
            report.problems += [line for (line,) in database.execute("PRAGMA integrity_check") if line != "ok"]
        except sqlite3.DatabaseError as error:
            if not is_corruption(error):
                raise
            report.problems.append(str(error))  # keep the list of damaged messages
    return report


def backup(directory: Path, destination: Path, progress: Progress) -> None:
    """Copy a store into a new or empty directory, from which a broker can start."""
    with snapshot(directory, "back up") as database:
        destination.mkdir(0o700, parents=True, exist_ok=True)
        if any(destination.iterdir()):
            raise StoreError(f"cannot back up to {str(destination)!r}: the directory is not empty")
        with create_database(destination) as copy:
            database.backup(
                copy, pages=_PAGES_PER_STEP, progress=lambda _, left, total: progress("copying", total - left, total)
            )
