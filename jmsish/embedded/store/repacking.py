"""Turn the gaps that deleted bodies leave into free pages.

Small bodies of different queues share pages. SQLite frees such a page only once it is two thirds empty, and new bodies
never fill the gaps, so purging one queue may free nothing. Writing the remaining bodies again packs them tightly.
"""

from __future__ import annotations

import sqlite3
from sys import maxsize
from typing import Final

_STEP_BODIES: Final = 250
_SMALL_IN_RANGE: Final = "FROM bodies WHERE id BETWEEN ? AND ? AND length(data) < 4000"
"""Larger bodies have pages of their own."""


class Gaps:
    """The range of body ids that may have gaps worth closing. At start-up, that is all of them."""

    def __init__(self) -> None:
        self._first, self._last = 0, maxsize

    def __bool__(self) -> bool:
        return self._first <= self._last

    def add(self, first: int, last: int) -> None:
        self._first, self._last = min(self._first, first), max(self._last, last)

    def close_some(self, database: sqlite3.Connection) -> None:
        """Repack the start of the range in one transaction. After an error, the caller rolls back."""
        query = f"SELECT id FROM bodies WHERE id BETWEEN ? AND ? ORDER BY id LIMIT {_STEP_BODIES}"
        ids = [body_id for (body_id,) in database.execute(query, (self._first, self._last))]
        if ids and ids[-1] - ids[0] >= len(ids):
            bounds = ids[0], ids[-1]
            database.execute("BEGIN IMMEDIATE")
            rows = database.execute(f"SELECT id, crc32, CAST(data AS BLOB) {_SMALL_IN_RANGE}", bounds).fetchall()
            database.execute(f"DELETE {_SMALL_IN_RANGE}", bounds)
            database.executemany("INSERT INTO bodies VALUES (?, ?, ?)", rows)
            database.execute("COMMIT")
        self._first, self._last = (ids[-1] + 1, self._last) if len(ids) == _STEP_BODIES else (maxsize, 0)
