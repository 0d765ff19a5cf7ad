"""The limit on the wait for a claim must not stay on a connection that the application shares."""

from jmsish.contrib import claim_limits
from tests.support.app import wait_for
from tests.support.scenarios.outbox.held_claim_scenarios import (
    create_worker,
    insert_record,
    publish_orders,
    read_reports,
)


def test_connection_gets_its_lock_timeout_back_after_a_wait_in_vain(project, broker, caplog, monkeypatch):
    monkeypatch.setattr(claim_limits, "MAX_WAIT_SECONDS", 0.05)
    project.reconnect(pool_size=1, max_overflow=0, connect_args={"timeout": 77})
    publish_orders(broker, "a")
    with project.open_transaction(insert_record("a")), create_worker(project, broker):
        wait_for(lambda: read_reports(caplog))
    with project.engine.connect() as connection:
        assert connection.exec_driver_sql("PRAGMA busy_timeout").scalar() == 77_000
