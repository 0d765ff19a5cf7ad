"""Metrics from the OpenTelemetry messaging conventions, and jmsish's own."""

from __future__ import annotations

from typing import Any

import pytest

import jmsish
from jmsish import AcknowledgeMode, Queue
from tests.support.jms.api import Api
from tests.support.jms.failover import FailoverClient
from tests.support.jms.telemetry import Recorder

ORDERS = Queue("orders")


async def connect_instrumented(api: Api, recorder: Recorder, **options: Any) -> Any:
    return await api.connect(tracing=recorder.telemetry, **options)


async def test_messages_are_counted_by_destination(api: Api, recorder: Recorder) -> None:
    session = await (await connect_instrumented(api, recorder)).create_session()
    producer, other = await session.create_producer(ORDERS), await session.create_producer(Queue("other"))
    for body in ("one", "two"):
        await producer.send(body)
    await other.send("three")
    consumer = await session.create_consumer(ORDERS)
    await consumer.receive(30)
    sent = "messaging.client.sent.messages"
    assert recorder.total(sent, messaging__destination__name="orders") == 2
    assert recorder.total(sent, messaging__destination__name="other", messaging__system="jms") == 1
    assert recorder.total("messaging.client.consumed.messages", messaging__operation__name="receive") == 1


GENERATED = [
    "amq.gen-JzTY20BRgKO-HjmUJj0wLg",
    "/queues/amq.gen-JzTY20BRgKO-HjmUJj0wLg",
    "amq.dyn-shop-replies-oqQk8C6uHOkzTQMPOThIWg",
    "amq.rabbitmq.reply-to.g1h2AA5yZXBseUA2",
    "temp-queue://ID:vm-40395-1799071475040-3:1:0",
    "TempQueuee3141a0b-84bf-4186-9eb9-88bf0feb6871",
    "amqp:/_topo/0/router/temp.az8qDdUJLW8uONd",
    "jmsish.temporary.5f1c",
]
CHOSEN = ["amq.general", "shop.amq.gen-1", "TempQueueOrders", "temp.readings", "e3141a0b-84bf-4186-9eb9-88bf0feb6871"]


def test_only_a_name_that_a_broker_generates_gets_no_series(recorder: Recorder) -> None:
    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
        for name in GENERATED + CHOSEN:
            recorder.telemetry.begin("send", "send", connection._core, Queue(name)).end()
    for metric in ("messaging.client.sent.messages", "messaging.client.operation.duration"):
        names = {point.attributes.get("messaging.destination.name") for point in recorder.points(metric)}
        assert names == {None, *CHOSEN}
    assert recorder.total("messaging.client.sent.messages", messaging__destination__temporary=True) == len(GENERATED)
    assert [span.attributes["messaging.destination.name"] for span in recorder.spans("send")] == GENERATED


async def test_temporary_queue_that_is_used_by_its_name_gets_no_series(api: Api, recorder: Recorder) -> None:
    session = await (await connect_instrumented(api, recorder)).create_session()
    queue = Queue((await session.create_temporary_queue()).name)
    await session.create_consumer(queue)
    await (await session.create_producer(queue)).send("reply")
    for metric in ("messaging.client.sent.messages", "jmsish.client.prefetched.messages"):
        (point,) = recorder.points(metric)
        assert "messaging.destination.name" not in point.attributes


async def test_duration_matches_the_span(api: Api, recorder: Recorder) -> None:
    session = await (await connect_instrumented(api, recorder)).create_session()
    await (await session.create_producer(ORDERS)).send("one")
    (point,) = recorder.points("messaging.client.operation.duration")
    span = recorder.span("send orders")
    assert span.end_time is not None and span.start_time is not None
    assert point.count == 1 and point.sum == pytest.approx((span.end_time - span.start_time) / 1e9)
    assert point.explicit_bounds[0] == 0.005


async def test_failure_is_counted_with_error_type(api: Api, recorder: Recorder) -> None:
    session = await (await connect_instrumented(api, recorder)).create_session()
    producer = await session.create_producer(ORDERS)
    await producer.close()
    with pytest.raises(jmsish.IllegalStateError):
        await producer.send("one")
    assert recorder.total("messaging.client.sent.messages", error__type="IllegalStateError") == 1


async def test_listener_is_timed_and_counted_once(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    session, others = await connection.create_session(), await connection.create_session()
    log = api.log()
    consumer = await session.create_consumer(ORDERS)

    async def listen(message: jmsish.Message) -> None:
        log.add(message.body)

    consumer.listener = listen
    await (await others.create_producer(ORDERS)).send("one")
    await log.wait_for_count(1)
    await session.close()
    (point,) = recorder.points("messaging.process.duration")
    assert point.count == 1
    assert recorder.total("messaging.client.consumed.messages") == 1


async def test_redelivered_messages_are_counted(api: Api, recorder: Recorder) -> None:
    session = await (await connect_instrumented(api, recorder)).create_session(transacted=True)
    await (await session.create_producer(ORDERS)).send("one")
    await session.commit()
    consumer = await session.create_consumer(ORDERS)
    for _ in range(3):
        await consumer.receive(30)
        await session.rollback()
    assert recorder.total("jmsish.client.redelivered.messages", messaging__destination__name="orders") == 2
    assert recorder.total("jmsish.client.rolled_back.transactions", jmsish__by="application") == 3


async def test_broker_rollback_is_counted(api: Api, recorder: Recorder) -> None:
    api.start_broker(config={"policy": {"max_transaction_size": 1}})
    session = await (await connect_instrumented(api, recorder)).create_session(transacted=True)
    producer = await session.create_producer(ORDERS)
    for body in ("one", "two"):
        await producer.send(body)
    with pytest.raises(jmsish.TransactionRolledBackError):
        await session.commit()
    assert recorder.total("jmsish.client.rolled_back.transactions", jmsish__by="broker") == 1


async def test_in_doubt_operations_are_counted(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    telemetry, core = recorder.telemetry, connection._core
    with pytest.raises(jmsish.TransactionInDoubtError):
        operation = telemetry.begin("commit", "settle", core)
        with operation.current():
            raise jmsish.TransactionInDoubtError("the answer was lost")
    with pytest.raises(jmsish.ConnectionLostError):
        operation = telemetry.begin("send", "send", core, ORDERS)
        with operation.current():
            lost = jmsish.ConnectionLostError("lost")
            lost.outcome_unknown = True
            raise lost
    assert recorder.total("jmsish.client.in_doubt.operations", messaging__operation__name="commit") == 1
    assert recorder.total("jmsish.client.in_doubt.operations", messaging__operation__name="send") == 1


async def test_reconnect_is_counted_and_stays_instrumented(api: Api, recorder: Recorder) -> None:
    failover = FailoverClient(api)
    connection = await failover.connect(tracing=recorder.telemetry)
    session = await connection.create_session(transacted=True)
    producer = await session.create_producer(ORDERS)
    for body in ("one", "two", "three"):
        await producer.send(body)
    await session.commit()
    consumer = await session.create_consumer(ORDERS)
    await consumer.receive(30)
    await api.observe("orders").wait_prefetched(3)
    await failover.cut_and_wait()
    assert recorder.total("jmsish.client.reconnects") == 1
    assert recorder.total("jmsish.client.lost.deliveries", jmsish__delivery="prefetched") == 2
    with pytest.raises(jmsish.TransactionRolledBackError):
        await session.commit()
    assert recorder.total("jmsish.client.rolled_back.transactions", jmsish__by="broker") == 1
    assert (await consumer.receive(30)).body == "one"
    await session.commit()
    assert recorder.total("jmsish.client.redelivered.messages") == 1
    assert len(recorder.spans("receive orders")) == 2


async def test_prefetched_messages_are_observed(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder, prefetch=5)
    session = await connection.create_session()
    producer = await session.create_producer(ORDERS)
    for number in range(7):
        await producer.send(f"{number}")
    consumer = await session.create_consumer(ORDERS)
    await consumer.receive(30)
    await api.barrier()
    depth = "jmsish.client.prefetched.messages"
    await api.eventually(lambda: recorder.total(depth) == 5, lambda: f"a depth of 5, not {recorder.total(depth)}")
    (point,) = recorder.points(depth)
    assert dict(point.attributes)["messaging.destination.name"] == "orders"
    await connection.close()
    assert recorder.total(depth) == 0


async def test_every_acknowledge_mode_is_counted(api: Api, recorder: Recorder) -> None:
    connection = await connect_instrumented(api, recorder)
    for mode in (AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK, AcknowledgeMode.CLIENT, AcknowledgeMode.INDIVIDUAL):
        session = await connection.create_session(acknowledge_mode=mode)
        await (await session.create_producer(ORDERS)).send("one")
        message = await (await session.create_consumer(ORDERS)).receive(30)
        await message.acknowledge()
        await session.close()
    assert recorder.total("messaging.client.consumed.messages") == 4


async def test_lost_unacknowledged_deliveries_are_counted(api: Api, recorder: Recorder) -> None:
    failover = FailoverClient(api)
    connection = await failover.connect(tracing=recorder.telemetry)
    session = await connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT)
    await (await session.create_producer(ORDERS)).send("one")
    await (await session.create_consumer(ORDERS)).receive(30)
    await failover.cut_and_wait()
    assert recorder.total("jmsish.client.lost.deliveries", jmsish__delivery="unacknowledged") == 1
