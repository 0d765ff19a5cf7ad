import pytest

from tests.interop.outbox.postgres import PostgreSQL


@pytest.fixture(scope="session")
def postgres():
    with PostgreSQL() as server:
        yield server
