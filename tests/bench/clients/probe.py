"""A well-behaved client that measures send-and-receive latency for the `load` benchmark.

For each input line, it prints the statistics since the previous one as JSON, in microseconds.
"""

from __future__ import annotations

import json
import select
import sys
import time
from pathlib import Path

import jmsish
from tests.bench.report import percentile

PAUSE = 0.002
SCHEDULER_STATISTICS = Path("/proc/thread-self/schedstat")


def cpu_wait() -> float:
    """Return the seconds that this thread has been runnable but waiting for a CPU."""
    return int(SCHEDULER_STATISTICS.read_text().split()[1]) / 1e9 if SCHEDULER_STATISTICS.exists() else 0.0


def summarize(latencies: list[float], waits: list[float], failed: int) -> dict[str, int]:
    seconds = {
        "median": percentile(latencies, 0.5),
        "p99": percentile(latencies, 0.99),
        "max": percentile(latencies, 1),
        "cpu_wait": sum(waits) / max(len(waits), 1),
        "net_p99": percentile([latency - wait for latency, wait in zip(latencies, waits, strict=True)], 0.99),
    }
    return {"count": len(latencies), "failed": failed, **{key: round(value * 1e6) for key, value in seconds.items()}}


def main(url: str) -> None:
    with jmsish.connect(url) as connection:
        session = connection.create_session()
        queue = session.create_queue("probe")
        producer, consumer = session.create_producer(queue), session.create_consumer(queue)
        latencies: list[float] = []
        waits: list[float] = []
        failed = 0
        print("ready", flush=True)
        while True:
            if select.select([sys.stdin], [], [], PAUSE)[0]:
                if not sys.stdin.readline():
                    return
                print(json.dumps(summarize(latencies, waits, failed)), flush=True)
                latencies, waits, failed = [], [], 0
            before, started = cpu_wait(), time.perf_counter()
            producer.send("ping")
            failed += consumer.receive(timeout=30) is None
            latencies.append(time.perf_counter() - started)
            waits.append(cpu_wait() - before)


if __name__ == "__main__":
    main(sys.argv[1])
