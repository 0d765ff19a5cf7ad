"""The outbox and inbox on PostgreSQL, with SQLAlchemy and with Django."""

import asyncio
from contextlib import closing, contextmanager

import pytest
import sqlalchemy
from sqlalchemy import MetaData, text
from sqlalchemy.ext.asyncio import create_async_engine

import jmsish.aio
from jmsish.contrib.sqlalchemy import Outbox, metadata
from tests.support.app import take_bodies
from tests.support.outbox.inbox_scenarios import PostgreSQLInboxScenarios, publish
from tests.support.outbox.outages import database_outage
from tests.support.outbox.projects import SQLAlchemyProject, run_django_cases
from tests.support.outbox.relay_scenarios import PostgreSQLRelayScenarios


@pytest.fixture(scope="module")
def database(postgres):
    return postgres.create_database()


@pytest.fixture
def project(database):
    with closing(SQLAlchemyProject(database)) as project:
        yield project
        project.sql("DROP TABLE jmsish_outbox, jmsish_inbox, jmsish_state")


@pytest.fixture
def outage(project):
    @contextmanager
    def outage():
        with database_outage(project.engine.url):
            yield
        project.engine.dispose()  # the test's own next send must not get a dead connection

    return outage


class TestRelay(PostgreSQLRelayScenarios):
    pass


class TestInbox(PostgreSQLInboxScenarios):
    pass


def test_alembic_creates_working_tables(project, broker):
    pytest.importorskip("alembic")
    from alembic.autogenerate import produce_migrations, render_python_code
    from alembic.migration import MigrationContext
    from alembic.operations import Operations

    metadata.drop_all(project.engine)
    with project.engine.begin() as connection:
        own = MetaData()
        own.reflect(connection)
        context = MigrationContext.configure(connection)
        script = render_python_code(produce_migrations(context, [own, metadata]).upgrade_ops)
        exec(f"if True:\n    {script}", {"op": Operations(context), "sa": sqlalchemy})
        assert produce_migrations(context, [own, metadata]).upgrade_ops.is_empty()
    project.send("orders", "a")
    with project.relay(broker.url):
        assert take_bodies(broker.url, "orders") == ["a"]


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
