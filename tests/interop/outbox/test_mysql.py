"""The outbox and inbox on MariaDB and MySQL, with SQLAlchemy and with Django. Only a few tests are not `slow`."""

import asyncio
from contextlib import closing

import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from jmsish.contrib.sqlalchemy import Outbox
from tests.interop.outbox.mysql import MariaDB, MySQL
from tests.support.app import take_bodies, wait_for
from tests.support.outbox.projects import AsyncSQLAlchemyProject, SQLAlchemyProject, run_django_cases
from tests.support.scenarios.outbox.delay_scenarios import DelayScenarios
from tests.support.scenarios.outbox.held_claim_scenarios import (
    HeldClaimScenarios,
    create_worker,
    insert_record,
    publish_orders,
    read_reports,
)
from tests.support.scenarios.outbox.inbox_list_scenarios import MySQLListScenarios
from tests.support.scenarios.outbox.inbox_scenarios import MySQLInboxScenarios, publish, run_until
from tests.support.scenarios.outbox.server_fault_scenarios import ServerFaultScenarios
from tests.support.scenarios.outbox.server_scenarios import MySQLRelayScenarios
from tests.support.scenarios.outbox.session_scenarios import AsyncSessionScenarios, ServerSessionScenarios
from tests.support.scenarios.outbox.setup_scenarios import ServerSetUpScenarios
from tests.support.scenarios.outbox.tenant_scenarios import TenantScenarios
from tests.support.scenarios.outbox.transaction_scenarios import MySQLTransactionScenarios

QUICK = (
    "test_rows_keep_their_order_across_batches",
    "test_large_and_foreign_text_arrives",
    "test_blocked_destination_holds_up_only_its_own_rows_in_group_order",
    "test_uncommitted_row_does_not_hold_up_its_neighbours",
    "test_uncommitted_inbox_record_does_not_hold_up_the_expiry",
    "test_deadlock_costs_no_second_copy",
    "test_repeat_is_skipped",
    "test_repeats_are_left_out_of_a_list_and_logged",
    "test_list_commits_while_an_unrelated_one_is_running",
    "test_undoing_one_message_through_the_session_keeps_the_others",
    "test_rollback_of_a_write_that_is_not_evident_halves_the_list",
    "test_rollback_of_a_write_inside_a_view_halves_the_list",
    "test_rollback_that_only_ends_a_read_takes_one_call",
    "test_real_deadlock_costs_no_attempt",
    "test_server_that_becomes_read_only_during_a_handler_costs_no_attempt",
    "test_swallowed_deadlock_does_not_acknowledge_a_rolled_back_message",
    "test_implicit_commit_is_dead_lettered_and_can_be_replayed",
    "test_handler_that_retries_a_deadlock_takes_effect_once",
    "test_uncommitted_row_is_not_read_at_read_uncommitted",
    "test_uncommitted_row_does_not_hold_up_the_delay_of_its_neighbours",
)
QUICK_IN_DJANGO = (
    "test_system_check_has_no_warnings",
    "test_large_and_foreign_text_arrives",
    "test_blocked_destination_holds_up_only_its_own_rows_in_group_order",
    "test_uncommitted_row_does_not_hold_up_its_neighbours",
    "test_uncommitted_inbox_record_does_not_hold_up_the_expiry",
    "test_uncommitted_row_does_not_hold_up_the_delay_of_its_neighbours",
    "test_real_deadlock_costs_no_attempt",
    "test_server_that_becomes_read_only_during_a_handler_costs_no_attempt",
    "test_swallowed_deadlock_does_not_acknowledge_a_rolled_back_message",
    "(test_implicit_commit_is_dead_lettered_and_can_be_replayed and TRUNCATE)",
)


@pytest.fixture(
    scope="module", params=[MariaDB, pytest.param(MySQL, marks=pytest.mark.extended)], ids=["mariadb", "mysql8"]
)
def database_server(request):
    with request.param() as server:
        yield server


@pytest.fixture
def project(database_server):
    with closing(SQLAlchemyProject(database_server.create_database())) as project:
        yield project


class TestQuickly:
    """The scenarios in `QUICK`, for which MySQL needs its own SQL or column types."""

    lock_crosswise = MySQLInboxScenarios.lock_crosswise


for name in QUICK:
    owners = MySQLRelayScenarios, MySQLInboxScenarios, MySQLTransactionScenarios, MySQLListScenarios
    (owner,) = (each for each in owners if hasattr(each, name))
    setattr(TestQuickly, name, getattr(owner, name))


def test_django_quickly(database_server):
    run_django_cases(database_server.new_url(), "-k", " or ".join(QUICK_IN_DJANGO))


@pytest.mark.extended
class TestRelay(MySQLRelayScenarios):
    pass


@pytest.mark.extended
class TestInbox(MySQLInboxScenarios):
    pass


@pytest.mark.extended
class TestLists(MySQLListScenarios):
    @pytest.fixture(params=["pymysql", "asyncmy"])
    def project(self, database_server, request):
        pytest.importorskip(request.param)
        url, is_async = database_server.create_database(), request.param == "asyncmy"
        with closing(AsyncSQLAlchemyProject(url, "asyncmy") if is_async else SQLAlchemyProject(url)) as project:
            yield project


class TestHeldClaims(HeldClaimScenarios):
    pass


class TestServerFaults(ServerFaultScenarios):
    pass


@pytest.mark.parametrize("user", ["shop", "root"])
@pytest.mark.parametrize("driver", ["asyncmy", pytest.param("pymysql", marks=pytest.mark.extended)])
def test_held_claim_is_recognised_if_the_client_gives_up_first(database_server, broker, caplog, driver, user):
    """Only root has the PROCESS privilege, and so sees the holder."""
    url, is_async = database_server.create_database(), driver == "asyncmy"
    with closing(AsyncSQLAlchemyProject(url, driver) if is_async else SQLAlchemyProject(url)) as project:
        project.reconnect(user, connect_args={} if is_async else {"read_timeout": 1})
        publish_orders(broker)
        with project.open_transaction(insert_record("a")) as holder, create_worker(project, broker, 1, max_pause=60):
            session = holder.scalar(sqlalchemy.text("SELECT connection_id()"))
            report = wait_for(lambda: read_reports(caplog))[0]
    assert (f"probably session {session} from" in report) == (user == "root")


@pytest.mark.parametrize("driver", ["pymysql", "asyncmy"])
def test_send_after_a_handlers_own_rollback_in_autocommit_is_not_kept(database_server, broker, driver):
    url, is_async = database_server.create_database(), driver == "asyncmy"
    with closing(AsyncSQLAlchemyProject(url, driver) if is_async else SQLAlchemyProject(url)) as project:
        project.reconnect(isolation_level="AUTOCOMMIT")
        engine = getattr(project.app_engine, "sync_engine", project.app_engine)
        sqlalchemy.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
        worker = project.worker(broker.url)

        @worker.listener("orders", middleware=[project.inbox], max_attempts=1)
        def bill(ending: str, context):
            db = context.state["db"]
            project.execute(context, "ROLLBACK" if ending == "fail" else "SELECT 1")
            if ending in ("commit", "rollback"):
                getattr(db, ending)()
            project.outbox.send(db, ending, "invoice")
            db.flush()
            if ending == "fail":
                raise ValueError("invalid")

        publish(broker, "orders", "return", "fail", "commit", "rollback")
        assert run_until(worker, 4).dead_lettered == 1
        destinations = project.sql("SELECT destination FROM jmsish_outbox ORDER BY id")
        assert destinations == ["queue://return", "queue://commit", "queue://rollback"]


@pytest.mark.extended
@pytest.mark.timeout(2400)  # This runs more than 200 tests.
def test_django(database_server):
    run_django_cases(database_server.new_url())


@pytest.fixture
def create_schema(database_server):
    return lambda: database_server.create_database().rpartition("/")[2]


@pytest.mark.extended
class TestSetUps(ServerSetUpScenarios):
    pass


@pytest.mark.extended
class TestPlain(TenantScenarios, MySQLTransactionScenarios, ServerSessionScenarios, DelayScenarios):
    pass


@pytest.mark.extended
class TestAsyncio(TenantScenarios, MySQLTransactionScenarios, ServerSessionScenarios, AsyncSessionScenarios):
    @pytest.fixture
    def project(self, database_server):
        with closing(AsyncSQLAlchemyProject(database_server.create_database(), "asyncmy")) as project:
            yield project


@pytest.mark.extended
def test_relay_returns_connections_to_a_pool_as_it_found_them(project, broker):
    import pymysql

    url, opened, returned = project.engine.url, [], []

    class Pooled(pymysql.Connection):
        def close(self):
            returned.append(self)

    def read_settings(connection):
        with connection.cursor() as cursor:
            cursor.execute("SHOW VARIABLES WHERE variable_name RLIKE 'autocommit|isolation|timeout|_time$|^sql_'")
            return cursor.fetchall()

    def connect():
        setup = "SET sql_safe_updates = 1, lock_wait_timeout = 77"
        connection = Pooled(host=url.host, port=url.port, user=url.username, database=url.database, init_command=setup)
        opened.append((connection, read_settings(connection)))
        return connection

    with Outbox(sqlalchemy.create_engine("mysql+pymysql://", creator=connect)).relay(broker.url):
        pass
    wait_for(lambda: len(returned) == len(opened))
    for connection, settings in opened:
        assert read_settings(connection) == settings
        pymysql.Connection.close(connection)


def test_create_tables_widens_the_column_of_0_2_0(project, broker):
    project.sql("ALTER TABLE jmsish_outbox MODIFY message BLOB NOT NULL")
    project.send("orders", "waiting")
    project.outbox.create_tables()
    project.send("orders", "x" * 70_000)
    with project.relay(broker.url):
        assert take_bodies(broker.url, "orders", 2) == ["waiting", "x" * 70_000]


def test_create_tables_only_warns_if_it_may_not_widen_the_column(project, caplog):
    url = project.engine.url
    project.sql("ALTER TABLE jmsish_outbox MODIFY message BLOB NOT NULL")
    with project.open_transaction(user="root") as admin:
        admin.exec_driver_sql("CREATE USER limited")
        admin.exec_driver_sql(f"GRANT SELECT, INSERT, UPDATE, DELETE ON {url.database}.* TO limited")
    Outbox(sqlalchemy.create_engine(url.set(username="limited"), poolclass=sqlalchemy.NullPool)).create_tables()
    assert "until you run ALTER TABLE jmsish_outbox MODIFY message LONGBLOB" in caplog.text


@pytest.mark.extended
def test_asyncio(database_server, broker):
    url = sqlalchemy.make_url(database_server.create_database())
    engine = create_async_engine(url.set(drivername=f"{database_server.name}+asyncmy"))  # MariaDB has its own dialect
    outbox = Outbox(engine)

    async def main():
        await outbox.create_tables()
        async with outbox.relay(broker.url):
            async with AsyncSession(engine) as db, db.begin():
                outbox.send(db, "orders", "x" * 70_000)
            bodies = await asyncio.to_thread(take_bodies, broker.url, "orders")
        await engine.dispose()
        return bodies

    assert asyncio.run(main()) == ["x" * 70_000]
