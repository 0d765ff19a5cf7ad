"""Kill every part of an order system under load, and check that each accepted order takes effect once.

    python -m tests.interop.outbox.campaign [--kills 500] [--seed 1] [--database NAME] [--order group] [BROKER ...]

The seed fixes the victims and the pauses. `services.py` describes the system.

With `--database synchronous-replica` or `asynchronous-replica`, PostgreSQL also fails over to a promoted replica. An
asynchronous one loses transactions whose messages have been sent or acknowledged, so effects can be missing or
repeated. What remains to check then is that every order which the database has kept is sent, in order.
"""

import argparse
import itertools
import multiprocessing
import os
import random
import signal
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import sqlalchemy

from tests.interop.brokers import SERVERS
from tests.interop.brokers.base import free_port
from tests.interop.outbox import services
from tests.interop.outbox.failover import ReplicatedPostgreSQL
from tests.interop.outbox.mysql import MariaDB, MySQL
from tests.interop.outbox.postgres import PostgreSQL
from tests.interop.outbox.services import CLIENTS
from tests.interop.support import drain_queue

ROLES = [services.web] + 2 * [services.billing, services.shipping, services.shop_relay, services.shipping_relay]
# The victims are dealt from a shuffled deck, so that a short campaign also kills each kind.
DECK = ["broker", "database", "database", 0, *range(len(ROLES)), *range(len(ROLES))]
STEPS = ("ordered", "billed", "shipped", "completed")
STALL_TIMEOUT = 120
REPLICA_LAG = 1.5
DATABASES = {
    "postgresql": PostgreSQL,
    "synchronous-replica": partial(ReplicatedPostgreSQL, is_synchronous=True),
    "asynchronous-replica": ReplicatedPostgreSQL,
    "mariadb": MariaDB,
    "mysql": MySQL,
}

processes = multiprocessing.get_context("forkserver")
processes.set_forkserver_preload([services.__name__, "tests.interop.brokers", "tests.interop.support"])


class Campaign:
    def __init__(self, broker, database, log, order):
        self.broker, self.database = broker, database
        self.has_replica = isinstance(database, ReplicatedPostgreSQL)
        self.loses_transactions = self.has_replica and not database.is_synchronous
        names = ("orders", "invoices", "shipments", "audit", "dead")
        queues = {name: broker.create_queue().name for name in names}
        databases = database.create_database(), database.create_database()
        self.config = services.Config(broker.url, queues, *databases, free_port(), str(log), order)
        self.kills = Counter()
        self.statuses = {}  # by order number; None if the response was lost
        self.running = []
        self.finished = threading.Event()

    def start(self, role):
        process = processes.Process(target=services.run, args=(role, self.config), daemon=True)
        process.start()
        return process

    def place_orders(self, client):
        for number in itertools.count(client, CLIENTS):
            if self.finished.wait(0.12):
                return
            self.statuses[number] = None
            try:
                with closing(HTTPConnection("127.0.0.1", self.config.web_port, timeout=STALL_TIMEOUT)) as web:
                    web.request("POST", f"/{number}")
                    self.statuses[number] = web.getresponse().status
            except OSError, HTTPException:
                continue

    def fail_over(self):
        """Promote the replica. If it lags, the relays have sent rows whose IDs it issues again before they return."""
        relays = [each for role, each in zip(ROLES, self.running, strict=True) if role.__name__.endswith("relay")]
        self.database.wait_for_replica()
        if self.loses_transactions:
            self.database.interrupt_replication()
            time.sleep(REPLICA_LAG)
            self.database.stall_deletes(self.config.shop)
            time.sleep(0.3)
            for relay in relays:
                os.kill(relay.pid, signal.SIGSTOP)
        self.database.promote()
        self.database.redirect()
        self.database.add_replica()
        if self.loses_transactions:
            time.sleep(3 * REPLICA_LAG)
            for relay in relays:
                os.kill(relay.pid, signal.SIGCONT)
            time.sleep(1)  # so that the next victim is not a relay that has yet to return
        self.kills["promotion"] += 1

    def kill(self, victim, at_crash_point):
        if victim == "promotion":
            self.fail_over()
            return
        if isinstance(victim, str):
            server = self.broker if victim == "broker" else self.database
            server.kill()
            server.start()
            self.kills[victim] += 1
            return
        process = self.running[victim]
        assert process.is_alive(), f"{ROLES[victim].__name__} exited by itself with status {process.exitcode}"
        if at_crash_point:
            os.kill(process.pid, signal.SIGUSR1)
            process.join(0.4)
        process.kill()
        process.join()
        self.running[victim] = self.start(ROLES[victim])
        self.kills[ROLES[victim].__name__] += 1

    def run(self, kills, seed):
        choices = random.Random(seed)
        deck = DECK + ["promotion"] * 2 * self.has_replica
        victims = itertools.chain.from_iterable(choices.sample(deck, len(deck)) for _ in itertools.count())
        self.start(services.migrate).join()
        with ExitStack() as stack:
            stack.callback(self.stop)
            self.running = [self.start(role) for role in ROLES]
            with ThreadPoolExecutor(CLIENTS) as pool:
                clients = [pool.submit(self.place_orders, client) for client in range(CLIENTS)]
                try:
                    self.wait_until(lambda: self.effects("completed"))
                    for victim in itertools.islice(victims, kills):
                        time.sleep(choices.uniform(0.05, 0.35))
                        self.kill(victim, at_crash_point=choices.random() < 0.6)
                finally:
                    self.finished.set()
            for client in clients:
                client.result()
            if not self.loses_transactions:
                self.wait_until(lambda: set(self.effects("completed")) >= set(self.effects("ordered")))
            self.wait_until(lambda: not self.query("SELECT id FROM jmsish_outbox"))
            for process in self.running:  # a clean stop, so that repeats in hand are handled and can show
                process.terminate()
            for process in self.running:
                process.join(STALL_TIMEOUT)

    def stop(self):
        for process in self.running:
            process.kill()
            process.join()

    def query(self, statement):
        """Return the first column of a query's results in both databases."""
        values = []
        for url in (self.config.shop, self.config.shipping):
            with sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool).connect() as connection:
                values += connection.exec_driver_sql(statement).scalars()
        return values

    def effects(self, step):
        return self.query(f"SELECT number FROM effects WHERE step = '{step}'")

    def wait_until(self, condition):
        """Wait for as long as the system makes progress. `check` reports what is missing after a stall."""
        count, deadline = None, 0
        while not condition():
            if count != (count := self.query("SELECT count(*) FROM effects WHERE step <> 'ordered'")):
                deadline = time.monotonic() + STALL_TIMEOUT
            if time.monotonic() > deadline:
                return
            time.sleep(0.3)

    def check(self):
        """Assert the guarantees, and return a summary."""
        accepted = {number for number, status in self.statuses.items() if status == 201}
        declined = {number for number in self.statuses if number % 10 == 0}
        stored = set(self.effects("ordered"))
        assert accepted and stored <= self.statuses.keys() - declined
        dead = drain_queue(self.broker.url, self.config.queues["dead"])
        assert not dead, f"dead-lettered: {dead}"
        for step in () if self.loses_transactions else STEPS:
            counts = Counter(self.effects(step))
            wrong = {
                number: counts[number] for number in stored | counts.keys() if counts[number] != (number in stored)
            }
            assert not wrong, f"orders that were not {step} exactly once: {wrong}"
        audit = [int(body) for body in drain_queue(self.broker.url, self.config.queues["audit"], len(stored))]
        assert stored <= set(audit), f"orders that were stored and never sent: {stored - set(audit)}"
        if not self.loses_transactions:
            assert accepted <= stored == set(audit)
            assert not self.query("SELECT id FROM jmsish_outbox")
        for client in range(CLIENTS):
            # An order whose response was lost may have committed after the client's next one.
            first_copies = [
                number for number in dict.fromkeys(audit) if number % CLIENTS == client and number in accepted
            ]
            assert first_copies == sorted(first_copies), f"the orders of client {client} were reordered"
        log = Path(self.config.log).read_text()
        return (
            f"{self.kills.total()} kills ({', '.join(f'{n} {name}' for name, n in sorted(self.kills.items()))}), "
            f"{log.count('dying at a crash point')} of them at a crash point; {len(accepted)} orders accepted and "
            f"{len(stored)} stored, each {'sent' if self.loses_transactions else 'applied once'}; "
            f"the inboxes skipped {log.count('skipping message')} repeats"
        )


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.interop.outbox.campaign", description=__doc__)
    parser.add_argument("brokers", nargs="*", metavar="BROKER", default=["bundled", "artemis", "rabbitmq"])
    parser.add_argument("--kills", type=int, default=500, help="for each broker")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--database", choices=DATABASES, default="postgresql")
    parser.add_argument("--order", choices=["all", "group"], default="all", help="the relays' setting")
    options = parser.parse_args()
    for name in options.brokers:
        with (
            tempfile.TemporaryDirectory() as folder,
            SERVERS[name](Path(folder)) as broker,
            DATABASES[options.database]() as database,
        ):
            descriptor, log = tempfile.mkstemp(prefix="jmsish-campaign-", suffix=".log")
            os.close(descriptor)
            title = f"{broker.title}, {options.database}, order {options.order}, seed {options.seed}"
            print(f"{title}; after a failure, see {log}", flush=True)
            campaign = Campaign(broker, database, log, options.order)
            campaign.run(options.kills, options.seed)
            print(campaign.check(), flush=True)
            os.remove(log)


if __name__ == "__main__":
    main()
