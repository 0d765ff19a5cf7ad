"""Broker CPU time per message and per transaction, without sockets."""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable
from statistics import median

from jmsish.broker.server.broker import Broker
from jmsish.codec.states import ACCEPTED, TransactionalState
from jmsish.codec.termini import Coordinator, Source
from jmsish.codec.transactions import Declare, Discharge, encode_control
from jmsish.engine.delivery import Delivery
from tests.bench import report
from tests.bench.clients.profilers import Sampler
from tests.bench.clients.protocol import BATCH, PREFETCH
from tests.bench.inmemory import Peer, payload

BURST = 200
"""Messages per read, and per batch of acknowledgements."""


class Scenario:
    """A fresh broker and the workloads to run on it."""

    def __init__(self) -> None:
        self.peer = Peer(Broker("bench", clock=time.time))
        self.data = payload()
        self.sender = self.peer.sender("in")
        self.results = self.peer.sender("out")
        coordinator = Coordinator(("amqp:local-transactions",))
        self.control = self.peer.session.sender("control", source=Source(), target=coordinator)
        self.peer.pump()

    def incoming(self, count: int) -> None:
        for _ in range(count // BURST):
            self.peer.fill(self.sender, BURST, self.data)

    def outgoing(self, count: int) -> None:
        """Receive as fast as credit allows, and accept in bursts."""
        receiver = self.peer.receiver("in")
        receiver.flow(PREFETCH)
        self.peer.pump()
        remaining = count
        while remaining:
            batch = [self.peer.received.popleft()[1] for _ in range(min(BURST, remaining))]
            remaining -= len(batch)
            for delivery in batch:
                self.peer.session.disposition(delivery, ACCEPTED)
            receiver.flow(min(PREFETCH, remaining))
            self.peer.pump()
        receiver.detach()
        self.peer.pump()
        self.peer.received.clear()

    def transactions(self, count: int) -> None:
        """Receive and send a batch per commit. Each discharge shares a write with the next declare."""
        receiver = self.peer.receiver("in")
        receiver.flow(PREFETCH)
        self.peer.pump()
        txn_id = self.wait_declared(self.control.send(encode_control(Declare())))
        for _ in range(count):
            state = TransactionalState(txn_id, ACCEPTED)
            for _ in range(BATCH):
                self.peer.session.disposition(self.peer.received.popleft()[1], state)
                self.results.send(self.data, state=TransactionalState(txn_id), settled=True)
            receiver.flow(PREFETCH - len(self.peer.received))
            self.control.send(encode_control(Discharge(txn_id, False)))
            txn_id = self.wait_declared(self.control.send(encode_control(Declare())))
        receiver.detach()
        self.peer.pump()
        self.peer.received.clear()

    def wait_declared(self, delivery: Delivery) -> bytes:
        self.peer.pump()
        txn_id: bytes = delivery.remote_state.txn_id  # type: ignore[union-attr]
        return txn_id


WORKLOADS: dict[str, tuple[Callable[[Scenario, int], None], int]] = {
    # Each workload, and the number of messages that one operation consumes.
    "message in": (Scenario.incoming, 0),
    "message out": (Scenario.outgoing, 1),
    "10 in + 10 out + commit": (Scenario.transactions, BATCH),
}


def measure(name: str, count: int, sampler: Sampler | None = None) -> float:
    """Return the broker's CPU microseconds per operation."""
    workload, consumes = WORKLOADS[name]
    scenario = Scenario()
    if consumes:
        scenario.incoming(count * consumes + PREFETCH + BURST)
    before = scenario.peer.seconds
    if sampler is not None:
        sampler.enable()
    workload(scenario, count)
    if sampler is not None:
        sampler.disable()
    return (scenario.peer.seconds - before) / count * 1e6


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-n", type=int, default=40_000, help="messages per run")
    parser.add_argument("--repeat", type=int, default=3, help="runs; the median is reported")
    parser.add_argument("--profile", action="store_true", help="show where the time goes")
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


def run(options: argparse.Namespace) -> dict[str, float]:
    print(f"{report.machine()}; CPU of the broker without sockets, {len(payload())}-byte messages\n")
    figures, profiles = {}, []
    for name, (_, consumes) in WORKLOADS.items():
        count = max(BURST, options.n // max(consumes * 2, 1) // BURST * BURST)
        figures[name] = median(measure(name, count) for _ in range(options.repeat))
        if options.profile:
            sampler = Sampler(only="step_broker")
            microseconds = measure(name, count, sampler)
            profiles.append(f"\n### Profile: {name}\n" + sampler.summary(microseconds / 1e6, 1))
    print(report.table(["operation", "µs"], [[name, report.figure(value)] for name, value in figures.items()]))
    print(*profiles, sep="\n")
    report.write_json(options.json, figures)
    return figures
