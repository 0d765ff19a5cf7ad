"""Ordinary ways to set up the SQLAlchemy outbox. Subclasses supply the fixtures `project` and `create_schema`."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy
from sqlalchemy import MetaData
from sqlalchemy.dialects import mysql

from jmsish.contrib.sqlalchemy import Outbox, metadata
from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.scenarios.outbox.session_scenarios import Effect, OtherBase, OtherEffect, handle


def create_tables_together(engines):
    barrier = threading.Barrier(len(engines))

    def start(engine):
        engine.connect().close()
        barrier.wait(TIMEOUT)
        Outbox(engine).create_tables()
        engine.dispose()

    with ThreadPoolExecutor(len(engines)) as pool:
        list(pool.map(start, engines))


class SetUpScenarios:
    @pytest.mark.parametrize("isolation_level", [None, "SERIALIZABLE", "AUTOCOMMIT"])
    def test_replicas_create_the_tables_together(self, project, isolation_level):
        metadata.drop_all(project.engine)
        project.engine.dispose()  # an SQLite connection caches the schema
        create_tables_together(
            [sqlalchemy.create_engine(project.engine.url, isolation_level=isolation_level) for _ in range(4)]
        )
        assert project.sql("SELECT format FROM jmsish_state") == [1]
        indexes = sqlalchemy.inspect(project.engine).get_indexes("jmsish_inbox")
        assert [index["name"] for index in indexes] == ["jmsish_inbox_expiry"]

    def test_schema_translate_map_separates_two_applications(self, project, broker, create_schema):
        schema = create_schema()
        engine = project.engine.execution_options(schema_translate_map={None: schema})
        outbox = Outbox(engine)
        outbox.create_tables()
        project.send("orders", "of the other application")
        with engine.begin() as connection:
            outbox.send(connection, "orders", "own")
        project.sql("DROP TABLE jmsish_inbox")  # the relay must look for the tables in its own schema
        with outbox.relay(broker.url) as relay:
            assert take_bodies(broker.url, "orders") == ["own"]
            wait_for(lambda: relay.health.sent)
        project.outbox.create_tables()
        assert project.waiting == 1
        assert relay.health.outbox == f"{project.engine.url.database}.{schema}"

    def test_sessions_own_schema_map_applies_to_each_bind_under_the_inbox(self, project, broker, create_schema):
        schema = create_schema()
        options = {"schema_translate_map": {None: schema}}
        Effect.metadata.create_all(project.engine.execution_options(**options))
        binds = {OtherBase: project.engine.execution_options(logging_token="other")}
        factory = project.sessionmaker(project.engine, binds=binds, execution_options=options)

        def work(context):
            for row in Effect(name="a"), OtherEffect(name="b"), Effect(name="c"):
                context.state["db"].add(row)
                context.state["db"].flush()

        handle(project, broker, Outbox(project.engine, sessionmaker=factory).inbox, work)
        assert project.effects == []
        with project.engine.connect() as connection:
            assert connection.scalar(sqlalchemy.text(f"SELECT count(*) FROM {schema}.effects")) == 3

    def test_relay_does_not_need_the_applications_pool(self, project, broker):
        engine = sqlalchemy.create_engine(project.engine.url, pool_size=1, max_overflow=0, pool_timeout=2 * TIMEOUT)
        project.send("orders", "a")
        with engine.connect(), Outbox(engine).relay(broker.url):
            assert take_bodies(broker.url, "orders") == ["a"]
        engine.dispose()


class ServerSetUpScenarios(SetUpScenarios):
    def test_alembic_creates_working_tables(self, project, broker):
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
            exec(f"if True:\n    {script}", {"op": Operations(context), "sa": sqlalchemy, "mysql": mysql})
            assert produce_migrations(context, [own, metadata]).upgrade_ops.is_empty()
        project.send("orders", "a" * 70_000)
        with project.relay(broker.url):
            assert take_bodies(broker.url, "orders") == ["a" * 70_000]
