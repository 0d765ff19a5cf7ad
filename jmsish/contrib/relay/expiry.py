"""Deletes expired inbox records on PostgreSQL without reading the primary key.

The keys are hashes, so in a large table each lookup reads another page of that index. A row's ``ctid``, which is its
physical position, needs no lookup. Servers that only imitate PostgreSQL may lack that column.
"""

from __future__ import annotations

from functools import cached_property

from jmsish.contrib.sql import SQL, quote_table
from jmsish.contrib.storage import Expired

# Rows of different partitions can share a ctid, so the time is checked again. "+ 0" keeps that check off the index.
_DELETE = """
WITH oldest AS (
    SELECT ctid AS place, expires_at FROM {table}
    WHERE expires_at >= :since AND expires_at < :now ORDER BY expires_at LIMIT {limit:d}
), deleted AS (
    DELETE FROM {table} WHERE ctid = ANY(ARRAY(SELECT place FROM oldest)) AND expires_at + 0 < :now RETURNING 1
)
SELECT (SELECT count(*) FROM deleted), coalesce(max(expires_at), :since) FROM oldest
"""


class ExpiryByPosition:
    """Serves one connection, within the transaction of a call."""

    def __init__(self, sql: SQL) -> None:
        self._sql = sql

    @cached_property
    def is_supported(self) -> bool:
        """Whether the server accepts the statement. A catalogue may list the column even if queries cannot use it."""
        if self._sql.vendor != "postgresql":
            return False
        self._sql.execute("SAVEPOINT jmsish_trial")
        try:
            self.delete(since=0, now=0, limit=0)
        except Exception:
            return False
        finally:
            self._sql.execute("ROLLBACK TO SAVEPOINT jmsish_trial")
        return True

    def delete(self, since: int, now: int, limit: int) -> Expired:
        """Implement ``Storage.expire_inbox``."""
        statement = _DELETE.format(table=quote_table(self._sql, "jmsish_inbox"), limit=limit)
        (row,) = self._sql.query(statement, since=since, now=now)
        return Expired(*row)
