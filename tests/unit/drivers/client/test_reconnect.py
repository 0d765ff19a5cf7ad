"""Connection loss during a reconnect attempt."""

from __future__ import annotations

import threading
from typing import Any

import jmsish
from jmsish.testing import cut

TIMEOUT = 30.0


def test_loss_before_first_read_retries_immediately() -> None:
    """The loss must be noticed without waiting for `connect_timeout`."""
    with jmsish.EmbeddedBroker() as broker:
        url = f"failover:({broker.url})"
        connection = jmsish.connect(url, connect_timeout=3600, initial_reconnect_delay=0, reconnect_delay=0.001)
        driver = connection._driver
        connect = driver._connect
        assert connect is not None
        attempts = threading.Semaphore(0)

        def cut_at_once(*to: Any) -> Any:
            created = connect(*to)
            created[0].close()
            attempts.release()
            return created

        driver._connect = cut_at_once
        cut(connection)
        for _ in range(3):
            assert attempts.acquire(timeout=TIMEOUT), "no further attempt"
        driver._connect = connect
        connection.create_session().close()
        connection.close()
