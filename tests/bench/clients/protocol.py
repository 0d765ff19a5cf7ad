"""The line protocol between the harness and a client process.

A client's arguments are a broker URL and, optionally, a profiler name. For each input line `METHOD COUNT QUEUE SIZE`,
it performs COUNT operations with text bodies of SIZE bytes and prints one JSON object: `seconds`, `cpu` and, for round
trips, `latencies`, all in seconds. Connecting is not timed. The client exits at the end of its input.
"""

import json
import sys
import time
from itertools import pairwise

from tests.bench.clients.profilers import PROFILERS

SMALL = 100
TEXT = "x" * SMALL
PROPERTIES = {"region": "north", "colour": "red", "count": 5, "weight": 11.5, "fragile": True}
PREFETCH = 1000
BATCH = 10
TIMEOUT = 30.0


class Stopwatch:
    """Measures elapsed time and the CPU time of the whole process."""

    def __init__(self, profiler=None):
        self.profiler = profiler and PROFILERS[profiler]()
        self.seconds = self.cpu = 0.0
        self._laps = []

    def start(self):
        if self.profiler:
            self.profiler.enable()
        self._cpu, self._started = time.process_time(), time.perf_counter()

    def stop(self, *exc_info):
        self.seconds, self.cpu = time.perf_counter() - self._started, time.process_time() - self._cpu
        if self.profiler:
            self.profiler.disable()

    __enter__, __exit__ = start, stop

    def laps(self, count):
        """Time a loop of `count` iterations, and record the latency of each."""
        with self:
            self._laps.append(self._started)
            for _ in range(count):
                yield
                self._laps.append(time.perf_counter())

    def result(self, count):
        return {
            "seconds": self.seconds,
            "cpu": self.cpu,
            "latencies": [end - start for start, end in pairwise(self._laps)],
            "profile": self.profiler and self.profiler.summary(self.cpu, count),
        }


class BaseProgram:
    """A client with one method per workload. Bodies larger than `TEXT` are sent with properties."""

    def __init__(self, url, profiler=None):
        self.url, self.profiler = url, profiler

    def run(self, method, count, queue):
        method(count, queue)

    def check(self, message):
        if message is None or message.body != self.text or (self.properties and message.properties["count"] != 5):
            raise SystemExit(f"expected a text of {len(self.text)} bytes, received {message!r:.200}")

    @classmethod
    def serve(cls):
        program = cls(*sys.argv[1:])
        for line in sys.stdin:
            method, count, queue, size = line.split()
            program.text = "x" * int(size)
            program.properties = PROPERTIES if int(size) > SMALL else None
            program.watch = Stopwatch(program.profiler)
            program.run(getattr(program, method), int(count), queue)
            print(json.dumps(program.watch.result(int(count))), flush=True)
