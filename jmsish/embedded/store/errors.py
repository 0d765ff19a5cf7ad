"""Turn the errors of SQLite and the operating system into a StoreError that names the cause."""

from __future__ import annotations

import json
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from jmsish.broker.store_records import StoreError

_LOG_INDEX_BYTES: Final = 32 << 10


class StoreLost(StoreError):
    """The files of a running broker were deleted or replaced. The broker must stop without confirming anything more."""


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
