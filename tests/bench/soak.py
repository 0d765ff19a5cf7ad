"""Swaps an exchange's bindings repeatedly while four publishers send, and accounts for every message.

The bindings alternate between two sets of queues, using both `rebind` and `freeze`. Each message must reach every
queue of exactly one set, once and in publisher order.
"""

from __future__ import annotations

import argparse
import threading
import time
from itertools import pairwise
from typing import Any

import jmsish
from tests.bench import report

PUBLISHERS = 4
SETS = (("blue.1", "blue.2", "blue.3"), ("green.1", "green.2"))
KEYS = ("a", "b")
WINDOW = 200
"""The most messages per publisher that may be sent but not yet received."""


class Soak:
    """One exchange, its publishers and a record of the messages received."""

    def __init__(self, broker: jmsish.EmbeddedBroker, url: str, type: str = "topic") -> None:
        self.broker = broker
        self.url = url
        for name in (*SETS[0], *SETS[1]):
            broker.declare_queue(name)
        self.exchange = broker.declare_exchange("soak", type)
        self.type = type
        self.exchange.rebind(add=self.bindings(0))
        self.sent = [0] * PUBLISHERS
        self.seen: dict[str, list[list[int]]] = {name: [[] for _ in range(PUBLISHERS)] for name in (*SETS[0], *SETS[1])}
        self.errors: list[BaseException] = []
        self.ended = threading.Event()
        self.windows = [threading.Semaphore(WINDOW) for _ in range(PUBLISHERS)]
        self.swap_nanoseconds = 0
        """CPU nanoseconds spent swapping."""

    def bindings(self, side: int) -> list[tuple[Any, ...]]:
        arguments = {"x-match": "all"} if self.type == "headers" else None
        return [(name, key, arguments) for name in SETS[side] for key in KEYS]

    def publish(self, number: int) -> None:
        with jmsish.connect(self.url) as connection:
            session = connection.create_session()
            producers = [session.create_producer(session.create_queue(f"soak/{key}")) for key in KEYS]
            while not self.ended.is_set():
                if not self.windows[number].acquire(timeout=0.2):
                    continue
                self.sent[number] += 1
                producers[self.sent[number] % len(KEYS)].send(f"{number}:{self.sent[number]}")

    def consume(self, name: str) -> None:
        """Record a queue's messages until the publishers have stopped and it is empty."""
        with jmsish.connect(self.url) as connection:
            consumer = connection.create_session().create_consumer(jmsish.Queue(name))
            while True:
                message = consumer.receive(timeout=0.1)
                if message is not None:
                    self._record(name, message.body)
                elif self.is_done and self.broker.queue(name).depth == 0:
                    return

    def _record(self, name: str, body: str) -> None:
        publisher, number = map(int, body.split(":"))
        self.seen[name][publisher].append(number)
        if name in (SETS[0][0], SETS[1][0]):
            self.windows[publisher].release()

    @property
    def is_done(self) -> bool:
        return bool(self.errors) or (self.ended.is_set() and not any(item.is_alive() for item in self.publishers))

    def swap(self, index: int) -> None:
        """Bind the inactive set of queues in place of the active one."""
        remove, add = self.bindings(index % 2), self.bindings(1 - index % 2)
        start = time.thread_time_ns()
        if index % 4 < 2:
            self.exchange.rebind(add=add, remove=[item[:2] for item in remove])
        else:
            with self.exchange.freeze(timeout=30) as frozen:
                for name, key, _ in remove:
                    frozen.unbind(name, key)
                for item in add:
                    frozen.bind(*item)
        self.swap_nanoseconds += time.thread_time_ns() - start

    def run(self, swaps: int, between: int) -> None:
        """Swap `swaps` times, with at least `between` messages before each, and verify the result."""
        self.publishers = [self._thread(self.publish, number) for number in range(PUBLISHERS)]
        consumers = [self._thread(self.consume, name) for name in self.seen]
        for index in range(swaps):
            before = self.exchange.received
            while self.exchange.received < before + between and not self.errors:
                time.sleep(0)
            self.swap(index)
        self.ended.set()
        for thread in (*self.publishers, *consumers):
            thread.join(120)
            assert not thread.is_alive(), f"{thread.name} hangs"
        if self.errors:
            raise self.errors[0]
        self.count()

    def _thread(self, work: Any, *arguments: Any) -> threading.Thread:
        def guarded() -> None:
            try:
                work(*arguments)
            except BaseException as error:
                self.errors.append(error)
                self.ended.set()

        thread = threading.Thread(target=guarded, name=f"{work.__name__} {arguments[0]}")
        thread.start()
        return thread

    def count(self) -> None:
        """Assert that no message was lost, duplicated, reordered or routed to only part of a set."""
        for publisher in range(PUBLISHERS):
            by_set = []
            for names in SETS:
                rows = [self.seen[name][publisher] for name in names]
                assert all(row == rows[0] for row in rows), f"partly routed: publisher {publisher} in {names}"
                assert all(one < other for one, other in pairwise(rows[0])), (
                    f"reordered or duplicated: publisher {publisher}"
                )
                by_set.append(rows[0])
            received = sorted(by_set[0] + by_set[1])
            assert received == list(range(1, self.sent[publisher] + 1)), f"lost or in both sets: {publisher}"

    @property
    def total(self) -> int:
        return sum(self.sent)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-n", type=int, default=10_000, help="swaps")
    parser.add_argument("--between", type=int, default=20, help="minimum messages between swaps")
    parser.add_argument("--at", choices=("vm", "tcp"), default="vm", help="how the publishers reach the broker")
    parser.add_argument("--type", choices=("direct", "topic", "fanout", "headers"), default="topic")
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


def run(options: argparse.Namespace) -> dict[str, Any]:
    print(report.machine(), "\n")
    with jmsish.EmbeddedBroker() as broker:
        soak = Soak(broker, broker.url if options.at == "vm" else broker.listen().url, options.type)
        start = time.perf_counter()
        soak.run(options.n, options.between)
        seconds = time.perf_counter() - start
    figures = {
        "swaps": options.n, "messages": soak.total, "seconds": seconds,
        "micros": soak.swap_nanoseconds / options.n / 1000
    }  # fmt: skip
    print(
        f"{options.n:,} swaps of a {options.type} exchange with {PUBLISHERS} publishers over {options.at}, "
        f"{soak.total:,} messages, {seconds:.0f} s: none lost, duplicated or reordered;\n"
        f"{figures['micros']:.0f} µs of CPU per swap"
    )
    report.write_json(options.json, figures)
    return figures
