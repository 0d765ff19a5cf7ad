"""Large tables and bulk sends on SQLite."""

from contextlib import closing

import pytest
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from tests.support.outbox.projects import AsyncSQLAlchemyProject
from tests.support.scenarios.outbox.bulk_scenarios import BulkScenarios, read_bodies
from tests.support.scenarios.outbox.large_table_scenarios import SQLiteLargeTableScenarios

pytestmark = pytest.mark.slow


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
