"""The relay's frequent queries on SQLite, written so that their cost does not depend on the planner's statistics.

SQLite keeps the results of ``ANALYZE`` until someone runs it again. If a table was nearly empty then, the planner
prefers to scan it, however much it has grown. ``INDEXED BY`` prevents that, but neither library can write the clause.

Delayed rows are in no index, and no clause can demand a search by row ID. They come first in the table, so a scan finds
them at once, and only has to stop in time. One scan remains: the deletion of several delayed rows reads the whole table
if the statistics say that it has one or two rows.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property

from jmsish.contrib.database_errors import is_lock_timeout
from jmsish.contrib.delayed_rows import FIRST_ORDINARY_ID, MARK, create_assignments, last_due_id
from jmsish.contrib.sql import SQL, OneOff, escape_colons, quote_table
from jmsish.contrib.storage import Expired, Identities, Row, Selection, split_identities

_IS_NOT_SET_ASIDE = f"(error IS NULL OR error LIKE '{MARK}%')"
# If the planner finds the list too long for a search, the last ID ends its scan.
_IS_AMONG = "id <= :last AND id IN :ids AND message_id IN :message_ids AND created_at IN :times"
# Earlier versions still prefer a scan, and 3.26 then fails with "no query solution".
_FIRST_VERSION_FOR_KEY_HINT = (3, 34)


class SQLiteQueries:
    """Implements the methods of ``Storage`` that have these names, for one connection."""

    def __init__(self, sql: SQL) -> None:
        self._sql = sql
        self._outbox = quote_table(sql, "jmsish_outbox")
        self._inbox = quote_table(sql, "jmsish_inbox")

    @cached_property
    def _waiting_rows(self) -> str:
        return self._add_hint(self._outbox, "jmsish_outbox_waiting", "id = 0 AND error IS NULL")

    @cached_property
    def _records_by_key(self) -> str:
        ((version,),) = self._sql.query("SELECT sqlite_version()")
        if tuple(map(int, version.split("."))) < _FIRST_VERSION_FOR_KEY_HINT:
            return self._inbox
        # SQLite's file format defines this name for the primary key's index.
        return self._add_hint(self._inbox, "sqlite_autoindex_jmsish_inbox_1", "key = ''")

    def _add_hint(self, table: str, index: str, condition: str) -> str:
        """Return a table's name with a hint, if SQLite accepts that. A hand-made table may lack the index."""
        hinted = f"{table} INDEXED BY {index}"
        try:
            # A real read would begin a transaction that cannot wait for the write lock.
            self._sql.query(f"EXPLAIN SELECT 1 FROM {hinted} WHERE {condition}")
        except Exception as error:
            if is_lock_timeout(error):
                raise
            return table
        return hinted

    def read_size(self, limit: int, selection: Selection) -> int | None:
        sizes, values = self._select("length(message) AS size", limit, selection)
        size: int | None = self._sql.query(f"SELECT sum(size) FROM ({sizes})", **values)[0][0]
        return size

    def read_rows(self, limit: int, selection: Selection) -> Sequence[Row]:
        statement, values = self._select(", ".join(Row._fields), limit, selection)
        return list(map(Row._make, self._sql.query(statement, **values)))

    def _select(self, columns: str, limit: int, selection: Selection) -> tuple[str, dict[str, object]]:
        """Return the query for the first rows of a selection, and its parameters."""
        values: dict[str, object] = {"limit": limit}
        is_selected = "1"
        if selection.only is not None:
            is_selected = "destination = :only"
            values["only"] = selection.only
        elif selection.skipped:
            is_selected = "destination NOT IN :skipped"
            values["skipped"] = tuple(selection.skipped)
        if selection.due_at is None:
            rows = f"{self._waiting_rows} WHERE id >= {FIRST_ORDINARY_ID} AND error IS NULL AND {is_selected}"
            return f"SELECT {columns} FROM {rows} ORDER BY id LIMIT :limit", values
        values["last"] = last_due_id(selection.due_at)
        # With the exact number as its limit, even a scan ends at the last row that is due.
        count = f"SELECT count(*) FROM {self._list_delayed(is_selected)}"
        rows = f"{self._outbox} WHERE id <= :last AND {_IS_NOT_SET_ASIDE} AND {is_selected}"
        return f"SELECT {columns} FROM {rows} ORDER BY id LIMIT ({count})", values

    def find_first_delayed(self) -> int | None:
        statement = f"SELECT min(id) FROM {self._list_delayed()}"
        first: int | None = self._sql.query(statement, last=FIRST_ORDINARY_ID - 1, limit=1)[0][0]
        return first

    def _list_delayed(self, is_selected: str = "1") -> str:
        """Return the end of a query for the first ``:limit`` IDs up to ``:last`` that are not set aside."""
        # Later rows count towards the limit, so that they end the scan.
        condition = f"id > :last OR ({_IS_NOT_SET_ASIDE} AND {is_selected})"
        return f"(SELECT id FROM {self._outbox} WHERE {condition} ORDER BY id LIMIT :limit) WHERE id <= :last"

    def delete_rows(self, rows: Sequence[Row]) -> int:
        return sum(self._change(part) for part in _split_by_kind(rows))

    def delay_rows(self, rows: Sequence[Row], new_ids: Mapping[int, int]) -> None:
        for part in _split_by_kind(rows):
            assignments = create_assignments((old, new_ids[old]) for old in part.ids)
            self._change(part, ", ".join(f"{name} = {escape_colons(value)}" for name, value in assignments.items()))

    def _change(self, rows: Identities, assignments: str | None = None) -> int:
        """Update rows, or delete them if there are no assignments. Return how many there were."""
        values = {"ids": tuple(rows.ids), "message_ids": tuple(rows.message_ids), "times": tuple(rows.times)}

        def execute(table: str, condition: str) -> int:
            statement = f"DELETE FROM {table} WHERE {condition}"
            if assignments is not None:
                statement = OneOff(f"UPDATE {table} SET {assignments} WHERE {condition}")
            return self._sql.execute(statement, last=rows.ids[-1], **values)

        count = 0
        if rows.ids[0] >= FIRST_ORDINARY_ID:
            count = execute(self._waiting_rows, f"error IS NULL AND {_IS_AMONG}")
        # The index lacks the delayed rows, and any that another relay has set aside meanwhile.
        if count < len(rows.ids):
            count += execute(self._outbox, _IS_AMONG)
        return count

    def expire_inbox(self, since: int, now: int, limit: int) -> Expired:
        oldest = "WHERE expires_at >= :since AND expires_at < :now ORDER BY expires_at LIMIT :limit"
        records = self._sql.query(
            f"SELECT key, expires_at FROM {self._inbox} {oldest}", since=since, now=now, limit=limit
        )
        if not records:
            return Expired(0, since)
        keys, times = zip(*records, strict=True)
        delete = f"DELETE FROM {self._records_by_key} WHERE key IN :keys AND expires_at < :now"
        return Expired(self._sql.execute(delete, keys=keys, now=now), times[-1])


def _split_by_kind(rows: Sequence[Row]) -> Iterator[Identities]:
    """Yield ordinary and delayed rows separately, because they need different statements."""
    yield from split_identities([row for row in rows if row.id < FIRST_ORDINARY_ID], "sqlite")
    yield from split_identities([row for row in rows if row.id >= FIRST_ORDINARY_ID], "sqlite")
