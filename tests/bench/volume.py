"""The outbox, the inbox and `jmsish move` at the volumes of a long-running service.

    burst      the relay in a burst of 300,000 rows after a quiet time, beside the same backlog with fresh statistics
    snapshot   the relay after 500,000 rows have been deleted since a snapshot that is still open, beside none
    store      `send_many` with 1,000 messages, beside hand-written bulk inserts of their JSON
    move       replaying dead letters between quorum queues on RabbitMQ, beside a hand-written loop
    inbox      lists of 100 on a table of ten million records, beside an empty one; then pruning beside a snapshot

PostgreSQL has its default settings. Only `burst` turns autovacuum off, to measure the time between two of its visits.
A proxy delays the way to the database for `store` and `inbox`, and to the broker for `move`.
Needs Linux and 6 GB of disk.
"""

import io
import json
import queue
import tempfile
import time
import uuid
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from functools import partial
from pathlib import Path
from statistics import median
from urllib.parse import urlsplit

import jmsish
from jmsish.cli.main import main as run_command
from tests.bench import database, report
from tests.bench.worker import ORDER, broker_process
from tests.interop import brokers
from tests.interop.outbox.postgres import PostgreSQL
from tests.interop.support import TIMEOUT, drain_queue, wait_until
from tests.support.delay_proxy import delayed_port

TOPIC = "topic://orders"  # It has no subscribers, so the broker's share of the time is as small as it can be.
WINDOW = 100
FAILURE = {
    "jmsish_error": "KeyError: 'total'",
    "jmsish_error_type": "KeyError",
    "jmsish_original_message_id": "ID:1",
    "jmsish_original_timestamp": 1_800_000_000_000,
}


def compare(contenders, options):
    """Return the rows of a table. Each contender returns a rate, and the first is the reference."""
    rounds = [[measure() for measure in contenders.values()] for _ in range(options.repeat)]
    return [
        [
            title,
            report.figure(median(rates[index] for rates in rounds)),
            report.spread([rates[index] / rates[0] for rates in rounds]),
        ]
        for index, title in enumerate(contenders)
    ]


@contextmanager
def delayed(url, options):
    port = urlsplit(url).port
    with delayed_port(port, options.delay / 1000) as proxy_port:
        yield url.replace(f":{port}", f":{proxy_port}")


class Tables:
    """An outbox and its database."""

    def __init__(self, stack, url):
        from sqlalchemy import create_engine

        from jmsish.contrib.sqlalchemy import Outbox

        self.engine = create_engine(url)
        stack.callback(self.engine.dispose)
        self.outbox = Outbox(self.engine)
        self.outbox.create_tables()
        self._admin = stack.enter_context(self.engine.connect().execution_options(isolation_level="AUTOCOMMIT"))

    def execute(self, statement):
        result = self._admin.exec_driver_sql(statement)
        return result.scalar() if result.returns_rows else None

    def add_rows(self, count):
        from tests.bench.relay import fill

        fill(self.engine, self.outbox, TOPIC, count)

    @contextmanager
    def open_snapshot(self):
        with self.engine.connect().execution_options(isolation_level="REPEATABLE READ") as reader:
            reader.exec_driver_sql("SELECT 1")
            yield


def start_database(stack):
    return stack.enter_context(PostgreSQL()).create_database()


def measure_relay(relay, count):
    """Return the rate from the end of one batch to the end of another."""
    initial = relay.health.sent
    wait_until(lambda: relay.health.sent > initial, "the first batch")
    before, start = relay.health.sent, time.perf_counter()
    while (sent := relay.health.sent) < before + count:
        time.sleep(0.01)
    return (sent - before) / (time.perf_counter() - start)


def compare_burst(stack, options):
    tables, broker = Tables(stack, start_database(stack)), stack.enter_context(broker_process())
    tables.execute("ALTER TABLE jmsish_outbox SET (autovacuum_enabled = off)")
    count = int(300_000 * options.scale)

    def measure(is_analysed):
        tables.execute("TRUNCATE jmsish_outbox")
        # Analysing an empty table would leave the columns' statistics as they were.
        tables.add_rows(2)
        tables.execute("VACUUM ANALYZE jmsish_outbox")
        with tables.outbox.relay(broker) as relay:
            for batch in range(1, 16):
                wait_until(lambda: relay.health.sent == 2 * batch, "a quiet batch")  # noqa: B023
                tables.add_rows(2 if batch < 15 else count)
            if is_analysed:
                tables.execute("ANALYZE jmsish_outbox")
            return measure_relay(relay, count // 10)

    contenders = {"Relay, fresh statistics": partial(measure, True), "Relay, in a burst": partial(measure, False)}
    return compare(contenders, options)


def compare_snapshot(stack, options):
    tables, broker = Tables(stack, start_database(stack)), stack.enter_context(broker_process())
    count = int(500_000 * options.scale)

    def measure(deleted, batch_size):
        tables.execute("TRUNCATE jmsish_outbox")
        with tables.open_snapshot():
            tables.add_rows(deleted)
            tables.execute("DELETE FROM jmsish_outbox")
            tables.add_rows(40_000)
            tables.execute("VACUUM ANALYZE jmsish_outbox")
            with tables.outbox.relay(broker, batch_size=batch_size) as relay:
                return measure_relay(relay, 20_000)

    contenders = {
        "Relay, no deleted rows": partial(measure, 1, 500),
        "Relay, beside a snapshot": partial(measure, count, 500),
        "Relay, beside a snapshot, `batch_size=5000`": partial(measure, count, 5000),
    }
    return compare(contenders, options)


def compare_store(stack, options):
    from tests.bench.clients import outbox_writers

    url = stack.enter_context(delayed(start_database(stack), options))
    tables, orders = Tables(stack, url), [ORDER] * 1000

    def measure(write):
        tables.execute("TRUNCATE jmsish_outbox")
        write(orders[:2])
        calls, start = 0, time.perf_counter()
        while (seconds := time.perf_counter() - start) < options.scale:
            write(orders)
            calls += 1
        if tables.execute("SELECT count(*) FROM jmsish_outbox") != 2 + calls * len(orders):
            raise SystemExit("a contender has not stored each message once")
        return calls * len(orders) / seconds

    rows = []
    for writers in (
        outbox_writers.with_sqlalchemy(stack, tables.engine),
        outbox_writers.with_django(tables.engine.url),
    ):
        rows += compare({title: partial(measure, write) for title, write in writers.items()}, options)
    return rows


def move_by_hand(url, source, target, count):
    """Send a window, wait for its confirmations, and acknowledge it."""
    with jmsish.connect(url) as connection:
        consumer = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT).create_consumer(source)
        producer, errors = connection.create_session().create_producer(target), queue.SimpleQueue()
        for start in range(0, count, WINDOW):
            messages = [consumer.receive(TIMEOUT) for _ in range(min(WINDOW, count - start))]
            for message in messages:
                producer.send(message, on_completion=lambda _, error: errors.put(error))
            if any(errors.get(timeout=TIMEOUT) for _ in messages):
                raise SystemExit("the broker has refused a message")
            messages[-1].acknowledge()


def move_by_command(arguments, url, source, target, count):
    with redirect_stdout(io.StringIO()) as output, redirect_stderr(output):
        status = run_command(["move", url, source, *arguments.replace("TO", target).split()])
    if status:
        raise SystemExit(output.getvalue())


def compare_move(stack, options):
    server = stack.enter_context(brokers.SERVERS["rabbitmq"](Path(stack.enter_context(tempfile.TemporaryDirectory()))))
    url, jms = stack.enter_context(delayed(server.url, options)), stack.enter_context(jmsish.JMSTemplate(server.url))

    def measure(move, count):
        source, target = (uuid.uuid4().hex for _ in range(2))
        for name in (source, target):
            jms.declare_queue(name, arguments={"x-queue-type": "quorum", "x-delivery-limit": -1})
        bodies = [json.dumps([number, ORDER]) for number in range(int(count * options.scale))]
        origin = {"jmsish_original_destination": f"queue://{target}", **FAILURE}
        with jmsish.connect(server.url) as connection, connection.create_session().create_producer(source) as producer:
            for body in bodies:
                producer.send(body, properties=origin, on_completion=lambda *_: None)
        start = time.perf_counter()
        move(url, source, target, len(bodies))
        seconds = time.perf_counter() - start
        if drain_queue(server.url, target, len(bodies)) != bodies or drain_queue(server.url, source):
            raise SystemExit("a message was lost, repeated or reordered")
        return len(bodies) / seconds

    contenders = {f"Hand-written loop, windows of {WINDOW}": partial(measure, move_by_hand, 10_000)}
    for arguments, count in (("", 300), (f" --window {WINDOW}", 10_000), (f" TO --window {WINDOW}", 10_000)):
        contenders[f"`jmsish move URL FROM{arguments}`"] = partial(measure, partial(move_by_command, arguments), count)
    return compare(contenders, options)


def add_records(tables, count):
    """Add expired records, a hundred for each time. The index is 70% full, as random inserts would leave it."""
    tables.execute("ALTER TABLE jmsish_inbox DROP CONSTRAINT jmsish_inbox_pkey")
    tables.execute(
        f"INSERT INTO jmsish_inbox "
        f"SELECT encode(sha256(int8send(n)), 'hex'), n / 100 FROM generate_series(1, {count}) n"
    )
    tables.execute("ALTER TABLE jmsish_inbox ADD PRIMARY KEY (key) WITH (fillfactor = 70)")
    tables.execute("VACUUM ANALYZE jmsish_inbox")


def compare_inbox(stack, options):
    count = int(10_000_000 * options.scale)
    empty, large = (database.Bench(stack, brokers.SERVERS[options.at], options) for _ in range(2))
    large.keeps_inbox = True
    tables = {bench: Tables(stack, bench.database_url) for bench in (empty, large)}
    add_records(tables[large], count)
    size = tables[large].execute("SELECT pg_total_relation_size('jmsish_inbox')")
    wal = {empty: [], large: []}
    lists = database.CONTENDERS["list"]._replace(total=30_000)

    def measure(bench):
        execute = tables[bench].execute
        execute("CHECKPOINT")
        start = execute("SELECT pg_current_wal_lsn()")
        rate, _ = bench.measure_rate(lists)
        wal[bench].append(execute(f"SELECT (pg_current_wal_lsn() - '{start}') / count(*) FROM readings"))
        return rate

    # Artemis's first thousands of messages wait for the JIT compiler.
    for bench in tables:
        bench.measure_rate(database.LOOP)
    titles = {empty: "Lists of 100, empty inbox", large: f"Lists of 100, {count:,} records"}
    rows = compare({title: partial(measure, bench) for bench, title in titles.items()}, options)
    print(f"\nA record takes {size / count:.0f} bytes with its indexes.")
    for bench, title in titles.items():
        print(f"{title}: {median(wal[bench]):,.0f} bytes of WAL for each message, including the handler's row.")
    return rows + compare_pruning(tables[large], large.server.url, options)


def compare_pruning(tables, broker, options):
    # A minute's records at 2,500 a second, which is one round of pruning.
    count = int(150_000 * options.scale)

    def measure(deleted):
        tables.execute("VACUUM (INDEX_CLEANUP ON) jmsish_inbox")
        first = tables.execute("SELECT min(expires_at) FROM jmsish_inbox") + deleted // 100
        with tables.open_snapshot():
            tables.execute(f"DELETE FROM jmsish_inbox WHERE expires_at < {first}")
            start = time.perf_counter()
            with tables.outbox.relay(broker):
                while tables.execute(f"SELECT count(*) FROM jmsish_inbox WHERE expires_at = {first + count // 100}"):
                    time.sleep(0.02)
                return count / (time.perf_counter() - start)

    contenders = {
        "Pruning, no deleted records": partial(measure, 0),
        "Pruning, beside a snapshot": partial(measure, int(500_000 * options.scale)),
    }
    return compare(contenders, options)


PARTS = {
    "burst": compare_burst,
    "snapshot": compare_snapshot,
    "store": compare_store,
    "move": compare_move,
    "inbox": compare_inbox,
}


def add_arguments(parser):
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--at", choices=("artemis", "rabbitmq"), default="artemis", help="for the lists")
    parser.add_argument("--delay", type=float, default=1, help="milliseconds each way")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the size of each table and backlog")
    parser.add_argument("--repeat", type=int, default=3, help="runs of each contender")
    parser.add_argument("--json", metavar="FILE", help="record the tables")


def run(options):
    print(report.machine())
    results = {}
    for name in options.only:
        with ExitStack() as stack:
            results[name] = PARTS[name](stack, options)
        print("\n" + report.table([name, "Per second", "Ratio"], results[name]), flush=True)
    report.write_json(options.json, results)
