"""A pool of asyncio tasks, each with its own transacted session.

A failed job is rolled back and redelivered to any free task, and is dead-lettered after three attempts. The pool stops
by cancellation, which is safe: a cancelled receive consumes no message.

Usage: python examples/asyncio_workers.py [amqp://host]
"""

from __future__ import annotations

import asyncio
import sys
import uuid

import jmsish.aio

JOBS = 30
WORKERS = 3
MAX_ATTEMPTS = 3


class TemporaryError(Exception):
    """A simulated failure of a remote service."""


async def resize(job: str, attempt: int) -> str:
    await asyncio.sleep(0.001)  # simulates a remote call
    if int(job.split()[-1]) % 5 == 0 and attempt < 2:
        raise TemporaryError(f"{job} failed at attempt {attempt}")
    return f"{job} done at attempt {attempt}"


async def worker(connection: jmsish.aio.Connection, run: str, done: asyncio.Semaphore) -> None:
    async with await connection.create_session(transacted=True) as session:
        # A lost connection would count as a delivery of every prefetched job.
        jobs = await session.create_consumer(f"{run}.jobs", prefetch=0)
        results = await session.create_producer(f"{run}.results")
        dead_letters = await session.create_producer(f"{run}.dead")
        while True:
            message = None
            try:
                async with session.transaction():
                    message = await jobs.receive()
                    if message is None:  # the consumer has been closed
                        return
                    if message.delivery_count > MAX_ATTEMPTS:
                        await dead_letters.send(message, message_id=message.jms_message_id)
                    else:
                        await results.send(await resize(message.body, message.delivery_count))
            except Exception as error:
                if message is None:  # the receive has failed, and would fail again
                    raise
                print(f"  failed: {error!r}")
            else:
                done.release()


async def run_pool(connection: jmsish.aio.Connection, run: str, job_count: int) -> None:
    """Run the workers until the jobs are done. Raise the error that ends a worker, such as a lost connection."""
    done = asyncio.Semaphore(0)

    async def wait_for_jobs() -> None:
        for _ in range(job_count):
            await asyncio.wait_for(done.acquire(), 10)

    tasks = [asyncio.create_task(worker(connection, run, done), name=f"worker {n}") for n in range(WORKERS)]
    tasks.append(asyncio.create_task(wait_for_jobs()))
    try:
        ended, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in ended:
            task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def demonstrate(url: str) -> None:
    run = f"pool-{uuid.uuid4().hex[:8]}"
    async with jmsish.aio.connect(url) as connection:
        session = await connection.create_session()
        producer = await session.create_producer(session.create_queue(f"{run}.jobs"))
        for number in range(1, JOBS + 1):
            await producer.send(f"job {number}")
        await run_pool(connection, run, JOBS)
        lines = await read_results(session, f"{run}.results")
    numbers = sorted(int(line.split()[1]) for line in lines)
    assert numbers == list(range(1, JOBS + 1)), "each job has one result"
    assert sum(line.endswith("attempt 2") for line in lines) == JOBS // 5
    print(f"{len(lines)} results, {JOBS // 5} of them at the second attempt")


async def read_results(session: jmsish.aio.Session, queue: str) -> list[str]:
    lines = []
    async with await session.create_consumer(session.create_queue(queue)) as consumer:
        while (message := await consumer.receive(timeout=1)) is not None:
            lines.append(str(message.body))
    return lines


async def main() -> None:
    if len(sys.argv) > 1:
        await demonstrate(sys.argv[1])
    else:
        with jmsish.EmbeddedBroker() as broker:
            await demonstrate(broker.url)


if __name__ == "__main__":
    asyncio.run(main())
