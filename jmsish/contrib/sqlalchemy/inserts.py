"""Chooses the statements that store outbox rows, in order and in few round trips."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator, Sequence
from typing import Any

from sqlalchemy import ARRAY, BigInteger, Dialect, Insert, Table, Text, bindparam, cast, func, select

from jmsish.contrib.rows import split_rows
from jmsish.contrib.sqlalchemy import tables

_COLUMNS = ("message_id", "destination", "message", "created_at")


class Inserts:
    """The inserts into one outbox table. None returns the new IDs, which would need the right to read the table."""

    def __init__(self, table: Table) -> None:
        self.plain = table.insert().inline()
        rows = _unnest([table.c[name].type for name in _COLUMNS])
        self._from_arrays = self.plain.from_select(_COLUMNS, select(*rows[_COLUMNS]).order_by(rows.place))
        texts = _unnest([Text] * len(_COLUMNS))
        message = func.decode(texts.message, "base64")
        decoded = select(texts.message_id, texts.destination, message, cast(texts.created_at, BigInteger))
        self._from_text_arrays = self.plain.from_select(_COLUMNS, decoded.order_by(texts.place))

    def plan(self, rows: Sequence[dict[str, Any]], dialect: Dialect) -> Iterator[tuple[Insert, Any]]:
        """Yield the statements that store these rows, each with its parameters."""
        for part in split_rows(rows):
            # Given a list, most of PostgreSQL's drivers run a statement for each row. MySQL's drivers combine them.
            if dialect.name != "postgresql" or len(part) == 1:
                yield self.plain, part
                continue
            arrays = {f"all_{name}": [row[name] for row in part] for name in _COLUMNS}
            if dialect.driver == "asyncpg":
                # asyncpg knows text[]. To look up another array type, it calls set_config, which a role may lack.
                arrays["all_message"] = [b64encode(each).decode() for each in arrays["all_message"]]
                arrays["all_created_at"] = [str(each) for each in arrays["all_created_at"]]
                yield self._from_text_arrays, arrays
            else:
                yield self._from_arrays, arrays


def _unnest(types: Sequence[Any]) -> Any:
    """Return the columns of the rows that arrays of these types make up. The column ``place`` numbers the rows."""
    pairs = zip(_COLUMNS, types, strict=True)
    arrays = [cast(bindparam(f"all_{name}"), ARRAY(item_type, dimensions=1)) for name, item_type in pairs]
    return func.unnest(*arrays).table_valued(*_COLUMNS, with_ordinality="place").render_derived().c


INSERTS = Inserts(tables.outbox)
