"""Claims-based security (the `cbs` option) against the Service Bus emulation."""

from __future__ import annotations

import base64
import json
from typing import Any

import pytest

import jmsish
from jmsish.testing import VirtualClock
from tests.support.jms.api import Api
from tests.support.jms.failover import FailoverClient
from tests.support.jms.steps import expect, result_or_error, send

KEY = {"cbs": True, "username": "root", "password": "secret-key"}


def web_token(expiry: float) -> str:
    claims = base64.urlsafe_b64encode(json.dumps({"exp": int(expiry)}).encode()).decode().rstrip("=")
    return f"head.{claims}.signature"


def start_service_bus(api: Api, **settings: Any) -> None:
    api.start_broker(profile="servicebus", **settings).declare_queue("orders")


async def test_shared_key_authorizes_links(api: Api) -> None:
    start_service_bus(api)
    connection = await api.connect(**KEY)
    await send(connection, "orders", "m1")
    session = await connection.create_session()
    await expect(await session.create_consumer(session.create_queue("orders")), "m1")


async def test_reconnect_fetches_new_token(api: Api) -> None:
    """The previous token may have expired during the outage."""
    start_service_bus(api)
    issued: list[str] = []

    def token() -> str:
        issued.append(f"token-{len(issued)}")
        return issued[-1]

    failover = FailoverClient(api)
    connection = await failover.connect(cbs=True, token=token)
    session = await connection.create_session()
    consumer = await session.create_consumer(session.create_queue("orders"))
    await failover.cut_and_wait()
    assert issued == ["token-0", "token-1"]
    await send(connection, "orders", "m1")
    await expect(consumer, "m1")


async def test_expired_token_fails_link_creation(api: Api) -> None:
    start_service_bus(api)
    connection = await api.connect(cbs=True, token=lambda: web_token(1000))
    session = await connection.create_session()
    error = await result_or_error(session.create_producer(session.create_queue("orders")))
    assert isinstance(error, jmsish.JMSSecurityError) and "ExpiredToken" in str(error)
    assert "signature" not in str(error)


async def test_link_created_offline_is_authorized(api: Api) -> None:
    start_service_bus(api)
    failover = FailoverClient(api)
    connection = await failover.connect(**KEY, initial_reconnect_delay=0.1)
    session = await connection.create_session()
    queue = session.create_queue("orders")
    failover.cut()
    producer = await session.create_producer(queue)
    await producer.send("m1")
    await expect(await session.create_consumer(queue), "m1")


@pytest.mark.parametrize("api", ["sync-vm", "aio-vm"], indirect=True)
async def test_idle_cbs_links_are_reattached(api: Api) -> None:
    """The broker detaches them after ten minutes, but accepted tokens stay valid."""
    clock = VirtualClock()
    start_service_bus(api, clock=clock)
    connection = await api.connect(**KEY, clock=clock)
    await send(connection, "orders", "m1")
    clock.advance(700)
    api.broker.declare_queue("others")
    await send(connection, "others", "m2")
    session = await connection.create_session()
    for name, body in (("orders", "m1"), ("others", "m2")):
        await expect(await session.create_consumer(session.create_queue(name)), body)
