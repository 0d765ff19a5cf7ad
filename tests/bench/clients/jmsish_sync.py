"""The threaded API. With the URL `vm`, the broker runs in this process and its CPU time is included."""

import threading

import jmsish
from tests.bench.clients.protocol import BATCH, TIMEOUT, BaseProgram


class Program(BaseProgram):
    def __init__(self, url, profiler=None):
        self.broker = None
        if url == "vm":
            self.broker = jmsish.EmbeddedBroker()
            self.broker.start()
            url = self.broker.url
        super().__init__(url, profiler)

    def run(self, method, count, queue):
        with jmsish.connect(self.url) as connection:
            method(connection.create_session(method.__name__.startswith("transacted")), jmsish.Queue(queue), count)

    def async_send(self, session, queue, count):
        producer = session.create_producer(queue)
        producer.delivery_mode = jmsish.DeliveryMode.NON_PERSISTENT
        with self.watch:
            for _ in range(count):
                producer.send(self.text, properties=self.properties)
            producer.close()  # waits for all outcomes

    def completion_send(self, session, queue, count):
        producer = session.create_producer(queue)
        errors, done = [], threading.Event()

        def on_completion(message, error):
            errors.append(error)
            if len(errors) == count:
                done.set()

        with self.watch:
            for _ in range(count):
                producer.send(self.text, on_completion=on_completion)
            done.wait(TIMEOUT)
        assert errors == [None] * count

    def receive(self, session, queue, count):
        with self.watch:
            consumer = session.create_consumer(queue)
            for _ in range(count):
                self.check(consumer.receive(TIMEOUT))
            consumer.close()

    def sync_send(self, session, queue, count):
        producer = session.create_producer(queue)
        for _ in self.watch.laps(count):
            producer.send(self.text, properties=self.properties)

    def transacted(self, session, queue, count, batch=BATCH):
        producer = session.create_producer(jmsish.Queue(queue.name + ".out"))
        consumer = session.create_consumer(queue)
        for _ in self.watch.laps(count):
            for _ in range(batch):
                self.check(consumer.receive(TIMEOUT))
                producer.send(self.text)
            session.commit()

    def transacted_single(self, session, queue, count):
        self.transacted(session, queue, count, batch=1)

    def transacted_retry(self, session, queue, count):
        producer = session.create_producer(queue)
        consumer = session.create_consumer(queue)
        for _ in self.watch.laps(count):
            self.check(consumer.receive(TIMEOUT))
            session.rollback()
            self.check(consumer.receive(TIMEOUT))
            producer.send(self.text)
            session.commit()

    def request_reply(self, session, queue, count):
        if self.broker is not None:
            threading.Thread(target=self.run, args=(self.respond, count, queue.name)).start()
        producer = session.create_producer(queue)
        replies = session.create_temporary_queue()
        consumer = session.create_consumer(replies)
        for _ in self.watch.laps(count):
            request = session.create_text_message(self.text)
            request.jms_reply_to = replies
            producer.send(request)
            self.check(consumer.receive(TIMEOUT))

    def respond(self, session, queue, count):
        consumer, producer = session.create_consumer(queue), session.create_producer()
        for _ in range(count):
            producer.send(self.text, destination=consumer.receive(TIMEOUT).jms_reply_to)


if __name__ == "__main__":
    Program.serve()
