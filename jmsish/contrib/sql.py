"""Plain SQL on a connection of either database library, for what both must do in exactly the same way."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

_FIND_ENGINE_WITHOUT_TRANSACTIONS = (
    "SELECT t.engine FROM information_schema.tables t JOIN information_schema.engines e ON e.engine = t.engine "
    "WHERE t.table_schema = {schema} AND t.table_name = :name AND e.transactions = 'NO'"
)


class SQL(Protocol):
    """Runs statements whose parameters are written as ``:name``. Other colons need ``escape_colons``.

    A tuple becomes a list in parentheses, as in ``id IN :ids``. It must not be empty.
    """

    vendor: str
    """``"postgresql"``, ``"sqlite"``, ``"mysql"`` (also for MariaDB), or the library's name for another database."""

    schema: str | None
    """The schema of jmsish's tables, or None for the connection's default."""

    def quote(self, name: str) -> str:
        """Return a quoted identifier."""

    def execute(self, statement: str, /, **values: object) -> int:
        """Run a statement, and return the number of rows that it has changed."""

    def query(self, statement: str, /, **values: object) -> Sequence[Sequence[Any]]:
        """Run a statement, and return its rows."""


class OneOff(str):
    """A statement whose text will not recur. In a cache, it would only displace the application's statements."""


def escape_colons(text: str) -> str:
    return text.replace(":", "\\:")


def quote_table(sql: SQL, name: str) -> str:
    return ".".join(sql.quote(part) for part in (sql.schema, name) if part)


def find_table_without_transactions(sql: SQL) -> str | None:
    """Return a description of a table that ignores a rollback, with the remedy. Only MySQL has such tables."""
    if sql.vendor != "mysql":
        return None
    # Unless both names are constants, MariaDB opens every table on the server.
    statement = _FIND_ENGINE_WITHOUT_TRANSACTIONS.format(schema=":schema" if sql.schema else "database()")
    for name in ("jmsish_inbox", "jmsish_outbox"):
        for (engine,) in sql.query(statement, name=name, **({"schema": sql.schema} if sql.schema else {})):
            return (
                f"the table {name} uses {engine}, which has no transactions: "
                f"run ALTER TABLE {quote_table(sql, name)} ENGINE = InnoDB"
            )
    return None
