"""An attempt's wait for a claim that another transaction holds, and what the operator is told about it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from jmsish._util.time import monotonic
from jmsish.app.context import ListenerContext
from jmsish.app.policy import ClaimHeld
from jmsish.contrib.claim_limits import MAX_WAIT_SECONDS, NO_LIMITS
from jmsish.contrib.database_errors import is_denied, is_lock_timeout, is_timeout
from jmsish.contrib.sql import SQL, quote_table

# By then, the server has ended any wait for a claim. To ask a silent one for the holder would only hang again.
_SILENCE_SECONDS = MAX_WAIT_SECONDS + 5
# Once the wait is over, no database says whom it was for. These find the transactions that are old enough.
_FIND_HOLDERS = {
    # The details of another role's session are null.
    "postgresql": (
        "SELECT pid, host(client_addr) FROM pg_stat_activity WHERE datname = current_database() "
        "AND pid <> pg_backend_pid() AND pid IN (SELECT pid FROM pg_locks WHERE granted "
        "AND relation = to_regclass(CAST(:table AS text)) AND mode <> 'AccessShareLock') "
        "AND coalesce(extract(epoch FROM clock_timestamp() - xact_start) > CAST(:seconds AS float), true) "
        "ORDER BY wait_event_type = 'Lock' IS TRUE, state_change LIMIT 3"
    ),
    # This needs the PROCESS privilege. The start is not in the session's time zone, so it serves only for the order.
    "mysql": (
        "SELECT p.id, p.host FROM information_schema.innodb_trx t JOIN information_schema.processlist p "
        "ON p.id = t.trx_mysql_thread_id WHERE t.trx_rows_modified > 0 AND p.id <> connection_id() "
        "ORDER BY p.db <=> database() DESC, t.trx_started LIMIT 1"
    ),
}
_CURES = {
    "postgresql": (
        "If its machine is lost, end its session with pg_terminate_backend(). The server does that by itself with "
        "tcp_keepalives_idle=30, tcp_keepalives_interval=10, tcp_keepalives_count=3 and tcp_user_timeout=60000, and "
        "PgBouncer with tcp_keepidle=30, tcp_keepintvl=10, tcp_keepcnt=3 and tcp_user_timeout=60000. A suspended "
        "process still answers keepalives, so also set idle_in_transaction_session_timeout above the time that your "
        "slowest handler takes"
    ),
    "mysql": (
        "If its machine is lost, end its session with KILL. MariaDB does that by itself with tcp_keepalive_time=30, "
        "tcp_keepalive_interval=10, tcp_keepalive_probes=3 and an idle_transaction_timeout. For MySQL, lower "
        "net.ipv4.tcp_keepalive_time on its machine. A suspended process still answers keepalives, so only MariaDB's "
        "timeout or MySQL's wait_timeout ends its session"
    ),
    "sqlite": "On SQLite, any writer locks all claims, so keep transactions short, and give each listener a time_limit",
}


class ClaimWait:
    """Limits the statements that can meet a held claim, and judges their failure.

    Attributes:
        limits: The inbox sets them once it has a connection.
        cure: What the operator can do about a held claim.
    """

    def __init__(self, context: ListenerContext) -> None:
        self.limits = NO_LIMITS
        self.cure = "If its machine is lost, end its session"
        self._context = context
        self._failed_after: float | None = None
        # None if the database has answered, but does not tell.
        self._holders: list[str] | None = []

    @contextmanager
    def limit(self, sql: SQL) -> Iterator[None]:
        """Enclose such statements."""
        shorten, restore = self.limits.statements or (None, None)
        if shorten:
            sql.execute(shorten)
        advice = self._context._silence_advice
        self._context._silence_advice = ("another transaction may hold the message's inbox claim", *advice)
        self._failed_after = None
        started_at = monotonic()
        try:
            yield
        except BaseException:
            self._failed_after = monotonic() - started_at
            # PostgreSQL's rollback restores the setting. Elsewhere, this fails only on a lost connection.
            if restore and sql.vendor != "postgresql":
                with suppress(Exception):
                    sql.execute(restore)
            raise
        finally:
            self._context._silence_advice = advice
        if restore:
            sql.execute(restore)

    def has_timed_out(self, error: BaseException) -> bool:
        """Return whether a held claim can be the cause of an error from before the handler."""
        if is_lock_timeout(error):
            return True
        return self._failed_after is not None and self._failed_after < _SILENCE_SECONDS and is_timeout(error)

    def find_holders(self, sql: SQL) -> None:
        """Ask the database who may hold the claim. Call this after a rollback."""
        self.cure = _CURES.get(sql.vendor, self.cure)
        if sql.vendor not in _FIND_HOLDERS:
            self._holders = None
            return
        table = quote_table(sql, "jmsish_inbox")
        try:
            rows = sql.query(_FIND_HOLDERS[sql.vendor], table=table, seconds=self._failed_after or 0.0)
        except Exception as error:
            self._holders = None if is_denied(error) else []
        else:
            self._holders = [f"session {number} from {host or 'an unknown address'}" for number, host in rows]

    def judge(self, error: BaseException) -> ClaimHeld | None:
        """Return the error for a held claim, or None if the database was merely slow or silent."""
        if self._holders == [] and not is_lock_timeout(error):
            return None
        text = "another transaction holds the message's inbox claim"
        if self._holders:
            text += f" (probably {' or '.join(self._holders)})"
        if self._failed_after is not None:
            text += f", which is why the database has not responded for {self._failed_after:.1f} s"
        return ClaimHeld(text)
