"""Watches the statements that a handler runs under the inbox, on any engine.

A session ends each of its savepoints with a statement that fails if the transaction has ended meanwhile. Where there is
no transaction ID, that is the check of ``jmsish.contrib.claim``. It holds even if the handler catches the error.

An engine may leave its driver in autocommit, and send ``BEGIN`` from an event. Once that transaction has ended, each
statement would commit by itself, so the watch refuses a statement as soon as the server has reported the end.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from sqlalchemy import Connection, Engine, event
from sqlalchemy.engine import ExceptionContext

from jmsish.contrib.claim import transaction_ended
from jmsish.contrib.database_errors import find_conflict, find_refusal
from jmsish.contrib.inbox import Attempt, is_write

_SAVEPOINT_ENDS = ("RELEASE SAVEPOINT", "ROLLBACK TO SAVEPOINT")

_current: ContextVar[StatementWatch | None] = ContextVar("jmsish_statement_watch", default=None)


class StatementWatch:
    """Watches the current thread or task, and the tasks that it starts, until ``stop`` is called.

    Args:
        connection: The inbox's connection.
        attempt: The attempt, which warns of a write on any other connection.
        on_statement: Called with each statement on the inbox's connection, except the end of a savepoint.
    """

    def __init__(self, connection: Connection, attempt: Attempt, on_statement: Callable[[str], None]) -> None:
        self._connection: Connection | None = connection
        self._attempt = attempt
        self._on_statement = on_statement
        self._ended_by: BaseException | None = None
        self._server_error: BaseException | None = None
        _current.set(self)

    def stop(self) -> None:
        self._connection = None  # copies of the context may keep this object

    def check(self) -> None:
        """Raise if the server has rolled back after a conflict, or has said that a savepoint no longer exists."""
        if self._ended_by is not None:
            raise transaction_ended() from self._ended_by

    def _before_statement(self, connection: Connection, statement: str, parameters: object) -> None:
        if self._connection is None:
            return
        if connection is not self._connection:
            if is_write(statement):
                url = connection.engine.url
                name = url.render_as_string(hide_password=True).partition("?")[0]
                is_same_database = url == self._connection.engine.url
                self._attempt.warn_of_outside_write(f"{name} on another connection" if is_same_database else name)
        elif not statement.startswith(_SAVEPOINT_ENDS):
            self.check()  # this fails the claim's confirmation, and any statement that might commit without the claim
            if _is_idle(connection.connection.driver_connection):
                raise transaction_ended()
            self._on_statement(statement)
            self._attempt.access.before_statement(statement, parameters)

    def _on_error(self, context: ExceptionContext) -> None:
        # On PostgreSQL, no error ends the transaction, and a savepoint cannot be released after any of them.
        if context.connection is self._connection and context.dialect.name != "postgresql":
            error = context.original_exception
            ends_savepoint = (context.statement or "").startswith(_SAVEPOINT_ENDS)
            if not ends_savepoint:
                self._server_error = find_conflict(error) or find_refusal(error)
            elif self._server_error is not None and error.__cause__ is None:
                # A full disk or a deadlock has ended the transaction. An asyncio driver's error has no such context.
                error.__cause__ = self._server_error
            if ends_savepoint or find_conflict(error) is error:
                # Only SQLAlchemy's own error says that the connection was lost, which is no fault of the message.
                if context.is_disconnect and context.sqlalchemy_exception is not None:
                    error = context.sqlalchemy_exception
                self._ended_by = self._ended_by or error


def _is_idle(driver: Any) -> bool:
    """Return whether the server's last answer said that no transaction is open. MySQL's errors do not say."""
    if hasattr(getattr(driver, "info", None), "transaction_status"):  # psycopg
        return bool(driver.info.transaction_status == 0)
    if isinstance(status := getattr(driver, "server_status", None), int):  # PyMySQL and asyncmy
        return not status & 1  # SERVER_STATUS_IN_TRANS
    return getattr(driver, "in_transaction", None) is False  # SQLite


# These are added on import. Adding one later would fail a query that another thread is passing to the same event.
@event.listens_for(Engine, "before_cursor_execute")
def _before_statement(connection: Connection, _cursor: object, statement: str, parameters: object, *_: object) -> None:
    if (watch := _current.get()) is not None:
        watch._before_statement(connection, statement, parameters)


@event.listens_for(Engine, "handle_error")
def _on_error(context: ExceptionContext) -> None:
    if (watch := _current.get()) is not None:
        watch._on_error(context)
