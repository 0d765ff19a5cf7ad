"""How producers, consumers and connections end: what is reported, what is restored, and what is freed."""

import asyncio
import gc
import weakref

import pytest

import jmsish
from jmsish import aio
from jmsish.broker.links import attach
from tests.generated.sweep.faults import DOWN, UP
from tests.support.simulated import Node, count_alive, settle, simulated

pytestmark = pytest.mark.usefixtures("_frozen_heap")

FIXED_QUEUES = {"policy": {"auto_create": False}, "queues": {"orders": {}, "replies": {}}}
ONE_AT_A_TIME = {"queues": {"orders": {"max_messages": 1, "overflow": "block"}}}


def delete_queue(node, name):
    node.broker.core.delete_queue(name)
    node.broker.step()


def collect_errors(connection):
    errors = []
    connection.exception_listener = errors.append
    return errors


async def send_unconfirmed(node, producer, bodies):
    """Send messages that never reach the broker, and return the list for their callbacks' errors."""
    outcomes = []
    node.pause(UP)
    for body in bodies:
        await producer.send(body, on_completion=lambda message, error: outcomes.append(error))
    await settle()
    return outcomes


@simulated
async def test_producer_that_the_broker_closed_is_not_restored():
    node = Node(FIXED_QUEUES)
    async with aio.connect(node.failover_url) as connection:
        session = await connection.create_session()
        producer = await session.create_producer("replies")
        delete_queue(node, "replies")
        await settle()
        node.cut()
        await settle()
        assert not connection.is_closed and not node.proxy.attached
        with pytest.raises(jmsish.InvalidDestinationError):
            await producer.send("late")


@simulated
async def test_links_that_the_broker_closed_are_freed():
    node = Node(FIXED_QUEUES)
    async with aio.connect(node.url) as connection:
        session = await connection.create_session()
        producer = await session.create_producer("replies")
        consumer = await session.create_consumer("replies")
        await producer.send("prefetched")
        await settle()
        await producer.send("in flight", delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)
        delete_queue(node, "replies")
        references = [weakref.ref(producer._core), weakref.ref(consumer._core)]
        del producer, consumer
        await settle()
        assert count_alive(references) == 0


@pytest.mark.parametrize("has_listener", [True, False])
@simulated
async def test_refused_restore_is_reported_while_other_attaches_are_pending(has_listener, caplog):
    asyncio.get_running_loop().splits = True
    node = Node(FIXED_QUEUES)
    async with aio.connect(node.failover_url) as connection:
        errors = collect_errors(connection) if has_listener else None
        session = await connection.create_session()
        await session.create_producer("replies")
        (await session.create_consumer("orders")).listener = print
        async with node.outage():
            delete_queue(node, "replies")
        await asyncio.sleep(10)
        assert connection.is_closed
        assert str(errors if has_listener else caplog.text).count("did not restore the producer") == 1


@simulated
async def test_send_that_has_timed_out_does_not_hide_the_end():
    node = Node()
    async with aio.connect(node.url, send_timeout=1) as connection:
        errors = collect_errors(connection)
        producer = await (await connection.create_session()).create_producer("orders")
        node.pause(DOWN)
        with pytest.raises(jmsish.OperationTimeoutError):
            await producer.send("slow")
        node.cut()
        await settle()
        assert [type(error) for error in errors] == [jmsish.ConnectionLostError]


@simulated
async def test_every_waiting_call_raises_and_the_listener_is_spared():
    node = Node()
    async with aio.connect(node.url) as connection:
        errors = collect_errors(connection)
        consumer = await (await connection.create_session()).create_consumer("orders")
        node.pause(DOWN)
        calls = asyncio.gather(consumer.receive(), connection.create_session(), return_exceptions=True)
        await settle()
        node.cut()
        assert [type(error) for error in await calls] == [jmsish.ConnectionLostError] * 2
        await settle()
        assert not errors


@pytest.mark.parametrize(("locked_seconds", "is_restored"), [(3, True), (100, False)])
@simulated
async def test_restore_waits_a_while_for_a_locked_resource(locked_seconds, is_restored, monkeypatch):
    def refuse(*arguments):
        raise attach.Rejection("amqp:resource-locked", "the old connection still has it")

    node = Node()
    async with aio.connect(node.failover_url) as connection:
        errors = collect_errors(connection)
        consumer = await (await connection.create_session()).create_consumer("topic://prices")
        monkeypatch.setattr(attach, "_subscribe", refuse)
        asyncio.get_running_loop().call_later(locked_seconds, monkeypatch.undo)
        node.cut()
        await asyncio.sleep(30)
        assert not connection.is_closed and node.attempts == 2
        assert consumer.is_closed != is_restored
        assert [error.condition for error in errors] == ([] if is_restored else ["amqp:resource-locked"])


@pytest.mark.parametrize("closes", ["producer", "session", "connection"])
@pytest.mark.parametrize("gets_credit", [True, False])
@simulated
async def test_close_waits_for_resends_that_need_credit(closes, gets_credit):
    node = Node()
    full = Node(ONE_AT_A_TIME)
    url = f"failover:({node.url},{full.url})"
    async with aio.connect(url, resend_in_flight=True) as connection, aio.connect(full.url) as other:
        other_session = await other.create_session()
        await (await other_session.create_producer("orders")).send("first")
        session = await connection.create_session()
        producer = await session.create_producer("orders")
        outcomes = await send_unconfirmed(node, producer, "abc")
        node.cut()
        await settle()
        close = asyncio.create_task(
            {"producer": producer, "session": session, "connection": connection}[closes].close()
        )
        await settle()
        if gets_credit:
            consumer = await other_session.create_consumer("orders")
            assert [await consumer.receive_body(str, 5) for _ in range(4)] == ["first", *"abc"]
            await close
            assert outcomes == [None] * 3
        else:
            with pytest.raises(jmsish.OperationTimeoutError):
                await close
            assert [error.outcome_unknown for error in outcomes] == [True] * 3


@simulated
async def test_close_does_not_wait_for_a_broker_that_is_down():
    node = Node()
    connection = await aio.connect(node.failover_url, resend_in_flight=True, close_timeout=None)
    outcomes = await send_unconfirmed(node, await (await connection.create_session()).create_producer("orders"), "ab")
    close = asyncio.create_task(connection.close())
    await settle()
    async with node.outage():
        await close
    assert [type(error) for error in outcomes] == [jmsish.ConnectionLostError] * 2


@simulated
async def test_dropped_connection_fails_the_sends_that_wait_for_a_reconnect():
    node = Node()
    connection = await aio.connect(node.failover_url, resend_in_flight=True)
    outcomes = await send_unconfirmed(node, await (await connection.create_session()).create_producer("orders"), "ab")
    async with node.outage():
        with pytest.warns(ResourceWarning):
            del connection
            gc.collect()
        await settle()
    assert [type(error) for error in outcomes] == [jmsish.ConnectionLostError] * 2


@simulated
async def test_lost_sends_without_a_callback_are_counted(caplog):
    node = Node()
    async with aio.connect(node.url) as connection:
        producer = await (await connection.create_session()).create_producer("orders")
        node.pause(UP)
        for body in "abc":
            await producer.send(body, delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)
        node.cut()
    assert caplog.text.count("3 non-persistent message(s) may have been lost") == 1
