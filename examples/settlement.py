"""What the broker does with a message that its consumer never acknowledges.

In NONE mode the broker sends each message pre-settled: it expects no answer, and removes the message at once. In the
other modes it waits for an outcome. If none comes, it applies the default outcome that the consumer named when it
attached. jmsish names `modified`, which returns the message to the queue and counts the delivery. Artemis returns it
too, but does not always count.

Usage: python examples/settlement.py [amqp://host]
"""

from __future__ import annotations

import logging
import sys
import uuid

import jmsish
from jmsish.testing import cut


def receive_and_crash(url: str, queue: str, mode: jmsish.AcknowledgeMode) -> None:
    # Without prefetch, the broker sends only the message that is asked for.
    with jmsish.connect(url, prefetch=0) as connection:
        consumer = connection.create_session(acknowledge_mode=mode).create_consumer(queue)
        message = consumer.receive(timeout=5)
        assert message is not None, "a message was expected within 5 seconds"
        print(f"  a consumer in {mode.name} mode gets {message.body}, and loses its connection")
        cut(connection)


def demonstrate(url: str) -> None:
    with jmsish.connect(url) as connection, connection.create_session() as session:
        queue = f"settlement-{uuid.uuid4().hex[:8]}"
        producer = session.create_producer(queue)
        producer.send("m1")
        producer.send("m2")

        print("Pre-settled delivery")
        receive_and_crash(url, queue, jmsish.AcknowledgeMode.NONE)
        print("Unsettled delivery")
        receive_and_crash(url, queue, jmsish.AcknowledgeMode.CLIENT)

        consumer = session.create_consumer(queue)
        message = consumer.receive(timeout=5)
        assert message is not None, "a message was expected within 5 seconds"
        assert message.body == "m2"
        assert consumer.receive_no_wait() is None
        print("m1 left the queue when it was sent.")
        print(f"The default outcome has returned m2, for delivery {message.delivery_count}.")


def main() -> None:
    # The connections are cut on purpose, so the warnings about them would mislead.
    logging.getLogger("jmsish").setLevel(logging.ERROR)
    if len(sys.argv) > 1:
        demonstrate(sys.argv[1])
    else:
        with jmsish.EmbeddedBroker() as broker:
            demonstrate(broker.url)


if __name__ == "__main__":
    main()
