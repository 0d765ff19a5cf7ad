"""Helpers for freezing the exchanges of an in-memory broker."""

from __future__ import annotations

from typing import Any

from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.exchanges.freeze import Freeze
from jmsish.broker.exchanges.gates import Gate
from jmsish.codec import encode_string
from jmsish.codec.termini import Target
from tests.support.broker.world import Peer, Sender, World, message, properties

TYPES = ("direct", "topic", "fanout", "headers")
ALL = {"x-match": "all"}


class FreezeWorld(World):
    """A World with shortcuts for exchanges, bindings and freezes. Freeze owners are strings."""

    def __init__(self, config: dict[str, Any] | None = None) -> None:
        super().__init__(config)
        self.freezes = self.broker.freezes

    def exchange(self, name: str = "x", type: str = "direct", **settings: Any) -> Exchange:
        self.broker.declare_exchange(name, type, **settings)
        return self.broker.nodes.exchanges.require(name)

    def queues(self, *names: str) -> None:
        for name in names:
            self.broker.declare_queue(name)

    def bind(self, exchange: str, queue: str, key: str = "k", **options: Any) -> bool:
        view = self.broker.exchange(exchange)
        arguments = options.pop("arguments", ALL if view.type == "headers" else None)
        return view.bind(queue, key, arguments, **options)

    def gate(self, name: str = "x") -> Gate:
        return self.broker.nodes.exchanges.require(name).gate

    def freeze(self, *names: str, owner: object = "holder", **options: Any) -> Freeze:
        return self.freezes.acquire(names or ("x",), owner, **options)

    def held(self, *names: str, **options: Any) -> Freeze:
        freeze = self.freeze(*names, **options)
        assert freeze.granted.done()
        freeze.granted.result()
        return freeze

    def stage(self, freeze: Freeze, queue: str, key: str = "k", *, exchange: str = "x", remove: bool = False) -> None:
        changes = freeze.hold_of(exchange).changes
        target = self.broker.nodes.exchanges.queue(queue)
        if remove:
            assert changes.unbind(target, key)
        else:
            assert changes.bind(target, key, None, ALL if changes.exchange.type == "headers" else None)

    def swap(self, freeze: Freeze, old: str, new: str, key: str = "k", *, exchange: str = "x") -> None:
        self.stage(freeze, old, key, exchange=exchange, remove=True)
        self.stage(freeze, new, key, exchange=exchange)

    def thaw(self, freeze: Freeze, *, commit: bool = True) -> None:
        self.freezes.release(freeze, commit=commit)
        self.run()

    def bound(self, name: str = "x") -> list[tuple[str, str]]:
        return sorted((binding.queue, binding.key) for binding in self.broker.exchange(name).bindings())

    def write(self, action: Any, *, exchange: str = "x", owner: object = "other", timeout: float | None = None) -> Any:
        """Submit a binding change on behalf of ``owner`` and return its future."""
        named = self.broker.nodes.exchanges.require(exchange)
        return self.freezes.write(named, action, owner, timeout=timeout).done

    def submit_bind(self, queue: str, key: str = "k", **options: Any) -> Any:
        exchange = options.get("exchange", "x")
        return self.write(lambda: self.bind(exchange, queue, key), **options)

    def publisher(self, address: str | None = "x/k", peer: Peer | None = None, **options: Any) -> Sender:
        return (peer or self.connect()).sender(target=Target(address=address), **options)

    def advance_broker_clock(self, seconds: float) -> None:
        """Advance only the broker's clock, so that connections do not time out."""
        self.clock.now += seconds
        self.broker.tick(self.clock.now)
        self.run()

    def all_open(self) -> bool:
        return not any(exchange.gate.closed for exchange in self.broker.nodes.exchanges)


def feed_partial(peer: Peer, size: int) -> bytes:
    """Feed the first ``size`` bytes of the peer's output to the broker and return the rest."""
    data = peer.engine.take_output()
    assert 0 < size < len(data)
    peer.connection.receive(data[:size])
    return data[size:]


def numbers(bodies: list[str]) -> list[int]:
    return [int(body.rpartition(":")[2]) for body in bodies]


def numbers_from(publisher: str, bodies: list[str]) -> list[int]:
    """Return the sequence numbers of one publisher's messages, in order."""
    return numbers([body for body in bodies if body.startswith(f"{publisher}:")])


def addressed(body: str, to: str) -> bytes:
    """Encode a message with a ``to`` address, for an anonymous link."""
    return message(body, properties=properties(b"\x40", b"\x40", encode_string(to)))


def fanout(**settings: Any) -> FreezeWorld:
    world = FreezeWorld()
    world.exchange(type="fanout", **settings)
    world.queues("q")
    world.bind("x", "q", "")
    return world
