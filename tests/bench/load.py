"""Broker memory, and the latency of a well-behaved client, under many connections and abusive ones. Needs Linux.

The broker, the probe client and the load generator are separate processes. The generator sends prebuilt frames at
the lowest priority, so that it takes little CPU from the probe. "Net" latency excludes the time that the probe still
spent waiting for a CPU.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from collections.abc import Callable

from tests.bench import report
from tests.bench.programs import Process, bundled_broker, cpu_seconds, resident_bytes
from tests.bench.raw_connections import ConnectionPool, RawConnection
from tests.support.broker.client_frames import BODY, CLOSE, HEARTBEAT, HUGE, opening, receiver, sender, transfer
from tests.support.protocol.frames import RECEIVER, composite, write

# Targets: the broker's memory in bytes, and the probe's latency as a multiple of its latency without load.
MAX_MEMORY = 1.5 * (1 << 30)
MAX_SLOWDOWN = 3
COLUMNS = {
    "round trips": "count", "p50 µs": "median", "p99 µs": "p99", "max µs": "max", "mean CPU wait µs": "cpu_wait",
    "net p99 µs": "net_p99",
}  # fmt: skip
BUSY_RATE = 2.0
"""Messages per second that each busy connection sends and receives."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--idle", type=int, default=5000, help="idle connections")
    parser.add_argument("--busy", type=int, default=500, help="connections that send and receive")
    parser.add_argument("--cycles", type=int, default=10_000, help="connections to open and close")
    parser.add_argument("--seconds", type=float, default=8.0, help="duration of each phase")


class Load:
    """Runs load phases against a broker and records a table row for each."""

    def __init__(self, url: str, pid: int, seconds: float) -> None:
        self.pid, self.seconds = pid, seconds
        host, _, port = url.removeprefix("amqp://").rpartition(":")
        self.pool = ConnectionPool(host, int(port))
        self.probe = Process([sys.executable, "-m", "tests.bench.clients.probe", url])
        self.probe.read_line()
        os.nice(19)  # only now, so that the broker and the probe do not inherit it
        self.rows: list[list[str]] = []
        self.baseline: dict[str, int] = {}

    def measure(self, name: str, run: Callable[[], object]) -> None:
        self.take_latencies()
        memory, cpu, started = resident_bytes(self.pid), cpu_seconds(self.pid), time.monotonic()
        run()
        share = (cpu_seconds(self.pid) - cpu) / (time.monotonic() - started)
        latencies = self.take_latencies()
        self.baseline = self.baseline or latencies
        self.rows.append([
            name, f"{memory / 1e6:,.0f}", f"{resident_bytes(self.pid) / 1e6:,.0f}", f"{share:.0%}",
            *(f"{latencies[key]:,}" for key in COLUMNS.values()),
            *(self.slowdown(latencies, key) for key in ("median", "net_p99")),
        ])  # fmt: skip

    def slowdown(self, latencies: dict[str, int], key: str) -> str:
        ratio = latencies[key] / max(self.baseline[key], 1)
        return f"{ratio:.2f}× {report_mark(ratio <= MAX_SLOWDOWN and not latencies['failed'])}"

    def take_latencies(self) -> dict[str, int]:
        self.probe.write_line("report")
        return json.loads(self.probe.read_line())

    # Phases

    def idle(self) -> None:
        self.pool.pump(self.seconds)

    def open_idle(self, number: int) -> None:
        for index in range(number):
            RawConnection(self.pool, opening(f"idle-{index}"))
            if index % 100 == 99:
                self.pool.pump(0.05)
        self.pool.drain()

    def open_busy(self, number: int) -> None:
        connections = []
        for index in range(number):
            queue = f"busy-{index}"
            connections.append(RawConnection(self.pool, opening(queue) + sender(queue) + receiver(queue, 1, HUGE)))
            if index % 50 == 49:
                self.pool.pump(0.05)
        slot = 0

        def work() -> float:
            nonlocal slot
            slots = 50
            for connection in connections[slot % slots :: slots]:
                connection.send(transfer(connection.sent))
                connection.sent += 1
            slot += 1
            return 1 / (BUSY_RATE * slots)

        self.pool.pump(self.seconds, work)

    def fill_queue(self) -> None:
        """Fill a queue as fast as the broker allows."""
        filler = RawConnection(self.pool, opening("filler") + sender("slow"))

        def work() -> float:
            for _ in range(20):
                if filler.unsent and not filler.send(b""):
                    break
                data = b"".join(transfer(filler.sent + number, BODY * 10) for number in range(20))
                filler.sent += 20
                if not filler.send(data):
                    break
            return 0.01

        self.pool.pump(self.seconds, work)
        filler.close()

    def slow_consumer(self) -> None:
        """Grant credit for the whole queue, but read the socket slowly."""
        connection = RawConnection(self.pool, opening("slow") + receiver("slow", 0, HUGE), reads=False)

        def work() -> float:
            connection.read()
            return 0.1

        self.pool.pump(self.seconds, work)
        connection.close()

    def flood(self, handshake: bytes, data: bytes) -> None:
        """Send the same frames repeatedly, as fast as the broker reads them."""
        connection = RawConnection(self.pool, handshake)

        def work() -> float:
            while connection.send(b"" if connection.unsent else data):
                pass
            return 0.001

        self.pool.pump(self.seconds, work)
        connection.close()

    def flood_attaches(self) -> None:
        frames = [
            write("attach", name=f"a{number}", handle=0, role=RECEIVER,
                  source=composite("source", address=f"flood-{number}"), target=composite("target"))
            + write("detach", handle=0, closed=True)
            for number in range(100)
        ]  # fmt: skip
        self.flood(opening("attaches"), b"".join(frames))

    def flood_empty_frames(self) -> None:
        self.flood(opening("tiny"), HEARTBEAT * 1000)

    def cycles(self, number: int) -> None:
        """Open and close connections, five at a time."""
        done = 0
        while done < number:
            batch = [RawConnection(self.pool, opening(f"cycle-{done + index}") + CLOSE) for index in range(5)]
            done += len(batch)
            while any(not connection.closed for connection in batch):
                self.pool.pump(0.01)


def report_mark(good: bool) -> str:
    return "✓" if good else "✗"


def run(options: argparse.Namespace) -> None:
    with bundled_broker() as (url, pid):
        load = Load(url, pid, options.seconds)
        load.measure("no load", load.idle)
        load.measure(f"opening {options.idle:,} connections", lambda: load.open_idle(options.idle))
        load.measure("all idle", load.idle)
        load.measure(f"plus {options.busy} busy connections", lambda: load.open_busy(options.busy))
        memory = resident_bytes(pid)
        load.measure("filling a queue", load.fill_queue)
        load.measure("slow consumer", load.slow_consumer)
        load.measure("attach flood", load.flood_attaches)
        load.measure("empty-frame flood", load.flood_empty_frames)
        half = max(options.cycles // 2, 1)
        for _ in range(2):  # a leak would show as growth in the second half
            load.measure(f"opening and closing {half:,} connections", lambda: load.cycles(half))
        load.measure("idle again", load.idle)
        load.probe.finish()
    print(report.machine(), end="\n\n")
    headings = ["phase", "MB before", "MB after", "broker CPU", *COLUMNS, "p50 slowdown", "net p99 slowdown"]
    print(report.table(headings, load.rows))
    print(f"\nBroker memory with all connections: {memory / 1e6:,.0f} MB {report_mark(memory <= MAX_MEMORY)}")
