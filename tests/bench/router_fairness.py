"""Checks that a slow consumer does not delay a fast one that shares the connection between two routers.

Runs with and without the slow consumer alternate. Everything is in one process, so CPU time includes the slow
stream, and the rate shows whether the fast one had to wait.
"""

from __future__ import annotations

import argparse
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from statistics import median
from typing import Any

import jmsish
from jmsish.testing import RouterNetwork
from tests.bench import report
from tests.bench.clients.protocol import TEXT, TIMEOUT

PAUSE = 0.02
"""Seconds that the slow consumer spends on each message."""
CHUNK = bytes(1 << 16)

Stall = Callable[[str, str, threading.Event], None]


def consume_slowly(near: str, far: str, stop: threading.Event) -> None:
    with jmsish.connect(far, prefetch=10) as connection:
        consumer = connection.create_session().create_consumer(jmsish.Queue("slow"))
        sender = threading.Thread(target=send_continuously, args=(near, stop, "slow"))
        sender.start()
        while consumer.receive(timeout=0.5) is not None or not stop.is_set():
            stop.wait(PAUSE)
        sender.join(TIMEOUT)


def stall_when_full(near: str, far: str, stop: threading.Event) -> None:
    """Stop receiving once the prefetch buffer is full."""
    with jmsish.connect(far, prefetch=10) as connection:
        consumer = connection.create_session().create_consumer(jmsish.Queue("slow"))
        sender = threading.Thread(target=send_continuously, args=(near, stop, "slow"))
        sender.start()
        stop.wait()
        while consumer.receive(timeout=0.5) is not None:
            pass
        sender.join(TIMEOUT)


def stall_mid_message(near: str, far: str, stop: threading.Event) -> None:
    """Start reading a large message, and finish it only after `stop` is set."""
    with jmsish.connect(far, stream_threshold=1 << 20) as connection:
        consumer = connection.create_session().create_consumer(jmsish.Queue("slow"))
        sender = threading.Thread(target=send_large, args=(near,))
        sender.start()
        message = consumer.receive(timeout=TIMEOUT)
        assert isinstance(message, jmsish.BytesMessage)
        with message.open() as body:
            body.read(1)
            stop.wait()
            while body.read(len(CHUNK)):
                pass
        sender.join(TIMEOUT)


STALLS: dict[str, Stall] = {
    "slow": consume_slowly,
    "stalled": stall_when_full,
    "stalled mid-message": stall_mid_message,
}


def send_large(url: str) -> None:
    """Send 16 MiB, which exceeds all buffers along the route."""
    with jmsish.connect(url) as connection:
        producer = connection.create_session().create_producer(jmsish.Queue("slow"))
        producer.send(stream=(CHUNK for _ in range(256)))


def send_continuously(url: str, stop: threading.Event, queue: str) -> None:
    """Send as fast as credit allows."""
    with jmsish.connect(url, send_timeout=0.2) as connection:
        producer = connection.create_session().create_producer(jmsish.Queue(queue))
        producer.delivery_mode = jmsish.DeliveryMode.NON_PERSISTENT
        while not stop.is_set():
            try:
                producer.send(TEXT)
            except jmsish.OperationTimeoutError:
                pass


class FastConsumer:
    """Receives the fast stream."""

    def __init__(self, far: str) -> None:
        self._connection = jmsish.connect(far)
        self._consumer = self._connection.create_session().create_consumer(jmsish.Queue("fast"))

    def count(self, seconds: float) -> tuple[float, float]:
        """Return messages per second, and process CPU microseconds per message."""
        self._receive()
        cpu, started, count = time.process_time(), time.perf_counter(), 0
        while time.perf_counter() - started < seconds:
            self._receive()
            count += 1
        return count / (time.perf_counter() - started), (time.process_time() - cpu) / count * 1e6

    def _receive(self) -> None:
        if self._consumer.receive(timeout=TIMEOUT) is None:
            raise SystemExit(f"no message within {TIMEOUT} seconds")

    def close(self) -> None:
        while self._consumer.receive(timeout=0.2) is not None:
            pass
        self._connection.close()


@contextmanager
def fast_stream(near: str, far: str) -> Iterator[FastConsumer]:
    stop = threading.Event()
    stream = FastConsumer(far)
    sender = threading.Thread(target=send_continuously, args=(near, stop, "fast"))
    sender.start()
    try:
        yield stream
    finally:
        stop.set()
        stream.close()
        sender.join(TIMEOUT)


@contextmanager
def stalled(stall: Stall, near: str, far: str) -> Iterator[None]:
    stop = threading.Event()
    slow = threading.Thread(target=stall, args=(near, far, stop))
    slow.start()
    time.sleep(0.3)  # let its buffers fill
    try:
        yield
    finally:
        stop.set()
        slow.join(TIMEOUT)


def measure(transport: str, stall: Stall, seconds: float, rounds: int) -> dict[str, Any]:
    alone, shared = [], []
    with RouterNetwork("R1-R2", transport=transport) as network:
        near, far = network["R1"].url, network["R2"].url
        with fast_stream(near, far) as stream:
            for _ in range(rounds):
                alone.append(stream.count(seconds / rounds))
                with stalled(stall, near, far):
                    shared.append(stream.count(seconds / rounds))
    (rate, cpu), (rate_shared, cpu_shared) = (
        tuple(map(median, zip(*result, strict=True))) for result in (alone, shared)
    )
    return {
        "transport": transport, "alone": rate, "shared": rate_shared, "ratio": rate_shared / rate,
        "cpu_us": cpu, "cpu_us_shared": cpu_shared,
    }  # fmt: skip


def run(options: argparse.Namespace) -> list[dict[str, Any]]:
    results = [
        {"stall": name, **measure(transport, stall, options.seconds, options.rounds)}
        for transport in options.transports
        for name, stall in STALLS.items()
    ]
    rows = [
        [f"{result['transport']}, {result['stall']}", report.figure(result["alone"]), report.figure(result["shared"]),
         f"{result['ratio']:.0%}", report.figure(result["cpu_us"]), report.figure(result["cpu_us_shared"])]
        for result in results
    ]  # fmt: skip
    print("\nMessages per second to a fast consumer over two routers\n")
    print(report.table(["other consumer", "alone", "shared", "ratio", "CPU µs alone", "CPU µs shared"], rows))
    return results
