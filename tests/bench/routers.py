"""Router cost per hop: throughput, latency, and buffering of a large message. Needs Linux for TCP.

Over TCP every client and router is a process; over vm:// they share one. "Direct" streams through a broker queue.
Routers either replace that broker ("between clients") or link-route the sender to it ("before a broker"), in which
case even the first router is an additional hop.
"""

from __future__ import annotations

import argparse
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import jmsish
from jmsish.testing import RouterNetwork
from tests.bench import report, router_fairness
from tests.bench.clients.protocol import TEXT, TIMEOUT
from tests.bench.programs import Client, python_client
from tests.bench.router_chain import PREFIX, chain

MAX_BUFFERED = 1_000_000
"""The target for the most bytes of a large message that a router buffers."""
MIN_RATE_RATIO = 0.5
"""The target rate through one router, relative to the direct rate."""
CHUNK = bytes(1 << 16)
TRANSPORTS = ("tcp", "vm")
TOPOLOGIES = {"between": "between clients", "before": "before a broker"}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-n", type=int, default=60_000, help="messages per run")
    parser.add_argument("--repeat", type=int, default=3, help="runs; the best is reported")
    parser.add_argument("--routers", type=int, default=4, help="length of the longest chain")
    parser.add_argument("--megabytes", type=int, default=100, help="size of the large message")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each slow-consumer measurement")
    parser.add_argument("--rounds", type=int, default=5, help="alternations with and without the slow consumer")
    parser.add_argument("--transports", nargs="+", choices=TRANSPORTS, default=TRANSPORTS)
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


# Small messages


class ProcessChain:
    """A chain in which each router and client is a process."""

    def __init__(self, stack: ExitStack, length: int, topology: str) -> None:
        self.route = stack.enter_context(chain(length, brokered=topology == "before"))
        self.sender, self.receiver = (self._client(stack, url) for url in (self.route.near, self.route.far))

    def _client(self, stack: ExitStack, url: str) -> Client:
        client = python_client("jmsish", "jmsish_sync", url)
        stack.callback(client.close)
        return client

    def run(self, method: str, count: int, queue: str) -> tuple[float, float]:
        """Return the elapsed seconds, and the CPU seconds of the routers and broker."""
        before = self.route.cpu_seconds()
        self.receiver.start("receive", count, queue)
        sent = self.sender.run(method, count, queue)
        received = self.receiver.result()
        return max(sent["seconds"], received["seconds"]), self.route.cpu_seconds() - before


class EmbeddedChain:
    """A chain in this process. CPU time includes the clients."""

    def __init__(self, stack: ExitStack, length: int, topology: str) -> None:
        if not length or topology == "before":
            self.near = self.far = stack.enter_context(jmsish.EmbeddedBroker()).url
        if length:
            names = [f"R{number}" for number in range(1, length + 1)]
            routes = {PREFIX: (names[-1], self.far)} if topology == "before" else {}
            network = stack.enter_context(RouterNetwork("-".join(names), routes=routes))
            self.near = network[names[0]].url
            self.far = self.far if topology == "before" else network[names[-1]].url

    def run(self, method: str, count: int, queue: str) -> tuple[float, float]:
        receiving = threading.Thread(target=receive, args=(self.far, count, queue))
        cpu, wall = time.process_time(), time.perf_counter()
        receiving.start()
        send(self.near, count, queue, waits=method == "sync_send")
        receiving.join(TIMEOUT)
        return time.perf_counter() - wall, time.process_time() - cpu


def receive(url: str, count: int, queue: str) -> None:
    with jmsish.connect(url) as connection:
        consumer = connection.create_session().create_consumer(jmsish.Queue(queue))
        for _ in range(count):
            if consumer.receive(timeout=TIMEOUT) is None:
                raise SystemExit(f"no message within {TIMEOUT} seconds")


def send(url: str, count: int, queue: str, *, waits: bool) -> None:
    with jmsish.connect(url) as connection:
        producer = connection.create_session().create_producer(jmsish.Queue(queue))
        if not waits:
            producer.delivery_mode = jmsish.DeliveryMode.NON_PERSISTENT
        for _ in range(count):
            producer.send(TEXT)
        producer.close()


CHAIN_TYPES: dict[str, type[ProcessChain] | type[EmbeddedChain]] = {"tcp": ProcessChain, "vm": EmbeddedChain}


def streams(transport: str, topology: str, options: argparse.Namespace) -> list[dict[str, Any]]:
    """Return a row for each chain length. Runs alternate between the chains."""
    with ExitStack() as stack:
        chains = [CHAIN_TYPES[transport](stack, length, topology) for length in range(options.routers + 1)]
        runs: list[list[tuple[float, float]]] = [[] for _ in chains]
        latencies: list[list[float]] = [[] for _ in chains]
        short_count = max(options.n // 30, 20)
        for route in chains:
            route.run("async_send", short_count, f"{PREFIX}warm")
        for index in range(options.repeat):
            for length, route in enumerate(chains):
                runs[length].append(route.run("async_send", options.n, f"{PREFIX}stream-{index}"))
                latencies[length].append(route.run("sync_send", short_count, f"{PREFIX}sync-{index}")[0] / short_count)
    rows = []
    for length, results in enumerate(runs):
        seconds, cpu = min(seconds for seconds, _ in results), min(cpu for _, cpu in results)
        rows.append({
            "transport": transport, "topology": topology, "routers": length, "rate": options.n / seconds,
            "cpu_us": cpu / options.n * 1e6, "latency_us": min(latencies[length]) * 1e6,
        })  # fmt: skip
    return rows


def table(rows: list[dict[str, Any]]) -> str:
    direct, before = rows[0]["rate"], None
    cells = []
    for row in rows:
        added = "" if before is None else report.figure(row["cpu_us"] - before["cpu_us"])
        waited = "" if before is None else report.figure(row["latency_us"] - before["latency_us"])
        ratio = row["rate"] / direct
        mark = f" {'✓' if ratio >= MIN_RATE_RATIO else '✗'}" if row["routers"] == 1 else ""
        cells.append([
            f"{row['transport']}, {row['routers'] or 'direct'}", report.figure(row["rate"]),
            f"{ratio * 100:.0f} %{mark}",
            report.figure(row["cpu_us"]), added, report.figure(row["latency_us"]), waited,
        ])  # fmt: skip
        before = row
    headings = ["routers", "per second", "of direct", "CPU µs", "added by hop", "synchronous send µs", "added by hop"]
    return report.table(headings, cells)


# One large message


def stream_large(near: str, far: str, megabytes: int) -> float:
    """Stream one message end to end, and return the elapsed seconds."""
    chunks = max(megabytes * 1_000_000 // len(CHUNK), 1)
    failures: list[BaseException] = []

    def send_large() -> None:
        try:
            with jmsish.connect(near) as connection:
                producer = connection.create_session().create_producer(jmsish.Queue("large"))
                producer.send(stream=(CHUNK for _ in range(chunks)))
        except BaseException as failure:
            failures.append(failure)

    started = time.perf_counter()
    with jmsish.connect(far, stream_threshold=1 << 20) as connection:
        consumer = connection.create_session().create_consumer(jmsish.Queue("large"))
        sender = threading.Thread(target=send_large)
        sender.start()
        message = consumer.receive(timeout=TIMEOUT)
        if not isinstance(message, jmsish.BytesMessage):
            raise SystemExit(f"no large message arrived: {failures}")
        size = 0
        with message.open() as body:
            while part := body.read(len(CHUNK)):
                size += len(part)
        if size != chunks * len(CHUNK):
            raise SystemExit(f"{size} bytes arrived")
    sender.join(TIMEOUT)
    if failures:
        raise failures[0]
    return time.perf_counter() - started


def buffered_bytes(router: Any) -> int:
    """Return the bytes of unread input and unsent output in a router."""
    driver = router._driver

    def count() -> int:
        size = 0
        for connection, entry in driver._entries.items():
            engine = connection.engine
            size += engine.out_size + entry.outlet.delivered - entry.outlet.consumed
            size += sum(session.unread for session in engine.remote_sessions.values())
            size += sum(len(part) for part in entry.backlog.chunks) if entry.backlog is not None else 0
        return size

    return int(driver.call(count))


@contextmanager
def monitor_buffers(network: RouterNetwork) -> Iterator[dict[str, int]]:
    """Sample each router's buffers in the background, and yield their peak sizes."""
    peak = dict.fromkeys(network.routers, 0)
    stop = threading.Event()

    def sample() -> None:
        while not stop.wait(0.002):
            for name, router in network.routers.items():
                peak[name] = max(peak[name], buffered_bytes(router))

    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        yield peak
    finally:
        stop.set()
        sampler.join()


def measure_buffers(transport: str, options: argparse.Namespace) -> dict[str, Any]:
    names = [f"R{number}" for number in range(1, options.routers + 1)]
    with RouterNetwork("-".join(names), transport=transport) as network, monitor_buffers(network) as peak:
        seconds = stream_large(network[names[0]].url, network[names[-1]].url, options.megabytes)
    return {"transport": transport, "seconds": seconds, "buffered": list(peak.values())}


def measure_process_growth(options: argparse.Namespace) -> dict[str, Any]:
    with chain(options.routers) as route:
        stream_large(route.near, route.far, 2)
        before = route.peak_bytes()
        seconds = stream_large(route.near, route.far, options.megabytes)
        grown = [now - then for then, now in zip(before, route.peak_bytes(), strict=True)]
    return {"transport": "processes", "seconds": seconds, "buffered": grown}


def report_large_message(options: argparse.Namespace) -> list[dict[str, Any]]:
    results = [measure_buffers(transport, options) for transport in options.transports]
    if "tcp" in options.transports:
        results.append(measure_process_growth(options))
    print(f"\nOne message of {options.megabytes} MB over {options.routers} routers: peak buffering per router, KB\n")
    rows = []
    for result in results:
        mark = "✓" if max(result["buffered"]) < MAX_BUFFERED else "✗"
        cells = " · ".join(f"{size / 1000:,.0f}" for size in result["buffered"])
        label = {"processes": "tcp, growth of processes"}.get(result["transport"], result["transport"])
        rows.append([label, f"{cells} {mark}", report.figure(options.megabytes / result["seconds"])])
    print(report.table(["transport", "buffered", "MB per second"], rows))
    return results


def run(options: argparse.Namespace) -> dict[str, Any]:
    print(report.machine(), end="\n\n")
    rows = []
    for topology, title in TOPOLOGIES.items():
        print(f"Routers {title}\n")
        for transport in options.transports:
            results = streams(transport, topology, options)
            print(table(results), end="\n\n")
            rows += results
    figures = {"streams": rows, "large": report_large_message(options), "slow": router_fairness.run(options)}
    report.write_json(options.json, figures)
    return figures
