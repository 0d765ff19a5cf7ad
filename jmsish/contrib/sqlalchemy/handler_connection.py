"""Shields the statements that jmsish causes during a handler from what the handler has done to its connection."""

from __future__ import annotations

from functools import partial
from typing import Any

from sqlalchemy import Connection, Insert, ReleaseSavepointClause, RollbackToSavepointClause, SavepointClause

from jmsish.contrib.sqlalchemy import tables
from jmsish.contrib.sqlalchemy.sql import NO_STREAMING
from jmsish.contrib.sqlalchemy.storage import read_schema
from jmsish.contrib.table_access import TableAccess

_SAVEPOINT_CLAUSES = (SavepointClause, ReleaseSavepointClause, RollbackToSavepointClause)


def execute(
    connection: Connection,
    access: TableAccess,
    statement: Any,
    parameters: Any = None,
    *,
    execution_options: Any = None,
) -> Any:
    """Stand in for ``Connection.execute``, through which the session's savepoints and every kind of send pass."""
    run = partial(type(connection).execute, connection, statement, parameters)
    is_send = isinstance(statement, Insert) and statement.table.description == tables.outbox.name
    if not is_send and not isinstance(statement, _SAVEPOINT_CLAUSES):
        return run(execution_options=execution_options)
    options = {**(execution_options or {}), **NO_STREAMING}
    if not is_send:
        return run(execution_options=options)

    schema_map = {**connection.get_execution_options(), **options}.get("schema_translate_map") or {}
    schema = schema_map.get(statement.table.schema, statement.table.schema)
    returns_id = connection.dialect.name == "postgresql" and not statement._inline
    original = read_schema(connection.engine)
    # Another Outbox may name a schema of its own, and its rows must go nowhere else.
    is_handlers_choice = schema != original and schema == read_schema(connection)
    if is_handlers_choice and not access.may_store(schema, returns_id):
        schema = original
        options["schema_translate_map"] = {None: original}
    return access.store(partial(run, execution_options=options), schema, returns_id)


def execute_before_commit(
    connection: Connection, access: TableAccess, statement: Any, *arguments: Any, **keywords: Any
) -> Any:
    """Stand in for ``execute`` on PostgreSQL, and save the round trip that releases a savepoint.

    The commit releases it anyway, and the claim's confirmation fails wherever the release would. After a switch, the
    release may be what ends the handler's read-only mode.
    """
    if isinstance(statement, ReleaseSavepointClause) and not access.may_have_switched:
        return None
    return execute(connection, access, statement, *arguments, **keywords)
