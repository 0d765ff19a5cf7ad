"""Reads and changes the settings of a connection that decide whether it can write to jmsish's tables."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from jmsish.contrib.sql import SQL, escape_colons

POSTGRESQL_SETTINGS = (
    "current_setting('search_path'), "
    "(pg_identify_object(CAST('pg_class' AS regclass), to_regclass('jmsish_inbox'), 0)).identity, "
    "CAST(to_regclass('jmsish_outbox') AS oid), "
    "session_user, current_setting('role'), current_setting('transaction_read_only')"
)
"""The columns for ``parse_postgresql_settings``. They need no privilege, and any statement can return them."""

# A serial column, unlike an identity column, needs a privilege on its sequence too.
_MAY_STORE_ON_POSTGRESQL = """
SELECT has_column_privilege(c.oid, 'message', 'INSERT') AND (a.attidentity <> '' OR coalesce(has_sequence_privilege(
        pg_get_serial_sequence(CAST(CAST(c.oid AS regclass) AS text), 'id'), 'USAGE, UPDATE'), true)),
    has_column_privilege(c.oid, 'id', 'SELECT')
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_attribute a ON a.attrelid = c.oid
WHERE c.relname = 'jmsish_outbox' AND a.attname = 'id' AND has_schema_privilege(n.oid, 'USAGE')
    AND coalesce(n.nspname = CAST(:schema AS text), pg_table_is_visible(c.oid))
"""
# Only MySQL 8 runs the first comment, and only MariaDB the second. Each gives the argument for its own SET ROLE.
_READ_ON_MYSQL = (
    "SELECT database(), coalesce("
    "/*!80000 current_role(), */ /*M! concat('`', replace(current_role(), '`', '``'), '`'), */ 'NONE')"
)
_READ_PRIVILEGES_ON_MYSQL = (
    "SELECT privileges FROM information_schema.columns "
    "WHERE table_schema = coalesce(:schema, database()) AND table_name = 'jmsish_outbox' AND column_name = 'message'"
)


@dataclass(frozen=True)
class Settings:
    """A connection's settings. Two are equal if they lead to the same tables with the same privileges."""

    path: str | None = field(default=None, compare=False)
    """PostgreSQL's search path, or MySQL's current database."""
    inbox: str | None = None
    """The quoted and qualified name of the table that ``jmsish_inbox`` stands for."""
    outbox: int | None = None
    """On PostgreSQL, the ID of the table that ``jmsish_outbox`` stands for."""
    user: str | None = None
    role: str | None = None
    is_read_only: bool = False


def parse_postgresql_settings(row: Sequence[Any]) -> Settings:
    path, inbox, outbox, user, role, read_only = row
    return Settings(path, inbox and escape_colons(inbox), outbox, user, role, read_only == "on")


class SettingsAdapter:
    """Handles the settings on one kind of database. This base class knows of none."""

    def __init__(self, sql: SQL) -> None:
        self._sql = sql

    def read(self) -> Settings:
        return Settings()

    def change(self, old: Settings, new: Settings) -> None:
        """Replace the settings that are in force."""

    def may_store(self, schema: str | None, returns_id: bool) -> bool:
        """Return whether the settings in force allow an insert into the outbox of a schema, or the default one."""
        return True


class _PostgreSQLAdapter(SettingsAdapter):
    def read(self) -> Settings:
        return parse_postgresql_settings(self._sql.query(f"SELECT {POSTGRESQL_SETTINGS}")[0])

    def change(self, old: Settings, new: Settings) -> None:
        # The changes are local, so after the commit the connection has what the application's own SET gave it.
        if new.user != old.user:  # this resets the role, so it comes first
            self._sql.query("SELECT set_config('session_authorization', :user, true)", user=new.user)
        statement = "SELECT set_config('role', :role, true), set_config('search_path', :path, true)"
        self._sql.query(statement, role=new.role, path=new.path)

    def may_store(self, schema: str | None, returns_id: bool) -> bool:
        rows = self._sql.query(_MAY_STORE_ON_POSTGRESQL, schema=schema)
        return any(may_insert and (may_select or not returns_id) for may_insert, may_select in rows)


class _MySQLAdapter(SettingsAdapter):
    """MySQL cannot make a running transaction read-only."""

    def read(self) -> Settings:
        ((database, role),) = self._sql.query(_READ_ON_MYSQL)
        return Settings(database, database and f"{_quote_for_mysql(database)}.jmsish_inbox", role=role)

    def change(self, old: Settings, new: Settings) -> None:
        if new.role and new.role != old.role:
            self._sql.execute(f"SET ROLE {escape_colons(new.role)}")
        if new.path and new.path != old.path:
            self._sql.execute(f"USE {_quote_for_mysql(new.path)}")

    def may_store(self, schema: str | None, returns_id: bool) -> bool:
        rows = self._sql.query(_READ_PRIVILEGES_ON_MYSQL, schema=schema)
        return any("insert" in granted and ("select" in granted or not returns_id) for (granted,) in rows)


class _SQLiteAdapter(SettingsAdapter):
    def read(self) -> Settings:
        return Settings(is_read_only=bool(self._sql.query("PRAGMA query_only")[0][0]))

    def change(self, old: Settings, new: Settings) -> None:
        self._sql.execute(f"PRAGMA query_only = {new.is_read_only:d}")

    def may_store(self, schema: str | None, returns_id: bool) -> bool:
        return not self.read().is_read_only


def create_adapter(sql: SQL) -> SettingsAdapter:
    classes = {"postgresql": _PostgreSQLAdapter, "mysql": _MySQLAdapter, "sqlite": _SQLiteAdapter}
    return classes.get(sql.vendor, SettingsAdapter)(sql)


def _quote_for_mysql(name: str) -> str:
    return escape_colons("`" + name.replace("`", "``") + "`")
