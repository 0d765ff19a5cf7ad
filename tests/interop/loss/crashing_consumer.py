"""Consume in several modes at once, stop at the third message, and wait to be killed. Arguments: URL, MODE=QUEUE..."""

import sys
import threading

import jmsish


def consume(url, mode, queue):
    acknowledge_mode = jmsish.AcknowledgeMode["AUTO" if mode in ("listener", "transacted") else mode.upper()]
    connection = jmsish.connect(url)
    session = connection.create_session(mode == "transacted", acknowledge_mode)
    consumer = session.create_consumer(jmsish.Queue(queue))
    reached_third = threading.Event()

    def process(message):
        if message.body == "3":
            reached_third.set()
            if mode == "listener":
                threading.Event().wait()
        elif mode == "transacted":
            session.commit()
        else:
            message.acknowledge()

    if mode == "listener":
        consumer.listener = process
    else:
        for _ in range(3):
            process(consumer.receive(timeout=60))
    reached_third.wait()
    # A round trip through the queue, so that the broker has processed the acknowledgements.
    connection.create_session().create_producer(jmsish.Queue(queue)).send("6")
    return connection, consumer


if __name__ == "__main__":
    consumers = [consume(sys.argv[1], *argument.split("=")) for argument in sys.argv[2:]]
    print("ready", flush=True)
    sys.stdin.read()
