"""Polling while messages are on their way."""

import socket
import time
import uuid
from contextlib import closing

import pytest

import jmsish
from tests.interop.support import TIMEOUT, extended, fill, on_brokers
from tests.support.live_sender import LiveSender
from tests.support.relay import DOWN, Relay

ROUNDS = 300
BODIES = list("abcdef")


@on_brokers(*extended("classic"))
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


class SlowLink(Relay):
    """Passes on 240 kB a second from the broker, so that one frame takes longer than the first repeat of a drain."""

    def relay(self, source, sink, direction):
        while data := source.recv(16_384):
            if direction == DOWN:
                time.sleep(len(data) / 240_000)
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)


@on_brokers(*extended("classic"))
@pytest.mark.parametrize("prefetch", [0, 3, 4])
def test_polls_on_a_slow_link_get_every_message(server, queue, prefetch):
    """Two large messages follow each other at the end of the first credit, and Classic has assigned further ones."""
    small = list("abcd")
    bodies = [*small[1:prefetch], "x" * 330_000, "y" * 330_000, *small]
    with closing(SlowLink(("127.0.0.1", server.port))) as link:
        for _ in range(3):
            fill(server.url, queue, bodies)
            with jmsish.connect(link.url, request_timeout=TIMEOUT) as connection:
                consumer = connection.create_session().create_consumer(queue, prefetch=prefetch)
                received = [consumer.receive_no_wait().body for _ in bodies]
            assert received == bodies
