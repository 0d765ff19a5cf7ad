"""The Proton engine compared with the native engine and with Proton's own Python API."""

from __future__ import annotations

import argparse
import threading
import time
import uuid
from contextlib import ExitStack, closing
from statistics import median

import jmsish
from tests.bench import programs, report
from tests.bench.clients.protocol import BATCH, TEXT

ENGINES = ("native", "proton")
PROTON_API = "Proton API"
WORKLOADS = {
    # Title, and how many times fewer operations than -n to run.
    "async_send": ("streaming send", 1),
    "receive": ("streaming receive", 1),
    "sync_send": ("persistent send, one at a time", 10),
    "transacted": (f"transaction of {BATCH} receives and {BATCH} sends", 50),
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-n", type=int, default=5000, help="messages per streaming run (default: 5000)")
    parser.add_argument("--repeat", type=int, default=5, help="runs whose median is reported (default: 5)")
    parser.add_argument("--artemis", action="store_true", help="measure the clients against Artemis")
    parser.add_argument("--json", metavar="FILE", help="also write the figures to this file")


def measure_clients(messages: int, repeat: int, artemis: bool) -> dict:
    """Run each client in its own process against one broker, over TCP."""
    results = {}
    with ExitStack() as stack:
        url, _ = stack.enter_context(programs.artemis() if artemis else programs.bundled_broker())
        clients = {name: programs.python_client(name, "jmsish_sync", f"{url}?jms.engine={name}") for name in ENGINES}
        clients[PROTON_API] = programs.python_client(PROTON_API, "proton_python", url)
        for client in clients.values():
            stack.enter_context(closing(client))
        for workload, (title, divisor) in WORKLOADS.items():
            count = max(messages // divisor, 1)
            runs = {name: [] for name in clients}
            for _ in range(repeat):
                for name, client in clients.items():
                    queue = uuid.uuid4().hex
                    if backlog := {"receive": count, "transacted": count * BATCH}.get(workload):
                        clients["native"].run("async_send", backlog, queue)
                    runs[name].append(client.run(workload, count, queue))
            results[title] = {
                name: {key: median(run[key] for run in samples) / count for key in ("cpu", "seconds")}
                for name, samples in runs.items()
            }
    return results


def round_trip_cpu(engine: str, messages: int, batch: int, transacted: bool, busy: bool) -> float:
    """Return the process CPU seconds per message sent and received, with client and broker on one engine."""
    stop = threading.Event()

    def spin() -> None:
        while busy and not stop.is_set():
            pass

    with jmsish.EmbeddedBroker(engine=engine) as broker, jmsish.connect(broker.url, engine=engine) as connection:
        session = connection.create_session(transacted=transacted)
        queue = session.create_queue("bench")
        producer, consumer = session.create_producer(queue), session.create_consumer(queue)
        mode = jmsish.DeliveryMode.PERSISTENT if batch == 1 else jmsish.DeliveryMode.NON_PERSISTENT
        rounds = max(messages // batch, 1)
        thread = threading.Thread(target=spin)
        thread.start()
        try:
            started = time.process_time()
            for _ in range(rounds):
                for _ in range(batch):
                    producer.send(TEXT, delivery_mode=mode)
                if transacted:
                    session.commit()
                for _ in range(batch):
                    assert consumer.receive(timeout=60).body == TEXT
            return (time.process_time() - started) / (rounds * batch)
        finally:
            stop.set()
            thread.join()


def measure_embedded(messages: int, repeat: int) -> dict:
    results = {}
    for title, settings in {
        "batches of 500": (messages // 2, 500, False, False),
        "persistent, one at a time": (messages // 10, 1, False, False),
        f"transactions of {BATCH}": (messages // 5, BATCH, True, False),
        "batches of 100, beside a busy thread": (messages // 5, 100, False, True),
    }.items():
        runs = [{engine: round_trip_cpu(engine, *settings) for engine in ENGINES} for _ in range(repeat)]
        results[title] = {engine: median(run[engine] for run in runs) for engine in ENGINES}
    return results


def run(options: argparse.Namespace) -> None:
    print(report.machine(), end="\n\n")
    clients = measure_clients(options.n, options.repeat, options.artemis)
    rows = [
        [
            title,
            *(report.figure(figures["cpu"] * 1e6) for figures in result.values()),
            f"{result['proton']['cpu'] / result['native']['cpu']:.2f}",
            f"{result[PROTON_API]['seconds'] / result['proton']['seconds']:.2f}",
        ]
        for title, result in clients.items()
    ]
    print(report.table(["client CPU, µs", *ENGINES, PROTON_API, "CPU / native", "rate / Proton API"], rows), end="\n\n")
    embedded = measure_embedded(options.n, options.repeat)
    rows = [
        [title, *(report.figure(cpu * 1e6) for cpu in result.values()), f"{result['proton'] / result['native']:.2f}"]
        for title, result in embedded.items()
    ]
    print(report.table(["client and embedded broker CPU, µs per message", *ENGINES, "CPU / native"], rows))
    report.write_json(options.json, {"clients": clients, "embedded": embedded})
