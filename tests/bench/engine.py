"""The protocol engine alone: send, receive, accept and settle in memory.

The native engine is compared with Proton's C functions and its Python classes. Each also runs next to a CPU-bound
thread, which can take the GIL at every cffi call.
"""

from __future__ import annotations

import argparse
import importlib.util
import threading
import time
from collections.abc import Callable
from statistics import median
from typing import Any, Protocol

from jmsish.codec.states import ACCEPTED
from jmsish.codec.termini import Source, Target
from jmsish.engine import events
from jmsish.engine.connection import Engine
from jmsish.engine.link import Link
from tests.bench import report
from tests.bench.inmemory import payload

BATCH = 100
CREDIT = 1000


class Cycle(Protocol):
    name: str

    def batch(self) -> None:
        """Send, receive, accept and settle `BATCH` messages."""


class NativeCycle:
    """A pair of native engines."""

    name = "jmsish.engine"

    def __init__(self) -> None:
        self.data = payload()
        self.client = Engine(server=False, container_id="client")
        self.server = Engine(server=True, container_id="server")
        self.receiver: Link
        self.client.open()
        session = self.client.begin()
        self.sender = session.sender("link", source=Source(), target=Target(address="q"))
        for _ in range(4):
            self.pump()
        assert self.sender.credit == CREDIT

    def pump(self) -> None:
        self.server.receive(self.client.take_output())
        for event in self.server.take_events():
            if event[0] == events.OPENED:
                self.server.open()
            elif event[0] == events.BEGUN:
                event[1].accept_begin()
            elif event[0] == events.ATTACHED:
                self.receiver = event[1]
                event[1].attach()
                event[1].flow(CREDIT)
        self.client.receive(self.server.take_output())
        self.client.take_events()

    def batch(self) -> None:
        client, server, send, data = self.client, self.server, self.sender.send, self.data
        for _ in range(BATCH):
            send(data)
        server.receive(client.take_output())
        disposition = self.receiver.session.disposition
        for event in server.take_events():
            disposition(event[2], ACCEPTED)
        self.receiver.flow(CREDIT)
        client.receive(server.take_output())
        client.take_events()


class ProtonClasses:
    """Proton's Python classes, without the reactor or message encoding."""

    name = "Proton, Python classes"

    def __init__(self) -> None:
        from proton import Collector, Connection, Delivery, Event, Transport

        self.accepted, self.event_types = Delivery.ACCEPTED, Event
        self.ends = []
        for server in (False, True):
            connection, collector = Connection(), Collector()
            transport = Transport(Transport.SERVER if server else Transport.CLIENT)
            connection.collect(collector)
            transport.bind(connection)
            self.ends.append((connection, transport, collector))
        self.data = payload()
        self.number = 0
        connection = self.ends[0][0]
        connection.open()
        session = connection.session()
        session.open()
        self.sender = session.sender("link")
        self.sender.open()
        for _ in range(6):
            self.pump()
        assert self.sender.credit == CREDIT

    def pump(self) -> None:
        client, server = self.ends
        self.transfer(client[1], server[1])
        self.handle_events(server[2])
        self.transfer(server[1], client[1])
        self.handle_events(client[2])

    @staticmethod
    def transfer(source: Any, target: Any) -> None:
        while (size := source.pending()) > 0:
            chunk_size = min(size, target.capacity())
            target.push(source.peek(chunk_size))
            source.pop(chunk_size)

    def handle_events(self, collector: Any) -> None:
        event_types = self.event_types
        while (event := collector.peek()) is not None:
            if event.type == event_types.DELIVERY:
                delivery = event.delivery
                if delivery.link.is_receiver:
                    delivery.link.recv(delivery.pending)
                    delivery.link.advance()
                    delivery.update(self.accepted)
                    delivery.settle()
                elif delivery.updated:
                    delivery.settle()
            elif event.type in (
                event_types.CONNECTION_REMOTE_OPEN,
                event_types.SESSION_REMOTE_OPEN,
                event_types.LINK_REMOTE_OPEN,
            ):
                event.context.open()
                if event.type == event_types.LINK_REMOTE_OPEN and event.context.is_receiver:
                    self.receiver = event.context
                    self.receiver.flow(CREDIT)
            collector.pop()

    def batch(self) -> None:
        sender = self.sender
        for _ in range(BATCH):
            self.number += 1
            sender.delivery(str(self.number))
            sender.stream(self.data)
            sender.advance()
        self.receiver.flow(BATCH)
        self.pump()


def measure(cycle: Cycle, count: int) -> tuple[float, float]:
    """Return CPU microseconds per message, and messages per second."""
    batches = max(1, count // BATCH)
    cpu, wall = time.process_time(), time.perf_counter()
    for _ in range(batches):
        cycle.batch()
    cpu, wall = time.process_time() - cpu, time.perf_counter() - wall
    return cpu / batches / BATCH * 1e6, batches * BATCH / wall


def measure_contended(cycle: Cycle, seconds: float) -> float:
    """Return messages per second while another thread competes for the GIL."""
    stop = False

    def compute() -> None:
        number = 0
        while not stop:
            number += 1

    thread = threading.Thread(target=compute)
    thread.start()
    try:
        done = 0
        started = time.perf_counter()
        while (elapsed := time.perf_counter() - started) < seconds:
            cycle.batch()
            done += BATCH
        return done / elapsed
    finally:
        stop = True
        thread.join()


def cycles() -> list[Callable[[], Cycle]]:
    results: list[Callable[[], Cycle]] = [NativeCycle]
    if importlib.util.find_spec("cproton_ffi") is not None:
        from tests.bench.engine_cffi import ProtonCffi

        results += [ProtonCffi, ProtonClasses]
    else:
        print("skipping proton: it is not installed (pip install '.[peers]')")
    return results


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-n", type=int, default=50_000, help="messages per run")
    parser.add_argument("--repeat", type=int, default=5, help="runs; the median is reported")
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of the run with a busy thread")
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


def run(options: argparse.Namespace) -> dict[str, Any]:
    print(f"{report.machine()}; {len(payload())}-byte messages in batches of {BATCH}\n")
    running = [factory() for factory in cycles()]
    results: dict[str, list[tuple[float, float]]] = {cycle.name: [] for cycle in running}
    for _ in range(options.repeat):
        for cycle in running:
            results[cycle.name].append(measure(cycle, options.n))
    figures = {
        cycle.name: {
            "cpu_us": median(cpu for cpu, _ in results[cycle.name]),
            "rate": median(rate for _, rate in results[cycle.name]),
            "rate_contended": measure_contended(cycle, options.seconds),
        }
        for cycle in running
    }
    headings = ["engine", "CPU µs per message", "messages per second", "with a busy thread"]
    print(report.table(headings, [[name, *map(report.figure, result.values())] for name, result in figures.items()]))
    report.write_json(options.json, figures)
    return figures
