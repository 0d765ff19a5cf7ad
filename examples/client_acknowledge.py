"""Acknowledge and recover in CLIENT mode.

`acknowledge()` covers every message that the session has received. `recover()` redelivers the unacknowledged ones, in
order and with a higher delivery count.

Usage: python examples/client_acknowledge.py [amqp://host]
"""

from __future__ import annotations

import sys
import uuid

import jmsish


def receive(consumer: jmsish.MessageConsumer) -> jmsish.Message:
    message = consumer.receive(timeout=5)
    assert message is not None, "a message was expected within 5 seconds"
    print(f"  got {message.body}  delivery {message.delivery_count}  redelivered {message.jms_redelivered}")
    return message


def demonstrate(url: str) -> None:
    with jmsish.connect(url) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        queue = session.create_queue(f"recover-{uuid.uuid4().hex[:8]}")
        producer = session.create_producer(queue)
        for number in range(1, 6):
            producer.send(f"reading {number}")
        consumer = session.create_consumer(queue)

        print("receive two readings; acknowledging the second covers both")
        receive(consumer)
        receive(consumer).acknowledge()

        print("receive two more and recover without acknowledging")
        assert [receive(consumer).body, receive(consumer).body] == ["reading 3", "reading 4"]
        session.recover()

        print("they are redelivered ahead of the unread one")
        messages = [receive(consumer) for _ in range(3)]
        assert [message.body for message in messages] == ["reading 3", "reading 4", "reading 5"]
        assert [message.delivery_count for message in messages] == [2, 2, 1]
        assert [message.jms_redelivered for message in messages] == [True, True, False]

        messages[-1].acknowledge()
        session.recover()
        assert consumer.receive_no_wait() is None
        print("all acknowledged: nothing is redelivered")


def main() -> None:
    if len(sys.argv) > 1:
        demonstrate(sys.argv[1])
    else:
        with jmsish.EmbeddedBroker() as broker:
            demonstrate(broker.url)


if __name__ == "__main__":
    main()
