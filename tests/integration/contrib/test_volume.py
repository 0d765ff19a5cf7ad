"""Large tables and bulk sends on SQLite."""

from contextlib import closing

import pytest
from sqlalchemy import event
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from jmsish.contrib.sqlalchemy import Outbox
from tests.support.app import wait_for
from tests.support.outbox.projects import AsyncSQLAlchemyProject
from tests.support.scenarios.outbox.bulk_scenarios import BulkScenarios, read_bodies
from tests.support.scenarios.outbox.inbox_list_scenarios import insert_row, key_of, store
from tests.support.scenarios.outbox.large_table_scenarios import FUTURE, SQLiteLargeTableScenarios, add_records


class TestPlain(SQLiteLargeTableScenarios, BulkScenarios):
    pass


class TestAsyncio(BulkScenarios):
    @pytest.fixture
    def project(self, tmp_path):
        with closing(AsyncSQLAlchemyProject(f"sqlite:///{tmp_path}/shop.db", "aiosqlite")) as project:
            yield project


def test_send_many_takes_a_connection_or_a_scoped_session(project):
    with project.engine.begin() as connection:
        project.outbox.send_many(connection, "orders", ["a", "b"])
    db = scoped_session(sessionmaker(project.engine))
    project.outbox.send_many(db, "orders", ["c", "d"])
    db.commit()
    assert read_bodies(project) == [*"abcd"]


def test_empty_iterable_begins_no_transaction(project):
    with Session(project.engine) as db:
        project.outbox.send_many(db, "orders", [])
        assert not db.in_transaction()


def test_statistics_of_an_attached_database_are_left_alone(project, broker, create_schema):
    schema = create_schema()
    outbox = Outbox(project.engine.execution_options(schema_translate_map={None: schema}))
    outbox.create_tables()
    with project.engine.begin() as connection:
        outbox.send_many(connection, "orders", ["a", "b"])
        connection.exec_driver_sql("ANALYZE")
    with outbox.relay(broker.url) as relay, project.engine.connect() as connection:
        wait_for(lambda: relay.health.sent == 2)
        statistics = connection.exec_driver_sql(f"SELECT stat FROM {schema}.sqlite_stat1 WHERE tbl = 'jmsish_outbox'")
        assert set(statistics.scalars()) == {"2", "2 1"}


def test_relay_works_on_tables_without_the_usual_indexes(project, broker):
    project.sql("DROP INDEX jmsish_outbox_waiting")
    project.sql("DROP TABLE jmsish_inbox")
    project.sql("CREATE TABLE jmsish_inbox AS SELECT 'a' AS key, 1 AS expires_at")
    project.send("orders", "a", "b")
    with project.relay(broker.url):
        wait_for(lambda: not project.waiting)
        wait_for(lambda: not project.sql("SELECT 1 FROM jmsish_inbox"))
    assert broker.queue("orders").depth == 2


@pytest.mark.parametrize("analysed", [1, 2, 10])
def test_list_does_not_scan_an_inbox_that_has_outgrown_its_statistics(project, broker, analysed):
    thousands_of_steps = []

    def count_steps(driver, _record):
        driver.set_progress_handler(lambda: thousands_of_steps.append(1), 1000)

    for name in "aijklmnopq"[:analysed]:
        insert_row(project, key_of(name))
    project.sql("ANALYZE")
    add_records(project, FUTURE)
    project.reconnect()
    event.listen(project.engine, "connect", count_steps)
    store(project, broker, "abcdefgh")
    assert project.effects == [*"bcdefgh"]
    assert len(thousands_of_steps) < 10
