"""Plain SQL on a Django connection."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

_PARAMETER = re.compile(r"(?<![\w\\]):([a-z_]+)")


class ConnectionSQL:
    """Implements ``jmsish.contrib.sql.SQL``."""

    def __init__(self, connection: Any) -> None:
        self.vendor: str = connection.vendor
        self.schema: str | None = None
        self._connection = connection

    def quote(self, name: str) -> str:
        return str(self._connection.ops.quote_name(name))

    def execute(self, statement: str, /, **values: object) -> int:
        with self._connection.cursor() as cursor:
            cursor.execute(*_to_positional(statement, values))
            return int(cursor.rowcount)

    def query(self, statement: str, /, **values: object) -> Sequence[Sequence[Any]]:
        with self._connection.cursor() as cursor:
            cursor.execute(*_to_positional(statement, values))
            return list(cursor.fetchall())


def _to_positional(statement: str, values: Mapping[str, object]) -> tuple[str, list[object] | None]:
    parameters: list[object] = []

    def add_parameter(match: re.Match[str]) -> str:
        value = values[match[1]]
        if isinstance(value, tuple):
            parameters.extend(value)
            return f"({', '.join(['%s'] * len(value))})"
        parameters.append(value)
        return "%s"

    # Without parameters, the driver leaves percent signs alone.
    if _PARAMETER.search(statement):
        statement = _PARAMETER.sub(add_parameter, statement.replace("%", "%%"))
    return statement.replace("\\:", ":"), parameters or None
