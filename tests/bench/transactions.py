"""Broker CPU time for discharging large transactions, and the memory used by an idle one.

A discharge is a single step, so other connections wait for all of it.
"""

from __future__ import annotations

import argparse
import gc
import time
from statistics import median
from typing import Any

from jmsish.broker.server.broker import Broker
from jmsish.codec.states import ACCEPTED, TransactionalState
from jmsish.codec.termini import Coordinator, Source
from jmsish.codec.transactions import Declare, Discharge, encode_control
from jmsish.engine.link import Link
from tests.bench import report
from tests.bench.depth import allocated
from tests.bench.inmemory import Peer, payload

SIZES = (100, 1_000, 10_000, 100_000)
IDLE = 10_000
"""The number of empty transactions over which memory is averaged."""
COLUMNS = (("posts", False), ("posts", True), ("retirements", False), ("retirements", True))
HEADINGS = tuple(f"{'rollback' if fail else 'commit'}, {work_type}" for work_type, fail in COLUMNS)


class Controller:
    """A peer with a control link to its own broker."""

    def __init__(self) -> None:
        self.broker = Broker("transactions", {"limits": {"max_transactions": 0}}, clock=time.time)
        self.peer = Peer(self.broker)
        self.data = payload()
        self.control: Link = self.peer.session.sender("control", source=Source(), target=Coordinator())
        self.peer.pump()

    def declare(self) -> TransactionalState:
        before = {view.id for view in self.broker.transactions()}
        self.control.send(encode_control(Declare()))
        self.peer.pump()
        (txn_id,) = {view.id for view in self.broker.transactions()} - before
        return TransactionalState(txn_id, ACCEPTED)

    def discharge(self, state: TransactionalState, fail: bool) -> float:
        """Return the CPU seconds of the broker step that discharges the transaction."""
        self.control.send(encode_control(Discharge(state.txn_id, fail)))
        data = self.peer.engine.take_output()
        before = time.thread_time()
        self.peer.connection.receive(data)
        elapsed = time.thread_time() - before
        self.peer.pump()
        return elapsed

    def post(self, state: TransactionalState, count: int) -> None:
        link = self.peer.sender("posted")
        posting = TransactionalState(state.txn_id)
        while count:
            batch = min(count, link.credit)
            for _ in range(batch):
                link.send(self.data, state=posting, settled=True)
            count -= batch
            self.peer.pump()

    def retire(self, state: TransactionalState, count: int) -> None:
        sender = self.peer.sender("retired")
        self.peer.fill(sender, count, self.data)
        receiver = self.peer.receiver("retired")
        self.peer.pump()
        while count:
            batch = min(count, 1000)
            for delivery in self.peer.take(receiver, batch):
                self.peer.session.disposition(delivery, state, True)
            self.peer.pump()
            count -= batch


def measure(work_type: str, size: int, fail: bool, rounds: int) -> float:
    """Return the median seconds to discharge `size` posts or retirements."""
    figures = []
    for _ in range(rounds):
        controller = Controller()
        state = controller.declare()
        (controller.post if work_type == "posts" else controller.retire)(state, size)
        gc.collect()
        figures.append(controller.discharge(state, fail))
    return median(figures)


def bytes_per_transaction(count: int) -> float:
    """Return the bytes used per empty open transaction."""
    controller = Controller()

    def declare() -> None:
        done = 0
        while done < count:
            batch = min(count - done, controller.control.credit)
            for _ in range(batch):
                controller.control.send(encode_control(Declare()))
            controller.peer.pump()
            done += batch

    size = allocated(declare)
    if len(controller.broker.transactions()) != count:
        raise RuntimeError("not all transactions were declared")
    return size / count


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-n", type=int, default=SIZES[-1], help="the largest transaction")
    parser.add_argument("--rounds", type=int, default=3, help="runs; the median is reported")
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


def run(options: argparse.Namespace) -> dict[str, Any]:
    limit = options.n
    sizes = tuple(size for size in SIZES if size <= limit) or (limit,)
    print(f"{report.machine()}; milliseconds for which a discharge blocks the broker\n")
    figures, rows = {}, []
    for size in sizes:
        elapsed = [measure(work_type, size, fail, options.rounds) * 1000 for work_type, fail in COLUMNS]
        figures[str(size)] = dict(zip(HEADINGS, elapsed, strict=True))
        rows.append([f"{size:,}", *map(report.figure, elapsed)])
    print(report.table(["messages", *HEADINGS], rows))
    idle = bytes_per_transaction(min(IDLE, limit))
    print(f"\nan empty open transaction uses {idle:,.0f} bytes")
    result = {"milliseconds": figures, "idle": idle}
    report.write_json(options.json, result)
    return result
