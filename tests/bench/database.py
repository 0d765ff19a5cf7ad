"""Messages into PostgreSQL: lists under the inbox, beside single messages, a hand-written loop and Dramatiq.

    rates       each contender stores a backlog, one row for each message; ratios are within a round
    successor   how long the next process takes messages one at a time, after a clean stop and after a kill

The servers have default settings, and a proxy delays the way to the database. Every run is checked for missing and
repeated rows. Needs Linux; `tox -e bench` installs the peers.
"""

import json
import sys
import tempfile
import uuid
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, replace
from pathlib import Path
from statistics import median
from typing import NamedTuple

from tests.bench import programs, report
from tests.interop import brokers
from tests.interop.outbox.postgres import PostgreSQL
from tests.interop.support import fill, wait_until
from tests.support.delay_proxy import delayed_port


class Contender(NamedTuple):
    title: str
    kind: str
    size: int
    total: int
    bad_every: int = 0
    retry: str | None = None


SINGLE = Contender("Single messages, 30 threads, shared commit", "single", 1, 1500)
LOOP = Contender("Hand-written loop of 100, no inbox", "loop", 100, 12_000)
DRAMATIQ = Contender("Dramatiq, 30 threads, no inbox", "dramatiq", 1, 2500)
BAD = Contender("Lists of 100, one message in 200 bad", "list", 100, 2400, bad_every=200)
CONTENDERS = {
    "single": SINGLE,
    "list": Contender("Lists of 100", "list", 100, 10_000),
    "async-list": Contender("Lists of 100, asyncio", "async-list", 100, 10_000),
    "long-list": Contender("Lists of 500", "list", 500, 16_000),
    "bad": BAD,
    "held": BAD._replace(title="The same, with held retries", total=960, retry="hold"),
    # A message's retries take 15 seconds, so a short run would miss most of them.
    "requeued": BAD._replace(title="The same, with requeued retries", total=16_000, retry="requeue"),
    "loop": LOOP,
    "dramatiq": DRAMATIQ,
}


class Bench:
    """A broker and a database, behind a proxy."""

    keeps_inbox = False

    def __init__(self, stack, broker, options):
        from sqlalchemy import create_engine

        from jmsish.contrib.sqlalchemy import Outbox
        from tests.bench.clients import storers

        self._storers, self._scale = storers, options.scale
        self.server = stack.enter_context(broker(Path(stack.enter_context(tempfile.TemporaryDirectory()))))
        self.server.queue_type = "classic"  # on RabbitMQ; Dramatiq declares such a queue
        self._postgres = stack.enter_context(PostgreSQL())
        url = self._postgres.create_database()
        self._database = url.rpartition("/")[2]
        stack.callback((engine := create_engine(url)).dispose)
        Outbox(engine).create_tables()
        self._execute(storers.CREATE_TABLE)
        port = stack.enter_context(delayed_port(self._postgres.port, options.delay / 1000))
        self.database_url = url.replace(f":{self._postgres.port}/", f":{port}/")

    def _execute(self, statement):
        return self._postgres.execute(statement, self._database)

    def _prepare(self, contender):
        self._execute("TRUNCATE readings")
        if not self.keeps_inbox:
            self._execute("TRUNCATE jmsish_inbox")
        total, queue = max(int(contender.total * self._scale), 8 * contender.size, 16), f"plain.{uuid.uuid4().hex[:8]}"
        marks = [total // 4, total - total // 8]
        arguments = self.server.url, queue, self.database_url, total, marks, contender.bad_every, contender.retry
        job = self._storers.Job(contender.kind, contender.size, *arguments)
        if contender is not DRAMATIQ:
            for name in (queue, f"{queue}.dead"):
                self.server.declare_queue(name)
            fill(self.server.url, queue, [json.dumps(reading) for reading in job.list_readings()])
        return job

    @contextmanager
    def _start(self, job):
        process = programs.Process([sys.executable, "-m", self._storers.__name__])
        try:
            process.write_line(json.dumps(asdict(job)))
            yield process
        finally:
            process.finish()

    def _check_rows(self, job):
        expected = sum(not job.is_bad(reading) for reading in job.list_readings())
        wait_until(lambda: self._execute("SELECT count(DISTINCT number) FROM readings") == [expected], "all rows")
        if self._execute("SELECT count(*) FROM readings") != [expected]:
            raise SystemExit(f"{job.kind} has stored a row twice")

    def measure_rate(self, contender):
        """Return the messages per second, and the CPU microseconds for each."""
        job = self._prepare(contender)
        with self._start(job) as process:
            first, last = (json.loads(process.read_line()) for _ in range(2))
            self._check_rows(job)
        count, seconds, cpu, _ = (after - before for before, after in zip(first, last, strict=True))
        return count / seconds, cpu / count * 1e6

    def measure_successor(self, size, is_killed):
        """Return how many messages the successor takes alone, and the seconds in which it stores three lists' worth."""
        job = self._prepare(Contender("", "list", size, 40 * size))
        with self._start(replace(job, marks=[job.total // 4])) as process:
            process.read_line()
            if is_killed:
                process.kill()
        with self._start(replace(job, marks=[1, 3 * size])) as process:
            first, last = (json.loads(process.read_line()) for _ in range(2))
            self._check_rows(job)
        return last[3], last[1] - first[1]


def compare_rates(bench, contenders, options):
    runs = {contender: [] for contender in contenders}
    for _ in range(options.repeat):
        for contender in contenders:
            runs[contender].append(bench.measure_rate(contender))
    names = {SINGLE: "single messages", LOOP: "the loop", DRAMATIQ: "Dramatiq", BAD: "DeadLetter"}
    references = [contender for contender in names if contender in runs]
    rows = []
    for contender, own in runs.items():
        ratios = [[ours[0] / theirs[0] for ours, theirs in zip(own, runs[each], strict=True)] for each in references]
        rate, cpu = (report.figure(median(values)) for values in zip(*own, strict=True))
        rows.append([contender.title, rate, *map(report.spread, ratios), cpu])
    return ["Messages per second", *(f"Ratio to {names[each]}" for each in references), "CPU µs"], rows


def compare_successors(bench, options):
    rows = []
    for size in (100, 500):
        for is_killed in (False, True):
            singles, seconds = zip(
                *(bench.measure_successor(size, is_killed) for _ in range(options.repeat)), strict=True
            )
            title = f"Lists of {size}, after a {'kill' if is_killed else 'clean stop'}"
            rows.append([title, f"{median(singles):g}", report.spread(seconds)])
    return ["Messages taken alone", "Seconds for three lists' worth"], rows


def add_arguments(parser):
    parser.add_argument("--at", nargs="+", choices=("artemis", "rabbitmq", "bundled"), default=("artemis", "rabbitmq"))
    parser.add_argument("--only", nargs="+", choices=("rates", "successor"), default=("rates", "successor"))
    parser.add_argument("--contenders", nargs="+", choices=CONTENDERS, default=list(CONTENDERS))
    parser.add_argument("--delay", type=float, default=1, help="milliseconds each way to the database")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the size of each backlog")
    parser.add_argument("--repeat", type=int, default=5, help="runs of each contender")
    parser.add_argument("--json", metavar="FILE", help="record the tables")


def run(options):
    print(report.machine())
    results = {}
    for name in options.at:
        with ExitStack() as stack:
            bench = Bench(stack, brokers.SERVERS[name], options)
            contenders = [CONTENDERS[each] for each in options.contenders if each != "dramatiq" or name == "rabbitmq"]
            if name == "artemis":  # its first thousands of messages wait for the JIT compiler
                bench.measure_rate(LOOP)
            for work in options.only:
                is_rates = work == "rates"
                headings, rows = (
                    compare_rates(bench, contenders, options) if is_rates else compare_successors(bench, options)
                )
                heading = f"{bench.server.title}, {options.delay:g} ms each way"
                print("\n" + report.table([heading, *headings], rows), flush=True)
                results[f"{heading}: {work}"] = rows
    report.write_json(options.json, results)
