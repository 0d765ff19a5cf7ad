"""Large tables and bulk sends, on each database server and driver. `django_cases.py` has the same for Django."""

from contextlib import closing

import pytest

from tests.interop.outbox.test_mysql import database_server as database_server
from tests.interop.outbox.test_postgresql import database as database
from tests.interop.support import extended
from tests.support.outbox.projects import AsyncSQLAlchemyProject, SQLAlchemyProject, run_django_cases
from tests.support.scenarios.outbox.bulk_scenarios import ServerBulkScenarios
from tests.support.scenarios.outbox.large_table_scenarios import MySQLLargeTableScenarios, PostgreSQLLargeTableScenarios


def open_project(url, driver):
    pytest.importorskip(driver)
    if driver.startswith("async"):
        return closing(AsyncSQLAlchemyProject(url, driver))
    return closing(SQLAlchemyProject(url.replace("psycopg", driver)))


class TestPostgreSQL(PostgreSQLLargeTableScenarios, ServerBulkScenarios):
    @pytest.fixture(params=["psycopg", *extended("asyncpg", "psycopg2", "pg8000")])
    def project(self, database, request):
        with open_project(database, request.param) as project:
            yield project
            project.sql("DROP TABLE jmsish_outbox, jmsish_inbox, jmsish_state")


@pytest.mark.extended
class TestMySQL(MySQLLargeTableScenarios, ServerBulkScenarios):
    @pytest.fixture(params=["pymysql", "asyncmy"])
    def project(self, database_server, request):
        with open_project(database_server.create_database(), request.param) as project:
            yield project


@pytest.mark.extended
def test_large_tables_in_django_on_sqlite(tmp_path):
    run_django_cases(f"sqlite:///{tmp_path}/shop.db", "-k", "TestLargeTables")
