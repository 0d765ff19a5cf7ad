"""A frozen exception leaves a transaction block as it is, so that a worker's ``pause_on`` recognises it."""

import asyncio
from dataclasses import dataclass

import pytest

import jmsish.aio


@dataclass(frozen=True)
class BankDown(Exception):
    pass


def test_threaded_blocks():
    with jmsish.EmbeddedBroker() as broker, jmsish.JMSTemplate(broker.url) as jms:
        with pytest.raises(BankDown), jms.transaction() as transaction:
            transaction.send("q", "a")
            raise BankDown
        assert broker.queue("q").depth == 0


def test_asyncio_blocks():
    async def fail(url):
        async with jmsish.aio.JMSTemplate(url) as jms:
            with pytest.raises(BankDown):
                async with jms.transaction() as transaction:
                    await transaction.send("q", "a")
                    raise BankDown

    with jmsish.EmbeddedBroker() as broker:
        asyncio.run(fail(broker.url))
        assert broker.queue("q").depth == 0


def test_block_decorates_a_function():
    async def call_twice(url):
        async with jmsish.aio.JMSTemplate(url) as jms:
            decorated = jms.transaction()(asyncio.sleep)
            return [await decorated(0, each) for each in "ab"]

    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
        session = connection.create_session(transacted=True)
        send = session.transaction()(session.create_producer("q").send)
        send("a")
        send("b")
        assert broker.queue("q").depth == 2
        assert asyncio.run(call_twice(broker.url)) == ["a", "b"]
