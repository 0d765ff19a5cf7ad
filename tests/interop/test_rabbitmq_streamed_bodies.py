"""A recover on RabbitMQ brings a message back in its place, although a streamed body can be read only once."""

from __future__ import annotations

import uuid

import pytest

import jmsish
from tests.interop.support import TIMEOUT, on_brokers

COUNT = 20
FAILING = 13  # By then, the consumer prefetches.


@on_brokers("rabbitmq")
@pytest.mark.parametrize("queue_type", ["classic", "quorum", "stream"])
@pytest.mark.parametrize("reads_body", [True, False])
def test_recovered_message_comes_next(server, queue_type: str, reads_body: bool) -> None:
    queue = jmsish.Queue(f"large-{uuid.uuid4().hex}")
    with jmsish.JMSTemplate(server.url) as template:
        template.declare_queue(queue, arguments={"x-queue-type": queue_type})
    bodies = [bytes([number]) * (2_000_000 if number in (FAILING, FAILING + 2) else 5) for number in range(COUNT)]
    expected = sorted([*range(COUNT), FAILING, FAILING])

    with jmsish.connect(server.url, stream_threshold=100_000, rabbitmq_stream_offset="first") as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        producer = session.create_producer(queue)
        for number, body in enumerate(bodies):
            producer.send(body, properties={"number": number})
        consumer = session.create_consumer(queue)
        for position, number in enumerate(expected):
            message = consumer.receive(TIMEOUT)
            assert message.properties["number"] == number
            fails = position in (FAILING, FAILING + 1)
            if reads_body or not fails:
                assert message.open().read() == bodies[number]
            if fails:
                session.recover()
            else:
                message.acknowledge()
        assert consumer.receive(0.01) is None
