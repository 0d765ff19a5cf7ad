"""Chooses the statements that store outbox rows, in order and in few round trips."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import Any

from sqlalchemy import ARRAY, BigInteger, Dialect, Insert, Integer, Table, Text, bindparam, cast, func, select

from jmsish.contrib.rows import split_rows
from jmsish.contrib.sqlalchemy import tables

_COLUMNS = ("message_id", "destination", "message", "created_at")


class Inserts:
    """The inserts into one outbox table. None returns the new IDs, which would need the right to read the table."""

    def __init__(self, table: Table) -> None:
        self.plain = table.insert().inline()
        rows = _unnest({name: table.c[name].type for name in _COLUMNS})
        self._from_arrays = self.plain.from_select(_COLUMNS, select(*rows[_COLUMNS]).order_by(rows.place))
        texts = _unnest(dict.fromkeys(("message_id", "destination", "created_at", "start", "size"), Text))
        joined = bindparam("all_message", type_=table.c.message.type)
        message = func.substr(joined, cast(texts.start, Integer), cast(texts.size, Integer))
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
                yield self._from_text_arrays, _to_text_arrays(arrays)
            else:
                yield self._from_arrays, arrays


def _to_text_arrays(arrays: dict[str, list[Any]]) -> dict[str, Any]:
    """Return the parameters for asyncpg, in which the messages are joined into one value.

    asyncpg knows text[]. To look up another array type, it calls set_config, which a role may lack.
    """
    sizes = list(map(len, arrays["all_message"]))
    return {
        **arrays,
        "all_message": b"".join(arrays["all_message"]),
        "all_start": list(map(str, accumulate(sizes[:-1], initial=1))),
        "all_size": list(map(str, sizes)),
        "all_created_at": list(map(str, arrays["all_created_at"])),
    }


def _unnest(types: dict[str, Any]) -> Any:
    """Return the columns of the rows that arrays of these types make up. The column ``place`` numbers the rows."""
    arrays = [cast(bindparam(f"all_{name}"), ARRAY(item_type, dimensions=1)) for name, item_type in types.items()]
    return func.unnest(*arrays).table_valued(*types, with_ordinality="place").render_derived().c


INSERTS = Inserts(tables.outbox)
