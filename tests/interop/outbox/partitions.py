"""Drop the packets of a worker, a relay or a template under load, and check that the service goes on.

    python -m tests.interop.outbox.partitions [--broker NAME] [--seed 1] [--parallel 6] [PATTERN ...]

A *trial* has a name such as `defaults/worker/database`: the set-up, the victim, and what the victim loses. A second
worker and relay stay connected. Each trial makes two cuts at random moments, and takes about five minutes, because all
timeouts have their real values:

1. The first cut heals. The victim must become unready and ready again, and no order may wait for too long. A worker
   that loses both servers stands for a lost machine, so that cut heals only once its orders have been billed.
2. During the second cut, the victim gets SIGTERM, and must exit.

In the end, each order must have been billed once. `partition_services.py` describes the system. The campaign needs
root, and runs in a network namespace of its own.
"""

import argparse
import json
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from fnmatch import fnmatch
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

import jmsish
from tests.interop.brokers import SERVERS
from tests.interop.brokers.base import free_port
from tests.interop.outbox import partition_services
from tests.interop.outbox.mysql import MariaDB
from tests.interop.outbox.namespaces import Machine, leave_host_network
from tests.interop.outbox.pgbouncer import run_pgbouncer
from tests.interop.outbox.postgres import PostgreSQL
from tests.interop.support import drain, drain_queue
from tests.support.outbox.projects import SQLAlchemyProject

CUT_SECONDS = 100
RECOVERY_SECONDS = 150
"""Linux retransmits about every two minutes, and such a long timer can be an eighth late."""
SLOW_BROKER_SECONDS = {"rabbitmq": 70}
"""How much longer than a minute a broker takes to give up on a silent client."""

# The settings of the manual.
POSTGRESQL = {
    "tcp_keepalives_idle": 30,
    "tcp_keepalives_interval": 10,
    "tcp_keepalives_count": 3,
    "tcp_user_timeout": 60_000,
}
PGBOUNCER = {"tcp_keepidle": 30, "tcp_keepintvl": 10, "tcp_keepcnt": 3, "tcp_user_timeout": 60_000}
MARIADB = {
    "tcp_keepalive_time": 30,
    "tcp_keepalive_interval": 10,
    "tcp_keepalive_probes": 3,
    "idle_transaction_timeout": 90,
}
LIBPQ = {
    "keepalives_idle": 30,
    "keepalives_interval": 10,
    "keepalives_count": 3,
    "tcp_user_timeout": 60_000,
    "connect_timeout": 10,
}
PYMYSQL = {"read_timeout": 60, "write_timeout": 60}

LIMITED = {"concurrency": 3, "time_limit": 30}
SLOW_COMMIT = """
    CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.15); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER delay AFTER INSERT ON effects INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION delay()
"""


class SetUp(NamedTuple):
    server: str
    driver: str
    driver_options: dict = {}
    listener: dict = {"concurrency": 3}
    uses_django: bool = False


SET_UPS = {
    "defaults": SetUp("postgresql", "psycopg", listener=LIMITED),
    "defaults-asyncio": SetUp("postgresql", "psycopg_async", listener=LIMITED),
    "defaults-django": SetUp("postgresql", "psycopg", listener=LIMITED, uses_django=True),
    "defaults-lists": SetUp("postgresql", "psycopg", listener={"list_size": 10, "time_limit": 30}),
    "psycopg": SetUp("tuned-postgresql", "psycopg", LIBPQ),
    "psycopg2": SetUp("tuned-postgresql", "psycopg2", LIBPQ),
    "asyncpg": SetUp("tuned-postgresql", "asyncpg", {"command_timeout": 60}),
    "pg8000": SetUp("tuned-postgresql", "pg8000", {"timeout": 60}),
    "pgbouncer": SetUp("pgbouncer", "psycopg", LIBPQ | {"prepare_threshold": None}),
    "pymysql": SetUp("mariadb", "pymysql", PYMYSQL),
    "pymysql-django": SetUp("mariadb", "pymysql", PYMYSQL, uses_django=True),
    "asyncmy": SetUp("mariadb", "asyncmy", {"read_timeout": 60}),
}
TRIALS = [
    *(f"{name}/{fault}" for fault in ("worker/both", "worker/database", "relay/database") for name in SET_UPS),
    *(f"defaults/{fault}" for fault in ("worker/broker", "relay/broker", "relay/both", "template/broker")),
    "defaults-asyncio/worker/broker",
]


class Servers(NamedTuple):
    broker: object
    postgres: PostgreSQL
    mariadb: MariaDB
    pgbouncer_port: int


class Order(NamedTuple):
    outcome: str
    start: float
    end: float


class Trial:
    """Creating a trial takes its ports and queues, which only one thread may do."""

    def __init__(self, name, servers, folder, seed):
        self.name, self.servers = name, servers
        set_up, self.role, self.target = name.split("/")
        self.set_up = SET_UPS[set_up]
        self.random = random.Random(f"{seed} {name}")
        self.log, self.ledger = (folder / f"{name.replace('/', '.')}.{suffix}" for suffix in ("log", "orders"))
        self.queues = {each: servers.broker.create_queue().name for each in ("orders", "invoices", "dead")}
        self.http_port = free_port()
        self.invoiced_at = {}
        self.figures = {}

    def run(self):
        """Return whether the trial has passed."""
        try:
            with ExitStack() as self.stack:
                self.create_database()
                self.start_system()
                self.check_recovery()
                self.check_stop()
                self.check_ledger()
            verdict = "passed"
        except Exception as error:
            verdict = f"FAILED ({error!r})"
        figures = ", ".join(f"{name} {value:.0f}" for name, value in self.figures.items())
        print(f"{self.name}: {verdict}; {figures}", flush=True)
        return verdict == "passed"

    def create_database(self):
        kind = self.set_up.server
        server = self.servers.mariadb if kind == "mariadb" else self.servers.postgres
        project = self.project = SQLAlchemyProject(server.create_database())
        project.engine.dispose()
        url = project.engine.url
        if kind != "mariadb":
            project.sql(SLOW_COMMIT)
        if kind == "tuned-postgresql":
            for name, value in POSTGRESQL.items():
                project.sql(f"ALTER DATABASE {url.database} SET {name} = {value}")
        port = self.servers.pgbouncer_port if kind == "pgbouncer" else url.port
        self.url = url.set(drivername=f"{project.vendor}+{self.set_up.driver}", port=port)

    def start_system(self):
        self.machine = self.stack.enter_context(Machine())
        connection = self.stack.enter_context(jmsish.connect(self.servers.broker.url))
        self.invoices = connection.create_session().create_consumer(self.queues["invoices"])
        self.victim = self.template = self.start("victim", self.role)
        self.stack.callback(self.log_victim)
        # The victim is first, so that a relay gets the lease.
        self.wait("the victim to start", self.is_ready)
        self.survivor = self.start("survivor", "worker", "relay")
        if self.role != "template":
            self.template = self.start("template", "template")
        self.wait("the first invoices", lambda: len(self.invoiced_at) > 10)

    def start(self, label, *roles):
        prefix, host = (self.machine.prefix, self.machine.address) if label == "victim" else ([], "127.0.0.1")
        config = {**self.set_up._asdict(), **self.queues, "label": label, "http": f"{host}:{self.http_port}"}
        config |= {"broker": self.servers.broker.url, "database": str(self.url)}
        command = [*prefix, sys.executable, "-m", partition_services.__name__, json.dumps(config), *roles]
        with self.ledger.open("a") as ledger, self.log.open("a") as log:
            process = self.stack.enter_context(subprocess.Popen(command, stdout=ledger, stderr=log))
        self.stack.callback(process.kill)
        return process

    def check_recovery(self):
        cut_at = self.cut()
        self.wait("the victim to become unready", lambda: not self.is_ready(), CUT_SECONDS)
        self.figures["unready after"] = time.monotonic() - cut_at
        self.sleep(cut_at + CUT_SECONDS - time.monotonic())
        assert self.probe("/livez", "127.0.0.1"), "the survivor asks for a restart"
        may_be_overdue = self.role == "worker" and self.target != "broker" and "time_limit" in self.set_up.listener
        if self.role != "template" and not may_be_overdue:
            assert self.probe("/livez"), "the victim asks for a restart"
        # A worker that still has its broker keeps its messages.
        if (self.role, self.target) != ("worker", "database"):
            seconds = 20 + SLOW_BROKER_SECONDS.get(self.servers.broker.name, 0)
            self.wait("the takeover", lambda: self.has_invoiced(cut_at + 10), seconds)
        healed_at = self.heal()
        self.wait("the victim to become ready", self.is_ready)
        self.figures["ready again after"] = time.monotonic() - healed_at
        self.wait("the backlog", lambda: self.has_invoiced(healed_at))
        assert self.role == "template" or self.probe("/livez"), "the victim still asks for a restart"
        orders = self.read_orders()
        waits = [self.invoiced_at[number] - orders[number].start for number in orders.keys() & self.invoiced_at.keys()]
        self.figures["longest wait"] = max(waits)

    def check_stop(self):
        self.cut()
        self.sleep(self.random.uniform(0, 20))
        self.note("SIGTERM")
        self.victim.terminate()
        start = time.monotonic()
        # Without a timeout in the driver, only the end of the cut ends a wait with unacknowledged data.
        if self.role == "worker" and self.target != "broker" and not self.set_up.driver_options:
            with suppress(TimeoutError):
                self.wait("the victim to exit", lambda: self.victim.poll() is not None, CUT_SECONDS)
            self.heal()
        self.wait("the victim to exit", lambda: self.victim.poll() is not None)
        self.figures["exit after"] = time.monotonic() - start
        assert self.victim.returncode == 0, f"the victim has exited with status {self.victim.returncode}"
        self.heal()

    def check_ledger(self):
        self.template.terminate()
        assert self.template.wait(RECOVERY_SECONDS) == 0
        self.wait("the last invoices", lambda: self.has_invoiced(time.monotonic()) and not self.project.waiting)
        self.survivor.terminate()
        assert self.survivor.wait(RECOVERY_SECONDS) == 0
        self.collect_invoices()
        orders, effects = self.read_orders(), Counter(map(int, self.project.effects))
        allowed = {"confirmed": {1}, "unknown": {0, 1}, "failed": {0}}
        wrong = {
            number: effects[number] for number, order in orders.items() if effects[number] not in allowed[order.outcome]
        }
        assert not wrong, f"orders that were not billed as often as their send allows: {wrong}"
        assert effects.keys() == self.invoiced_at.keys(), "the invoices differ from the bills"
        assert not drain_queue(self.servers.broker.url, self.queues["dead"]), "there are dead letters"
        assert max(order.end - order.start for order in orders.values()) < 60, "a send has hung"
        self.figures["orders"] = len(orders)

    def cut(self):
        self.sleep(self.random.uniform(1, 5))
        if self.role == "worker":
            self.wait("a handler", self.is_handling)
        ports = {"broker": self.servers.broker.port, "database": self.url.port}
        self.machine.cut(ports.values() if self.target == "both" else [ports[self.target]])
        return self.note("cut")

    def heal(self):
        self.machine.heal()
        return self.note("healed")

    def note(self, event):
        with self.log.open("a") as log:
            print(time.strftime("%F %T"), "[campaign]", event, file=log)
        return time.monotonic()

    def log_victim(self):
        """Log the stacks and sockets of a victim that is still running, as it is after a failure."""
        self.victim.send_signal(signal.SIGUSR1)
        self.note(subprocess.check_output([*self.machine.prefix, "ss", "-tnoi"], text=True))

    def probe(self, path, host=None):
        """Return a probe's report if it passes. The default host is the victim's."""
        web = HTTPConnection(host or self.machine.address, self.http_port, timeout=30)
        with closing(web), suppress(ConnectionRefusedError):
            web.request("GET", path)
            response = web.getresponse()
            return json.load(response) if response.status == 200 else None

    def is_ready(self):
        if self.role == "template":
            return [order.outcome for order in self.read_orders().values()][-1:] == ["confirmed"]
        return self.probe("/readyz")

    def is_handling(self):
        return (report := self.probe("/livez")) and report["workers"][0]["listeners"][0]["oldest_running"]

    def read_orders(self):
        lines = (line.split() for line in self.ledger.read_text().split("\n")[:-1])
        return {int(number): Order(outcome, float(start), float(end)) for number, outcome, start, end in lines}

    def has_invoiced(self, before):
        orders = self.read_orders().items()
        due = {number for number, order in orders if order.outcome == "confirmed" and order.end < before}
        return due <= self.invoiced_at.keys()

    def collect_invoices(self):
        for body in drain(self.invoices):
            self.invoiced_at.setdefault(int(body), time.monotonic())

    def wait(self, description, condition, seconds=RECOVERY_SECONDS):
        deadline = time.monotonic() + seconds
        while not condition():
            if time.monotonic() > deadline:
                raise TimeoutError(f"waited {seconds:g} s for {description}")
            time.sleep(self.random.uniform(0.3, 1))
            self.collect_invoices()

    def sleep(self, seconds):
        with suppress(TimeoutError):
            self.wait("nothing", lambda: False, seconds)


def start_servers(stack, broker):
    postgres, mariadb = stack.enter_context(PostgreSQL()), MariaDB()
    postgres.execute("ALTER SYSTEM SET max_connections = 500")
    (postgres.folder / "data/pg_hba.conf").write_text("host all all 127.0.0.0/8 trust\n")
    postgres.kill()
    postgres.start()
    mariadb.network = ["--skip-name-resolve", *(f"--{name}={value}" for name, value in MARIADB.items())]
    pgbouncer_port = stack.enter_context(run_pgbouncer(postgres, **PGBOUNCER))
    return Servers(stack.enter_context(broker), postgres, stack.enter_context(mariadb), pgbouncer_port)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.interop.outbox.partitions", description=__doc__)
    parser.add_argument("patterns", nargs="*", metavar="PATTERN", default=["*"], help="such as '*/worker/both'")
    parser.add_argument("--broker", choices=SERVERS, default="bundled")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--parallel", type=int, default=6, help="how many trials run at once")
    options = parser.parse_args()
    names = [name for name in TRIALS if any(fnmatch(name, pattern) for pattern in options.patterns)]
    if not names:
        parser.error(f"no trial matches; choose from {', '.join(TRIALS)}")
    folder = Path(tempfile.mkdtemp(prefix="jmsish-partitions-"))
    # A first start downloads the broker, while this process still has the host's network.
    with SERVERS[options.broker](folder / "download") as broker:
        print(f"{broker.title}, seed {options.seed}, times in seconds; after a failure, see {folder}", flush=True)
    leave_host_network()
    with ExitStack() as stack:
        servers = start_servers(stack, SERVERS[options.broker](folder / "broker"))
        trials = [Trial(name, servers, folder, options.seed) for name in names]
        with ThreadPoolExecutor(options.parallel) as pool:
            failures = list(pool.map(Trial.run, trials)).count(False)
    if failures:
        sys.exit(f"{failures} of {len(trials)} trials have failed")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
