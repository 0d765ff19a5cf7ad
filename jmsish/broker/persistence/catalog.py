"""Decides which queues, exchanges, bindings and subscriptions are durable, and describes them for the store.

Each description is a *definition*: a JSON value that is stored under a kind and a name.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, replace
from typing import Any, Final

from jmsish.broker.common.memory_budget import MemoryBudget
from jmsish.broker.common.names import SUBSCRIPTION, TEMPORARY
from jmsish.broker.config import BrokerConfig
from jmsish.broker.config.bindings import Binding
from jmsish.broker.config.settings import QueueSettings
from jmsish.broker.exchanges.bindings import target_id
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.nodes.registry import NodeRegistry
from jmsish.broker.persistence.journal import Journal
from jmsish.broker.persistence.queue import DELIVERED, QUEUE, StoredQueue
from jmsish.broker.queues.queue import Queue, QueueHost
from jmsish.broker.store_records import DefinitionKey
from jmsish.codec.encoder import encode
from jmsish.errors import IllegalStateError

# Kinds of definition, and the names used with BROKER. They are part of the file format.
EXCHANGE: Final = "exchange"
BINDINGS: Final = "bindings"
BROKER: Final = "broker"
LAST_QUEUE_ID: Final = "last_queue_id"
CONFIGURED_BINDINGS: Final = "configured_bindings"


class Catalog:
    """The durable topology of a broker."""

    nodes: NodeRegistry
    """Set later by :meth:`attach`. The catalog must exist first, because it creates the registry's queues."""

    def __init__(self, config: BrokerConfig, memory: MemoryBudget, definitions: Mapping[DefinitionKey, Any]) -> None:
        self.journal = Journal(memory, self._describe)
        self.configured_bindings: list[list[Any]] = []
        self._non_durable = set(config.non_durable_queues)
        self._stored_ids = {name: value.get("id", 0) for (kind, name), value in definitions.items() if kind == QUEUE}
        self._last_queue_id: int = definitions.get((BROKER, LAST_QUEUE_ID), 0)
        self._sequences: dict[Exchange, int] = {}
        """For each exchange with ``settings.sequence`` on, the message sequence number last passed to the store."""

    def attach(self, nodes: NodeRegistry) -> None:
        """Start recording changes to the nodes. Call this before recovery, while only the configured nodes exist."""
        self.nodes = nodes
        nodes.exchanges.on_change = self._exchange_changed
        for exchange in nodes.exchanges:
            configured = nodes.config.exchanges.get(exchange.name)
            if configured is not None and "durable" not in configured.settings:
                exchange.apply_settings(replace(exchange.settings, durable=True))
            self._exchange_changed(exchange, None)
            self._exchange_changed(exchange, {active.target for active in exchange.table})
            self.configured_bindings += [_describe_configured(active.binding) for active in exchange.table]
        self.journal.define(BROKER, CONFIGURED_BINDINGS)

    # --- queues

    def create_queue(self, name: str, settings: QueueSettings, host: QueueHost, owner: object) -> StoredQueue:
        queue_id = self._stored_ids.pop(name, 0)
        if not queue_id and _can_be_durable(name) and name not in self._non_durable:
            queue_id = self._next_queue_id()
        queue = StoredQueue(name, replace(settings, durable=bool(queue_id)), host, owner, self.journal, queue_id)
        queue.definition_changed()
        return queue

    def declare_queue(self, name: str, settings: Mapping[str, Any]) -> Queue:
        """Declare a queue. Unless specified, a new one is durable and an existing one keeps its durability."""
        existing = self.nodes.queues.get(name) if isinstance(name, str) else None
        durable = settings.get("durable", existing is None or existing.is_stored)
        if existing is not None and isinstance(durable, bool) and durable != existing.is_stored:
            if existing.depth or existing.peer is not None or name.startswith((TEMPORARY, SUBSCRIPTION)):
                raise IllegalStateError(
                    f"cannot change the durability of {name!r}: that requires an empty named queue without a redirect"
                )
        queue = self.nodes.declare(name, {**settings, "durable": durable})
        self.set_durable(queue, durable)
        return queue

    def set_durable(self, queue: Queue, durable: bool) -> None:
        """Change the durability of an empty queue."""
        assert isinstance(queue, StoredQueue)
        if durable != queue.is_stored:
            queue.id = self._next_queue_id() if durable else 0
            queue.change(replace(queue.settings, durable=durable))
            self.journal.define(QUEUE, queue.name)

    def _next_queue_id(self) -> int:
        self._last_queue_id += 1
        self.journal.define(BROKER, LAST_QUEUE_ID)
        return self._last_queue_id

    # --- exchanges

    def _exchange_changed(self, exchange: Exchange, targets: Iterable[str] | None) -> None:
        """Record that an exchange has changed.

        ``targets`` lists the queues and exchanges, as ``kind:name``, whose bindings have changed. It is None if the
        exchange's own settings have changed.
        """
        if not _can_be_durable(exchange.name):
            return
        if targets == ():
            # A repeated request changes nothing. Its response must still wait for a sync, because the change made by
            # the first request may not be on disk yet.
            self.journal.version += 1
        # Non-durable subscribers come and go without touching the disk.
        named = [target for target in targets or () if _can_be_durable(target.partition(":")[2])]
        for target in named:
            self.journal.define(BINDINGS, json.dumps([exchange.name, target]))
        if targets is None or exchange.deleted:
            self.journal.define(EXCHANGE, exchange.name)
            if exchange.settings.sequence and not exchange.deleted:
                self._sequences[exchange] = exchange.sequence
            else:
                self._sequences.pop(exchange, None)

    def save_sequences(self) -> None:
        """Save the counters of the exchanges that write a sequence number into each message.

        Otherwise, an exchange could reuse the number of a stored message after a restart.
        """
        for exchange, saved in self._sequences.items():
            if exchange.sequence != saved:
                self._sequences[exchange] = exchange.sequence
                self.journal.define(EXCHANGE, exchange.name, administrative=False)

    # --- definitions

    def _describe(self, key: DefinitionKey) -> Any:
        """Return the current value of a definition, or None if it should not exist."""
        kind, name = key
        if kind == BROKER:
            return self._last_queue_id if name == LAST_QUEUE_ID else self.configured_bindings
        if kind == BINDINGS:
            exchange_name, target = json.loads(name)
            exchange = self.nodes.exchanges.get(exchange_name)
            bindings = () if exchange is None else exchange.table.for_target(target)
            return [[active.binding.key, _to_hex(active.binding.arguments)] for active in bindings] or None
        if kind == EXCHANGE:
            exchange = self.nodes.exchanges.get(name)
            if exchange is None or not exchange.settings.durable:
                return None
            return {"type": exchange.type, "settings": asdict(exchange.settings), "sequence": exchange.sequence}
        queue = self.nodes.queues.get(name)
        if not isinstance(queue, StoredQueue) or not queue.id:
            return None
        return (queue.delivery_mark or None) if kind == DELIVERED else self._describe_queue(queue)

    def _describe_queue(self, queue: StoredQueue) -> dict[str, Any]:
        settings = asdict(queue.settings)
        settings["max_bytes"] = settings.pop("max_octets")
        value: dict[str, Any] = {"id": queue.id, "settings": settings}
        if queue.peer is not None:
            value["redirect"] = {"peer": queue.peer.name, "position": queue.redirect_position}
        subscription = self.nodes.subscriptions.of(queue)
        if subscription is not None:
            spec = subscription.spec
            value["subscription"] = {
                "name": subscription.name,
                "client_id": subscription.client_id,
                "shared": subscription.shared,
                "exchange": spec.exchange.name,
                "exchange_type": spec.exchange.type,
                "bindings": [[binding.key, _to_hex(binding.arguments)] for binding in spec.bindings],
                "selector": spec.selector,
                "no_local": spec.no_local,
                "source": subscription.source.encoded.hex(),
            }
        return value


def _can_be_durable(name: str) -> bool:
    return name.startswith(f"{SUBSCRIPTION}durable") or not name.startswith((TEMPORARY, SUBSCRIPTION))


def _describe_configured(binding: Binding) -> list[Any]:
    return [binding.exchange, target_id(binding), binding.key, _to_hex(binding.arguments)]


def _to_hex(arguments: Mapping[str, Any] | None) -> str | None:
    """Encode binding arguments as an AMQP map, since JSON would lose their types."""
    return None if arguments is None else encode(dict(arguments)).hex()
