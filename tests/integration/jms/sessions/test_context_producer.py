"""What outlasts one send of a JMSProducer."""

import pytest

import jmsish
from jmsish.codec.states import AmqpError
from tests.support.jms.api import Api
from tests.support.jms.blocking import unwrap
from tests.support.jms.steps import open_context


async def detach_producer(api: Api, context) -> None:
    """End the anonymous link, as some brokers do after a message for a missing queue."""
    producer = unwrap(context)._producer
    producer._session._driver.call(producer._core.on_detached, AmqpError("amqp:not-found", "no such queue"))
    await api.barrier()


async def test_context_sends_again_after_its_link_was_detached(api: Api) -> None:
    context = await open_context(api)
    producer = await context.create_producer()
    await producer.send("orders", "m1")
    await detach_producer(api, context)
    await producer.send("orders", "m2")
    assert api.observe("orders").bodies == ["m1", "m2"]


async def test_transaction_that_lost_its_link_is_not_committed_in_part(api: Api) -> None:
    context = await open_context(api, jmsish.AcknowledgeMode.TRANSACTED)
    producer = await context.create_producer()
    await producer.send("orders", "m1")
    await detach_producer(api, context)
    await producer.send("orders", "m2")
    with pytest.raises(jmsish.TransactionRolledBackError):
        await context.commit()
    await producer.send("orders", "m3")
    await context.commit()
    assert api.observe("orders").bodies == ["m3"]


async def test_headers_of_a_send_stay_on_the_message_but_not_on_the_producer(api: Api) -> None:
    context = await open_context(api)
    producer = await context.create_producer()
    message = jmsish.TextMessage("m1")
    await producer.send("first", message, correlation_id="c", reply_to="r", type="t")
    await producer.send("second", message)
    await producer.send("second", "m2")
    consumer = await context.create_consumer("second")
    received = [await consumer.receive(timeout=30) for _ in range(2)]
    headers = [(each.jms_correlation_id, each.jms_reply_to, each.jms_type) for each in received]
    assert headers == [("c", jmsish.Queue("r"), "t"), (None, None, None)]
