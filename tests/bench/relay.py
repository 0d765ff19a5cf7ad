"""The outbox relay on PostgreSQL, against plain batched sends: python -m tests.bench.relay [--backlog 1000000]

The broker and PostgreSQL run in other processes. The peer sends the same JSON in transactions of the same size, from
memory. The ratio is the median of paired runs; the target is at least 0.5.
"""

import argparse
import os
import random
import statistics
import time
from pathlib import Path

from sqlalchemy import create_engine, text

import jmsish
from jmsish.contrib.sqlalchemy import Outbox
from tests.bench.worker import ORDER, broker_process
from tests.interop.outbox.postgres import PostgreSQL

BATCH = 500
QUEUE = "queue://orders"
TOPIC = "topic://orders"  # has no subscribers, so the broker stores nothing: the hardest case for the ratio


def fill(engine, outbox, target, count):
    """Store one message, and let the database make the copies."""
    with engine.begin() as connection:
        outbox.send(connection, target, json=ORDER)
        copies = """
            INSERT INTO jmsish_outbox (message_id, destination, message, created_at)
            SELECT 'ID:' || gen_random_uuid(), destination, message, created_at
            FROM jmsish_outbox, generate_series(2, :count)
        """
        connection.execute(text(copies), {"count": count})


def plain_rate(url, target, count):
    with jmsish.connect(url) as connection:
        session = connection.create_session(transacted=True)
        producer, start = session.create_producer(target), time.perf_counter()
        for number in range(1, count + 1):
            producer.send(json=ORDER)
            if number % BATCH == 0 or number == count:
                session.commit()
        return count / (time.perf_counter() - start)


def resident_megabytes():
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6


def drain(outbox, url, count, parts):
    """Return the relay's rate and the process's memory for each part of a backlog."""
    results = []
    with outbox.relay(url, batch_size=BATCH) as relay:
        start, before = time.perf_counter(), relay.health.sent
        for part in range(1, parts + 1):
            while (sent := relay.health.sent) < count * part / parts:
                time.sleep(0.01)
            now = time.perf_counter()
            results.append(((sent - before) / (now - start), resident_megabytes()))
            start, before = now, sent
    return results


def delays(engine, outbox, url, count):
    """Return the milliseconds from each commit to its delivery, with an idle relay on its default settings."""
    results, pauses = [], random.Random(1)
    with outbox.relay(url), jmsish.connect(url) as connection:
        consumer = connection.create_session().create_consumer("delays")
        for _ in range(count):
            time.sleep(pauses.uniform(0, 0.1))  # otherwise every commit would just miss a poll
            with engine.begin() as database:
                outbox.send(database, "delays", json=ORDER)
            start = time.perf_counter()
            consumer.receive()
            results.append(1000 * (time.perf_counter() - start))
    return sorted(results)


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="python -m tests.bench.relay", description=__doc__)
    parser.add_argument("-n", type=int, default=30_000, help="messages in each paired run")
    parser.add_argument("--repeat", type=int, default=5, help="paired runs")
    parser.add_argument("--delays", type=int, default=100, help="commits whose delay is measured")
    parser.add_argument("--backlog", type=int, default=0, help="also drain this many waiting rows, in ten parts")
    options = parser.parse_args(arguments)
    with PostgreSQL() as postgres, broker_process() as url:
        engine = create_engine(postgres.create_database())
        outbox = Outbox(engine)
        outbox.create_tables()
        for target in (TOPIC, QUEUE):
            pairs = []
            for _ in range(options.repeat):
                fill(engine, outbox, target, options.n)
                pairs.append((drain(outbox, url, options.n, 1)[0][0], plain_rate(url, target, options.n)))
            relay, plain = map(statistics.median, zip(*pairs, strict=True))
            ratio = statistics.median(ours / theirs for ours, theirs in pairs)
            print(f"{target}: relay {relay:,.0f}/s, plain batched sends {plain:,.0f}/s, ratio {ratio:.2f}")
        times = delays(engine, outbox, url, options.delays)
        print(f"commit to delivery: median {statistics.median(times):.0f} ms, maximum {times[-1]:.0f} ms")
        if options.backlog:
            fill(engine, outbox, TOPIC, options.backlog)
            for part, (rate, memory) in enumerate(drain(outbox, url, options.backlog, 10), 1):
                print(f"backlog part {part:2}: {rate:,.0f}/s, {memory:.1f} MB resident")
        engine.dispose()


if __name__ == "__main__":
    main()
