"""The asyncio API."""

import asyncio

import jmsish
import jmsish.aio
from tests.bench.clients.protocol import BATCH, TIMEOUT, BaseProgram


class Program(BaseProgram):
    runtime = asyncio

    def run(self, method, count, queue):
        async def main():
            async with jmsish.aio.connect(self.url) as connection:
                session = await connection.create_session(method.__name__.startswith("transacted"))
                await method(session, jmsish.Queue(queue), count)

        self.runtime.run(main())

    async def async_send(self, session, queue, count):
        producer = await session.create_producer(queue)
        producer.delivery_mode = jmsish.DeliveryMode.NON_PERSISTENT
        with self.watch:
            for _ in range(count):
                await producer.send(self.text, properties=self.properties)
            await producer.close()  # waits for all outcomes

    async def completion_send(self, session, queue, count):
        producer = await session.create_producer(queue)
        errors, done = [], asyncio.Event()

        def on_completion(message, error):
            errors.append(error)
            if len(errors) == count:
                done.set()

        with self.watch:
            for _ in range(count):
                await producer.send(self.text, on_completion=on_completion)
            await asyncio.wait_for(done.wait(), TIMEOUT)
        assert errors == [None] * count

    async def receive(self, session, queue, count):
        with self.watch:
            consumer = await session.create_consumer(queue)
            for _ in range(count):
                self.check(await consumer.receive(TIMEOUT))
            await consumer.close()

    async def sync_send(self, session, queue, count):
        producer = await session.create_producer(queue)
        for _ in self.watch.laps(count):
            await producer.send(self.text, properties=self.properties)

    async def transacted(self, session, queue, count, batch=BATCH):
        producer = await session.create_producer(jmsish.Queue(queue.name + ".out"))
        consumer = await session.create_consumer(queue)
        for _ in self.watch.laps(count):
            for _ in range(batch):
                self.check(await consumer.receive(TIMEOUT))
                await producer.send(self.text)
            await session.commit()

    async def transacted_single(self, session, queue, count):
        await self.transacted(session, queue, count, batch=1)

    async def transacted_retry(self, session, queue, count):
        producer = await session.create_producer(queue)
        consumer = await session.create_consumer(queue)
        for _ in self.watch.laps(count):
            self.check(await consumer.receive(TIMEOUT))
            await session.rollback()
            self.check(await consumer.receive(TIMEOUT))
            await producer.send(self.text)
            await session.commit()

    async def request_reply(self, session, queue, count):
        producer = await session.create_producer(queue)
        replies = await session.create_temporary_queue()
        consumer = await session.create_consumer(replies)
        for _ in self.watch.laps(count):
            request = session.create_text_message(self.text)
            request.jms_reply_to = replies
            await producer.send(request)
            self.check(await consumer.receive(TIMEOUT))


if __name__ == "__main__":
    Program.serve()
