from contextlib import contextmanager

import pytest

from tests.interop.outbox.mysql import MariaDB
from tests.interop.outbox.postgres import PostgreSQL
from tests.support.outbox.outages import database_outage


@pytest.fixture(scope="session")
def postgres():
    with PostgreSQL() as server:
        yield server


@pytest.fixture
def outage(project):
    @contextmanager
    def outage():
        with database_outage(project.engine.url):
            project.engine.dispose()  # the test's own next send must not get a dead connection
            yield

    return outage


@pytest.fixture(scope="module")
def mariadb():
    with MariaDB() as server:
        yield server
