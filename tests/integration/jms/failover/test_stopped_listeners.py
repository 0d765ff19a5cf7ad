"""Whatever stops a message listener reaches the exception listener, even if a call raises it too."""

import asyncio

import pytest

import jmsish
from jmsish import aio
from jmsish.codec.states import AmqpError
from tests.generated.sweep.faults import UP
from tests.integration.jms.failover.test_link_ends import FIXED_QUEUES, collect_errors, delete_queue
from tests.support.simulated import Node, settle, simulated

pytestmark = pytest.mark.usefixtures("_frozen_heap")


async def start_listener(node, session, call):
    """Have a listener wait in `call`, whose frames do not reach the broker. Return the list for what it raises."""
    raised = []

    async def listener(message):
        node.pause(UP)
        try:
            await call()
        except jmsish.JMSError as error:
            raised.append(error)
            raise

    async with await session.create_producer("orders") as producer:
        await producer.send("m1")
    (await session.create_consumer("orders")).listener = listener
    await settle()
    return raised


def find_broker_session(node):
    (connection,) = node.broker.core.opened_connections()
    (session,) = connection.engine.remote_sessions.values()
    return session


@pytest.mark.parametrize("end", ["connection", "reconnect attempts", "session"])
@simulated
async def test_end_during_a_listeners_send(end):
    node = Node()
    url = f"{node.failover_url}?failover.maxReconnectAttempts=2" if end == "reconnect attempts" else node.url
    async with aio.connect(url, resend_in_flight=True) as connection:
        errors = collect_errors(connection)
        session = await connection.create_session()
        producer = await session.create_producer("replies")
        raised = await start_listener(node, session, lambda: producer.send("reply"))
        if end == "session":
            find_broker_session(node).end(AmqpError("amqp:internal-error", "ended by the broker"))
            node.broker.step()
        else:
            node.proxy.stays_down = True
            node.cut()
        await settle()
        assert len(raised) == 1
        assert len(errors) == 1
        node.cut()


@simulated
async def test_detach_during_a_listeners_recover():
    node = Node(FIXED_QUEUES)
    async with aio.connect(node.url) as connection:
        errors = collect_errors(connection)
        session = await connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        raised = await start_listener(node, session, session.recover)
        delete_queue(node, "orders")
        await settle()
        assert len(raised) == 1
        assert len(errors) == 1
        node.cut()


@pytest.mark.parametrize("has_listener", [True, False])
@simulated
async def test_refused_restore_that_a_waiting_call_raises(has_listener):
    node = Node(FIXED_QUEUES)
    async with aio.connect(node.failover_url) as connection:
        errors = collect_errors(connection)
        consumer = await (await connection.create_session()).create_consumer("orders")
        consumer.listener = print if has_listener else None
        async with node.outage():
            delete_queue(node, "orders")
            waiting = asyncio.create_task(connection.create_session())
        with pytest.raises(jmsish.ConnectionLostError):
            await waiting
        await settle()
        assert len(errors) == has_listener
