"""Limits how long a lost machine keeps its inbox claim, and how long one statement waits for a claim.

A server keeps a lost machine's transaction until it gives up on the connection. PostgreSQL can be told to do that
sooner, for one transaction. The user's own keepalives are never replaced.

A thread cannot be interrupted in a statement, so only the server can end its wait, and let the worker stop. The
handler gets back the lock timeout that the connection had. With default settings, none of this costs a round trip.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from jmsish.app.context import ListenerFacts
from jmsish.contrib.keepalives import KEEPALIVES
from jmsish.contrib.sql import SQL

# InnoDB's default, which leaves a stop ten seconds of its minute.
MAX_WAIT_SECONDS = 50
_MIN_USER_TIMEOUT_SECONDS = 60
_MAX_USER_TIMEOUT_SECONDS = 120
_KEEPALIVE_NAMES = ("tcp_keepalives_idle", "tcp_keepalives_interval", "tcp_keepalives_count")

_READ_ON_POSTGRESQL = (
    "SELECT current_setting('lock_timeout'), extract(epoch FROM CAST(current_setting('lock_timeout') AS interval)), "
    "has_function_privilege('pg_catalog.set_config(text, text, boolean)', 'EXECUTE'), "
    "has_table_privilege('pg_catalog.pg_settings', 'SELECT') "
    "AND has_function_privilege('pg_catalog.pg_show_all_settings()', 'EXECUTE')"
)
_READ_TCP_DEFAULTS = "SELECT name, setting FROM pg_catalog.pg_settings WHERE name ~ '^tcp_' AND source = 'default'"


class ClaimLimits(NamedTuple):
    """The SQL that applies the limits."""

    condition: str = ""
    """A ``WHERE`` clause for PostgreSQL's insert. It is true, and makes the settings before the first row."""
    reset: str = "''"
    """An expression that takes back the lock timeout after that insert."""
    statements: tuple[str, str] | None = None
    """The statements that set the lock timeout and take it back, where the insert cannot."""


NO_LIMITS = ClaimLimits()


class ServerLimits:
    """The limits that a connection has of itself. This base class knows of none."""

    def create_claim_limits(self, listener: ListenerFacts) -> ClaimLimits:
        return NO_LIMITS


class _PostgreSQL(ServerLimits):
    def __init__(self, sql: SQL) -> None:
        ((self._lock_timeout, seconds, self._may_set, may_read),) = sql.query(_READ_ON_POSTGRESQL)
        self._lock_seconds = float(seconds) or math.inf
        rows = sql.query(_READ_TCP_DEFAULTS) if may_read else []
        self._defaults = {row[0]: row[1] for row in rows}

    def create_claim_limits(self, listener: ListenerFacts) -> ClaimLimits:
        own = self._lock_timeout
        shorter = self._choose_lock_timeout(listener.timeout)
        if not self._may_set:
            statements = f"SET LOCAL lock_timeout = '{shorter}'", f"SET LOCAL lock_timeout = '{own}'"
            return ClaimLimits(statements=statements) if shorter else NO_LIMITS
        settings = self._choose_tcp_settings(listener.time_limit)
        calls = [f"set_config('{name}', '{value}', true)" for name, value in settings.items()]
        limits = NO_LIMITS
        if shorter:
            calls.append(_replace_lock_timeout(own, shorter))
            limits = ClaimLimits(reset=_replace_lock_timeout(shorter, own))
        if calls:
            limits = limits._replace(condition=f" WHERE concat({', '.join(calls)}) IS NOT NULL")
        return limits

    def _choose_lock_timeout(self, timeout: float | None) -> str | None:
        """Return a limit that ends the wait before the worker reports a silent database, unless the user's does."""
        seconds = min(0.9 * (timeout or math.inf), MAX_WAIT_SECONDS)
        if self._lock_seconds <= seconds:
            return None
        # The server would show a round number in a larger unit.
        return f"{int(1000 * seconds) | 1}ms"

    def _choose_tcp_settings(self, time_limit: float | None) -> dict[str, int]:
        if any(name not in self._defaults for name in _KEEPALIVE_NAMES):
            return {}
        # A default shows as the socket's value, which is 0 on a Unix socket.
        if int(self._defaults["tcp_keepalives_idle"]) <= KEEPALIVES[0]:
            return {}
        settings = dict(zip(_KEEPALIVE_NAMES, KEEPALIVES, strict=True))
        # Only this setting helps while data is unacknowledged. It also ends a living client that reads a streamed
        # result slowly, so it needs the promise of a time limit.
        if "tcp_user_timeout" in self._defaults and time_limit and time_limit <= _MAX_USER_TIMEOUT_SECONDS:
            settings["tcp_user_timeout"] = int(1000 * max(time_limit, _MIN_USER_TIMEOUT_SECONDS))
        return settings


class _MySQL(ServerLimits):
    def __init__(self, sql: SQL) -> None:
        rows = sql.query("SHOW VARIABLES LIKE 'innodb_lock_wait_timeout'")
        self._seconds = int(rows[0][1]) if rows else 0

    def create_claim_limits(self, listener: ListenerFacts) -> ClaimLimits:
        if self._seconds <= MAX_WAIT_SECONDS:
            return NO_LIMITS
        name = "@@session.innodb_lock_wait_timeout"
        shorten = f"SET @jmsish_lock_wait = {name}, {name} = {MAX_WAIT_SECONDS}"
        return ClaimLimits(statements=(shorten, f"SET {name} = @jmsish_lock_wait"))


class _SQLite(ServerLimits):
    def __init__(self, sql: SQL) -> None:
        ((self._milliseconds,),) = sql.query("PRAGMA busy_timeout")

    def create_claim_limits(self, listener: ListenerFacts) -> ClaimLimits:
        limit = 1000 * MAX_WAIT_SECONDS
        if self._milliseconds <= limit:
            return NO_LIMITS
        return ClaimLimits(statements=(f"PRAGMA busy_timeout = {limit}", f"PRAGMA busy_timeout = {self._milliseconds}"))


def read_server_limits(sql: SQL) -> ServerLimits:
    classes = {"postgresql": _PostgreSQL, "mysql": _MySQL, "sqlite": _SQLite}
    return classes[sql.vendor](sql) if sql.vendor in classes else ServerLimits()


def _replace_lock_timeout(old: str, new: str) -> str:
    """Return an expression that leaves any other value alone, since the application may set one at any time."""
    return f"CASE current_setting('lock_timeout') WHEN '{old}' THEN set_config('lock_timeout', '{new}', true) END"
