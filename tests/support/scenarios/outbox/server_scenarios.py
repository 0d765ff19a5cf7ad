"""What the relay promises on a database server. Subclasses supply the fixtures `project` and `outage`."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pytest

from jmsish.contrib.relay import loop
from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.outbox.outages import DatabaseAddress, SilencingProxy
from tests.support.scenarios.outbox.relay_scenarios import NUMBERS, RelayScenarios, intercept

# The timeout also covers the login, which can take several tenths of a second on a busy MySQL server.
SHORT_TIMEOUT = {"timeout": 1, "connect_timeout": TIMEOUT, "request_timeout": TIMEOUT, "send_timeout": TIMEOUT}


@contextmanager
def uncommitted_send(project, body):
    """Store a row in another thread's transaction, which commits when the block ends."""
    stored, commit = threading.Event(), threading.Event()

    def slow_transaction():
        with project.transaction() as send:
            send("orders", body)
            stored.set()
            commit.wait(2 * TIMEOUT)

    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(slow_transaction)
        try:
            assert stored.wait(TIMEOUT)
            yield
        finally:
            commit.set()
        slow.result()


class ServerRelayScenarios(RelayScenarios):
    """SQLite has one writer at a time, and no connection to lose."""

    lock_table: str

    def test_row_that_commits_late_is_sent(self, project, broker):
        with ExitStack() as slow_transaction:

            def delete_after_the_commit(delete, rows):
                slow_transaction.close()
                return delete(rows)

            project.send("orders", "before")
            slow_transaction.enter_context(uncommitted_send(project, "late"))
            project.send("orders", "after")
            with intercept(project.relay(broker.url), "delete_rows", delete_after_the_commit):
                assert take_bodies(broker.url, "orders", 3) == ["before", "after", "late"]

    def test_relay_waits_out_a_database_outage(self, project, broker, outage):
        with project.relay(broker.url) as relay:
            with outage():
                wait_for(lambda: "database" in (relay.health.problem or ""))
                with project.relay(broker.url) as started_meanwhile:
                    assert not started_meanwhile.health
            project.send("orders", "a")
            assert take_bodies(broker.url, "orders") == ["a"]
            wait_for(lambda: relay.health)

    def test_uncommitted_row_does_not_hold_up_its_neighbours(self, project, broker):
        project.send("orders", *NUMBERS[:20])
        with uncommitted_send(project, "late"):
            with project.relay(broker.url, timeout=2 * TIMEOUT):
                wait_for(lambda: project.waiting == 0)
                project.send("orders", *NUMBERS[20:])
                wait_for(lambda: project.waiting == 0)
        assert take_bodies(broker.url, "orders", 40) == NUMBERS

    def test_uncommitted_inbox_record_does_not_hold_up_the_expiry(self, project, broker):
        project.sql("INSERT INTO jmsish_inbox VALUES ('a', 1), ('c', 1), ('d', 1), ('e', 1)")
        with (
            project.open_transaction("INSERT INTO jmsish_inbox VALUES ('b', 9000000000000)"),
            project.relay(broker.url),
        ):
            wait_for(lambda: not project.sql("SELECT 1 FROM jmsish_inbox"))

    def test_silent_connection_is_reported_and_replaced(self, project, broker, caplog):
        with closing(DatabaseAddress(project.engine.url.port)) as address:
            with project.relay(broker.url, address.port, **SHORT_TIMEOUT) as relay:
                wait_for(lambda: relay.health and relay.health.active)
                address.silence()
                project.send("orders", "a")
                assert take_bodies(broker.url, "orders") == ["a"]
                wait_for(lambda: relay.health and project.waiting == 0)
        assert "the database did not answer within 1 s" in caplog.text

    @pytest.mark.parametrize("statement", [b"DELETE", b"UPDATE"], ids=["rows", "lease"])
    def test_connection_that_falls_silent_after_a_write_leaves_no_lock(self, project, broker, statement):
        project.send("orders", "a")
        with closing(SilencingProxy(project.engine.url.port, statement)) as proxy:
            with project.relay(broker.url, proxy.port, lease=1, **SHORT_TIMEOUT):
                wait_for(lambda: proxy.has_triggered)
                project.send("orders", "b")
                wait_for(lambda: project.waiting == 0)
        assert take_bodies(broker.url, "orders", 2) == ["a", "b"]

    def test_uncommitted_row_is_not_read_at_read_uncommitted(self, project, broker):
        project.reconnect(isolation_level="READ UNCOMMITTED" if project.vendor == "mysql" else None)
        with uncommitted_send(project, "uncommitted"), project.relay(broker.url):
            project.send("orders", "committed")
            assert take_bodies(broker.url, "orders") == ["committed"]

    def test_uncommitted_row_does_not_hold_up_the_delay_of_its_neighbours(self, project, broker):
        project.send("orders", *NUMBERS[:20], delivery_delay=3600)
        with uncommitted_send(project, "late"):
            project.send("orders", "a", delivery_delay=3600)
            with project.relay(broker.url, profile="solace", timeout=2 * TIMEOUT):
                wait_for(lambda: project.waiting == 0)

    def test_locked_outbox_is_reported_and_does_not_hold_up_stop(self, project, broker):
        with project.relay(broker.url, **SHORT_TIMEOUT) as relay:
            wait_for(lambda: relay.health)
            with project.open_transaction(self.lock_table.format("jmsish_outbox")):
                wait_for(lambda: not relay.health)
                relay.stop()
        assert relay.health.problem == "not running"

    def test_locked_inbox_does_not_stop_the_sending(self, project, broker):
        is_expiring = threading.Event()
        relay = project.relay(broker.url, timeout=2 * TIMEOUT)
        intercept(relay, "expire_inbox", lambda expire, *arguments: is_expiring.set() or expire(*arguments))
        intercept(relay, "has_tables", lambda _: True)  # on MySQL, this check would wait for the lock
        with project.open_transaction(self.lock_table.format("jmsish_inbox")) as locker, relay:
            assert is_expiring.wait(TIMEOUT)
            project.send("orders", "a")
            assert take_bodies(broker.url, "orders") == ["a"]
            assert relay.health
            locker.invalidate()


class PostgreSQLRelayScenarios(ServerRelayScenarios):
    lock_table = "LOCK TABLE {}"

    def test_relay_has_its_own_settings_whatever_it_inherits(self, project, broker):
        inherited = {
            "default_transaction_isolation": "serializable",
            "statement_timeout": "1h",
            "lock_timeout": "1ms",
            "idle_in_transaction_session_timeout": "1h",
        }
        names = ", ".join(f"current_setting('{name.removeprefix('default_')}')" for name in inherited)
        project.sql(
            "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS "
            f"$$ BEGIN INSERT INTO effects VALUES (concat_ws(', ', {names})); RETURN NULL; END $$"
        )
        project.sql("CREATE TRIGGER note AFTER DELETE ON jmsish_outbox FOR EACH ROW EXECUTE FUNCTION note()")
        project.send("orders", "a")
        alter = f"ALTER DATABASE {project.engine.url.database}"
        try:
            for name, value in inherited.items():
                project.sql(f"{alter} SET {name} = '{value}'")
            with project.relay(broker.url, timeout=100, lease=40):
                wait_for(lambda: project.effects)
        finally:
            project.sql(f"{alter} RESET ALL")
            project.sql("DROP FUNCTION note CASCADE")
        assert project.effects == ["read committed, 90s, 0, 20s"]

    def test_retries_do_not_pile_up_behind_a_lock(self, project, broker):
        """PostgreSQL does not notice that a client has left while it waits for a lock."""
        attempts = []
        relay = project.relay(broker.url, **SHORT_TIMEOUT | {"timeout": 0.1})
        intercept(relay, "delete_rows", lambda delete, rows: attempts.append(1) or delete(rows))
        project.send("orders", "a")
        with project.open_transaction("LOCK TABLE jmsish_outbox IN SHARE MODE") as locker, relay:
            wait_for(lambda: len(attempts) >= 5)
            assert len(project.sql("SELECT pid FROM pg_locks WHERE NOT granted")) <= 3
            locker.rollback()
            wait_for(lambda: project.waiting == 0)
        assert take_bodies(broker.url, "orders") == ["a"]


class MySQLRelayScenarios(ServerRelayScenarios):
    lock_table = "LOCK TABLES {} WRITE"

    def test_retries_do_not_pile_up_behind_a_backup(self, project, broker):
        """By default, mysqldump takes these locks."""
        attempts = []
        relay = project.relay(broker.url, lease=1, **SHORT_TIMEOUT | {"timeout": 1.2})
        intercept(relay, "take_lease", lambda take, *arguments: attempts.append(1) or take(*arguments))
        waiting = "SELECT id FROM information_schema.processlist WHERE db = database() AND state LIKE 'Waiting for%'"
        with project.open_transaction("LOCK TABLES jmsish_inbox READ, jmsish_outbox READ, jmsish_state READ") as backup:
            with relay:
                wait_for(lambda: len(attempts) >= 5 or len(project.sql(waiting)) > 3)
                assert len(project.sql(waiting)) <= 3
                backup.exec_driver_sql("UNLOCK TABLES")
                project.send("orders", "a")
                assert take_bodies(broker.url, "orders") == ["a"]

    @pytest.mark.parametrize(("name", "value"), [("sql_safe_updates", "ON"), ("binlog_format", "STATEMENT")])
    def test_relay_works_whatever_it_inherits(self, project, broker, name, value):
        project.send("orders", "a")
        with project.open_transaction(f"SET GLOBAL {name} = '{value}'", user="root") as admin:
            try:
                with project.relay(broker.url) as relay:
                    wait_for(lambda: relay.health.sent)
            finally:
                admin.exec_driver_sql(f"SET GLOBAL {name} = DEFAULT")

    def count_page_reads(self, project):
        with project.open_transaction() as connection:
            return int(
                connection.exec_driver_sql("SHOW GLOBAL STATUS LIKE 'Innodb_buffer_pool_read_requests'").one()[1]
            )

    def test_reads_of_large_rows_grow_with_their_number(self, project, broker, monkeypatch):
        monkeypatch.setattr(loop, "_MAX_BATCH_BYTES", 1 << 20)
        reads = []
        for count in (12, 120):
            project.send("topic://scans", *[b"x" * 250_000] * count)
            before = self.count_page_reads(project)
            with project.relay(broker.url, timeout=TIMEOUT) as relay:
                wait_for(lambda: relay.health.sent == count)  # noqa: B023
            reads.append(self.count_page_reads(project) - before)
        assert reads[1] < 13 * reads[0]

    def test_bodies_of_rows_that_are_set_aside_are_not_read(self, project, broker):
        project.sql("ANALYZE TABLE jmsish_outbox")  # MySQL prefers to scan a table that it believes to be empty
        project.send("orders", "a")
        project.send("orders", *[b"x" * 4_000_000] * 8)  # about 2,000 pages
        project.sql("UPDATE jmsish_outbox SET error = 'too large' WHERE length(message) > 1000")
        project.send("orders", *NUMBERS)
        polls, before = [], self.count_page_reads(project)
        with intercept(project.relay(broker.url), "read_size", lambda read, *rest: polls.append(1) or read(*rest)):
            wait_for(lambda: len(polls) >= 10)
        assert self.count_page_reads(project) - before < 3000

    def test_deadlock_costs_no_second_copy(self, project, broker, caplog):
        project.send("orders", "a", "b")
        first, second = project.sql("SELECT id FROM jmsish_outbox ORDER BY id")
        lock = "SELECT id FROM jmsish_outbox WHERE id = {} FOR UPDATE"
        # InnoDB rolls back the transaction that has changed the fewest rows.
        changes = "INSERT INTO effects VALUES " + ", ".join(["('x')"] * 20)
        with project.open_transaction(changes, lock.format(second)) as other, project.relay(broker.url):
            uncommitted = "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED"
            with project.open_transaction(uncommitted) as observer:
                wait_for(lambda: observer.exec_driver_sql("SELECT count(*) FROM jmsish_outbox").scalar() == 1)
            other.exec_driver_sql(lock.format(first))
            other.rollback()
            wait_for(lambda: project.waiting == 0)
        assert "Deadlock found" in caplog.text
        assert take_bodies(broker.url, "orders", 2) == ["a", "b"]
