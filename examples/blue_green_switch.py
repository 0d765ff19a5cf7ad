"""Switch live traffic between two queues without losing or reordering messages.

Four shops publish to one exchange. An atomic REBIND request moves the traffic from the blue queue to the green one, and
a second moves it back. The program checks and draws the result. It needs the bundled broker.

Usage: python examples/blue_green_switch.py [amqp://host] [timeline.svg]
"""

from __future__ import annotations

import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import groupby
from pathlib import Path
from typing import Any, NamedTuple

import jmsish

SHOPS = ["Aarhus", "Bergen", "Cardiff", "Dresden"]
ORDERS_PER_SHOP = 120
SWITCHES = ["green", "blue"]
COLOURS = {"blue": "#2a78d6", "green": "#1f9d55"}
SYMBOLS = {"blue": "#", "green": "."}  # ASCII, because on Windows a pipe may accept nothing else


class ReceivedOrder(NamedTuple):
    """An order and the queue that it arrived on."""

    queue: str
    shop: int
    number: int
    sent: float


class Topology:
    """Creates and changes the exchange and queues through the management node."""

    def __init__(self, session: jmsish.Session) -> None:
        self._session = session
        self._replies = session.create_temporary_queue()
        self._producer = session.create_producer(session.create_queue("$management"))
        self._consumer = session.create_consumer(self._replies)
        run = uuid.uuid4().hex[:8]
        self.exchange = f"orders-{run}"
        self.queues = {colour: f"orders-{colour}-{run}" for colour in COLOURS}

    def manage(self, operation: str, type: str, name: str, body: dict[str, Any] | None = None) -> None:
        request = self._session.create_object_message(body or {})
        request.properties.update(operation=operation, type=type, name=name)
        request.jms_reply_to = self._replies
        self._producer.send(request)
        response = self._consumer.receive(timeout=10)
        assert response is not None
        assert response.properties["statusCode"] < 300, response.properties["statusDescription"]

    def bindings(self, colour: str) -> list[dict[str, str]]:
        """Return one binding per shop."""
        return [{"queue": self.queues[colour], "key": shop} for shop in SHOPS]

    def switch(self, old: str, new: str) -> None:
        self.manage("REBIND", "exchange", self.exchange, {"remove": self.bindings(old), "add": self.bindings(new)})

    @contextmanager
    def declared(self) -> Iterator[None]:
        self.manage("CREATE", "exchange", self.exchange, {"exchange_type": "direct"})
        for name in self.queues.values():
            self.manage("CREATE", "queue", name)
        self.manage("REBIND", "exchange", self.exchange, {"add": self.bindings("blue")})
        try:
            yield
        finally:
            self.manage("DELETE", "exchange", self.exchange)
            for name in self.queues.values():
                self.manage("DELETE", "queue", name)


def publish(url: str, topology: Topology, shop: int, sent: threading.Semaphore) -> None:
    with jmsish.connect(url) as connection:
        session = connection.create_session()
        producer = session.create_producer(session.create_queue(f"{topology.exchange}/{SHOPS[shop]}"))
        for number in range(ORDERS_PER_SHOP):
            producer.send({"shop": shop, "number": number, "sent": time.monotonic()})
            sent.release()
            time.sleep(0.002)  # paces the traffic


def consume(
    url: str,
    topology: Topology,
    colour: str,
    received: list[ReceivedOrder],
    progress: threading.Semaphore,
    stopping: threading.Event,
) -> None:
    with jmsish.connect(url) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.INDIVIDUAL)
        consumer = session.create_consumer(jmsish.Queue(topology.queues[colour]))
        while not stopping.is_set():
            message = consumer.receive(timeout=0.1)
            if message is not None:
                body = message.body
                received.append(ReceivedOrder(colour, body["shop"], body["number"], body["sent"]))
                message.acknowledge()
                progress.release()


def check(received: list[ReceivedOrder]) -> None:
    """Check that every order arrived once and in order, and that the switches were atomic."""
    for shop in range(len(SHOPS)):
        orders = [item for item in received if item.shop == shop]
        assert sorted(item.number for item in orders) == list(range(ORDERS_PER_SHOP)), (
            f"lost or duplicated: {SHOPS[shop]}"
        )
        for colour in COLOURS:
            numbers = [item.number for item in orders if item.queue == colour]
            assert numbers == sorted(numbers), f"out of order: {SHOPS[shop]} in {colour}"
        bands = [item.queue for item in sorted(orders, key=lambda item: item.number)]
        runs = [colour for colour, _ in groupby(bands)]
        expected = iter(["blue", *SWITCHES])
        assert all(colour in expected for colour in runs), f"not switched in one step: {runs}"


def render_text(received: list[ReceivedOrder]) -> str:
    """Draw one line per shop, showing the queue of its orders."""
    lines = []
    for shop, name in enumerate(SHOPS):
        orders = {item.number: SYMBOLS[item.queue] for item in received if item.shop == shop}
        lines.append(f"{name:>8} {''.join(orders[number] for number in range(0, ORDERS_PER_SHOP, 2))}")
    return "\n".join(
        [*lines, f"{'':>8} order 1 to {ORDERS_PER_SHOP}:  {SYMBOLS['blue']} blue  {SYMBOLS['green']} green"]
    )


def render_svg(received: list[ReceivedOrder]) -> str:
    """Draw the orders on a timeline."""
    first, last = min(item.sent for item in received), max(item.sent for item in received)
    scale = 600 / (last - first or 1)
    font = 'font-family="sans-serif" font-size="13" fill="#444"'
    parts = ['<svg xmlns="http://www.w3.org/2000/svg" width="720" height="230" viewBox="0 0 720 230">']
    parts.append('<rect width="720" height="230" fill="#fff"/>')
    for shop, name in enumerate(SHOPS):
        parts.append(f'<text x="8" y="{49 + 40 * shop}" {font}>{name}</text>')
    for item in received:
        x, y = 90 + (item.sent - first) * scale, 30 + 40 * item.shop
        parts.append(f'<rect x="{x:.1f}" y="{y}" width="2" height="28" fill="{COLOURS[item.queue]}"/>')
    parts.append(f'<text x="90" y="212" {font}>0 ms</text>')
    parts.append(f'<text x="690" y="212" text-anchor="end" {font}>{(last - first) * 1000:.0f} ms</text>')
    for index, (colour, fill) in enumerate(COLOURS.items()):
        x = 300 + 80 * index
        parts.append(f'<rect x="{x}" y="201" width="12" height="12" fill="{fill}"/>')
        parts.append(f'<text x="{x + 18}" y="212" {font}>{colour}</text>')
    return "\n".join([*parts, "</svg>\n"])


def run(url: str, topology: Topology) -> list[ReceivedOrder]:
    """Publish, switch and consume. Return the orders in order of arrival."""
    received: list[ReceivedOrder] = []
    sent, progress, stopping = threading.Semaphore(0), threading.Semaphore(0), threading.Event()
    total = len(SHOPS) * ORDERS_PER_SHOP
    threads = [
        threading.Thread(target=consume, args=(url, topology, item, received, progress, stopping)) for item in COLOURS
    ]
    threads += [threading.Thread(target=publish, args=(url, topology, shop, sent)) for shop in range(len(SHOPS))]
    for thread in threads:
        thread.start()
    try:
        old = "blue"
        for new in SWITCHES:
            for _ in range(total // 3):  # wait for a third of the orders
                assert sent.acquire(timeout=30)
            topology.switch(old, new)
            old = new
        for _ in range(total):
            assert progress.acquire(timeout=30), "an order is lost"
    finally:
        stopping.set()
        for thread in threads:
            thread.join()
    return received


def demonstrate(url: str, file: Path) -> None:
    with jmsish.connect(url) as connection:
        topology = Topology(connection.create_session())
        with topology.declared():
            received = run(url, topology)
    check(received)
    print(render_text(received))
    counts = {colour: sum(item.queue == colour for item in received) for colour in COLOURS}
    print(f"{len(received)} orders, none lost, duplicated or out of order: {counts}")
    file.write_text(render_svg(received), encoding="utf-8")
    print(f"timeline: {file}")


def main() -> None:
    urls = [item for item in sys.argv[1:] if "://" in item]
    files = [Path(item) for item in sys.argv[1:] if "://" not in item]
    file = files[0] if files else Path(tempfile.mkdtemp(prefix="jmsish-")) / "blue_green.svg"
    if urls:
        demonstrate(urls[0], file)
    else:
        with jmsish.EmbeddedBroker() as broker:
            demonstrate(broker.url, file)


if __name__ == "__main__":
    main()
