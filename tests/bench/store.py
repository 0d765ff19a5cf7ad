"""Benchmarks of the durable store. TMPDIR selects the disk.

python -m tests.bench.store rates      beside Artemis (synced journal), followed by the bounds
python -m tests.bench.store bounds     one sender beside a bare write+fdatasync loop, bare SQLite and no store
python -m tests.bench.store backlog    memory with 5 GB of 10 kB messages and a 256 MB budget
python -m tests.bench.store startup    time and memory to start with 100,000 and 1,000,000 messages

To simulate a slower disk, see store_slow_sync.c.
"""

import argparse
import os
import re
import selectors
import socket
import sqlite3
import subprocess
import time
from collections import defaultdict
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import jmsish
from jmsish.codec import encode, encode_described
from jmsish.codec.message import Header, encode_header
from jmsish.codec.states import ACCEPTED
from jmsish.codec.termini import Source, Target
from jmsish.engine import events
from jmsish.engine.connection import Engine
from jmsish.sasl.negotiation import SaslClient
from tests.interop import fetch
from tests.interop.brokers.artemis import Artemis
from tests.interop.brokers.bundled import Bundled

SECONDS = 1.5
ROUNDS = 5
WARM_UP_ROUNDS = 30
BODY = bytes(1000)
PAYLOAD = encode_header(Header(True, 4, None, False, 0)) + encode_described(0x75, encode(BODY))


class DurableBroker(Bundled):
    def configure(self):
        (self.folder / "broker.toml").write_text("[limits]\nmax_memory = 256_000_000\n")

    def statistic(self, file, name):
        return int(re.search(rf"{name}:\s+(\d+)", Path(f"/proc/{self._process.pid}/{file}").read_text())[1])

    @property
    def peak_megabytes(self):
        return self.statistic("status", "VmHWM") * 1024 / 1e6


class MemoryBroker(DurableBroker):
    def command(self):
        return [word for word in super().command() if word not in ("--store", "data")]


class TunedArtemis(Artemis):
    """Artemis with the journal buffer timeout that its installer measures for this disk, instead of the default."""

    def configure(self):
        super().configure()
        options = "--silent --no-web --nio --user admin --password admin --allow-anonymous".split()
        command = [fetch.artemis() / "bin/artemis", "create", self.folder / "probe", *options]
        subprocess.run(command, check=True, capture_output=True)
        probe, config = (self.folder / name / "etc/broker.xml" for name in ("probe", "instance"))
        setting = re.search(r"<journal-buffer-timeout>\d+</journal-buffer-timeout>", probe.read_text())[0]
        synced = "<journal-datasync>true</journal-datasync>"
        assert synced in config.read_text() and "<journal-buffer-timeout>" not in config.read_text()
        config.write_text(config.read_text().replace(synced, synced + setting))
        print("tuned Artemis:", setting)


def rate(action, seconds, *, counts=False):
    """Return operations per second and this process's share of a CPU. With `counts`, the action returns how many."""
    total, start, cpu = 0, time.perf_counter(), time.process_time()
    while (elapsed := time.perf_counter() - start) < seconds:
        result = action()
        total += result if counts else 1
    return total / elapsed, (time.process_time() - cpu) / elapsed


def fill(url, queue, count, body):
    with jmsish.connect(url) as connection:
        session = connection.create_session(transacted=True)
        producer = session.create_producer(queue)
        for number in range(1, count + 1):
            producer.send(body)
            if number % 1000 == 0 or number == count:
                session.commit()


@contextmanager
def scratch_queue(server):
    """Yield a queue and empty it afterwards. A growing backlog would make Artemis page."""
    queue = server.create_queue()
    yield queue
    with jmsish.connect(server.url) as connection:
        session = connection.create_session(transacted=True)
        consumer = session.create_consumer(queue)
        for number, _ in enumerate(iter(partial(consumer.receive, 0.05), None), 1):
            if number % 1000 == 0:
                session.commit()
        session.commit()


def bare_loop(folder, seconds):
    with open(folder / "bare", "ab", buffering=0) as file:
        return rate(lambda: (file.write(BODY), os.fdatasync(file.fileno())), seconds)


def bare_sqlite(folder, seconds):
    """Insert one row per commit into one table, which is the least that any store on SQLite does."""
    with closing(sqlite3.connect(folder / "bare.db", isolation_level=None)) as database:
        database.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; CREATE TABLE IF NOT EXISTS t (b)")
        insert = partial(database.execute, "INSERT INTO t VALUES (?)")
        insert([bytes(5 << 20)])  # grows the log to its full size, as in a running broker
        return rate(partial(insert, [BODY]), seconds)


def one_sender(server, seconds):
    with scratch_queue(server) as queue, jmsish.connect(server.url) as connection:
        producer = connection.create_session().create_producer(queue)
        return rate(lambda: producer.send(BODY), seconds)


class RawSender:
    """Sends one message at a time on a bare engine. Fifty full clients would need as much CPU as the broker."""

    def __init__(self, connection, queue):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket, self.waiting = connection, False
        self.engine = Engine(server=False, container_id=os.urandom(8).hex(), sasl=SaslClient())
        self.engine.open()
        target = Target(address=queue.name, capabilities=("queue",))
        self.link = self.engine.begin().sender("sender", source=Source(address="bench"), target=target)
        while not self.link.credit:
            self.socket.sendall(self.engine.take_output())
            self.read()

    def read(self):
        """Return whether a message was accepted."""
        data = self.socket.recv(4096)
        assert data, "the broker closed the connection"
        self.engine.receive(data)
        for event in self.engine.take_events():
            if event[0] == events.DISPOSED:
                assert event[3] == ACCEPTED, event[3]
                self.waiting = False
                return True
        return False

    def send(self):
        if self.link.credit and not self.waiting:
            self.waiting = True
            self.link.send(PAYLOAD)
            self.socket.sendall(self.engine.take_output())


def fifty_senders(server, seconds):
    with scratch_queue(server) as queue, ExitStack() as stack, selectors.DefaultSelector() as selector:
        sockets = (stack.enter_context(socket.create_connection(("127.0.0.1", server.port))) for _ in range(50))
        for sender in [RawSender(connection, queue) for connection in sockets]:
            selector.register(sender.socket, selectors.EVENT_READ, sender)
            sender.send()

        def poll():
            accepted = 0
            for key, _ in selector.select(1):
                accepted += key.data.read()
                key.data.send()
            return accepted

        return rate(poll, seconds, counts=True)


def transactions(server, seconds):
    """Receive 10 and send 10 per commit. They go back to the same queue, so that it never runs dry."""
    with scratch_queue(server) as queue, jmsish.connect(server.url) as connection:
        fill(server.url, queue, 3000, BODY)
        session = connection.create_session(transacted=True)
        consumer, producer = session.create_consumer(queue), session.create_producer(queue)

        def transact():
            for _ in range(10):
                producer.send(consumer.receive(30).body)
            session.commit()

        return rate(transact, seconds)


def compare(title, subjects):
    """Alternate between the subjects and print their median rates. The first round does not count."""
    samples = defaultdict(list)
    for _ in range(1 + ROUNDS):
        for name, measure in subjects.items():
            samples[name].append(measure(SECONDS))
    print(f"\n{title:18}{'per second':>11}{'us each':>9}{'jmsish/this':>13}{'client CPU':>12}  rounds")
    own = median(speed for speed, _ in samples["jmsish"][-ROUNDS:])
    for name, results in samples.items():
        speeds, loads = zip(*results[-ROUNDS:], strict=True)
        speed, rounds = median(speeds), " ".join(f"{each:.0f}" for each in speeds)
        print(f"{name:18}{speed:11.0f}{1e6 / speed:9.0f}{own / speed:13.2f}{median(loads):12.0%}  {rounds}", flush=True)


def warm_up(workload, server):
    """Let the JVM compile the workload. The printed rates should level off."""
    speeds = [round(workload(server, SECONDS)[0]) for _ in range(WARM_UP_ROUNDS)]
    print(f"\nwarm-up, {server.folder.name}:", *speeds, flush=True)


def rates(folder):
    with (
        DurableBroker(folder / "jmsish") as ours,
        TunedArtemis(folder / "tuned", jvm_options=()) as tuned,
        Artemis(folder / "untuned", jvm_options=()) as untuned,
        MemoryBroker(folder / "no-store") as memory,
    ):
        servers = {"jmsish": ours, "Artemis, tuned": tuned, "Artemis, untuned": untuned, "jmsish, no store": memory}
        for workload in (fifty_senders, one_sender, transactions):
            if workload is not one_sender:  # it runs the same code as the fifty
                warm_up(workload, tuned)
                warm_up(workload, untuned)
            compare(workload.__name__, {name: partial(workload, server) for name, server in servers.items()})
    bounds(folder)


def bounds(folder):
    """A synchronous send takes at least one round trip without a store plus one SQLite commit."""
    with DurableBroker(folder / "durable") as durable, MemoryBroker(folder / "memory") as memory:
        subjects = {
            "jmsish": partial(one_sender, durable),
            "write+fdatasync": partial(bare_loop, folder),
            "bare SQLite": partial(bare_sqlite, folder),
            "jmsish, no store": partial(one_sender, memory),
        }
        compare("one_sender", subjects)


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
    benchmarks = {function.__name__: function for function in (rates, bounds, backlog, startup)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("benchmark", choices=benchmarks)
    with TemporaryDirectory() as directory:
        benchmarks[parser.parse_args().benchmark](Path(directory))
