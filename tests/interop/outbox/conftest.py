import socket
from contextlib import contextmanager, suppress

import pytest

from tests.interop.outbox.mysql import MariaDB
from tests.interop.outbox.postgres import PostgreSQL
from tests.support.outbox.outages import database_outage


@pytest.fixture(scope="session")
def postgres():
    with PostgreSQL() as server:
        yield server


@pytest.fixture(autouse=True)
def _close_files_of_pg8000(monkeypatch):
    """pg8000 closes its socket but not the socket's file. The garbage collector's warning would fail a later test."""
    files = []

    def makefile(self, mode="r", *arguments, call=socket.socket.makefile, **options):
        file = call(self, mode, *arguments, **options)
        if mode == "rwb":
            files.append(file)
        return file

    monkeypatch.setattr(socket.socket, "makefile", makefile)
    yield
    for each in files:
        with suppress(OSError):
            each.close()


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
