"""The claims of a list of messages. They are the rows of ``jmsish.contrib.claim``, written with one statement.

The claims share one token, and are inserted in the order of their keys, so two lists cannot deadlock over them.

PostgreSQL reports the existing rows from that same statement. Elsewhere, an existing row violates the primary key, and
the inbox rolls back, reads the rows, and inserts the remaining keys.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress

from jmsish.contrib.claim import Claim, PartlyCommitted, delete_claim, format_statement, is_claim, read_expiry
from jmsish.contrib.claim_limits import NO_LIMITS, ClaimLimits
from jmsish.contrib.connection_settings import POSTGRESQL_SETTINGS, Settings, parse_postgresql_settings
from jmsish.contrib.database_errors import find_conflict
from jmsish.contrib.sql import SQL, OneOff

_MAX_CONFLICTS = 5  # the next one pauses the listener
_HEXADECIMAL = re.compile("[0-9a-f]*")

_POSTGRESQL_KEYS = "string_to_array(CAST(:keys AS text), ',')"
_INSERT_ON_POSTGRESQL = (
    f"INSERT INTO {{table}} AS existing ({{key}}, expires_at) SELECT unnest({_POSTGRESQL_KEYS}), CAST(:value AS bigint)"
)
# The count makes the reset wait for the last row.
_CLAIM_COLUMNS = f"(SELECT concat(count(*), {{reset}}) FROM claimed), txid_current(), {POSTGRESQL_SETTINGS}"
_CLAIM_NEW_ON_POSTGRESQL = (
    f"WITH claimed AS ({_INSERT_ON_POSTGRESQL}{{condition}} RETURNING 1) SELECT '', {_CLAIM_COLUMNS}"
)
# DO NOTHING would not tell a record from a committed claim. A read would, but at SERIALIZABLE it makes unrelated
# handlers conflict. The update changes nothing, and returns the existing row.
_CLAIM_ON_POSTGRESQL = (
    f"WITH claimed AS ({_INSERT_ON_POSTGRESQL}{{condition}} "
    "ON CONFLICT ({key}) DO UPDATE SET expires_at = existing.expires_at "
    "RETURNING {key}, expires_at) SELECT (SELECT string_agg(concat({key}, '=', expires_at), ' ') FROM claimed "
    f"WHERE expires_at <> CAST(:value AS bigint)), {_CLAIM_COLUMNS}"
)
_CONFIRM_ON_POSTGRESQL = (
    f"WITH confirmed AS ({_INSERT_ON_POSTGRESQL} WHERE txid_current() = :transaction "
    "ON CONFLICT ({key}) DO UPDATE SET expires_at = excluded.expires_at) "
    f"SELECT {POSTGRESQL_SETTINGS} WHERE txid_current() = :transaction"
)
_INSERT_ON_SQLITE = "INSERT INTO {table} ({key}, expires_at) SELECT value, :token FROM json_each(:keys)"
# With IN, SQLite would scan a table that was small when it was last analysed.
_READ_ON_SQLITE = (
    "SELECT value, (SELECT expires_at FROM {table} WHERE {key} = listed.value) FROM json_each(:keys) listed"
)


class ClaimAgain(Exception):
    """Asks for a rollback and a call of ``resolve_conflict``, as a violation of the primary key does."""


class ListClaim(Claim):
    """One attempt's claim to the keys of a list. ``key`` is one of them, and stands for all in the checks.

    Args:
        keys: The keys, each with its form without a client ID or type, if that differs.
        expires_at: When the confirmed records may be deleted.
        replayed: The keys of the messages that an operator has just sent back from the dead-letter queue.

    Attributes:
        keys: Those that are not known to be repeats.
        found_earlier: The keys that were left out because of a record without a client ID or type.
    """

    def __init__(self, keys: Mapping[str, str | None], expires_at: int, replayed: Collection[str]) -> None:
        super().__init__(min(keys), expires_at, is_replay=False)
        self.keys = dict(keys)
        self.found_earlier: set[str] = set()
        self._replayed = replayed
        self._committed_claims: dict[str, int] = {}
        self._conflicts = 0

    def insert(self, sql: SQL, limits: ClaimLimits = NO_LIMITS) -> None:
        """Insert the claims, and leave out the keys that have a record.

        Raises:
            ClaimAgain: The transaction must not be used for the handler.
        """
        self.key = min(self.keys)
        try:
            self._leave_out(self._insert(sql, sorted(self.keys), limits))
        except Exception as error:
            # Above READ COMMITTED, PostgreSQL fails a statement that has waited for a concurrent copy.
            if find_conflict(error) is None or self._conflicts == _MAX_CONFLICTS:
                raise
            self._conflicts += 1
            raise ClaimAgain from error
        if self._committed_claims or not self.keys or self._leave_out_earlier(sql):
            raise ClaimAgain
        self.key = min(self.keys)

    def _insert(self, sql: SQL, keys: list[str], limits: ClaimLimits) -> dict[str, int]:
        """Return the ``expires_at`` of the rows that exist already, unless those violate the primary key."""
        if sql.vendor == "postgresql":
            statement = _CLAIM_ON_POSTGRESQL if is_claim(self._token) else _CLAIM_NEW_ON_POSTGRESQL
            statement = format_statement(sql, statement, condition=limits.condition, reset=limits.reset)
            rows = sql.query(statement, keys=",".join(keys), value=self._token)
            ((existing, _, self._transaction, *settings),) = rows
            self.settings = parse_postgresql_settings(settings)
            return {key: int(value) for key, value in (each.split("=") for each in (existing or "").split())}
        if sql.vendor == "sqlite":
            sql.execute(format_statement(sql, _INSERT_ON_SQLITE), keys=json.dumps(keys), token=self._token)
        else:
            values = ", ".join(f"({literal}, {self._token:d})" for literal in _to_literals(keys))
            sql.execute(OneOff(format_statement(sql, "INSERT INTO {table} ({key}, expires_at) VALUES ") + values))
        return {}

    def _leave_out(self, existing: Mapping[str, int]) -> None:
        for key, expires_at in existing.items():
            if is_claim(expires_at):
                self._committed_claims[key] = expires_at
            else:
                del self.keys[key]

    def _leave_out_earlier(self, sql: SQL) -> bool:
        """Leave out the keys that are recorded without a client ID or type, and return whether there were any."""
        earlier = {earlier_key: key for key, earlier_key in self.keys.items() if earlier_key is not None}
        existing = _read_expiries(sql, earlier) if earlier else {}
        found = [earlier[each] for each, expires_at in existing.items() if not is_claim(expires_at)]
        for key in found:
            del self.keys[key]
        self.found_earlier.update(found)
        return bool(found)

    def resolve_conflict(self, sql: SQL, error: BaseException) -> bool:
        """Examine the rows that made ``insert`` raise ``error``. Call this after a rollback, and commit afterwards.

        Returns:
            True if all messages have been handled, or False if ``insert`` can be tried again.

        Raises:
            PartlyCommitted: Another attempt's claim has been committed. The worker splits the list, and dead-letters
                that message once it is alone.
        """
        if not isinstance(error, ClaimAgain):
            # At READ UNCOMMITTED, a plain read would take another list's uncommitted row for a record.
            if not (existing := _read_expiries(sql, self.keys, " LOCK IN SHARE MODE" if sql.vendor == "mysql" else "")):
                raise error  # another constraint has failed, or the row has just been deleted
            self._leave_out(existing)
        claims, self._committed_claims = self._committed_claims, {}
        if any(key not in self._replayed for key in claims):
            raise PartlyCommitted
        for key, token in sorted(claims.items()):
            if not delete_claim(sql, key, token):
                raise PartlyCommitted  # the row has just changed, so let a shorter list look again
        return not self.keys

    def confirm(self, sql: SQL) -> bool:
        """Turn the claims into records. Return False if their transaction has ended."""
        if not is_claim(self._token):
            return super().confirm(sql)  # this only reads
        if sql.vendor == "postgresql":
            statement = format_statement(sql, _CONFIRM_ON_POSTGRESQL, self.settings)
            keys = ",".join(sorted(self.keys))
            rows = sql.query(statement, keys=keys, value=self._expires_at, transaction=self._transaction)
            self._is_confirmed = bool(rows)
            self.has_seen_other_settings = any(parse_postgresql_settings(row) != self.settings for row in rows)
        else:
            # Told that few rows match, SQLite uses an index whatever its statistics say.
            has_token = "likelihood(expires_at = :token, 0.000001)" if sql.vendor == "sqlite" else "expires_at = :token"
            statement = "UPDATE {table}{hint} SET expires_at = :expires_at WHERE {is_listed} AND " + has_token
            statement, values = _match_keys(sql, statement, self.keys, self.settings)
            count = sql.execute(statement, **values, expires_at=self._expires_at, token=self._token)
            self._is_confirmed = count == len(self.keys)
        return self._is_confirmed

    def withdraw(self, sql: SQL) -> bool:
        """Return whether the claims have outlived the rollback. Commit afterwards.

        The claims stay, because the messages are dead-lettered one by one, and the process may end meanwhile.
        """
        if is_claim(self._token):
            return read_expiry(sql, self.key, self.settings) == self._token
        was_committed = super().withdraw(sql)
        with suppress(Exception):  # these look like records, so they would have a replay skipped
            for key in self.keys if was_committed else ():
                delete_claim(sql, key, self._token, self.settings)
        return was_committed


def _read_expiries(sql: SQL, keys: Iterable[str], suffix: str = "") -> dict[str, int]:
    if sql.vendor == "sqlite":
        rows = sql.query(format_statement(sql, _READ_ON_SQLITE), keys=json.dumps(list(keys)))
        return {key: int(expires_at) for key, expires_at in rows if expires_at is not None}
    statement, values = _match_keys(sql, "SELECT {key}, expires_at FROM {table}{hint} WHERE {is_listed}" + suffix, keys)
    return {key: int(expires_at) for key, expires_at in sql.query(statement, **values)}


def _match_keys(
    sql: SQL, statement: str, keys: Iterable[str], settings: Settings | None = None
) -> tuple[str, dict[str, str]]:
    """Fill in the names and the condition ``is_listed``. Return the statement and the condition's parameters."""
    column = sql.quote("key")
    if sql.vendor == "postgresql":
        condition, values = f"{column} = ANY({_POSTGRESQL_KEYS})", {"keys": ",".join(keys)}
    elif sql.vendor == "sqlite":
        condition, values = f"{column} IN (SELECT value FROM json_each(:keys))", {"keys": json.dumps(list(keys))}
    else:
        condition, values = f"{column} IN ({', '.join(_to_literals(list(keys)))})", {}
    # InnoDB locks whatever it scans, and would scan a small table, including the claims of other lists.
    hint = " FORCE INDEX (PRIMARY)" if sql.vendor == "mysql" else ""
    statement = format_statement(sql, statement, settings, hint=hint, is_listed=condition)
    return statement if values else OneOff(statement), values


def _to_literals(keys: list[str]) -> list[str]:
    """Quote keys for a database that cannot take them all in one parameter."""
    if not _HEXADECIMAL.fullmatch("".join(keys)):
        raise ValueError("the keys of inbox records must be hexadecimal")
    return [f"'{key}'" for key in keys]
