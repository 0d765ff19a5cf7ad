"""A batch loop with the default prefetch, which dies at the order "bad", and returns when its queue is empty.

Usage: python -m tests.support.crashing_batch_loop URL MODE SOURCE TARGET DEAD_LETTERS
"""

import os
import sys

import jmsish

KILLED = 9
MAX_DELIVERIES = 3


def run(url, mode, source, target, dead_letters):
    with jmsish.connect(url) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode[mode])
        orders = session.create_consumer(source)
        results = session.create_producer(target)  # Meanwhile, the consumer prefetches.
        while batch := orders.receive_many(10, timeout=1):
            for message in batch:
                if message.delivery_count > MAX_DELIVERIES:
                    orders.dead_letter(message, "it crashes the process", destination=dead_letters)
                elif message.body == "bad":
                    connection.create_session().close()  # The broker has then read all that was written.
                    os._exit(KILLED)
                else:
                    results.send(message.body)
            if session.transacted:
                session.commit()
            else:
                batch[-1].acknowledge()


if __name__ == "__main__":
    run(*sys.argv[1:])
