"""Benchmarks of the durable store. TMPDIR selects the disk.

python -m tests.bench.store rates      beside Artemis (synced journal) and a bare write+fdatasync loop
python -m tests.bench.store backlog    memory with 5 GB of 10 kB messages and a 256 MB budget
python -m tests.bench.store startup    time and memory to start with 100,000 and 1,000,000 messages
"""

import argparse
import asyncio
import os
import re
import time
from collections import defaultdict
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import jmsish
import jmsish.aio
from tests.interop.brokers.artemis import Artemis
from tests.interop.brokers.bundled import Bundled

BODY = bytes(1000)
SECONDS = 1.5
ROUNDS = 3


class DurableBroker(Bundled):
    def configure(self):
        (self.folder / "broker.toml").write_text("[limits]\nmax_memory = 256_000_000\n")

    def statistic(self, file, name):
        return int(re.search(rf"{name}:\s+(\d+)", Path(f"/proc/{self._process.pid}/{file}").read_text())[1])

    @property
    def peak_megabytes(self):
        return self.statistic("status", "VmHWM") * 1024 / 1e6


def rate(action):
    count, start = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - start) < SECONDS:
        action()
        count += 1
    return count / elapsed


def fill(url, queue, count, body):
    with jmsish.connect(url) as connection:
        session = connection.create_session(transacted=True)
        producer = session.create_producer(queue)
        for number in range(1, count + 1):
            producer.send(body)
            if number % 1000 == 0 or number == count:
                session.commit()


def bare_loop(folder):
    with open(folder / "bare", "wb", buffering=0) as file:
        return rate(lambda: (file.write(BODY), os.fdatasync(file.fileno())))


def one_sender(server):
    with jmsish.connect(server.url) as connection:
        producer = connection.create_session().create_producer(server.create_queue())
        return rate(lambda: producer.send(BODY))


def fifty_senders(server):
    queue = server.create_queue()

    async def send(producer, deadline):
        count = 0
        while time.perf_counter() < deadline:
            await producer.send(BODY)
            count += 1
        return count

    async def measure():
        connections = [await jmsish.aio.connect(server.url) for _ in range(50)]
        producers = [await (await connection.create_session()).create_producer(queue) for connection in connections]
        start = time.perf_counter()
        counts = await asyncio.gather(*(send(producer, start + SECONDS) for producer in producers))
        elapsed = time.perf_counter() - start
        await asyncio.gather(*(connection.close() for connection in connections))
        return sum(counts) / elapsed

    return asyncio.run(measure())


def transactions(server):
    """Receive 10 and send 10 per commit. They go back to the same queue, so that it never runs dry."""
    queue = server.create_queue()
    fill(server.url, queue, 3000, BODY)
    with jmsish.connect(server.url) as connection:
        session = connection.create_session(transacted=True)
        consumer, producer = session.create_consumer(queue), session.create_producer(queue)

        def transact():
            for _ in range(10):
                producer.send(consumer.receive(30).body)
            session.commit()

        return rate(transact)


def rates(folder):
    """Alternate between the brokers, and report medians after one round of warm-up."""
    workloads, samples = (one_sender, fifty_senders, transactions), defaultdict(list)
    with DurableBroker(folder / "jmsish") as ours, Artemis(folder / "artemis", jvm_options=()) as artemis:
        assert "<journal-datasync>true<" in (artemis.folder / "instance/etc/broker.xml").read_text()
        for _ in range(1 + ROUNDS):
            samples[bare_loop].append(bare_loop(folder))
            for workload in workloads:
                for server in (ours, artemis):
                    samples[workload, server].append(workload(server))
    result = {key: median(values[1:]) for key, values in samples.items()}
    print(f"{'per second':14}{'jmsish':>9}{'Artemis':>9}{'ratio':>7}")
    for workload in workloads:
        own, theirs = result[workload, ours], result[workload, artemis]
        print(f"{workload.__name__:14}{own:9.0f}{theirs:9.0f}{own / theirs:7.2f}")
    print(
        f"bare loop: {result[bare_loop]:.0f}/s; one sender reaches {result[one_sender, ours] / result[bare_loop]:.0%}"
    )


def backlog(folder, count=500_000):
    body = os.urandom(10_000)
    with DurableBroker(folder) as server:
        queue = server.create_queue()
        fill(server.url, queue, count, body)
        size = next(folder.glob("*/store.db")).stat().st_size
        print(f"filled: {size / 1e9:.2f} GB on disk, peak memory {server.peak_megabytes:.0f} MB", flush=True)
        report_start(server, count)
        with jmsish.connect(server.url) as connection:
            consumer = connection.create_session().create_consumer(queue)
            assert all(consumer.receive(60).body == body for _ in range(count))
        print(f"drained: peak memory {server.peak_megabytes:.0f} MB")


def startup(folder):
    with DurableBroker(folder) as server:
        queue, stored = server.create_queue(), 0
        for count in (0, 100_000, 1_000_000):
            fill(server.url, queue, count - stored, BODY)
            report_start(server, stored := count)


def report_start(server, count):
    server.kill()
    start = time.perf_counter()
    server.start()
    elapsed = time.perf_counter() - start
    ticks = Path(f"/proc/{server._process.pid}/stat").read_text().split()[13:15]
    print(
        f"start, {count:,} messages: {elapsed:.1f} s ({sum(map(int, ticks)) / os.sysconf('SC_CLK_TCK'):.1f} s CPU), "
        f"peak memory {server.peak_megabytes:.0f} MB, {server.statistic('io', 'rchar') / 1e6:.0f} MB read",
        flush=True,
    )


if __name__ == "__main__":
    benchmarks = {function.__name__: function for function in (rates, backlog, startup)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("benchmark", choices=benchmarks)
    with TemporaryDirectory() as directory:
        benchmarks[parser.parse_args().benchmark](Path(directory))
