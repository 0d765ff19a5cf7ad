"""Reattaching links that the Service Bus emulation detaches when idle. The connection itself stays open."""

from __future__ import annotations

import jmsish
from jmsish import aio
from jmsish.events import LinkReattached
from jmsish.testing import VirtualClock
from tests.support.jms.api import Api
from tests.support.jms.blocking import TIMEOUT
from tests.support.jms.steps import result_or_error

PAST_IDLE_LIMIT = 700
"""Seconds; more than the ten-minute idle limit, which counts from the broker's next activity check."""

WITHIN_IDLE_LIMIT = 300
"""Seconds that trigger an activity check but no detach, whose reattach could race with the next clock advance."""


async def connect_to_service_bus(api: Api, clock: VirtualClock) -> aio.Connection:
    broker = api.start_broker(profile="servicebus", clock=clock)
    for name in ("orders", "bills"):
        broker.declare_queue(name)
    return await api.connect()


async def receive_text(consumer: aio.MessageConsumer) -> str:
    message = await consumer.receive(timeout=TIMEOUT)
    assert message is not None
    return str(message.body)


async def idle_until_reattached(api: Api, connection: aio.Connection, clock: VirtualClock, links: int) -> None:
    """Advance past the idle limit and wait until this number of links has been reattached."""
    log = api.log()
    connection.event_listener = lambda event: log.add(type(event).__name__)  # type: ignore[attr-defined]
    clock.advance(PAST_IDLE_LIMIT)
    while log.items.count(LinkReattached.__name__) < links:
        await log.wait_for_count(len(log.items) + 1)


async def test_idle_links_are_reattached(api: Api) -> None:
    """The client detects Service Bus, so no option is needed."""
    clock = VirtualClock()
    connection = await connect_to_service_bus(api, clock)
    session = await connection.create_session()
    consumer = await session.create_consumer(session.create_queue("orders"))
    producer = await session.create_producer(session.create_queue("orders"))
    for number in range(4):
        await idle_until_reattached(api, connection, clock, 2)
        await producer.send(f"m{number}")
        assert await receive_text(consumer) == f"m{number}"
        await api.observe("orders").wait_for_depth(0)
        clock.advance(WITHIN_IDLE_LIMIT)  # The broker notices the traffic and restarts its idle timer.


async def test_detach_rolls_back_the_whole_transaction(api: Api) -> None:
    clock = VirtualClock()
    connection = await connect_to_service_bus(api, clock)
    session = await connection.create_session(transacted=True)
    consumer = await session.create_consumer(session.create_queue("orders"))
    producer = await session.create_producer(session.create_queue("bills"))
    other = await connection.create_session()
    await (await other.create_producer(other.create_queue("orders"))).send("m1")
    assert await receive_text(consumer) == "m1"
    await producer.send("bill")
    await idle_until_reattached(api, connection, clock, 2)
    assert isinstance(await result_or_error(session.commit()), jmsish.TransactionRolledBackError)
    await api.observe("bills").assert_depth(0)
    assert await receive_text(consumer) == "m1"
    await producer.send("bill")
    await session.commit()
    await api.observe("bills").assert_depth(1)
    await api.observe("orders").assert_depth(0)
