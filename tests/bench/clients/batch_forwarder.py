"""The counterpart of JmsForwarder.java with `receive_many`. It prints the time at two messages of each job.

Each input line is: URL SOURCE TARGET TOTAL FIRST LAST BATCH PREFETCH API.
"""

import asyncio
import sys
import time

import jmsish
import jmsish.aio


class Marks:
    def __init__(self, total, first, last):
        self.remaining = total
        self._due = [total - first, total - last]

    def count(self, batch):
        """Print the time and the position, if a measured message is in the batch or has preceded it."""
        if self._due and self.remaining <= self._due[0]:
            del self._due[0]
            print(time.monotonic(), -self.remaining, flush=True)
        self.remaining -= len(batch)


def forward(url, source, target, marks, size, prefetch):
    with jmsish.connect(url) as connection:
        session = connection.create_session(transacted=True)
        consumer, producer = session.create_consumer(source, prefetch=prefetch), session.create_producer(target)
        while marks.remaining:
            with session.transaction():
                marks.count(batch := consumer.receive_many(size))
                for message in batch:
                    producer.send(message.body)


async def forward_async(url, source, target, marks, size, prefetch):
    async with await jmsish.aio.connect(url) as connection:
        session = await connection.create_session(transacted=True)
        consumer = await session.create_consumer(source, prefetch=prefetch)
        producer = await session.create_producer(target)
        while marks.remaining:
            async with session.transaction():
                marks.count(batch := await consumer.receive_many(size))
                for message in batch:
                    await producer.send(message.body)


def main():
    for line in sys.stdin:
        url, source, target, *numbers, api = line.split()
        total, first, last, size, prefetch = map(int, numbers)
        arguments = url, source, target, Marks(total, first, last), size, prefetch
        if api == "asyncio":
            asyncio.run(forward_async(*arguments))
        else:
            forward(*arguments)


if __name__ == "__main__":
    main()
