"""The last part of a streamed send, after which the message can no longer be aborted."""

import pytest

import jmsish
from tests.support.drivers.mute import MutableProxy
from tests.support.jms.api import API_VARIANTS
from tests.support.jms.blocking import TIMEOUT, unwrap

ONE_PART = bytes(100_000)

over_tcp = pytest.mark.parametrize("api", [name for name in API_VARIANTS if name.endswith("tcp")], indirect=True)


def set_send_timeout(connection, seconds):
    object.__setattr__(unwrap(connection)._core.options, "send_timeout", seconds)


async def create_stalled_producer(api):
    proxy = MutableProxy(api.listener.port)
    api.relays.append(proxy)
    connection = await api.connect(proxy.url)
    producer = await (await connection.create_session()).create_producer("files")
    await producer.send("the link has credit")
    set_send_timeout(connection, 0.01)
    proxy.stall()
    return proxy, connection, producer


@over_tcp
async def test_timeout_of_the_last_write_has_an_unknown_outcome(api):
    proxy, connection, producer = await create_stalled_producer(api)
    calls = 1
    with pytest.raises(jmsish.OperationTimeoutError) as raised:
        while True:
            calls += 1
            await producer.send(stream=ONE_PART, delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)
    proxy.resume()
    await connection.close()
    assert raised.value.outcome_unknown == (api.broker.queue("files").depth == calls)


@over_tcp
async def test_callback_runs_only_if_the_send_has_returned(api):
    proxy, connection, producer = await create_stalled_producer(api)
    outcomes = []
    returned = 0
    for _ in range(60):
        try:
            await producer.send(stream=ONE_PART, on_completion=lambda message, error: outcomes.append(error))
        except jmsish.OperationTimeoutError:
            break
        returned += 1
    proxy.resume()
    await connection.close()
    assert returned < 60, "no send has timed out"
    assert outcomes == [None] * returned


async def test_empty_stream_with_headers_larger_than_a_frame(api):
    session = await (await api.connect()).create_session()
    properties = {"note": "x" * 300_000}
    await (await session.create_producer("files")).send(stream=[], properties=properties)
    message = await (await session.create_consumer("files")).receive(TIMEOUT)
    assert message.body == b""
    assert message.application_properties == properties


async def test_received_empty_stream_supplies_the_headers_of_another(api):
    session = await (await api.connect()).create_session()
    producer = await session.create_producer("files")
    consumer = await session.create_consumer("files")
    await producer.send(stream=b"", type="report")
    await producer.send(await consumer.receive(TIMEOUT), stream=b"abc")
    message = await consumer.receive(TIMEOUT)
    assert (message.jms_type, message.body) == ("report", b"abc")
