"""Input for test_typing.py. A type checker must report exactly the lines that are marked."""

from dataclasses import dataclass

import jmsish
import jmsish.aio
from jmsish import JMSError


@dataclass
class Order:
    id: int


async def on_message(message: jmsish.Message) -> None: ...


def mistakes(session: jmsish.Session, jms: jmsish.JMSTemplate) -> None:
    jmsish.connect("vm://a", prefech=10)  # error
    jmsish.aio.connect("vm://a", prefetch="ten")  # error
    jmsish.conect("vm://a")  # error
    jmsish.EmbeddedBroker().declare_queue("q", max_retries=3)  # error
    jmsish.Worker("vm://a", user="me")  # error
    session.create_producer("q").send(object())  # error
    session.create_consumer("q").listener = on_message  # error
    print(session.create_consumer("q").receive(timeout=1).body)  # error
    print(session.create_consumer("q").receive_body(str, timeout=1).upper())  # error
    jms.send("q", "a", ttl=5)  # error
    print(jms.request("q", "a").json(Order).name)  # error


def correct(url: str) -> None:
    with jmsish.connect(url, username="me", prefetch=1) as connection:
        session = connection.create_session(transacted=True)
        consumer, producer = session.create_consumer("in"), session.create_producer("topic://out")
        try:
            with session.transaction():
                producer.send({"order": consumer.receive().body}, properties={"region": "eu"})
        except (jmsish.ConnectionLostError, JMSError) as error:
            print(error.condition, jmsish.testing.VirtualClock())
        consumer.listener = lambda message: producer.send(json=message.json(Order), reply_to="replies")


async def correct_async(url: str) -> None:
    worker = jmsish.aio.Worker(url, password="secret")

    @worker.listener("orders", concurrency=4)
    async def handle(order: Order, context: jmsish.aio.ListenerContext) -> None:
        await context.send("invoices", json=order, priority=7)

    await handle(Order(1), jmsish.ListenerContext())
    async with worker, jmsish.aio.JMSTemplate(url) as jms, jms.transaction() as transaction:
        await transaction.send("orders", json=Order(1))
