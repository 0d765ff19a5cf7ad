"""Broker CPU time and memory as a queue grows: acquire, requeue, browse, selectors and groups.

Acquired messages are requeued in order, in reverse or at random, so the depth stays constant.
"""

from __future__ import annotations

import argparse
import gc
import random
import sys
import time
import tracemalloc
from statistics import median
from typing import Any

from jmsish.broker.server.broker import Broker
from jmsish.codec.states import MODIFIED_FAILED, RELEASED
from tests.bench import filtering, report
from tests.bench.inmemory import Peer, payload

DEPTHS = (1_000, 10_000, 100_000, 1_000_000)
ROUND = 100
"""Messages acquired and requeued at a time."""
IDLE_QUEUES = 2_000
QUEUED = 20_000


class DeepQueue:
    """A queue that is measured at increasing depths."""

    def __init__(self, rounds: int) -> None:
        self.broker = Broker("depth", clock=time.time)
        self.peer = Peer(self.broker)
        self.rounds = rounds
        self.depth = 0
        self.sender = self.peer.sender("deep")
        self.data = payload()
        self.rng = random.Random(1)

    def grow(self, depth: int) -> float:
        """Fill the queue to `depth`, and return microseconds per message."""
        added = depth - self.depth
        self.depth = depth
        _, seconds = self.peer.timed(self.peer.fill, self.sender, added, self.data)
        return seconds / added * 1e6

    def measure(self) -> dict[str, float]:
        """Return median microseconds per message or, for browsing, per browser."""
        receiver = self.peer.receiver("deep")
        self.peer.pump()
        figures: dict[str, list[float]] = {name: [] for name in ("acquire", "in order", "in reverse", "at random")}
        for index in range(self.rounds * 3):
            taken, seconds = self.peer.timed(self.peer.take, receiver, ROUND)
            figures["acquire"].append(seconds / ROUND * 1e6)
            order = ("in order", "in reverse", "at random")[index % 3]
            if order == "in reverse":
                taken.reverse()
            elif order == "at random":
                self.rng.shuffle(taken)
            state = MODIFIED_FAILED if index % 2 else RELEASED
            _, seconds = self.peer.timed(self.peer.settle, taken, state)
            figures[order].append(seconds / ROUND * 1e6)
        receiver.detach()
        self.peer.pump()
        figures["browse start"] = [self.browse() for _ in range(self.rounds)]
        return {name: median(values) for name, values in figures.items()}

    def browse(self) -> float:
        """Return microseconds from the attach to the first message."""

        def first() -> None:
            browser = self.peer.receiver("deep", browsing=True)
            self.peer.take(browser, 1)
            browser.detach()

        _, seconds = self.peer.timed(first)
        self.peer.pump()
        return seconds * 1e6


def curve(depths: tuple[int, ...], rounds: int) -> list[dict[str, Any]]:
    queue = DeepQueue(rounds)
    return [{"depth": depth, "send": queue.grow(depth), **queue.measure()} for depth in depths]


def allocated(function: Any, *arguments: Any) -> int:
    """Return the bytes that remain allocated after calling `function`."""
    gc.collect()
    tracemalloc.start()
    try:
        before, _ = tracemalloc.get_traced_memory()
        function(*arguments)
        gc.collect()
        return tracemalloc.get_traced_memory()[0] - before
    finally:
        tracemalloc.stop()


def memory(queues: int = IDLE_QUEUES, messages: int = QUEUED) -> dict[str, float]:
    """Return the bytes used per idle queue and per queued message."""
    broker = Broker("memory", clock=time.time)
    peer = Peer(broker)
    data = payload()

    def declare() -> None:
        for number in range(queues):
            broker.declare_queue(f"idle.{number}")

    def use() -> None:
        for number in range(queues):
            sender = peer.sender(f"used.{number}")
            peer.fill(sender, 1, data)
            sender.detach()
            receiver = peer.receiver(f"used.{number}")
            peer.settle(peer.take(receiver, 1))
            receiver.detach()
            peer.pump()

    sender = peer.sender("full")
    peer.fill(sender, 1, data)
    figures = {"idle queue, declared": allocated(declare) / queues, "idle queue, used before": allocated(use) / queues}
    figures["queued message"] = allocated(peer.fill, sender, messages, data) / messages
    figures["  of which the encoded message"] = float(sys.getsizeof(data))
    return figures


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-n", type=int, default=DEPTHS[-1], help="the largest depth")
    parser.add_argument("--rounds", type=int, default=20, help="runs; the median is reported")
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


def run(options: argparse.Namespace) -> dict[str, Any]:
    limit = options.n
    depths = tuple(depth for depth in DEPTHS if depth <= limit) or (max(limit, ROUND),)
    print(f"{report.machine()}; broker microseconds per message\n")
    points = curve(depths, options.rounds)
    headings = ["depth", "send", "acquire", "requeue in order", "in reverse", "at random", "browse start"]
    print(report.table(headings, [[f"{p['depth']:,}", *map(report.figure, list(p.values())[1:])] for p in points]))
    print("\nA selector that matches one message in 1,000, and groups behind a busy consumer's backlog\n")
    filtered = filtering.measure(depths)
    rows = [[f"{point['depth']:,}", *map(report.figure, list(point.values())[1:])] for point in filtered]
    print(report.table(list(filtered[0]), rows), end="\n\n")
    sizes = memory(min(IDLE_QUEUES, limit), min(QUEUED, limit))
    print(report.table(["memory", "bytes"], [[name, report.figure(size)] for name, size in sizes.items()]))
    figures = {"curve": points, "filtered": filtered, "memory": sizes}
    report.write_json(options.json, figures)
    return figures
