"""The inbox when a worker or PostgreSQL falls silent, as far as that can be tested without dropping packets."""

import logging
import socket
import sys
import uuid
from contextlib import closing

import pytest
from sqlalchemy import event, text

from tests.interop.support import extended
from tests.support.app import run_until, wait_for
from tests.support.outbox.outages import DatabaseAddress, SilencingProxy
from tests.support.outbox.projects import AsyncSQLAlchemyProject, SQLAlchemyProject
from tests.support.scenarios.outbox.bulk_scenarios import read_bodies
from tests.support.scenarios.outbox.held_claim_scenarios import (
    LIST,
    HeldClaimScenarios,
    create_worker,
    insert_record,
    publish_orders,
    read_reports,
)
from tests.support.scenarios.outbox.server_fault_scenarios import ServerFaultScenarios

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="other systems lack some of the socket options")

KEEPALIVES = {"tcp_keepalives_idle": "30", "tcp_keepalives_interval": "10", "tcp_keepalives_count": "3"}
WATCHED = (*KEEPALIVES, "tcp_user_timeout", "lock_timeout", "statement_timeout", "idle_in_transaction_session_timeout")


def on_drivers(*names):
    return pytest.mark.parametrize("project", names, indirect=True)


@pytest.fixture
def project(postgres, request):
    driver, url = getattr(request, "param", "psycopg"), postgres.create_database()
    pytest.importorskip(driver.removesuffix("_async"))
    if "async" in driver:
        project = AsyncSQLAlchemyProject(url, driver)
    else:
        project = SQLAlchemyProject(url.replace("psycopg", driver))
    with closing(project):
        yield project


def set_for_database(project, setting):
    project.sql(f"ALTER DATABASE {project.engine.url.database} SET {setting}")
    project.reconnect()


def read_settings(connection):
    return {name: connection.scalar(text(f"SHOW {name}")) for name in WATCHED}


def find_changed_settings(project, broker, **options):
    """Return the settings that differ in a handler, and check that none outlives its transaction."""
    seen = {}
    with project.engine.connect() as connection:
        before = read_settings(connection)

    def look(context):
        seen.update(read_settings(context.state["db"]))

    run_until(create_worker(project, broker, during=look, **options), processed=2)
    with project.engine.connect() as connection:
        assert read_settings(connection) == before
    return dict(seen.items() - before.items())


@on_drivers("psycopg", "asyncpg", *extended("psycopg_async", "psycopg2", "pg8000"))
class TestHeldClaims(HeldClaimScenarios):
    pass


@on_drivers("psycopg", *extended("asyncpg", "psycopg2", "pg8000"))
class TestServerFaults(ServerFaultScenarios):
    pass


@pytest.mark.parametrize(
    ("own", "options", "changed"),
    [
        (None, {}, KEEPALIVES),
        (None, {"time_limit": 30, **LIST}, KEEPALIVES | {"tcp_user_timeout": "60000"}),
        (None, {"time_limit": 120}, KEEPALIVES | {"tcp_user_timeout": "120000"}),
        (None, {"time_limit": 121}, KEEPALIVES),
        ("tcp_user_timeout = 900000", {"time_limit": 30}, KEEPALIVES),
        ("tcp_keepalives_count = 20", {"time_limit": 30}, {}),
        ("lock_timeout = '10min'", LIST, KEEPALIVES),
    ],
)
def test_claims_transaction_gets_the_keepalives_that_the_user_has_not_set(project, broker, own, options, changed):
    if own:
        set_for_database(project, own)
    publish_orders(broker)
    assert find_changed_settings(project, broker, **options) == changed


def test_own_settings_leave_nothing_to_set(project, broker, caplog):
    """A proxy may pin a connection on which a setting is changed."""
    set_for_database(project, "lock_timeout = '20s'")
    set_for_database(project, "tcp_keepalives_idle = 30")
    caplog.set_level(logging.INFO, "sqlalchemy.engine")
    publish_orders(broker)
    run_until(create_worker(project, broker), processed=2)
    assert "INSERT INTO jmsish_inbox" in caplog.text
    assert "set_config('" not in caplog.text


@pytest.mark.parametrize(
    ("withheld", "changed"),
    [("EXECUTE ON FUNCTION set_config", {}), ("SELECT ON pg_settings", {}), ("SELECT ON pg_locks", KEEPALIVES)],
)
def test_wait_is_limited_without_any_new_privilege(project, broker, caplog, withheld, changed):
    role = f"worker_{uuid.uuid4().hex}"
    project.sql(f"CREATE ROLE {role} LOGIN; GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA public TO {role}")
    project.sql(f"REVOKE {withheld} FROM PUBLIC")
    project.reconnect(role)
    publish_orders(broker)
    with project.open_transaction(insert_record("a")), create_worker(project, broker, 0.1, **LIST):
        wait_for(lambda: read_reports(caplog))
    assert find_changed_settings(project, broker, **LIST) == changed


@on_drivers("asyncpg", *extended("psycopg", "psycopg2", "pg8000"))
def test_several_sends_need_no_set_config(project, broker):
    def send_twice(context):
        context.send("invoices", "first")
        context.send("invoices", "second")

    role = f"worker_{uuid.uuid4().hex}"
    project.sql(f"CREATE ROLE {role} LOGIN")
    project.sql(f"GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA public TO {role}")
    project.sql(f"GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO {role}")
    project.sql("REVOKE EXECUTE ON FUNCTION set_config FROM PUBLIC")
    project.reconnect(role)
    publish_orders(broker, "a")
    run_until(create_worker(project, broker, during=send_twice), processed=1)
    with project.bulk_transaction() as (_, send_many):
        send_many("invoices", ["third", "fourth"])
    assert read_bodies(project) == ["first", "second", "third", "fourth"]


def test_timeout_that_the_log_names_frees_the_claim_of_a_suspended_worker(project, broker, caplog):
    """To the server, a transaction that stays idle is the same as that of a suspended process."""
    publish_orders(broker, "a")
    with project.open_transaction(insert_record("a")) as holder, create_worker(project, broker, 0.1) as worker:
        assert "idle_in_transaction_session_timeout" in wait_for(lambda: read_reports(caplog))[0]
        holder.exec_driver_sql("SET idle_in_transaction_session_timeout = 500")
        wait_for(lambda: worker.health.processed)
        holder.invalidate()
    assert project.effects == ["a"]


@on_drivers("psycopg", *extended("asyncpg"))
@pytest.mark.parametrize(
    ("own", "timeout"), [("lock_timeout = 100", 60), ("statement_timeout = 500", 60), ("lock_timeout = '1h'", 0.5)]
)
def test_log_names_the_holder_whichever_limit_ends_the_wait(project, broker, caplog, own, timeout):
    set_for_database(project, own)
    publish_orders(broker)
    with project.open_transaction(insert_record("a")) as holder, create_worker(project, broker, timeout, max_pause=60):
        session = holder.scalar(text("SELECT pg_backend_pid()"))
        assert f"(probably session {session} from 127.0.0.1)" in wait_for(lambda: read_reports(caplog))[0]


def test_timeout_without_a_holder_still_ends_at_max_pause(project, broker):
    project.sql("CREATE FUNCTION cancel() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE query_canceled; END'")
    project.sql("CREATE TRIGGER cancel BEFORE INSERT ON jmsish_inbox EXECUTE FUNCTION cancel()")
    publish_orders(broker, "a")
    run_until(create_worker(project, broker), dead_lettered=1)
    assert project.effects == []


@on_drivers("psycopg", *extended("psycopg_async", "psycopg2"))
@pytest.mark.parametrize("own", [{}, {"keepalives_count": 20}, {"keepalives": 0}], ids=str)
def test_only_default_keepalives_of_the_drivers_socket_are_shortened(project, broker, own):
    found = []

    def read_socket(context):
        descriptor = project.driver(context).driver_connection.fileno()
        with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as duplicate:
            for option in socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT:
                found.append(duplicate.getsockopt(socket.IPPROTO_TCP, option))

    project.reconnect(connect_args=own)
    publish_orders(broker, "a")
    run_until(create_worker(project, broker, during=read_socket), processed=1)
    assert (found == [30, 10, 3]) == (not own)


@pytest.mark.parametrize(
    ("project", "option"), [("psycopg", "tcp_user_timeout"), ("asyncpg", "command_timeout")], indirect=["project"]
)
def test_unanswered_commit_fails_liveness_and_names_the_drivers_option(project, broker, option):
    publish_orders(broker, "a")
    with closing(SilencingProxy(project.engine.url.port, b"COMMIT")) as proxy:
        project.reconnect(connect_args={"port": proxy.port})
        with create_worker(project, broker, 0.3, time_limit=2, max_attempts=5, max_pause=None) as worker:
            try:
                wait_for(lambda: proxy.has_triggered and not worker.health.alive)
                assert option in worker.health.problem
            finally:
                proxy.cut()
            wait_for(lambda: worker.health.processed)
            assert worker.health.alive
    assert project.effects == ["a"]


@pytest.mark.parametrize("is_repeat", [False, True])
def test_unanswered_rollback_fails_liveness(project, broker, is_repeat):
    """A failed handler's transaction is rolled back, and so is the one that has found a repeat."""

    def decline(context):
        address.silence()
        raise ValueError("declined")

    def silence_after_the_read(connection, cursor, statement, *_):
        if is_repeat and statement.startswith("SELECT expires_at"):
            address.silence()

    if is_repeat:
        project.sql(insert_record("a"))
    publish_orders(broker, "a")
    with closing(DatabaseAddress(project.engine.url.port)) as address:
        project.reconnect(connect_args={"port": address.port})
        event.listen(project.engine, "after_cursor_execute", silence_after_the_read)
        with create_worker(project, broker, 0.05, decline, time_limit=0.5, backoff=600) as worker:
            try:
                wait_for(lambda: address._silent and not worker.health.alive)
            finally:
                address.cut()
            wait_for(lambda: worker.health.alive)


@pytest.mark.parametrize("time_limit", [None, 2])
def test_slow_commit_stays_a_success(project, broker, time_limit):
    body = "BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END"
    project.sql(f"CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS '{body}'")
    when = "AFTER INSERT ON effects INITIALLY DEFERRED FOR EACH ROW"
    project.sql(f"CREATE CONSTRAINT TRIGGER wait {when} EXECUTE FUNCTION wait()")
    with create_worker(project, broker, 0.02, time_limit=time_limit) as worker:
        with project.open_transaction("SELECT pg_advisory_xact_lock(1)"):
            publish_orders(broker, "a")
            wait_for(lambda: worker.health.listeners[0].oldest_running > 1)
            wait_for(lambda: worker.health.alive == (time_limit is None))
            assert worker.health.listeners[0].oldest_running > (time_limit or 0)
        wait_for(lambda: worker.health.processed)
        assert worker.health.alive
    assert (worker.health.failures, worker.health.skipped, project.effects) == (0, 0, ["a"])
