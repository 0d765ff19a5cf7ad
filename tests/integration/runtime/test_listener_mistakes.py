"""Common mistakes with listeners and sessions are reported and lose no message."""

import asyncio
import functools
import logging.handlers
import queue

import pytest

import jmsish

WAIT = 20
WORK = jmsish.Queue("work")


@pytest.fixture
def connection(broker):
    with jmsish.connect(broker.url) as connection:
        connection.create_session().create_producer(WORK).send("order")
        yield connection


@pytest.fixture
def next_warning():
    records = queue.Queue()
    handler = logging.handlers.QueueHandler(records)
    handler.addFilter(lambda record: record.levelno == logging.WARNING)
    logging.getLogger("jmsish.client").addHandler(handler)
    yield lambda: records.get(timeout=WAIT).getMessage()
    logging.getLogger("jmsish.client").removeHandler(handler)


async def handle(message):
    pass


class AsyncHandler:
    async def __call__(self, message):
        pass


@pytest.mark.parametrize("listener", [handle, functools.partial(handle), AsyncHandler()])
def test_threaded_api_rejects_async_listener(connection, listener):
    consumer = connection.create_session().create_consumer(WORK)
    for owner, name in ((consumer, "listener"), (connection, "exception_listener"), (connection, "event_listener")):
        with pytest.raises(TypeError, match=r"jmsish\.aio"):
            setattr(owner, name, listener)
    assert consumer.receive(WAIT).body == "order"


def test_returned_coroutine_is_not_acknowledged(connection):
    redelivered = queue.Queue()
    consumer = connection.create_session().create_consumer(WORK)
    consumer.listener = lambda message: redelivered.put(message) if message.jms_redelivered else handle(message)
    assert redelivered.get(timeout=WAIT).body == "order"


@pytest.mark.usefixtures("connection")
def test_coroutine_returned_by_async_listener_is_not_acknowledged(broker):
    async def main():
        redelivered = asyncio.Queue()

        async def listener(message):
            return redelivered.put_nowait(message) if message.jms_redelivered else handle(message)

        async with jmsish.aio.connect(broker.url) as connection:
            (await (await connection.create_session()).create_consumer(WORK)).listener = listener
            return await asyncio.wait_for(redelivered.get(), WAIT)

    assert asyncio.run(main()).body == "order"


def test_failing_transacted_listener_is_retried(connection, next_warning):
    connection.create_session(transacted=True).create_consumer(WORK).listener = lambda _: 1 / 0
    assert "failed 4 times in a row" in next_warning()


def test_connection_loss_without_exception_listener_warns(broker, connection, next_warning):
    connection.create_session().create_consumer(jmsish.Queue("idle")).listener = print
    broker.stop()
    assert "no exception listener" in next_warning()


def test_closing_with_uncommitted_sends_warns(connection, next_warning):
    with connection.create_session(transacted=True) as session:
        session.create_producer(WORK).send("forgotten")
    assert "1 uncommitted" in next_warning()
