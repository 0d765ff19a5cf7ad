"""The inbox on a database whose file system is really full. Mounting that small tmpfs needs root."""

import os
import secrets
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
from sqlalchemy import Column, Integer, Text
from sqlalchemy.orm import declarative_base

from tests.interop.outbox.mysql import MariaDB, MySQL
from tests.interop.outbox.postgres import PostgreSQL
from tests.support.app import wait_for
from tests.support.outbox.projects import AsyncSQLAlchemyProject, SQLAlchemyProject
from tests.support.scenarios.outbox.inbox_scenarios import create_billing, publish, run_until

pytestmark = [pytest.mark.extended, pytest.mark.skipif(sys.platform != "linux", reason="this needs a tmpfs")]

SERVERS = {"postgresql": PostgreSQL, "mariadb": MariaDB, "mysql8": MySQL, "sqlite": None}
ASYNC_DRIVERS = {"postgresql": "asyncpg", "mysql": "asyncmy", "sqlite": "aiosqlite"}
ORDERS = [f"{number:02}" for number in range(12)]


class Page(declarative_base()):
    __tablename__ = "pages"
    id = Column(Integer, primary_key=True)
    content = Column(Text)


@pytest.fixture(scope="module")
def disk():
    with tempfile.TemporaryDirectory(prefix="jmsish-disk-") as folder:
        if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=600m", "tmpfs", folder], capture_output=True).returncode:
            pytest.skip("this user may not mount a tmpfs")
        try:
            yield Path(folder)
        finally:
            subprocess.run(["umount", "--lazy", folder], check=True)


@contextmanager
def filled(disk, free_bytes):
    status = os.statvfs(disk)
    with tempfile.TemporaryFile(dir=disk) as filler:
        os.posix_fallocate(filler.fileno(), 0, status.f_bavail * status.f_frsize - free_bytes)
        yield


@pytest.fixture(scope="module", params=SERVERS)
def database_server(disk, request):
    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(tempfile, "tempdir", str(disk))
            server = None if request.param == "sqlite" else stack.enter_context(SERVERS[request.param]())
        yield server


@pytest.fixture(params=["plain", "asyncio"])
def project(disk, database_server, request):
    url = database_server.create_database() if database_server else f"sqlite:///{disk}/{secrets.token_hex(4)}.db"
    (driver,) = (driver for vendor, driver in ASYNC_DRIVERS.items() if url.startswith(vendor))
    project = SQLAlchemyProject(url) if request.param == "plain" else AsyncSQLAlchemyProject(url, driver)
    with closing(project):
        Page.metadata.create_all(project.engine)
        yield project


@pytest.mark.parametrize("flushes", [True, False], ids=["in-handler", "at-commit"])
def test_full_disk_costs_no_message(disk, database_server, project, broker, flushes):
    def write_pages(context):
        db = context.state["db"]
        # This exceeds SQLite's cache, so that a statement can fail before the commit.
        count = 600 if context.message.body == ORDERS[0] else 1
        db.add_all(Page(content=secrets.token_hex(2500)) for _ in range(count))
        if flushes:
            db.flush()

    worker = create_billing(project, broker, before=write_pages, max_attempts=1)
    with worker:
        publish(broker, "orders", "warm-up")
        wait_for(lambda: worker.health.processed)
        # The claim still fits, as it does in an inbox with free pages.
        # MariaDB needs no space for that, and 10.11 crashes in this test if a little is left.
        with filled(disk, free_bytes=0 if isinstance(database_server, MariaDB) else 200_000):
            publish(broker, "orders", *ORDERS)
            wait_for(lambda: worker.health.paused or worker.health.dead_lettered)
            assert worker.health.dead_lettered == 0
            wait_for(lambda: not worker.health.healthy)
        wait_for(lambda: worker.health.processed + worker.health.dead_lettered > len(ORDERS))
    assert project.effects == [*ORDERS, "warm-up"]


def test_sort_that_fills_the_disk_holds_up_no_other_message(disk, project, broker):
    if project.vendor != "postgresql":
        pytest.skip("the others keep their temporary files on another file system")

    def sort(context):
        if context.message.body == "report":
            project.execute(context, "SELECT repeat(md5(concat(n)), 20) FROM generate_series(1, 100000) n ORDER BY 1")

    publish(broker, "orders", "report", "a")
    with filled(disk, free_bytes=20_000_000):
        health = run_until(create_billing(project, broker, before=sort, max_attempts=1), 2)
    assert health.paused == 0
    assert project.effects == ["a"]
