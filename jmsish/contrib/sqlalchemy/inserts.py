"""Chooses the statements that store outbox rows, in order and in few round trips."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from sqlalchemy import ARRAY, Insert, Table, bindparam, cast, func, select

from jmsish.contrib.rows import split_rows
from jmsish.contrib.sqlalchemy import tables

_COLUMNS = ("message_id", "destination", "message", "created_at")


class Inserts:
    """The inserts into one outbox table. None returns the new IDs, which would need the right to read the table."""

    def __init__(self, table: Table) -> None:
        self.plain = table.insert().inline()
        arrays = [cast(bindparam(f"all_{name}"), ARRAY(table.c[name].type, dimensions=1)) for name in _COLUMNS]
        rows = func.unnest(*arrays).table_valued(*_COLUMNS, with_ordinality="place").render_derived()
        in_order = select(*(rows.c[name] for name in _COLUMNS)).order_by(rows.c.place)
        self._from_arrays = self.plain.from_select(_COLUMNS, in_order)

    def plan(self, rows: Sequence[dict[str, Any]], dialect: str) -> Iterator[tuple[Insert, Any]]:
        """Yield the statements that store these rows, each with its parameters."""
        for part in split_rows(rows):
            # Given a list, most of PostgreSQL's drivers run a statement for each row. MySQL's drivers combine them.
            if dialect == "postgresql" and len(part) > 1:
                yield self._from_arrays, {f"all_{name}": [row[name] for row in part] for name in _COLUMNS}
            else:
                yield self.plain, part


INSERTS = Inserts(tables.outbox)
