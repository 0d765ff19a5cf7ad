"""The manual's timeouts of each driver end the wait for a silent database, and cost no attempt."""

from contextlib import closing

import pytest

from tests.support.app import wait_for
from tests.support.outbox.outages import SilencingProxy
from tests.support.outbox.projects import AsyncSQLAlchemyProject, SQLAlchemyProject
from tests.support.scenarios.outbox.held_claim_scenarios import create_worker, publish_orders

pytestmark = pytest.mark.extended


@pytest.mark.parametrize(
    ("launcher", "driver", "option", "statement"),
    [
        (launcher, driver, option, statement)
        for launcher, driver, option, confirmation in [
            ("postgres", "asyncpg", "command_timeout", b"ON CONFLICT"),
            ("postgres", "pg8000", "timeout", b"ON CONFLICT"),
            ("mariadb", "pymysql", "read_timeout", b"RELEASE SAVEPOINT"),
            ("mariadb", "asyncmy", "read_timeout", b"RELEASE SAVEPOINT"),
        ]
        for statement in (b"INSERT INTO effects", confirmation, b"commit" if driver == "pg8000" else b"COMMIT")
    ],
)
def test_drivers_timeout_costs_no_attempt(request, broker, launcher, driver, option, statement):
    pytest.importorskip(driver)
    url = request.getfixturevalue(launcher).create_database()
    if "async" in driver:
        project = AsyncSQLAlchemyProject(url, driver)
    else:
        project = SQLAlchemyProject(url.replace("psycopg", driver))

    def arm(context):
        proxy._trigger = statement

    publish_orders(broker, "a")
    with closing(project), closing(SilencingProxy(project.engine.url.port, b"nothing yet")) as proxy:
        project.reconnect(connect_args={"port": proxy.port, option: 2})
        with create_worker(project, broker, 600, arm, max_pause=None) as worker:
            try:
                wait_for(lambda: proxy.has_triggered and (worker.health.paused or worker.health.failures))
            finally:
                proxy.cut()  # as the server's keepalives would
            wait_for(lambda: worker.health.processed or worker.health.dead_lettered)
        assert worker.health.failures == 0
        assert project.effects == ["a"]
