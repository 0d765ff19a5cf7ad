"""The outbox and inbox on PostgreSQL, with SQLAlchemy and with Django."""

import asyncio
import uuid
from contextlib import closing

import pytest
import sqlalchemy
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

import jmsish.aio
from jmsish.contrib.sqlalchemy import Outbox
from tests.support.app import TIMEOUT, run_until, take_bodies, wait_for
from tests.support.outbox.outages import DatabaseAddress, SilencingProxy
from tests.support.outbox.projects import AsyncSQLAlchemyProject, SQLAlchemyProject, run_django_cases
from tests.support.scenarios.outbox.delay_scenarios import DelayScenarios
from tests.support.scenarios.outbox.inbox_list_scenarios import PostgreSQLListScenarios
from tests.support.scenarios.outbox.inbox_scenarios import PostgreSQLInboxScenarios, create_billing, publish
from tests.support.scenarios.outbox.row_scenarios import AsyncRowScenarios, RowScenarios
from tests.support.scenarios.outbox.server_scenarios import SHORT_TIMEOUT, PostgreSQLRelayScenarios
from tests.support.scenarios.outbox.session_scenarios import AsyncSessionScenarios, ServerSessionScenarios
from tests.support.scenarios.outbox.setup_scenarios import ServerSetUpScenarios
from tests.support.scenarios.outbox.tenant_scenarios import TenantScenarios
from tests.support.scenarios.outbox.transaction_scenarios import PostgreSQLTransactionScenarios

QUICK_IN_DJANGO = (
    "connection_for_each_message",
    "test_rows_keep_their_order_across_batches",
    "test_relay_has_its_own_settings_whatever_it_inherits",
    "(test_connection_that_falls_silent_after_a_write_leaves_no_lock and rows)",
    "(test_rows_wait_without_holding_up_others and group)",
    "test_two_copies_at_once_take_effect_once",
    "test_conflict_costs_no_attempt",
    "test_held_claim_costs_no_message",
    "test_dropped_connection_costs_no_attempt",
    "test_connection_to_a_read_only_standby_is_discarded",
    "test_swallowed_error_does_not_acknowledge_a_rolled_back_message",
    "test_block_that_a_handler_leaves_open",
    "test_commit_statement_is_noticed",
    "test_handler_that_rolls_back_on_the_driver",
    "test_user_who_may_only_insert_records",
    "test_relay_leaves_the_pool_to_the_application",
    "test_database_gauge",
    "test_tenant_that_outer_middleware_selects",
    "test_pool_that_is_too_small_is_warned_of_and_reported",
    "test_handlers_without_the_inbox_survive_an_outage",
    "commit_hook",
    "test_repeats_are_left_out_of_a_list",
    "test_list_costs_a_fixed_number_of_statements",
)
"""One case of each kind for which Django needs code or SQL of its own on PostgreSQL."""


@pytest.fixture(scope="module")
def database(postgres):
    return postgres.create_database()


@pytest.fixture
def project(database):
    with closing(SQLAlchemyProject(database)) as project:
        yield project
        project.sql("DROP TABLE jmsish_outbox, jmsish_inbox, jmsish_state")


class TestRelay(PostgreSQLRelayScenarios):
    pass


class TestInbox(PostgreSQLInboxScenarios):
    pass


class TestRows(RowScenarios):
    pass


class TestRowsWithAsyncio(AsyncRowScenarios):
    @pytest.fixture
    def project(self, database):
        with closing(AsyncSQLAlchemyProject(database, "asyncpg")) as project:
            yield project
            project.sql("DROP TABLE jmsish_outbox, jmsish_inbox, jmsish_state")


class TestListsQuickly:
    """The scenarios for which PostgreSQL has SQL of its own."""

    watch_statements = PostgreSQLListScenarios.watch_statements
    round_trips_of_savepoint = PostgreSQLListScenarios.round_trips_of_savepoint
    test_repeats = PostgreSQLListScenarios.test_repeats_are_left_out_of_a_list_and_logged
    test_statements = PostgreSQLListScenarios.test_list_costs_a_fixed_number_of_statements
    test_early_commit = PostgreSQLListScenarios.test_early_commit_dead_letters_the_list_until_it_is_replayed
    test_undoing = PostgreSQLListScenarios.test_undoing_one_message_through_the_session_keeps_the_others
    test_hidden_write = PostgreSQLListScenarios.test_rollback_of_a_write_that_is_not_evident_halves_the_list
    test_write_in_view = PostgreSQLListScenarios.test_rollback_of_a_write_inside_a_view_halves_the_list
    test_end_of_read = PostgreSQLListScenarios.test_rollback_that_only_ends_a_read_takes_one_call
    test_overlap = PostgreSQLListScenarios.test_overlapping_lists_wait_for_each_other_without_a_pause


@pytest.mark.extended
class TestLists(PostgreSQLListScenarios):
    @pytest.fixture(params=["psycopg", "asyncpg", "psycopg2", "pg8000"])
    def project(self, database, request):
        driver = request.param
        pytest.importorskip(driver)
        is_async = driver == "asyncpg"
        url = database if is_async else database.replace("psycopg", driver)
        with closing(AsyncSQLAlchemyProject(url, driver) if is_async else SQLAlchemyProject(url)) as project:
            yield project
            project.sql("DROP TABLE jmsish_outbox, jmsish_inbox, jmsish_state")


class TestTransactions(TenantScenarios, PostgreSQLTransactionScenarios):
    pass


@pytest.fixture
def create_schema(project):
    def create():
        name = f"s{uuid.uuid4().hex}"
        project.sql(f"CREATE SCHEMA {name}")
        return name

    return create


class TestSetUps(ServerSetUpScenarios):
    pass


@pytest.mark.extended
class TestSessionsAndDelays(ServerSessionScenarios, DelayScenarios):
    pass


@pytest.mark.extended
class TestAsyncio(TenantScenarios, PostgreSQLTransactionScenarios, ServerSessionScenarios, AsyncSessionScenarios):
    @pytest.fixture(params=["asyncpg", "psycopg"])
    def project(self, database, request):
        with closing(AsyncSQLAlchemyProject(database, request.param)) as project:
            yield project
            project.sql("DROP TABLE jmsish_outbox, jmsish_inbox, jmsish_state")


@pytest.mark.extended
class TestOtherDrivers(TenantScenarios, PostgreSQLTransactionScenarios):
    @pytest.fixture(params=["psycopg2", "pg8000"])
    def project(self, database, request):
        pytest.importorskip(request.param)
        with closing(SQLAlchemyProject(database.replace("psycopg", request.param))) as project:
            yield project
            project.sql("DROP TABLE jmsish_outbox, jmsish_inbox, jmsish_state")

    test_conflict_costs_no_attempt = PostgreSQLInboxScenarios.test_conflict_costs_no_attempt
    test_only_committed_rows_are_sent = PostgreSQLRelayScenarios.test_only_committed_rows_are_sent


@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize("has_timed_out", [False, True])
def test_relay_returns_connections_to_the_drivers_pool_as_it_found_them(project, broker, autocommit, has_timed_out):
    """SQLAlchemy's manual describes this set-up."""
    psycopg_pool = pytest.importorskip("psycopg_pool", "3.3")
    address = project.engine.url.set(drivername="postgresql").render_as_string()
    with psycopg_pool.ConnectionPool(address, close_returns=True, kwargs={"autocommit": autocommit}) as pool:
        engine = sqlalchemy.create_engine("postgresql+psycopg://", poolclass=sqlalchemy.NullPool, creator=pool.getconn)
        with Outbox(engine).relay(broker.url, **SHORT_TIMEOUT) as relay:
            if has_timed_out:
                with project.open_transaction("LOCK TABLE jmsish_outbox"):
                    wait_for(lambda: "cannot use the outbox's database" in (relay.health.problem or ""))
            wait_for(lambda: relay.health)
        for connection in [pool.getconn(TIMEOUT) for _ in range(pool.max_size)]:
            assert (connection.autocommit, connection.isolation_level) == (autocommit, None)
            assert connection.execute("SHOW statement_timeout").fetchone() == ("0",)
            connection.close()


def test_handler_that_turns_read_only_in_a_function_is_called_once(project, broker):
    """The release of the session's savepoint ends that mode, so a single message cannot save its round trip."""
    project.sql("CREATE OR REPLACE FUNCTION enter_report() RETURNS void LANGUAGE sql AS 'SET TRANSACTION READ ONLY'")
    calls = []

    def report(context):
        calls.append(context.attempt)
        project.execute(context, "SELECT enter_report()")

    publish(broker, "orders", "a")
    with create_billing(project, broker, before=report) as worker:
        wait_for(lambda: worker.health.processed)
    assert (calls, project.effects) == ([1], ["a"])


@pytest.mark.extended
def test_record_is_kept_if_the_answer_to_the_inboxs_commit_is_lost(project, broker):
    with closing(SilencingProxy(project.engine.url.port, b"COMMIT")) as proxy:
        proxy.has_triggered = True
        engine = sqlalchemy.create_engine(project.engine.url.set(port=proxy.port))

        def arm(context):
            proxy.has_triggered = False

        publish(broker, "orders", "a")
        with create_billing(project, broker, inbox=Outbox(engine).inbox, before=arm) as worker:
            wait_for(lambda: project.effects)
            proxy.cut()
            wait_for(lambda: worker.health.processed)
        engine.dispose()
    assert (worker.health.skipped, worker.health.dead_lettered, project.effects, project.waiting) == (1, 0, ["a"], 1)


def test_search_path_separates_two_applications(project, broker):
    project.sql("CREATE SCHEMA billing")
    engine = sqlalchemy.create_engine(project.engine.url, connect_args={"options": "-c search_path=billing"})
    outbox = Outbox(engine)
    outbox.create_tables()
    project.send("orders", "of the other application")
    with engine.begin() as connection:
        outbox.send(connection, "orders", "own")
    with outbox.relay(broker.url):
        assert take_bodies(broker.url, "orders") == ["own"]
    engine.dispose()
    assert project.waiting == 1


@pytest.mark.parametrize("event", ["connect", "checkout"])
def test_inbox_keeps_a_setting_that_an_event_has_made(project, broker, event):
    engine, zones = sqlalchemy.create_engine(project.engine.url), []
    sqlalchemy.event.listen(engine, event, lambda dbapi, *_: dbapi.cursor().execute("SET timezone = 'Asia/Tokyo'"))
    worker = jmsish.Worker(broker.url)

    @worker.listener("orders", middleware=[Outbox(engine).inbox])
    def handle(message, context):
        zones.append(context.state["db"].scalar(text("SHOW timezone")))

    publish(broker, "orders", "a", "b")
    run_until(worker, processed=2)
    engine.dispose()
    assert zones == ["Asia/Tokyo"] * 2


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_asyncio_relay_replaces_a_silent_connection(project, broker, driver):
    with closing(DatabaseAddress(project.engine.url.port)) as address:
        engine = create_async_engine(project.engine.url.set(drivername=f"postgresql+{driver}", port=address.port))
        with Outbox(engine).relay(broker.url, poll_interval=0.01, **SHORT_TIMEOUT) as relay:
            wait_for(lambda: relay.health and relay.health.active)
            address.silence()
            project.send("orders", "a", "b")
            assert take_bodies(broker.url, "orders", 2) == ["a", "b"]
            wait_for(lambda: relay.health and project.waiting == 0)


def test_django_quickly(postgres):
    run_django_cases(postgres.new_url(), "-k", " or ".join(QUICK_IN_DJANGO))


@pytest.mark.extended
@pytest.mark.timeout(2400)  # This runs more than 200 tests.
def test_django(postgres):
    run_django_cases(postgres.new_url())


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_asyncio_worker_survives_a_dropped_connection(project, broker, driver):
    pytest.importorskip(driver)
    engine = create_async_engine(project.engine.url.set(drivername=f"postgresql+{driver}"))
    outbox, worker, drops = Outbox(engine), jmsish.aio.Worker(broker.url), [True]

    @worker.listener("orders", middleware=[outbox.inbox], max_attempts=1, backoff=0.01)
    async def bill(order: str, context):
        await context.state["db"].execute(text("INSERT INTO effects VALUES (:name)"), {"name": order})
        context.send("invoices", order)
        if drops and drops.pop():
            await context.state["db"].execute(text("SELECT pg_terminate_backend(pg_backend_pid())"))

    async def main():
        async with outbox.relay(broker.url), worker:
            invoices = await asyncio.to_thread(take_bodies, broker.url, "invoices", 2)
        await engine.dispose()
        return invoices

    publish(broker, "orders", "a", "a", message_id="ID:1")
    publish(broker, "orders", "b")
    assert asyncio.run(main()) == project.effects == ["a", "b"]


def test_schema_on_the_search_path_may_have_any_name(postgres, broker):
    url = postgres.create_database()
    name = url.rpartition("/")[2]
    schema = '"50% :off ""Ltd"""'
    postgres.execute(f"CREATE SCHEMA {schema}; ALTER DATABASE {name} SET search_path TO {schema}", name)
    with closing(SQLAlchemyProject(url)) as project:
        publish(broker, "orders", "a")
        with create_billing(project, broker, max_attempts=1) as worker:
            wait_for(lambda: worker.health.processed + worker.health.dead_lettered)
        assert project.effects == ["a"]
