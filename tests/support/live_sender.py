"""A sender that stays just ahead of a consumer, so that its messages reach a nearly empty queue."""

import random
import time
from concurrent.futures import ThreadPoolExecutor

import jmsish


class LiveSender:
    """Sends the requested bodies in order, from a thread and a connection of its own."""

    def __init__(self, url, destination, delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT):
        self._connection = jmsish.connect(url, force_sync_send=True)
        self._producer = self._connection.create_session().create_producer(destination)
        self._producer.delivery_mode = delivery_mode
        self._executor, self._sends = ThreadPoolExecutor(1), []
        self._random = random.Random(1)

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        with self._connection, self._executor:
            self.wait()

    def start(self, bodies):
        self._sends += [self._executor.submit(self._send, body) for body in bodies]

    def wait(self):
        while self._sends:
            self._sends.pop().result()

    def _send(self, body):
        if self._random.random() < 0.5:
            time.sleep(self._random.random() / 1000)  # Varies which of the consumer's frames the message meets.
        self._producer.send(body)
