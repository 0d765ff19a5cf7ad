"""Prints the function calls for one receive, send and commit. The arguments are a URL, sessions and rounds."""

import asyncio
import cProfile
import pstats
import sys
import uuid

import jmsish.aio


async def forward(session, consumer, producer, rounds):
    for _ in range(rounds):
        message = await consumer.receive()
        await producer.send(message.body)
        await session.commit()


async def fill(connection, queue, count):
    session = await connection.create_session(transacted=True)
    producer = await session.create_producer(queue)
    for _ in range(count):
        await producer.send(b"x" * 100)
    await session.commit()


async def count_calls(url, sessions, rounds):
    source = uuid.uuid4().hex
    async with jmsish.aio.connect(url) as connection:
        await fill(connection, source, sessions * (rounds + 2))  # a session that has finished keeps its prefetch
    async with jmsish.aio.connect(url) as connection:
        loops = []
        for _ in range(sessions):
            session = await connection.create_session(transacted=True)
            consumer = await session.create_consumer(source, prefetch=1)
            loops.append(forward(session, consumer, await session.create_producer(f"{source}.out"), rounds))
        with cProfile.Profile() as profile:
            await asyncio.gather(*loops)
    return pstats.Stats(profile).total_calls / (sessions * rounds)


if __name__ == "__main__":
    print(asyncio.run(count_calls(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))))
