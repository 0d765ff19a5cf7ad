"""Types of the command-line fixtures, and helpers that prepare and inspect queues."""

from collections.abc import Callable

import jmsish

Run = Callable[..., str]
RunFailing = Callable[..., tuple[int, str]]


def bodies(broker: jmsish.EmbeddedBroker, queue: str) -> list[str]:
    return [message.body for message in broker.queue(queue).messages()]


def dead_letter(broker: jmsish.EmbeddedBroker, *texts: str, queue: str = "orders") -> None:
    """Send messages to a queue and roll them back, so that they move to the queue "dead"."""
    broker.declare_queue(queue, max_delivery_attempts=1, dead_letter="dead")
    with jmsish.connect(broker.url) as connection, connection.create_session(transacted=True) as session:
        producer = session.create_producer(session.create_queue(queue))
        for text in texts:
            producer.send(text, properties={"colour": text.split()[0]}, priority=7)
        session.commit()
        consumer = session.create_consumer(session.create_queue(queue))
        for _ in texts:
            assert consumer.receive(timeout=30) is not None
        session.rollback()
    assert bodies(broker, "dead")[-len(texts) :] == list(texts)
