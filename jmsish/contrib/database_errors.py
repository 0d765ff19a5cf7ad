"""Tells which database errors are not the fault of the message that was being handled."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator

from jmsish.app.policy import ConnectionDropped, DependencyDown
from jmsish.contrib.storage import describe_error
from jmsish.errors import DeadLetter

# PostgreSQL's SQLSTATE codes, and the error numbers of MySQL and MariaDB.
_CONFLICTS = ("40001", "40P01", 1020, 1213, 3101)
_REFUSALS = ("25006", 1047, 1792, 1836)  # 1047 is from a Galera node that is not ready
_LOCK_TIMEOUTS = ("55P03", 1205)
_STATEMENT_TIMEOUTS = ("57014", 1969, 3024)
_OPTION_PREVENTS_STATEMENT = 1290  # the text names the option, which may also be secure_file_priv
_READ_ONLY_OPTION = re.compile("read[-_]only")
_DENIALS = ("42501", 1142, 1143, 1227)  # MySQL has one each for a table, a column and the server
# A table is missing or forbidden, or PostgreSQL's transaction is read-only.
_OUT_OF_REACH = ("42P01", "42501", "25006", 1142, 1143, 1146)
_MYSQL_DRIVERS = ("MySQLdb", "pymysql", "asyncmy", "mysql", "mariadb")


def database_down(error: BaseException) -> DependencyDown:
    """Return the exception that pauses the worker without counting an attempt."""
    return DependencyDown(f"the database is unavailable: {describe_error(error)}")


def connection_dropped(error: BaseException) -> ConnectionDropped:
    """Return the exception that pauses the worker, and counts as an attempt only if it recurs."""
    return ConnectionDropped(f"the database connection was lost: {describe_error(error)}")


def find_conflict(error: BaseException) -> BaseException | None:
    """Return the serialization failure or deadlock behind an error. The same transaction may succeed next time."""
    if isinstance(error, DeadLetter):
        return None
    return next((cause for cause in iterate_causes(error) if _read_code(cause) in _CONFLICTS), None)


def find_refusal(error: BaseException) -> BaseException | None:
    """Return the refusal behind an error, if the server is read-only or not ready. Another may be the primary."""
    for cause in iterate_causes(error):
        code = _read_code(cause)
        if code in _REFUSALS or (code == _OPTION_PREVENTS_STATEMENT and _READ_ONLY_OPTION.search(str(cause))):
            return cause
    return None


def is_lock_timeout(error: BaseException) -> bool:
    """Return whether the database has given up waiting for another transaction's lock."""
    return any(_read_code(cause) in _LOCK_TIMEOUTS or _is_sqlite_busy(cause) for cause in iterate_causes(error))


def is_timeout(error: BaseException) -> bool:
    """Return whether the server, the driver or the worker has ended a statement that took too long, for any reason."""
    return any(
        isinstance(cause, (TimeoutError, asyncio.TimeoutError)) or _read_code(cause) in _STATEMENT_TIMEOUTS
        for cause in iterate_causes(error)
    )


def is_denied(error: BaseException) -> bool:
    """Return whether a statement has failed because the user lacks a privilege."""
    return any(_read_code(cause) in _DENIALS for cause in iterate_causes(error))


def is_table_out_of_reach(error: BaseException) -> bool:
    """Return whether a statement might have worked with another schema, role or access mode."""
    return any(_read_code(cause) in _OUT_OF_REACH for cause in iterate_causes(error))


def iterate_causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error and what led to it. A failed rollback, for example, hides the error that caused the rollback."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__


def _is_sqlite_busy(error: BaseException) -> bool:
    # The error has its code only from Python 3.11.
    return type(error).__module__ == "sqlite3" and str(error) == "database is locked"


def _read_code(error: BaseException) -> object:
    driver, first = type(error).__module__.partition(".")[0], next(iter(error.args), None)
    if driver in _MYSQL_DRIVERS:
        return getattr(error, "errno", None) or first
    if driver == "pg8000" and isinstance(first, dict):  # the fields of the server's ErrorResponse
        return first.get("C")
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
