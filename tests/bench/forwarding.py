"""A forwarding Worker beside Qpid JMS, Celery, Dramatiq, FastStream and pika, with and without network delay.

Each contender moves a backlog between two queues. The rate and CPU time are taken between two messages in the middle,
and the output is then checked for loss, duplicates and order. A trial run sizes the backlog and chooses each peer's
best concurrency. The contenders then take turns. Needs Linux; `tox -e bench` installs the peers.
"""

import json
import re
import select
import sys
import tempfile
import time
import uuid
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, field
from importlib.metadata import version
from pathlib import Path
from statistics import median
from urllib.parse import urlsplit

import jmsish
from jmsish.app.batching import MAX_AUTOMATIC_BATCH as BATCH
from tests.bench import programs, report
from tests.bench.clients import forwarders
from tests.interop import brokers, fetch
from tests.support.delay_proxy import delayed_port

CONCURRENCIES = {"celery": (4, 16, 32), "dramatiq": (4, 16, 64), "faststream": (16, 64, 256)}
CONCURRENCY_UNITS = {"celery": "processes", "dramatiq": "threads", "faststream": "tasks"}
NAMES = {"celery": "Celery", "dramatiq": "Dramatiq", "faststream": "FastStream", "pika": "pika"}
NUMBER = re.compile(rb"(\d{8})x{92}")


@dataclass
class Contender:
    library: str
    setting: int | str
    count: int = 0
    """The number of measured messages in a run."""
    rates: list = field(default_factory=list)
    cpu_us: list = field(default_factory=list)
    megabytes: list = field(default_factory=list)
    latencies: list = field(default_factory=list)
    """For each run, the median and the 99th percentile in seconds, if its work asks for them."""
    in_order: bool = True
    options: dict = field(default_factory=dict)
    work: dict = field(default_factory=dict)
    """Further fields of its `Job`."""
    folder: str | None = None
    """Where to run it, if another checkout of jmsish is measured."""

    @property
    def title(self):
        if self.library.startswith("jmsish"):
            settings = self.options | ({} if self.options and self.setting == 1 else {"batch_size": self.setting})
            name = "`aio.Worker`" if self.library == "jmsish_aio" else "`Worker`"
            words = (name, *(f"`{key}={json.dumps(value)}`" for key, value in settings.items()))
            return (
                ", ".join(words) + ", an observer" * ("has_observer" in self.work) + " (baseline)" * bool(self.folder)
            )
        if self.library == "qpid-jms" and self.options:
            batch = f", {self.setting} per commit" * (self.setting > 1)
            return f"Qpid JMS, {self.options['concurrency']} transacted sessions{batch}"
        if self.library == "qpid-jms":
            return f"Qpid JMS, {self.setting} per commit"
        unit = "at a time" if self.setting == 1 else CONCURRENCY_UNITS[self.library]
        if self.options:
            unit = "at a time, " + ", ".join(f"{key}={value}" for key, value in self.options.items())
        return f"{NAMES[self.library]}, {self.setting} {unit}"

    @property
    def width(self):
        """The number of messages that it handles at once or commits together."""
        if self.library == "qpid-jms":
            return self.setting * self.options.get("concurrency", 1)
        return BATCH if self.setting == "auto" else self.options.get("concurrency", self.setting)


class Bench:
    """A broker, and the processes that forward on it. `declare` creates a queue for jmsish."""

    def __init__(self, stack, title, url, declare=lambda name: None, java=None):
        self.title, self.port, self._declare, self._java = title, urlsplit(url).port, declare, java
        self.session = stack.enter_context(jmsish.connect(url)).create_session()

    def create_job(self, contender, port, total, first=-1, last=-1):
        source, target = f"in{uuid.uuid4().hex[:8]}", f"out{uuid.uuid4().hex[:8]}"
        if contender.library.startswith("jmsish"):  # the others declare queues with their own arguments
            self._declare(source)
            self._declare(target)
        arguments = contender.library, contender.setting, self.port, port, source, target, total, first, last
        return forwarders.Job(*arguments, contender.options, **contender.work)

    @contextmanager
    def start(self, job, folder=None):
        if job.library == "qpid-jms":
            forwarders.fill_with_jmsish(job)
            words = (
                forwarders.url(job.delayed_port),
                job.source,
                job.target,
                job.total,
                job.first,
                job.last,
                job.setting,
                job.options.get("concurrency", 1),
                round(1000 * job.handler_seconds),
                job.reports_latency,
            )
            self._java.write_line(" ".join(map(str, words)))
            yield self._java
            return
        process = programs.Process([sys.executable, "-m", forwarders.__name__], folder)
        try:
            process.write_line(json.dumps(asdict(job)))
            yield process
        finally:
            process.finish()

    def measure(self, contender, port):
        """Run once, and add the results to the contender."""
        # Messages before and after the measured ones keep the contender in its steady state at both marks.
        first = 20 + 8 * contender.width
        last = first + contender.count
        job = self.create_job(contender, port, last + 1 + 2 * contender.width, first, last)
        with self.start(job, contender.folder) as process:
            (started, cpu_before), (ended, cpu_after) = read_mark(process), read_mark(process)
            contender.megabytes.append(read_megabytes(process))
            if job.reports_latency:
                contender.latencies.append([float(word) for word in read_line(process).split()])
            numbers = self.receive_numbers(job)
        if sorted(numbers) != list(range(job.total)):
            raise SystemExit(f"{contender.title} lost or duplicated messages")
        group_of = job.group_of if job.groups else lambda number: 0
        contender.in_order &= sorted(numbers, key=group_of) == sorted(range(job.total), key=group_of)
        contender.rates.append(contender.count / (ended - started))
        contender.cpu_us.append((cpu_after - cpu_before) / contender.count * 1e6)

    def receive_numbers(self, job):
        numbers = []
        with self.session.create_consumer(job.target) as consumer:
            while len(numbers) < job.total and (message := consumer.receive(timeout=30)):
                content = message.body.encode() if isinstance(message.body, str) else message.body
                numbers.append(int(NUMBER.search(content)[1]))
        return numbers

    def warm_up(self, contender, port, seconds):
        """Run a contender for a while, and return the rates, which show whether the JVMs have become steady."""
        until, rates = time.monotonic() + seconds, []
        while time.monotonic() < until:
            rates.append(self.size(contender, port, 2))
        return rates

    def size(self, contender, port, seconds):
        """Set the contender's count from a trial run, and return that run's rate."""
        guess = round(seconds * (50 if contender.width == 1 else 1000))
        contender.count = max(contender.count or guess, contender.width)
        self.measure(contender, port)
        rate = contender.rates.pop()
        del contender.cpu_us[-1:], contender.megabytes[-1:], contender.latencies[-1:]
        # A whole number of batches, so that both marks fall at the same point in one.
        contender.count = max(round(rate * seconds / contender.width), 1) * contender.width
        return rate

    def idle_latencies(self, port, samples):
        """Return the seconds from a lone send to the arrival of its output, for each batch size."""
        latencies, links = {1: [], "auto": []}, {}
        with ExitStack() as stack:
            for setting in latencies:
                job = self.create_job(Contender("jmsish", setting), port, total=samples)
                stack.enter_context(self.start(job))
                self.receive_numbers(job)  # the backlog lets "auto" grow first
                producer, consumer = self.session.create_producer(job.source), self.session.create_consumer(job.target)
                links[setting] = stack.enter_context(producer), stack.enter_context(consumer)
            for _ in range(samples):
                for setting, (producer, consumer) in links.items():
                    time.sleep(0.015)
                    started = time.perf_counter()
                    producer.send(forwarders.body(0))
                    if consumer.receive(timeout=30) is None:
                        raise SystemExit(f"batch_size={setting} did not forward a lone message")
                    latencies[setting].append(time.perf_counter() - started)
        return latencies


def read_line(process):
    ready, _, _ = select.select([process.stdout], [], [], programs.RESPONSE_TIMEOUT)
    # Unbuffered, or the next mark could hide from select.
    line = process.stdout.buffer.raw.readline() if ready else b""
    if not line:
        raise programs.ProcessError(process.last_error())
    return line


def read_megabytes(process):
    """Return the resident memory of the process, without its children."""
    return int(re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1]) / 1000


def read_mark(process):
    """Wait for a mark, and return its time and the CPU time of the process and its children."""
    line = read_line(process)
    children = [
        pid for path in Path(f"/proc/{process.pid}/task").glob("*/children") for pid in path.read_text().split()
    ]
    # The ID that clock_getcpuclockid(3) returns on Linux. The ticks in /proc are too coarse.
    return float(line), sum(time.clock_gettime(~int(pid) << 3 | 2) for pid in (process.pid, *children))


def start_bundled(stack, options):
    url, _ = stack.enter_context(programs.bundled_broker())
    return Bench(stack, "Bundled broker", url), []


def start_artemis_and_java(stack, persistent=False):
    class_path = fetch.qpid_jms(Path(__file__).parent / "clients/JmsForwarder.java")
    url, _ = stack.enter_context(programs.artemis(persistent=persistent))
    java = programs.Process([fetch.program("java", "Qpid JMS"), "-cp", class_path, "JmsForwarder"])
    stack.callback(java.finish)
    return Bench(stack, brokers.Artemis.title, url, java=java)


def start_artemis(stack, options):
    bench = start_artemis_and_java(stack)
    until = time.monotonic() + options.warm_up
    while time.monotonic() < until:
        bench.measure(Contender("qpid-jms", 1, count=3000), bench.port)
        bench.measure(Contender("qpid-jms", BATCH, count=20_000), bench.port)
    return bench, [("qpid-jms", [1]), ("qpid-jms", [BATCH])]


def start_rabbitmq(stack, options):
    server = stack.enter_context(brokers.RabbitMQ(Path(stack.enter_context(tempfile.TemporaryDirectory()))))
    server.queue_type = "classic"
    print(", ".join(f"{name} {version(library)}" for library, name in NAMES.items()))
    peers = [*((library, [1]) for library in NAMES), *CONCURRENCIES.items()]
    return Bench(stack, server.title, server.url, server.declare_queue), peers


BROKERS = {"artemis": start_artemis, "rabbitmq": start_rabbitmq, "bundled": start_bundled}


def compare(bench, port, peers, options):
    """Measure the workers, and each peer at the best of its settings."""
    contenders = []
    for library, settings in [("jmsish", ["auto"]), ("jmsish", [1]), *peers]:
        candidates = [Contender(library, setting) for setting in settings]
        contenders.append(max(candidates, key=lambda each: bench.size(each, port, options.seconds)))
    for _ in range(options.repeat):
        for contender in contenders:
            bench.measure(contender, port)
    return contenders


def rate_table(heading, contenders):
    rows = []
    for each in contenders:
        ratios = [ours / theirs for ours, theirs in zip(contenders[0].rates, each.rates, strict=True)]
        ratio = "" if each is contenders[0] else report.spread(ratios)
        cpu, order = report.figure(median(each.cpu_us)), "yes" if each.in_order else "no"
        rows.append([each.title, report.spread(each.rates), ratio, cpu, order])
    return report.table([heading, "Messages per second", '`"auto"` / this', "CPU µs", "In order"], rows)


def add_arguments(parser):
    parser.add_argument("--at", nargs="+", choices=BROKERS, default=["artemis", "rabbitmq"], help="the brokers")
    parser.add_argument("--delays", nargs="+", type=float, default=[5, 0], help="milliseconds each way")
    parser.add_argument("--seconds", type=float, default=1.0, help="the measured part of a run")
    parser.add_argument("--repeat", type=int, default=3, help="runs of each contender")
    parser.add_argument("--warm-up", type=float, default=20, help="seconds of load for Artemis and Qpid JMS")
    parser.add_argument("--samples", type=int, default=100, help="lone messages for the idle latency")
    parser.add_argument("--json", metavar="FILE", help="record every run")


def run(options):
    print(report.machine())
    results, tables, idle_rows = {}, [], []
    for name in options.at:
        with ExitStack() as stack:
            bench, peers = BROKERS[name](stack, options)
            for delay in options.delays:
                heading = f"{bench.title}, " + (f"{delay:g} ms each way" if delay else "no delay")
                print(f"measuring: {heading}", file=sys.stderr, flush=True)
                port = stack.enter_context(delayed_port(bench.port, delay / 1000)) if delay else bench.port
                contenders = compare(bench, port, peers, options)
                latencies = bench.idle_latencies(port, options.samples)
                single, auto = (median(each) * 1000 for each in latencies.values())
                tables.append((delay, rate_table(heading, contenders)))
                idle_rows.append((delay, [heading, *map(report.figure, (single, auto, auto / single))]))
                results[heading] = {"runs": [asdict(each) for each in contenders], "idle_seconds": latencies}
    for _, table in sorted(tables, key=lambda each: -each[0]):
        print(f"\n{table}")
    rows = [row for _, row in sorted(idle_rows, key=lambda each: -each[0])]
    print("\n" + report.table(["Median latency of a lone message, ms", "`batch_size=1`", '`"auto"`', "Ratio"], rows))
    report.write_json(options.json, results)
