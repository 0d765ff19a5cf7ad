"""Receive three messages, complete two, and wait to be killed. Arguments: URL, queue, mode."""

import sys
import threading

import jmsish

if __name__ == "__main__":
    url, queue, mode = sys.argv[1:]
    acknowledge_mode = jmsish.AcknowledgeMode["AUTO" if mode in ("listener", "transacted") else mode.upper()]
    connection = jmsish.connect(url)
    session = connection.create_session(mode == "transacted", acknowledge_mode)
    consumer = session.create_consumer(jmsish.Queue(queue))
    busy = threading.Event()

    def process(message):
        if message.body == "3":
            busy.set()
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
    busy.wait()
    connection.create_session().create_producer(jmsish.Queue(queue)).send("flushed")
    print("ready", flush=True)
    sys.stdin.read()
