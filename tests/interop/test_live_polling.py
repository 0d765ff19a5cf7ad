"""Polling a durable subscription while messages arrive."""

import uuid

import pytest

import jmsish
from tests.interop.support import TIMEOUT, on_brokers, slow
from tests.support.live_sender import LiveSender

ROUNDS = 300
BODIES = list("abcdef")


@on_brokers(*slow("classic"))
@pytest.mark.parametrize("prefetch", [2, 1000])
def test_new_message_does_not_stall_a_poll(server, prefetch):
    name = uuid.uuid4().hex
    topic = jmsish.Topic(name)
    with (
        jmsish.connect(server.url, client_id=name, request_timeout=TIMEOUT) as connection,
        LiveSender(server.url, topic, jmsish.DeliveryMode.PERSISTENT) as sender,
    ):
        consumer = connection.create_session().create_durable_consumer(topic, name, prefetch=prefetch)
        for _ in range(ROUNDS):
            sender.start(BODIES)
            received = []
            while len(received) < len(BODIES):
                if (message := consumer.receive_no_wait()) is not None:
                    received.append((message.body, message.delivery_count))
            assert received == [(body, 1) for body in BODIES]
            sender.wait()
