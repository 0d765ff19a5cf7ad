"""A topic consumer that leaves must not fail the sends of other programs.

Its private queue ends before its binding does, and RabbitMQ rejects a send that it routes there meanwhile.
"""

import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

import jmsish
from tests.interop.support import TIMEOUT, on_brokers

pytestmark = on_brokers("rabbitmq")

DEPARTURES = 10


def visit(url, topic, closed):
    if closed == "worker":
        worker, has_heard = jmsish.Worker(url, declare=True), threading.Event()
        worker.listener(topic)(lambda message: has_heard.set())
        with worker:
            assert has_heard.wait(TIMEOUT)
        return
    with jmsish.connect(url, declare=True) as connection:
        session = connection.create_session()
        consumer = session.create_consumer(topic)
        assert consumer.receive(TIMEOUT)
        {"consumer": consumer, "session": session, "connection": connection}[closed].close()


@pytest.mark.parametrize("closed", ["consumer", "session", "connection", "worker"])
def test_subscriber_that_leaves_fails_no_send(server, closed):
    topic, rejections = jmsish.Topic(f"prices.{uuid.uuid4().hex}"), []
    with jmsish.connect(server.url, declare=True) as connection, ThreadPoolExecutor(1) as pool:
        connection.create_session().create_consumer(topic).listener = lambda message: None
        producer = connection.create_session().create_producer(topic)
        visits = [pool.submit(visit, server.url, topic, closed) for _ in range(DEPARTURES)]
        while not visits[-1].done():
            try:
                producer.send("price")
            except jmsish.SendRejectedError as error:
                rejections.append(error)
    assert [each.exception() for each in visits] == [None] * DEPARTURES
    assert rejections == []
