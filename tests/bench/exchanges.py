"""Routing rate by exchange type and number of bindings, and the cost of changing bindings.

Rates are per CPU second, without a client. Warm keys are in the routing cache and cold keys are not; a fanout
exchange ignores keys. The enqueue columns include adding the message to its queues.

The topic matcher is compared with that of paho-mqtt, on patterns that mean the same to both.
"""

from __future__ import annotations

import argparse
import importlib.util
import random
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import count, cycle, islice
from statistics import median
from typing import Any

from jmsish.broker.exchanges.exchange import DISCARD, Exchange
from jmsish.broker.server.broker import Broker
from tests.bench import report
from tests.bench.inmemory import payload

SIZES = (10, 1_000, 100_000)
QUEUES = 100
WARM_KEYS = 1_000
BINDINGS = 1_000
"""The number of bindings in the exchange that is changed."""
REPLACED = 10
"""The number of bindings that one rebind or freeze replaces."""
PAYLOAD = payload()


class Topology:
    """An exchange with `size` bindings spread over its queues."""

    def __init__(self, type: str, size: int) -> None:
        self.broker = Broker("exchanges", clock=time.time)
        self.broker.declare_exchange("x", type)
        self.exchange: Exchange = self.broker.nodes.exchanges.require("x")
        self.queues = [self.broker.nodes.declare(f"q{i}", {}) for i in range(QUEUES)]
        self.size = size
        changes = self.exchange.changes()
        for number, pattern in enumerate(patterns(size) if type == "topic" else map(key_of, range(size))):
            changes.bind(self.queues[number % (10 if type == "fanout" else QUEUES)], pattern)
        changes.commit()

    def route(self, keys: Sequence[str]) -> None:
        route = self.exchange.route
        for key in keys:
            route(key, PAYLOAD, 0, None, DISCARD)

    def enqueue(self, keys: Sequence[str]) -> None:
        route = self.exchange.route
        for key in keys:
            route(key, PAYLOAD, 0, None, DISCARD).append(PAYLOAD, 4)

    def route_cold(self, keys: Sequence[str]) -> None:
        route, clear_cache = self.exchange.route, self.exchange.table.retire
        for key in keys:
            clear_cache()
            route(key, PAYLOAD, 0, None, DISCARD)

    def enqueue_cold(self, keys: Sequence[str]) -> None:
        route, clear_cache = self.exchange.route, self.exchange.table.retire
        for key in keys:
            clear_cache()
            route(key, PAYLOAD, 0, None, DISCARD).append(PAYLOAD, 4)

    def empty(self) -> None:
        for queue in self.queues:
            queue.purge()


def key_of(number: int) -> str:
    return f"shop.{number}"


def patterns(size: int) -> Iterator[str]:
    """Yield topic patterns for factory sensors. One in three has a wildcard."""
    for i in range(size):
        plant, line, machine = i % 50, i // 50 % 40, i // 2000
        if i % 3:
            yield f"plant{plant}.line{line}.machine{machine}.temperature"
        elif i % 2:
            yield f"plant{plant}.*.machine{machine}.line{line}"
        else:
            yield f"plant{plant}.line{line}.machine{machine}.#"


def keys_for(type: str, size: int, rng: random.Random) -> Iterator[str]:
    """Yield routing keys indefinitely. Topic keys never repeat."""
    if type != "topic":
        while True:
            yield key_of(rng.randrange(size))
    for number in count():
        i = rng.randrange(size)
        yield f"plant{i % 50}.line{i // 50 % 40}.machine{i // 2000}.sensor{number}"


def rate(call: Callable[[Sequence[str]], Any], keys: Sequence[str]) -> float:
    """Return keys per CPU second."""
    start = time.process_time()
    call(keys)
    return len(keys) / max(time.process_time() - start, 1e-6)


def routes(type: str, size: int, options: argparse.Namespace) -> dict[str, Any]:
    topology = Topology(type, size)
    source = keys_for(type, size, random.Random(size))
    warm_keys = list(islice(source, min(WARM_KEYS, size)))
    warm = list(islice(cycle(warm_keys), options.n))
    if type == "direct":
        topology.route([key_of(number) for number in range(size)])  # a binding's first message costs extra
    results: dict[str, list[float]] = {name: [] for name in ("warm", "cold", "warm enqueue", "cold enqueue")}
    for _ in range(options.repeat):
        topology.route(warm_keys)
        results["warm"].append(rate(topology.route, warm))
        results["warm enqueue"].append(rate(topology.enqueue, warm))
        topology.empty()
        if type == "fanout":
            continue
        cold = list(islice(source, options.n // 4 or 1))
        results["cold"].append(rate(topology.route if type == "topic" else topology.route_cold, cold))
        cold = list(islice(source, options.n // 4 or 1))
        results["cold enqueue"].append(rate(topology.enqueue if type == "topic" else topology.enqueue_cold, cold))
        topology.empty()
    return {"type": type, "bindings": size, **{name: median(values or [0.0]) for name, values in results.items()}}


def compare_with_paho(size: int, options: argparse.Namespace) -> dict[str, Any]:
    """Run both matchers on the same patterns and uncached keys."""
    from paho.mqtt.matcher import MQTTMatcher

    topology, theirs = Topology("topic", size), MQTTMatcher()
    for number, pattern in enumerate(patterns(size)):
        theirs[pattern.replace(".", "/").replace("*", "+")] = number
    source = keys_for("topic", size, random.Random(size))
    ours: list[float] = []
    other: list[float] = []
    for _ in range(options.repeat):
        keys = list(islice(source, options.n // 4 or 1))
        topics = [key.replace(".", "/") for key in keys]
        ours.append(rate(topology.route, keys))
        other.append(rate(lambda topics: [list(theirs.iter_match(topic)) for topic in topics], topics))
    match = topology.exchange.table.match
    for key in keys[:1000]:
        assert len(match(key, PAYLOAD).bindings) == len(list(theirs.iter_match(key.replace(".", "/")))), key
    return {"bindings": size, "jmsish": median(ours), "paho": median(other)}


def changes(type: str, options: argparse.Namespace) -> dict[str, Any]:
    """Return the CPU microseconds for which each type of change blocks the broker."""
    topology = Topology(type, BINDINGS)
    view = topology.broker.exchange("x")
    traffic = list(islice(keys_for(type, BINDINGS, random.Random(1)), 2_000))
    results: dict[str, list[float]] = {"bind": [], "unbind": [], "rebind": [], "freeze": []}
    old, new = ([(f"q{QUEUES - 1 - side}", f"moved.{i}") for i in range(REPLACED)] for side in (0, 1))
    view.rebind(add=old)
    for _ in range(options.swaps):
        topology.route(traffic)
        results["bind"].append(cpu_microseconds(lambda: view.bind("q0", "one.more")))
        topology.route(traffic)
        results["unbind"].append(cpu_microseconds(lambda: view.unbind("q0", "one.more")))
        topology.route(traffic)
        results["rebind"].append(cpu_microseconds(partial(view.rebind, add=new, remove=old)))
        old, new = new, old
        topology.route(traffic)
        results["freeze"].append(freeze(topology, old, new))
        old, new = new, old
    return {"type": type, **{name: {"median": median(row), "max": max(row)} for name, row in results.items()}}


def freeze(topology: Topology, old: list[tuple[str, str]], new: list[tuple[str, str]]) -> float:
    """Return the CPU microseconds spent while the exchange is frozen."""
    freezes = topology.broker.freezes

    def swap() -> None:
        held = freezes.acquire(("x",), "holder")
        staged = held.hold_of("x").changes
        for item in old:
            staged.remove(item)
        for item in new:
            staged.add(item)
        freezes.release(held)

    return cpu_microseconds(swap)


def cpu_microseconds(call: Callable[[], Any]) -> float:
    start = time.thread_time_ns()
    call()
    return (time.thread_time_ns() - start) / 1000


def format_rate(figure: float) -> str:
    return report.figure(figure) if figure else ""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-n", type=int, default=200_000, help="messages per run")
    parser.add_argument("--repeat", type=int, default=5, help="runs; the median is reported")
    parser.add_argument("--swaps", type=int, default=500, help="changes of each type")
    parser.add_argument("--max-bindings", type=int, default=SIZES[-1], help="the largest number of bindings")
    parser.add_argument("--json", metavar="FILE", help="also write the results to FILE")


def run(options: argparse.Namespace) -> dict[str, Any]:
    print(f"{report.machine()}; messages of {len(PAYLOAD)} bytes\n")
    sizes = [size for size in SIZES if size <= options.max_bindings]
    figures: dict[str, Any] = {}
    figures["routes"] = [routes(type, size, options) for type in ("direct", "fanout", "topic") for size in sizes]
    names = ("warm", "cold", "warm enqueue", "cold enqueue")
    rows = [
        [f"{row['type']}, {row['bindings']:,} bindings", *map(format_rate, (row[name] for name in names))]
        for row in figures["routes"]
    ]
    print(report.table(["routes per second", *names], rows), "\n")
    if importlib.util.find_spec("paho") is None:
        print("skipping paho: it is not installed (pip install '.[peers]')\n")
    else:
        figures["matchers"] = [compare_with_paho(size, options) for size in sizes]
        rows = [
            [
                f"{row['bindings']:,} patterns",
                report.figure(row["jmsish"]),
                report.figure(row["paho"]),
                report.times(row["jmsish"] / row["paho"]),
            ]
            for row in figures["matchers"]
        ]
        print(report.table(["cold keys per second", "jmsish", "paho-mqtt", "jmsish speed-up"], rows), "\n")
    figures["changes"] = [changes(type, options) for type in ("direct", "fanout", "topic")]
    operations = ("bind", "unbind", "rebind", "freeze")
    rows = [
        [
            f"{row['type']}, {BINDINGS:,} bindings",
            *(f"{row[k]['median']:.0f} ({row[k]['max']:.0f})" for k in operations),
        ]
        for row in figures["changes"]
    ]
    print(report.table(["CPU µs per change: median (maximum)", *operations], rows))
    print(f"\nEach rebind or freeze replaces {REPLACED} bindings.")
    report.write_json(options.json, figures)
    return figures
