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
    parameters = [values[name] for name in _PARAMETER.findall(statement)]
    if parameters:  # otherwise the driver leaves percent signs alone
        statement = _PARAMETER.sub("%s", statement.replace("%", "%%"))
    return statement.replace("\\:", ":"), parameters or None
