"""The contenders of the `database` benchmark. Each reads a `Job` as a line of JSON, and stores its messages.

A contender prints the count, the time and its CPU time when it passes each of the job's marks. It stops at the end of
its input.
"""

import asyncio
import json
import logging
import os
import sys
import threading
import time
from dataclasses import dataclass

from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

import jmsish
import jmsish.aio
from jmsish.contrib.sqlalchemy import Outbox

CREATE_TABLE = "CREATE TABLE readings (id serial PRIMARY KEY, number integer NOT NULL, note text NOT NULL)"
INSERT_ONE = text("INSERT INTO readings (number, note) VALUES (:number, :note)")
INSERT_MANY = text(
    "INSERT INTO readings (number, note) SELECT * FROM unnest(CAST(:numbers AS integer[]), CAST(:notes AS text[]))"
)
THREADS = 30


@dataclass
class Job:
    kind: str
    """One of `CONTENDERS`."""
    size: int
    broker_url: str
    queue: str
    database_url: str
    total: int
    marks: list
    bad_every: int = 0
    retry: str | None = None
    """How a bad reading is retried, with the default backoff. With None, it is dead-lettered at once."""

    def list_readings(self):
        return [{"number": number, "note": "x" * 100} for number in range(self.total)]

    def is_bad(self, reading):
        return bool(self.bad_every) and reading["number"] % self.bad_every == self.bad_every // 3


class Meter:
    def __init__(self, marks):
        self._marks, self._count, self._singles, self._lock = list(marks), 0, 0, threading.Lock()

    def add(self, count):
        with self._lock:
            self._count += count
            self._singles += count == 1
            if self._marks and self._count >= self._marks[0]:
                del self._marks[0]
                print(json.dumps([self._count, time.monotonic(), time.process_time(), self._singles]), flush=True)


def insert_list(job, db, readings):
    if job.bad_every and any(map(job.is_bad, readings)):
        raise (ValueError if job.retry else jmsish.DeadLetter)("a bad reading")
    db.execute(INSERT_MANY, {"numbers": [r["number"] for r in readings], "notes": [r["note"] for r in readings]})


def run_single(job, meter):
    outbox, worker = Outbox(create_engine(job.database_url, pool_size=THREADS)), jmsish.Worker(job.broker_url)

    @worker.listener(job.queue, concurrency=THREADS, batch_size="shared", middleware=[outbox.inbox])
    def store(reading: dict, context):
        context.state["db"].execute(INSERT_ONE, reading)
        meter.add(1)

    with worker:
        sys.stdin.read()


def run_list(job, meter):
    outbox = Outbox(create_engine(job.database_url))
    # RabbitMQ needs delay queues for a requeue.
    worker = jmsish.Worker(job.broker_url, declare=job.retry == "requeue")

    @worker.listener(job.queue, list_size=job.size, retry=job.retry or "hold", middleware=[outbox.inbox])
    def store(readings: list[dict], context):
        insert_list(job, context.state["db"], readings)
        meter.add(len(readings))

    with worker:
        sys.stdin.read()


def run_async_list(job, meter):
    outbox = Outbox(create_async_engine(job.database_url.replace("+psycopg", "+asyncpg")))
    worker = jmsish.aio.Worker(job.broker_url)

    @worker.listener(job.queue, list_size=job.size, middleware=[outbox.inbox])
    async def store(readings: list[dict], context):
        await context.state["db"].run_sync(lambda db: insert_list(job, db, readings))
        meter.add(len(readings))

    async def run():
        async with worker:
            await asyncio.to_thread(sys.stdin.read)

    asyncio.run(run())


def run_loop(job, meter):
    """Receive, insert and acknowledge by hand. Without an inbox, a crash would store rows twice."""
    engine = create_engine(job.database_url)
    with jmsish.connect(job.broker_url) as connection:
        try:
            session = connection.create_session(transacted=True)
        except jmsish.UnsupportedFeatureError:
            session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        consumer = session.create_consumer(job.queue, prefetch=2 * job.size)
        for start in range(0, job.total, job.size):
            messages = [consumer.receive() for _ in range(min(job.size, job.total - start))]
            with Session(engine) as db, db.begin():
                insert_list(job, db, [message.json() for message in messages])
            session.commit() if session.transacted else messages[-1].acknowledge()
            meter.add(len(messages))
    sys.stdin.read()


def run_dramatiq(job, meter):
    """Dramatiq declares its own queue, so it also fills it."""
    import dramatiq
    from dramatiq.brokers.rabbitmq import RabbitmqBroker

    engine, broker = create_engine(job.database_url, pool_size=THREADS), RabbitmqBroker(url=job.broker_url)

    @dramatiq.actor(broker=broker, queue_name=job.queue)
    def store(reading):
        with Session(engine) as db, db.begin():
            db.execute(INSERT_ONE, reading)
        meter.add(1)

    for reading in job.list_readings():
        store.send(reading)
    dramatiq.Worker(broker, worker_threads=THREADS).start()
    sys.stdin.read()
    os._exit(0)


CONTENDERS = {
    "single": run_single,
    "list": run_list,
    "async-list": run_async_list,
    "loop": run_loop,
    "dramatiq": run_dramatiq,
}

if __name__ == "__main__":
    logging.disable(logging.ERROR)
    job = Job(**json.loads(sys.stdin.readline()))
    CONTENDERS[job.kind](job, Meter(job.marks))
