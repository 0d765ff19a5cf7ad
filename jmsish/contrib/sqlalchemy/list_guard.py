"""Notices when a session undoes changes during a list, whose other messages would still count as handled."""

from __future__ import annotations

import re
from collections.abc import Callable

from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction

_QUERY = re.compile(r"[\s(]*(SELECT|WITH|SAVEPOINT)\b", re.IGNORECASE)
_MAY_WRITE = re.compile(r"\b(INSERT|(?<!FOR )UPDATE|DELETE|MERGE|INTO)\b|;\s*\S", re.IGNORECASE)
_BEFORE_PARENTHESIS = re.compile(r"""(?<![\w."`])([\w."`]++)\s*+\(""")
_KEYWORDS = "all and any as by else exists filter from having in join not on or over select then union using when where"
_PURE_FUNCTIONS = "avg cast coalesce count lower max min now sum upper"
_HARMLESS_NAMES = frozenset(f"{_KEYWORDS} {_PURE_FUNCTIONS}".split())


def is_read(statement: str) -> bool:
    """Return whether a statement evidently changes nothing. A query that calls an unknown function may write."""
    if not _QUERY.match(statement) or _MAY_WRITE.search(statement):
        return False
    return _HARMLESS_NAMES.issuperset(_BEFORE_PARENTHESIS.findall(statement.lower()))


class ListGuard:
    """Reports each transaction of a session that ends without a commit, unless it has evidently only read.

    Args:
        session: The handler's session.
        is_handling_error: Returns whether the handler is handling an exception of its own.
        on_undone: Called when changes may have been undone.
    """

    def __init__(self, session: Session, is_handling_error: Callable[[], bool], on_undone: Callable[[], None]) -> None:
        self._session = session
        self._is_handling_error = is_handling_error
        self._on_undone = on_undone
        self._has_lent_connection = False
        self._changed_in: SessionTransaction | None = None
        self._lossless: SessionTransaction | None = None  # the latest transaction that ended without undoing anything
        event.listen(session, "after_rollback", self._on_rollback)
        event.listen(session, "after_transaction_end", self._on_transaction_end)

    def record_statement(self, statement: str) -> None:
        transaction = self._session.get_transaction()
        if self._changed_in is not transaction and not is_read(statement):
            self._changed_in = transaction

    def record_lent_connection(self) -> None:
        """Record that the handler can reach the driver, whose statements, such as a ``COPY``, no event reports."""
        self._has_lent_connection = True

    def record_commit(self) -> None:
        self._lossless = self._session.get_transaction()

    def _on_rollback(self, session: Session) -> None:
        transaction = session.get_transaction()
        may_have_written = self._changed_in is transaction or self._has_lent_connection or self._is_handling_error()
        has_unflushed_changes = session.new or session.dirty or session.deleted
        if not (may_have_written or has_unflushed_changes or session.in_nested_transaction()):
            self._lossless = transaction

    def _on_transaction_end(self, _session: Session, transaction: SessionTransaction) -> None:
        # Unlike the events of a rollback, this one also follows a close after an error.
        if transaction.parent is None and transaction is not self._lossless:
            self._on_undone()
