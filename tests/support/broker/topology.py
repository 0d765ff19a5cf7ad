"""Standalone exchanges and queues, for testing routing without a broker."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from jmsish.broker.common.scheduler import Job
from jmsish.broker.config.settings import DEFAULT_SETTINGS, QueueSettings
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.exchanges.registry import ExchangeRegistry
from jmsish.broker.queues.queue import Queue
from jmsish.codec import encode, encode_described, encode_map, encode_string


class StubHost:
    """A queue host that provides only a fixed clock."""

    def now(self) -> float:
        return 1000.0

    def wake(self, queue: Queue) -> None: ...

    def start_job(self, job: Job) -> None: ...

    def schedule(self, due: float, queue: Queue) -> None: ...

    def resume(self, queue: Queue) -> None: ...

    def expired(self, queue: Queue, entry: object) -> None: ...


class Topology:
    """Queues q0 to q9, and the exchanges that a test declares."""

    def __init__(self, queues: int = 10) -> None:
        self.queues: dict[str, Queue] = {}
        self.exchanges = ExchangeRegistry(self.queues)
        for number in range(queues):
            self.queue(f"q{number}")

    def queue(self, name: str, **settings: Any) -> Queue:
        checked = QueueSettings.from_mapping(settings, name) if settings else DEFAULT_SETTINGS
        queue = self.queues[name] = Queue(name, checked, StubHost())
        return queue

    def delete_queue(self, name: str) -> None:
        queue = self.queues.pop(name)
        queue.deleted = True
        self.exchanges.unbind_everywhere(queue)

    def declare(self, name: str, type: str, **settings: Any) -> Exchange:
        return self.exchanges.declare(name, type, settings)

    def bind(self, exchange: Exchange, queue: str, key: str = "", arguments: Any = None, **options: Any) -> bool:
        return exchange.bind(self.queues[queue], key, None, arguments, **options)

    def unbind(self, exchange: Exchange, queue: str, key: str = "") -> bool:
        return exchange.unbind(self.queues[queue], key)


def names(exchange: Exchange, key: str = "", payload: bytes = b"", count: int = 0, origin: object = None) -> list[str]:
    """Return the names of the queues that a message is routed to, asserting that none repeats."""
    found = [queue.name for queue in exchange.route(key, payload, count, origin).queues]
    assert len(found) == len(set(found))
    return sorted(found)


def put(exchange: Exchange, body: str, key: str = "") -> list[str]:
    """Route a message and enqueue it."""
    payload = encode_text(body)
    routed = exchange.route(key, payload, 0, None)
    routed.append(payload, 4)
    return sorted(queue.name for queue in routed.queues)


def encode_text(body: str, properties: Iterable[tuple[str, Any]] = ()) -> bytes:
    return app_properties(properties) + encode_described(0x77, encode_string(body))


def app_properties(properties: Any = (), **more: Any) -> bytes:
    """Encode an application-properties section. Raw values are inserted unchanged."""
    items = {**dict(properties), **more}
    if not items:
        return b""
    parts = []
    for name, value in items.items():
        parts += [encode_string(name), value.encoded if isinstance(value, Raw) else encode(value)]
    return encode_described(0x74, encode_map(parts))


class Raw:
    """A pre-encoded value, so that a test can choose the AMQP encoding."""

    def __init__(self, encoded: bytes) -> None:
        self.encoded = encoded

    def __repr__(self) -> str:
        return self.encoded.hex()


TYPES = ["direct", "topic", "fanout", "headers"]


ALL = {"x-match": "all"}


def arguments_for(type: str) -> dict[str, Any] | None:
    """Return match-all arguments for a headers exchange. The other types need none."""
    return dict(ALL) if type == "headers" else None


# Patterns that share trie nodes in many combinations.
OVERLAPPING_PATTERNS = [
    "a.b.c.d", "a.b.*.d", "a.#.d", "#.d", "*.b.c.*", "a.*.*.#", "#", "a.b.#", "*", "a", "a.#.c.#", "#.c.#.d", "*.*.*.*",
    "a.b.c.*.#", "#.b.*.#", "d.#.a", "*.#.d",
]  # fmt: skip


def headers_match(mode: str, criteria: dict[str, Any], properties: dict[str, Any]) -> bool:
    """Match a headers binding naively, as a reference for the index."""

    def equal(one: Any, other: Any) -> bool:
        if one is None:
            return True
        if other is None or isinstance(one, bool) is not isinstance(other, bool):
            return False
        return bool(one == other)

    results = [name in properties and equal(value, properties[name]) for name, value in criteria.items()]
    return all(results) if mode == "all" else any(results)
