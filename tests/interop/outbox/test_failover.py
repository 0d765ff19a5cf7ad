"""The relay with a real PostgreSQL replica, and behind PgBouncer."""

from contextlib import closing

import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine

from jmsish.contrib.sqlalchemy import Outbox
from tests.interop.outbox.failover import ReplicatedPostgreSQL
from tests.interop.outbox.pgbouncer import run_pgbouncer
from tests.support.app import take_bodies, wait_for
from tests.support.outbox.projects import SQLAlchemyProject

pytestmark = pytest.mark.extended


@pytest.fixture
def cluster():
    with ReplicatedPostgreSQL() as cluster:
        yield cluster


@pytest.fixture
def url(cluster):
    return sqlalchemy.make_url(cluster.create_database())


def store(url, *bodies):
    engine = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)
    Outbox(engine).create_tables()
    with engine.begin() as connection:
        for body in bodies:
            Outbox(engine).send(connection, "orders", body)


@pytest.mark.parametrize("order", ["all", "group"])
def test_rows_that_reuse_ids_on_a_promoted_replica_are_sent(cluster, url, broker, order, caplog):
    old, new = [f"old {number}" for number in range(20)], [f"new {number}" for number in range(30)]
    store(url)
    cluster.interrupt_replication()
    cluster.stall_deletes(url)
    store(url, *old)
    with Outbox(sqlalchemy.create_engine(url)).relay(broker.url, order=order):
        broker.declare_queue("orders").wait_for_depth(20)
        cluster.promote()
        store(url.set(port=cluster.primary.port), *new)
        assert cluster.primary.execute("SELECT min(id) FROM jmsish_outbox", url.database) == [1]
        cluster.redirect()
        assert take_bodies(broker.url, "orders", 50) == old + new
    assert "20 of 20 sent rows were no longer in the outbox" in caplog.text


def test_relay_leaves_a_read_only_standby(cluster, url, broker):
    store(url)
    cluster.interrupt_replication()  # so that the standby's outbox looks empty
    store(url, "a")
    cluster.address.server_port = cluster.replica.port
    with Outbox(sqlalchemy.create_engine(url)).relay(broker.url) as relay:
        assert "read-only" in relay.health.problem
        cluster.redirect()
        assert take_bodies(broker.url, "orders") == ["a"]


@pytest.fixture
def pooler_port(postgres):
    """The port of a PgBouncer in transaction mode, whose clients share two connections."""
    with run_pgbouncer(postgres, default_pool_size=2, server_round_robin=1) as port:
        yield port


@pytest.mark.parametrize(
    ("create_engine", "driver", "arguments"),
    [
        (sqlalchemy.create_engine, "psycopg", {"prepare_threshold": None}),
        (
            create_async_engine,
            "asyncpg",
            {
                "statement_cache_size": 0,
                "prepared_statement_cache_size": 0,
                "prepared_statement_name_func": lambda: "",
            },
        ),
    ],
    ids=["psycopg", "asyncpg"],
)
def test_pgbouncer_with_the_manuals_settings(postgres, pooler_port, broker, caplog, create_engine, driver, arguments):
    bodies = [str(number) for number in range(50)]
    with closing(SQLAlchemyProject(postgres.create_database())) as project:
        project.sql("INSERT INTO jmsish_inbox VALUES ('expired', 1)")
        url = project.engine.url.set(port=pooler_port)
        engine = create_engine(url.set(drivername=f"postgresql+{driver}"), connect_args=arguments)
        with Outbox(engine).relay(broker.url, poll_interval=0.01, lease=0.5):
            for body in bodies:
                project.send("orders", body)
                wait_for(lambda: project.waiting == 0)
            wait_for(lambda: not project.sql("SELECT 1 FROM jmsish_inbox"))
        assert take_bodies(broker.url, "orders", 50) == bodies
        assert [record.message for record in caplog.records if record.levelname == "WARNING"] == []
        with sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool).connect() as other:
            for _ in range(2):  # the relay's limits have not reached other clients
                assert other.exec_driver_sql("SHOW statement_timeout").scalar() == "0"
                other.commit()
