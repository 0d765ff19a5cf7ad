"""Plain SQL on a SQLAlchemy connection."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any

from sqlalchemy import Connection, CursorResult, TextClause, bindparam, text

from jmsish.contrib.sql import OneOff
from jmsish.contrib.sqlalchemy.tables import MYSQL, outbox

NO_STREAMING: dict[str, Any] = {"stream_results": False, "yield_per": None}
"""Execution options that rule out a cursor on the server, which PostgreSQL allows only for a ``SELECT``."""


def _parse(statement: str, lists: tuple[str, ...]) -> TextClause:
    return text(statement).bindparams(*(bindparam(name, expanding=True) for name in lists))


_parse_with_cache = lru_cache(maxsize=64)(_parse)


class ConnectionSQL:
    """Implements ``jmsish.contrib.sql.SQL``. It keeps the schema that the connection translates to at first."""

    def __init__(self, connection: Connection) -> None:
        self.vendor = "mysql" if connection.dialect.name in MYSQL else connection.dialect.name
        self.schema = connection.schema_for_object(outbox)
        self._connection = connection

    def quote(self, name: str) -> str:
        return self._connection.dialect.identifier_preparer.quote(name)

    def execute(self, statement: str, /, **values: object) -> int:
        with self._run(statement, values) as result:
            return result.rowcount

    def query(self, statement: str, /, **values: object) -> Sequence[Sequence[Any]]:
        return self._run(statement, values).all()

    def _run(self, statement: str, values: dict[str, object]) -> CursorResult[Any]:
        lists = tuple(name for name, value in values.items() if isinstance(value, tuple))
        if isinstance(statement, OneOff):
            options = {**NO_STREAMING, "compiled_cache": None}
            return self._connection.execute(_parse(statement, lists), values, execution_options=options)
        return self._connection.execute(_parse_with_cache(statement, lists), values, execution_options=NO_STREAMING)
