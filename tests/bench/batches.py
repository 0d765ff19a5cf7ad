"""A transacted session that forwards with `receive_many`, beside Qpid JMS with as many messages in each commit.

Each contender moves a backlog between two queues, and its output is checked for loss, duplicates and order. The rate is
taken between two messages in the middle. The contenders take turns. On the bundled broker, Qpid JMS is left out.
"""

import sys
import time
import uuid
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import jmsish
from tests.bench import programs, report
from tests.bench.clients import batch_forwarder, forwarders
from tests.bench.forwarding import read_line
from tests.interop import fetch
from tests.support.delay_proxy import delayed_port

BROKERS = {"artemis": programs.artemis, "bundled": programs.bundled_broker}
JAVA = "Qpid JMS"
PREFETCHES = (0, 1000)
MAX_BACKLOG_BYTES = 100_000_000


class Workload(NamedTuple):
    body_size: int
    batch: int


class Bench:
    def __init__(self, stack, broker, delay):
        url, _ = stack.enter_context(BROKERS[broker]())
        port = urlsplit(url).port
        self._direct_url = forwarders.url(port)
        self._delayed_url = forwarders.url(stack.enter_context(delayed_port(port, delay / 1000)) if delay else port)
        self._connection = stack.enter_context(jmsish.connect(url))
        python = programs.Process([sys.executable, "-m", batch_forwarder.__name__])
        self.processes = {"threads": python, "asyncio": python}
        stack.callback(python.finish)
        if broker == "artemis":
            class_path = fetch.qpid_jms(Path(__file__).parent / "clients/JmsForwarder.java")
            self.processes[JAVA] = programs.Process([fetch.program("java", JAVA), "-cp", class_path, "JmsForwarder"])
            stack.callback(self.processes[JAVA].finish)

    def measure(self, client, prefetch, workload, count, is_delayed=True):
        """Return the messages per second over about `count` messages."""
        batch = workload.batch
        first = batch  # The first batch includes the start.
        last = first + max(round(min(count, MAX_BACKLOG_BYTES // workload.body_size) / batch), 1) * batch
        total = last + batch
        source, target = f"in{uuid.uuid4().hex[:8]}", f"out{uuid.uuid4().hex[:8]}"
        url = self._delayed_url if is_delayed else self._direct_url
        with self._connection.create_session() as session:
            producer = session.create_producer(source)
            for number in range(total):
                producer.send(str(number).encode().ljust(workload.body_size), on_completion=lambda *_: None)
            producer.close()
            if client == JAVA:
                words = (
                    f"{url}?jms.prefetchPolicy.all={prefetch}",
                    source,
                    target,
                    total,
                    first,
                    last,
                    batch,
                    1,
                    0,
                    False,
                )
            else:
                words = url, source, target, total, first, last, batch, prefetch, client
            process = self.processes[client]
            process.write_line(" ".join(map(str, words)))
            (started, start), (ended, end) = (_read_mark(process, default) for default in (first, last))
            consumer = session.create_consumer(target)
            if [int(consumer.receive(programs.RESPONSE_TIMEOUT).body) for _ in range(total)] != list(range(total)):
                raise SystemExit(f"{client} lost, repeated or reordered messages")
        return (end - start) / (ended - started)


def _read_mark(process, position):
    """Return the time and the position of a mark. Only a batch that is short moves the position."""
    seconds, *stated = read_line(process).split()
    return float(seconds), int(stated[0]) if stated else position


def compare(bench, workload, options):
    """Return the rates of each round, by client and prefetch."""
    contenders = list(product(bench.processes, options.prefetch))
    counts = {each: bench.measure(*each, workload, 200) * options.seconds for each in contenders}
    rates = {each: [] for each in contenders}
    for _ in range(options.repeat):
        for each in contenders:
            rates[each].append(bench.measure(*each, workload, counts[each]))
    return rates


def rate_table(workload, rates):
    rows = []
    for (client, prefetch), own in rates.items():
        peer = None if client == JAVA else rates.get((JAVA, prefetch))
        ratio = report.spread([ours / theirs for ours, theirs in zip(own, peer, strict=True)]) if peer else ""
        rows.append([client, str(prefetch), report.spread(own), ratio])
    heading = f"{workload.body_size:,} bytes, {workload.batch:,} for each commit"
    return report.table([heading, "Prefetch", "Messages per second", f"Ratio to {JAVA}"], rows)


def add_arguments(parser):
    parser.add_argument("--at", choices=BROKERS, default="artemis", help="the broker")
    parser.add_argument("--delay", type=float, default=1, help="milliseconds each way")
    parser.add_argument("--bytes", nargs="+", type=int, default=[100], help="the sizes of a body")
    parser.add_argument("--batch", nargs="+", type=int, default=[100], help="messages for each commit")
    parser.add_argument("--prefetch", nargs="+", type=int, default=PREFETCHES, help="the consumers' prefetches")
    parser.add_argument("--seconds", type=float, default=0.7, help="the measured part of a run")
    parser.add_argument("--repeat", type=int, default=5, help="rounds")
    parser.add_argument("--warm-up", type=float, default=20, help="seconds of load for Artemis and Qpid JMS")
    parser.add_argument("--json", metavar="FILE", help="record every run")


def run(options):
    print(report.machine())
    results = {}
    with ExitStack() as stack:
        bench = Bench(stack, options.at, options.delay)
        until = time.monotonic() + options.warm_up
        while JAVA in bench.processes and time.monotonic() < until:
            bench.measure(JAVA, 1000, Workload(100, 100), 20_000, is_delayed=False)
            bench.measure(JAVA, 0, Workload(100, 100), 2000, is_delayed=False)
        for workload in map(Workload._make, product(options.bytes, options.batch)):
            rates = compare(bench, workload, options)
            print(f"\n{rate_table(workload, rates)}", flush=True)
            results[str(workload)] = {f"{client}, {prefetch}": each for (client, prefetch), each in rates.items()}
    report.write_json(options.json, results)
