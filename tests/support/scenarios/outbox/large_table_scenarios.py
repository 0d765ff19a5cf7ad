"""The relay's work must not grow with its tables. Subclasses supply the fixture `project`."""

from collections import defaultdict
from contextlib import contextmanager
from itertools import pairwise

import pytest

from jmsish.contrib.delayed_rows import MARK, delayed_id
from jmsish.contrib.relay import housekeeping, server_settings
from jmsish.contrib.relay.database import Database
from jmsish.contrib.storage import Selection
from tests.support.app import TIMEOUT, wait_for
from tests.support.scenarios.outbox.relay_scenarios import intercept

BATCH = 20
MAX_READS = 25 * BATCH
"""For one query. This leaves room for the differences between the databases' counters, but not for a scan."""
TOPIC = "topic://unheard"
FUTURE = 9_000_000_000_000

DIGITS = "(" + " UNION ALL ".join(f"SELECT {digit} AS d" for digit in range(10)) + ")"
TABLES = ", ".join(f"{DIGITS} {name}" for name in "abce")
NUMBERS = f"(SELECT a.d + 10 * b.d + 100 * c.d + 1000 * e.d AS n FROM {TABLES}) numbers"
# This includes the index entries of deleted rows.
POSTGRESQL_READS = "SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class WHERE relname LIKE 'jmsish%'"
SQLITE_STEPS_PER_ROW = 4
OTHER_INBOXES = {
    "view": ["CREATE VIEW jmsish_inbox AS SELECT * FROM original"],
    "partitions": [
        "CREATE TABLE jmsish_inbox (LIKE original) PARTITION BY RANGE (key)",
        "CREATE TABLE low PARTITION OF jmsish_inbox FOR VALUES FROM (MINVALUE) TO ('m')",
        "CREATE TABLE high PARTITION OF jmsish_inbox FOR VALUES FROM ('m') TO (MAXVALUE)",
    ],
}


@contextmanager
def counting_reads(project, storage, counts):
    """Append to `counts` how many rows the database reads for a relay's connection during the block."""
    sql, steps = project.sql_class(storage._connection), []

    def read_total():
        if project.vendor == "postgresql":
            return int(sql.query(POSTGRESQL_READS)[0][0])
        if project.vendor == "mysql":
            return sum(int(value) for _, value in sql.query("SHOW SESSION STATUS LIKE 'Handler_read%'"))
        return len(steps)

    if project.vendor == "sqlite":
        storage._connection.connection.set_progress_handler(lambda: steps.append(1), SQLITE_STEPS_PER_ROW)
    before = read_total()
    yield
    counts.append(read_total() - before)


def watch_reads(project, relay, *queries):
    """Return a mapping that gets, for each of these queries, the rows read by each call."""
    reads = defaultdict(list)

    def call(query, *arguments):
        with counting_reads(project, query.__self__, reads[query.__name__]):
            return query(*arguments)

    for name in queries:
        intercept(relay, name, call)
    return reads


def freeze_statistics(project, table):
    """Take a table's statistics now, and keep the server from renewing them."""
    statements = {
        "postgresql": ["ALTER TABLE {} SET (autovacuum_enabled = off)", "VACUUM ANALYZE {}"],
        "mysql": ["ALTER TABLE {} STATS_AUTO_RECALC = 0", "ANALYZE TABLE {}"],
        "sqlite": ["ANALYZE {}"],
    }
    with project.engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        for statement in statements[project.vendor]:
            connection.exec_driver_sql(statement.format(table))


def add_records(project, expires_at):
    project.sql(f"INSERT INTO jmsish_inbox SELECT CAST(n AS char(9)) AS k, {expires_at} FROM {NUMBERS} ORDER BY n")


class LargeTableScenarios:
    @pytest.fixture(autouse=True)
    def _small_expiry_batches(self, monkeypatch):
        monkeypatch.setattr(housekeeping, "_EXPIRY_BATCH", BATCH)

    @pytest.mark.parametrize(
        "id_step", [1, pytest.param(2, marks=pytest.mark.extended_on_brokers)], ids=["contiguous", "gaps"]
    )
    @pytest.mark.parametrize("analysed", ["empty", "waiting", "set-aside"])
    def test_burst_after_a_quiet_time_is_not_scanned(self, project, broker, analysed, id_step):
        project.send(TOPIC, "a", "b")
        message = bytes(project.stored_rows()[0].message)
        if analysed == "empty":
            project.sql("DELETE FROM jmsish_outbox")
        elif analysed == "set-aside":
            project.sql("UPDATE jmsish_outbox SET error = 'too large'")
        freeze_statistics(project, "jmsish_outbox")
        relay = project.relay(broker.url, batch_size=BATCH, timeout=TIMEOUT)
        reads = watch_reads(project, relay, "find_first_delayed", "read_size", "read_rows", "delete_rows")
        with relay:
            # psycopg prepares a statement after five calls, and PostgreSQL keeps its plan after five more.
            for calls in range(1, 13):
                project.send(TOPIC, "a", "b")
                wait_for(lambda: len(reads["delete_rows"]) >= calls)  # noqa: B023
            project.sql(
                "INSERT INTO jmsish_outbox (id, message_id, destination, message, created_at) "
                f"SELECT 1000000 + {id_step} * n, 'ID:1', :topic, :message, n FROM {NUMBERS}",
                topic=TOPIC,
                message=message,
            )
            wait_for(lambda: relay.health.sent > 3 * BATCH)
            # Earlier polls had to pass over the uncommitted rows.
            reads.clear()
            wait_for(lambda: reads["read_size"] and reads["delete_rows"])
        assert {name: max(counts) for name, counts in reads.items() if max(counts) > MAX_READS} == {}

    @pytest.mark.parametrize(
        "expires_at", ["n", pytest.param("7", marks=pytest.mark.extended_on_brokers)], ids=["distinct", "equal"]
    )
    @pytest.mark.parametrize("analysed", ["empty", "expired", "unexpired"])
    def test_inbox_that_has_outgrown_its_statistics_is_not_scanned(self, project, broker, analysed, expires_at):
        if analysed != "empty":
            time = 7 if analysed == "expired" else FUTURE
            project.sql(f"INSERT INTO jmsish_inbox VALUES ('a', {time}), ('b', {time})")
        freeze_statistics(project, "jmsish_inbox")
        add_records(project, expires_at)
        relay = project.relay(broker.url, timeout=TIMEOUT)
        reads = watch_reads(project, relay, "expire_inbox")["expire_inbox"]
        with relay:
            wait_for(lambda: len(reads) >= 12)
        # The first call also finds out what the database supports.
        assert max(reads[1:12]) <= MAX_READS

    def test_records_that_expire_together_are_deleted_in_one_round(self, project, broker):
        values = ", ".join(f"('{number}', {number // 50 - 1})" for number in range(130))
        project.sql(f"INSERT INTO jmsish_inbox VALUES {values}, ('kept', {FUTURE})")
        with project.relay(broker.url):
            wait_for(lambda: project.sql("SELECT expires_at FROM jmsish_inbox") == [FUTURE])

    def test_next_round_deletes_a_record_that_has_committed_late(self, project, broker, monkeypatch):
        monkeypatch.setattr(housekeeping, "_EXPIRY_INTERVAL", 0)
        monkeypatch.setattr(housekeeping, "_MAX_COUNT_INTERVAL", 0.02)
        project.sql(f"INSERT INTO jmsish_inbox VALUES {', '.join(str((str(n), n)) for n in range(100, 150))}")
        with project.relay(broker.url):
            wait_for(lambda: not project.sql("SELECT 1 FROM jmsish_inbox"))
            project.sql("INSERT INTO jmsish_inbox VALUES ('late', 1)")
            wait_for(lambda: not project.sql("SELECT 1 FROM jmsish_inbox"))


def add_rows(project, count, first_id, error=None):
    project.sql(
        "INSERT INTO jmsish_outbox (id, message_id, destination, message, created_at, error) "
        f"SELECT {first_id} + 2 * n, 'ID:1', :topic, x'00', n, :error FROM {NUMBERS} WHERE n < {count}",
        topic=TOPIC,
        error=error,
    )


class SQLiteLargeTableScenarios(LargeTableScenarios):
    @pytest.fixture(params=[1, 5, 40, "0.8.0"])
    def analysed(self, project, request):
        """Give the outbox the statistics of so many rows, or those that a relay of 0.8.0 wrote."""
        add_rows(project, 1 if request.param == "0.8.0" else request.param, first_id=1)
        project.sql("ANALYZE")
        project.sql("DELETE FROM jmsish_outbox")
        if request.param == "0.8.0":
            project.sql("UPDATE sqlite_stat1 SET stat = '1000000 1' WHERE tbl = 'jmsish_outbox'")
        return request.param

    @pytest.fixture
    def call(self, project, broker):
        """Return a function that runs one of the relay's queries, and checks how much that reads."""
        database = Database(project.relay(broker.url)._open_storage, TIMEOUT)

        def call(name, *arguments):
            reads = []

            def count(storage):
                with counting_reads(project, storage, reads):
                    return getattr(storage, name)(*arguments)

            result = database.call(count)
            assert reads[0] <= MAX_READS, name
            return result

        yield call
        database.disconnect(TIMEOUT)

    def test_batch_reads_neither_the_rows_set_aside_nor_the_backlog(self, project, analysed, call):
        add_rows(project, 5000, first_id=1, error="too large")
        add_rows(project, 5000, first_id=20_000)
        assert call("find_first_delayed") is None
        assert call("read_size", BATCH, Selection(skipped=["queue://full"])) == BATCH
        rows = call("read_rows", BATCH, Selection(only=TOPIC))
        assert call("delete_rows", rows[5:]) == BATCH - 5
        call("delay_rows", rows[:5], {row.id: delayed_id(row.id, 1) for row in rows})
        assert call("find_first_delayed") == delayed_id(20_000, 1)

    def test_due_rows_are_found_without_reading_the_later_ones(self, project, analysed, call):
        add_rows(project, BATCH + 1, delayed_id(0, due=1), error="too large")
        add_rows(project, 10, delayed_id(0, due=2), MARK)
        add_rows(project, 5000, delayed_id(0, due=3), MARK)
        assert call("find_first_delayed") == delayed_id(0, due=2)
        assert call("read_size", BATCH, Selection(skipped=[TOPIC], due_at=2)) is None
        assert call("read_size", BATCH, Selection(due_at=2)) == 10
        rows = call("read_rows", BATCH, Selection(due_at=2))
        assert call("delete_rows", rows[:1]) == 1
        # The module sqlite_queries explains this exception.
        if analysed != 1:
            assert call("delete_rows", rows) == 9

    def test_sent_row_is_deleted_although_another_relay_has_set_it_aside(self, project, call):
        add_rows(project, 2, first_id=1)
        rows = call("read_rows", BATCH, Selection())
        project.sql("UPDATE jmsish_outbox SET error = 'full' WHERE id = 1")
        assert call("delete_rows", rows) == 2

    def test_relay_leaves_the_statistics_alone(self, project, broker):
        project.send(TOPIC, "a", "b")
        project.sql("ANALYZE")
        with project.relay(broker.url):
            wait_for(lambda: not project.waiting)
        assert project.sql("SELECT stat FROM sqlite_stat1 WHERE idx = 'jmsish_outbox_waiting'") == ["2 1"]


class MySQLLargeTableScenarios(LargeTableScenarios):
    def test_expiry_beside_a_snapshot_passes_over_deleted_records_once(self, project, broker):
        """InnoDB counts no deleted row as read, so this counts pages."""
        # If every record has expired, MySQL prefers to read the index from its start.
        add_records(project, f"CASE WHEN n < 9500 THEN n ELSE {FUTURE} END")
        totals = []

        def count_pages(expire, *arguments):
            sql = project.sql_class(expire.__self__._connection)
            totals.append(int(sql.query("SHOW GLOBAL STATUS LIKE 'Innodb_buffer_pool_read_requests'")[0][1]))
            return expire(*arguments)

        with project.open_transaction("START TRANSACTION WITH CONSISTENT SNAPSHOT"):
            # Beside an older writer, InnoDB must look up the row of each index entry that it passes over.
            with project.open_transaction("INSERT INTO effects VALUES ('a')"):
                project.sql("DELETE FROM jmsish_inbox WHERE expires_at < 9000")
                with intercept(project.relay(broker.url), "expire_inbox", count_pages):
                    wait_for(lambda: len(totals) >= 12)
        assert min(after - before for before, after in pairwise(totals[:12])) <= MAX_READS


class PostgreSQLLargeTableScenarios(LargeTableScenarios):
    def test_expiry_beside_a_snapshot_passes_over_deleted_records_once(self, project, broker):
        add_records(project, "n")
        relay = project.relay(broker.url)
        reads = watch_reads(project, relay, "expire_inbox")["expire_inbox"]
        with project.open_transaction("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", "SELECT 1"):
            project.sql("DELETE FROM jmsish_inbox WHERE expires_at < 9000")
            with relay:
                wait_for(lambda: not project.sql("SELECT 1 FROM jmsish_inbox"))
        assert reads[0] > 9000
        # A lookup of each key would double the reads.
        assert max(reads[1:]) < 2 * BATCH

    @pytest.mark.parametrize("statements", OTHER_INBOXES.values(), ids=OTHER_INBOXES)
    def test_expiry_is_exact_without_a_unique_ctid(self, project, broker, statements, caplog):
        project.sql("ALTER TABLE jmsish_inbox RENAME TO original")
        try:
            for statement in statements:
                project.sql(statement)
            project.sql(f"INSERT INTO jmsish_inbox SELECT 'a' || n, {FUTURE} FROM generate_series(1, 50) n")
            project.sql("INSERT INTO jmsish_inbox SELECT 'z' || n, n FROM generate_series(1, 50) n")
            with intercept(project.relay(broker.url), "has_tables", lambda _: True):
                wait_for(lambda: not project.sql("SELECT 1 FROM jmsish_inbox WHERE key LIKE 'z%'"))
            assert project.sql("SELECT count(*) FROM jmsish_inbox") == [50]
        finally:
            project.sql(f"DROP {statements[0].split()[1]} jmsish_inbox")
            project.sql("ALTER TABLE original RENAME TO jmsish_inbox")
        assert "cannot delete" not in caplog.text

    def test_setting_that_the_server_lacks_is_left_out(self, project, broker, monkeypatch):
        monkeypatch.setitem(server_settings._POSTGRESQL_PLANNING, "enable_guessing", "off")
        project.send(TOPIC, "a")
        with project.relay(broker.url) as relay:
            wait_for(lambda: relay.health.sent)
