"""Move 20 messages and exit without closing anything. Arguments: URL, source, target, mode."""

import sys

import jmsish

if __name__ == "__main__":
    url, source, target, mode = sys.argv[1:]
    session = jmsish.connect(url).create_session(transacted=mode == "uncommitted")
    consumer = session.create_consumer(jmsish.Queue(source))
    producer = session.create_producer(jmsish.Queue(target))
    bodies = [consumer.receive(timeout=60).body for _ in range(20)]
    for body in bodies:
        if mode == "callback":
            producer.send(body, on_completion=lambda message, error: None)
        else:
            producer.send(body, delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)
