"""Notices when a session undoes changes during a list, whose other messages would still count as handled."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

from sqlalchemy import Connection, event
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session, SessionTransaction

from jmsish.contrib.sqlalchemy.sql import ConnectionSQL

_QUERY = re.compile(r"[\s(]*(SELECT|WITH|SAVEPOINT)\b", re.IGNORECASE)
_MAY_WRITE = re.compile(r"\b(INSERT|(?<!FOR )UPDATE|DELETE|MERGE|INTO)\b|;\s*\S", re.IGNORECASE)
_BEFORE_PARENTHESIS = re.compile(r"""(?<![\w."`])([\w."`]++)\s*+\(""")
_KEYWORDS = "all and any as by else exists filter from having in join not on or over select then union using when where"
_PURE_FUNCTIONS = "avg cast coalesce count lower max min now sum upper"
_HARMLESS_NAMES = frozenset(f"{_KEYWORDS} {_PURE_FUNCTIONS}".split())

_COUNT_WRITES = {
    "mysql": "SHOW SESSION STATUS WHERE Variable_name IN ('Handler_write', 'Handler_update', 'Handler_delete')",
    "postgresql": "SELECT count(*) FROM pg_locks WHERE locktype = 'transactionid' AND pid = pg_backend_pid()",
    "sqlite": "SELECT total_changes()",
}
"""Queries whose answer after a rollback differs from an earlier one if the rollback has undone a write.

MySQL and SQLite count rows, so they are first asked before the savepoint's first read. On PostgreSQL, a savepoint
that writes or locks a row gets a transaction ID, which its rollback releases. So it is first asked just before that.
"""


def is_read(statement: str) -> bool:
    """Return whether a statement evidently changes nothing. A query that calls an unknown function may write."""
    if not _QUERY.match(statement) or _MAY_WRITE.search(statement):
        return False
    return _HARMLESS_NAMES.issuperset(_BEFORE_PARENTHESIS.findall(statement.lower()))


class ListGuard:
    """Reports each transaction of a session that ends without a commit, unless it has only read.

    Both the statements and the database must show that. The statements miss a write by a view's function or on the
    driver's cursor. The database's counts miss a change that is no row, such as a notification.

    Args:
        session: The handler's session.
        connection: The inbox's connection.
        is_handling_error: Returns whether the handler is handling an exception of its own.
        on_undone: Called when changes may have been undone.
    """

    def __init__(
        self,
        session: Session,
        connection: Connection,
        is_handling_error: Callable[[], bool],
        on_undone: Callable[[], None],
    ) -> None:
        self._session = session
        self._connection = connection
        self._sql = ConnectionSQL(connection)
        self._is_handling_error = is_handling_error
        self._on_undone = on_undone
        self._has_lent_connection = False
        self._is_counting = False
        self._earlier_counts: Sequence[object] | None = None
        self._counted_in: SessionTransaction | None = None
        self._queried_in: SessionTransaction | None = None
        self._changed_in: SessionTransaction | None = None
        self._lossless: SessionTransaction | None = None  # the latest transaction that ended without undoing anything
        event.listen(session, "after_rollback", self._on_rollback)
        event.listen(session, "after_transaction_end", self._on_transaction_end)
        if self._sql.vendor == "postgresql":
            event.listen(connection, "rollback_savepoint", self._before_rollback)

    def record_statement(self, statement: str) -> None:
        transaction = self._session.get_transaction()
        if self._is_counting or transaction in (None, self._changed_in, self._lossless):
            return
        self._queried_in = transaction
        if not is_read(statement):
            self._changed_in = transaction
        elif self._sql.vendor != "postgresql" and not statement.startswith("SAVEPOINT"):
            self._record_counts()

    def record_lent_connection(self) -> None:
        """Record that the handler can reach the driver, whose statements, such as a ``COPY``, no event reports."""
        self._has_lent_connection = True

    def record_commit(self) -> None:
        self._lossless = self._session.get_transaction()

    def _before_rollback(self, *_: object) -> None:
        if self._seems_to_end_read():
            self._record_counts()

    def _on_rollback(self, session: Session) -> None:
        transaction = session.get_transaction()
        if self._seems_to_end_read() and (self._queried_in is not transaction or self._are_counts_unchanged()):
            self._lossless = transaction

    def _on_transaction_end(self, _session: Session, transaction: SessionTransaction) -> None:
        # Unlike the events of a rollback, this one also follows a close after an error.
        if transaction.parent is None and transaction is not self._lossless:
            self._on_undone()

    def _seems_to_end_read(self) -> bool:
        session = self._session
        may_have_written = self._changed_in is session.get_transaction() or self._has_lent_connection
        if may_have_written or session.in_nested_transaction() or self._is_handling_error():
            return False
        return not (session.new or session.dirty or session.deleted)

    def _record_counts(self) -> None:
        if self._counted_in is not (transaction := self._session.get_transaction()):
            self._counted_in, self._earlier_counts = transaction, self._count_writes()

    def _are_counts_unchanged(self) -> bool:
        has_counts = self._counted_in is self._session.get_transaction() and bool(self._earlier_counts)
        return has_counts and self._count_writes() == self._earlier_counts

    def _count_writes(self) -> Sequence[object] | None:
        """Return the database's counts, or None if it cannot give them."""
        if (query := _COUNT_WRITES.get(self._sql.vendor)) is None or self._connection.invalidated:
            return None
        self._is_counting = True
        try:
            return self._sql.query(query)
        except DBAPIError as error:  # a proxy may refuse the query, and PostgreSQL does after a failed one
            if error.connection_invalidated:
                raise
            return None
        finally:
            self._is_counting = False
