"""A starting broker may accept connections before it can serve them. The client must keep retrying."""

from __future__ import annotations

import pytest

from tests.support.jms.api import Api
from tests.support.jms.failover import FailoverClient
from tests.support.jms.steps import expect, send


@pytest.mark.parametrize("attempts", [1, 5])
async def test_disconnect_during_handshake_is_retried(api: Api, attempts: int) -> None:
    failover = FailoverClient(api)
    if failover.proxy is None:
        pytest.skip("needs a TCP handshake")
    connection = await failover.connect()
    session = await connection.create_session()
    await send(connection, "orders", "m1")
    consumer = await session.create_consumer(session.create_queue("orders"), prefetch=0)
    failover.proxy.to_refuse = attempts
    failover.cut()
    await failover.wait_restored()
    assert failover.proxy.to_refuse == 0
    assert not connection.is_closed
    await expect(consumer, "m1 none")
