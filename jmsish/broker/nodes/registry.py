"""The registry of queues and exchanges: address resolution, creation, deletion and dead-letter routing."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from secrets import token_hex
from typing import Any, Final

from jmsish.broker.common.errors import Rejection
from jmsish.broker.common.names import SUBSCRIPTION, TEMPORARY, check_queue_name
from jmsish.broker.config import BrokerConfig
from jmsish.broker.config.bindings import TOPIC
from jmsish.broker.config.settings import DEFAULT_SETTINGS, QueueSettings
from jmsish.broker.exchanges.exchange import DISCARD, Exchange
from jmsish.broker.exchanges.freeze import FreezeManager
from jmsish.broker.exchanges.registry import ExchangeRegistry
from jmsish.broker.nodes.dynamic import Lifetimes, NodeOptions
from jmsish.broker.nodes.subscriptions import NodeHost, Subscriptions
from jmsish.broker.queues.dead_letters import EXPIRED, dead_letter
from jmsish.broker.queues.entries import ACQUIRED, Arrival, Entry
from jmsish.broker.queues.queue import Queue
from jmsish.broker.security.permissions import PERMISSIVE, Permissions
from jmsish.codec.conditions import NOT_FOUND, RESOURCE_LIMIT_EXCEEDED, UNAUTHORIZED_ACCESS
from jmsish.codec.states import AmqpError
from jmsish.errors import ResourceAllocationError

QUEUE: Final = "queue"
KINDS: Final = {"queue": QUEUE, "temporary-queue": QUEUE, "topic": TOPIC, "temporary-topic": TOPIC}
"""The kind of node that each terminus capability requests."""


@dataclass(frozen=True, slots=True)
class Topic:
    """A resolved address that refers to an exchange, optionally with a routing key."""

    exchange: Exchange
    key: str | None = None
    """The routing key in the address. If None, each message's subject is its key, and receivers get a default one."""
    published: bool = False
    """Whether the terminus has a topic capability. If so, sends succeed by default without subscribers, as in JMS."""

    @property
    def unroutable(self) -> str:
        """What to do with a message that reaches no queue, unless the sender's link has made its own choice."""
        if self.published:
            return self.exchange.settings.unroutable or DISCARD
        return self.exchange.unroutable


def kind_of(capabilities: Iterable[str]) -> str | None:
    """Return the kind of node that a terminus requests, or None if it requests neither or both."""
    kinds = {KINDS[name] for name in capabilities if name in KINDS}
    return kinds.pop() if len(kinds) == 1 else None


class NodeRegistry:
    """All queues by name, and the exchanges and subscriptions that lead to them."""

    subscriptions_class: type[Subscriptions] = Subscriptions
    on_dead_letter: Callable[[str, bytes, str, str, bytes | None], None] | None = None
    """For a test harness. It gets the queue, the message, the reason, the target and the dead letter, if any."""

    def __init__(self, config: BrokerConfig, host: NodeHost, *, reads_prefixes: bool = False) -> None:
        self.reads_prefixes = reads_prefixes
        """Whether ``links/prefixes.py`` applies. An emulation has the address syntax of its own product instead."""
        self.queues: dict[str, Queue] = {}
        self.exchanges = ExchangeRegistry(self.queues)
        self.freezes = FreezeManager(self.exchanges, host, self.exchange_of)
        self.subscriptions = self.subscriptions_class(self, host)
        self.lifetimes = Lifetimes(host, self.delete)
        self.config = config
        self._host = host
        for name, settings in config.queues.items():
            self._create(name, settings)
        self.exchanges.declare_configured(config)

    def resolve(self, address: str, kind: str | None = None, permissions: Permissions = PERMISSIVE) -> Queue | Topic:
        """Resolve an address, auto-creating a queue if allowed, or reject it.

        The address is tried as a queue name, then as an exchange name, then as ``exchange/key``. Failing that, a queue
        is created. If ``kind`` is topic, the address never resolves to a queue; if it names no exchange, it is used as
        a routing key of ``amq.topic``. Both fallbacks require ``auto_create``.
        """
        if kind != TOPIC:
            queue = self.queues.get(address)
            if queue is not None:
                return queue
        topic = self._topic(address)
        if topic is not None:
            return replace(topic, published=kind == TOPIC)
        if address.startswith(TEMPORARY):
            raise Rejection(NOT_FOUND, f"the temporary {kind or 'queue'} {address!r} no longer exists")
        if address.startswith(SUBSCRIPTION):
            raise Rejection(NOT_FOUND, f"the subscription queue {address!r} no longer exists")
        if kind == TOPIC:
            if self.config.auto_create:
                return Topic(self.exchanges.topic, address)
            raise Rejection(NOT_FOUND, f"there is no topic {address!r}: it needs an exchange of that name")
        return self.auto_create(address, permissions)

    def auto_create(self, address: str, permissions: Permissions) -> Queue:
        """Create a queue at its first use, or reject that."""
        if not self.config.auto_create:
            raise Rejection(NOT_FOUND, f"there is no queue {address!r}")
        if not permissions.may_create:
            raise Rejection(
                UNAUTHORIZED_ACCESS, f"there is no queue {address!r}, and the user may not create one (may_create)"
            )
        self.check_queue_limit()
        return self._create(address, self._default_settings(address))

    def check_queue_limit(self) -> None:
        """Reject a new queue if ``max_queues`` is reached. Dead-letter queues are created without this check."""
        limit = self.config.max_queues
        if limit and len(self.queues) >= limit:
            raise Rejection(RESOURCE_LIMIT_EXCEEDED, f"the broker has {len(self.queues)} queues; max_queues is {limit}")

    def exchange_of(self, address: str, capability: str) -> tuple[Exchange, str | None] | None:
        """Return the exchange and key of an address, or None for a queue. Never create anything."""
        kind = KINDS.get(capability)
        if kind != TOPIC and address in self.queues:
            return None
        topic = self._topic(address)
        if topic is not None:
            return topic.exchange, topic.key
        return (self.exchanges.topic, address) if kind == TOPIC else None

    def has_node(self, address: str) -> bool:
        """Return whether an address names an existing queue or exchange."""
        return address in self.queues or self._topic(address) is not None

    def _topic(self, address: str) -> Topic | None:
        exchange = self.exchanges.get(address)
        if exchange is not None:
            return Topic(exchange)
        name, slash, key = address.partition("/")
        exchange = self.exchanges.get(name) if slash else None
        return None if exchange is None else Topic(exchange, key)

    def declare(self, name: str, settings: Mapping[str, Any]) -> Queue:
        """Create a queue, or replace the settings of an existing one."""
        queue = self.queues.get(name) if isinstance(name, str) else None
        if queue is None:
            check_queue_name(name, "a queue")
        checked = QueueSettings.from_mapping(settings, f"the queue {name!r}")
        if queue is None:
            try:
                self.check_queue_limit()
            except Rejection as rejection:
                raise ResourceAllocationError(f"cannot create the queue {name!r}: {rejection}") from None
            return self._create(name, checked)
        queue.change(checked)
        return queue

    def create_temporary(self, options: NodeOptions, owner: object) -> Queue | Exchange:
        """Create a uniquely named queue or exchange. If it has an owner, only that connection may receive from it."""
        name = f"{TEMPORARY}{token_hex(16)}"
        node: Queue | Exchange
        if options.topic:
            node = self.exchanges.create(name, options.type, options.exchange_settings, owner)
        else:
            self.check_queue_limit()
            node = self._create(name, options.queue_settings, owner)
        self.lifetimes.register(node, options.lifetime)
        return node

    def create_unlisted(self, owner: object) -> Queue:
        """Create a private queue that is not in ``queues``, so it has no address and ``max_queues`` ignores it.

        The caller must delete it.
        """
        return Queue(f"{TEMPORARY}{token_hex(16)}", DEFAULT_SETTINGS, self._host, owner)

    def create_reserved(self, name: str) -> Queue:
        """Create a queue for a subscription or during recovery, without checking its name or ``max_queues``."""
        return self._create(name, DEFAULT_SETTINGS)

    def delete(self, queue: Queue) -> None:
        """Delete a queue and its messages, and notify its consumers and producers."""
        # A subscriber may reject a message and close in the same step.
        self._host.finish_dead_letters(queue)
        if self.queues.get(queue.name) is queue:
            del self.queues[queue.name]
        queue.deleted = True
        self._host.cancel_timers(queue)
        self.exchanges.unbind_everywhere(queue)
        self.subscriptions.forget(queue)
        self.lifetimes.forget(queue)
        for consumer in list(queue.consumers.values()):
            consumer.queue_deleted()
        for producer in list(queue.producers):
            producer.queue_deleted()
        queue.unblock_producers()  # those that reached it through an exchange or an anonymous link
        queue.clear()

    def delete_exchange(self, exchange: Exchange) -> None:
        """Delete an exchange and its subscriptions, and notify its producers."""
        queues = dict.fromkeys(bound.queue for bound in exchange.table if bound.queue is not None)
        self.exchanges.remove(exchange)
        self.freezes.on_exchange_deleted(exchange)
        for queue in queues:
            subscription = self.subscriptions.of(queue)
            if subscription is not None and subscription.spec.exchange is exchange:
                self.delete(queue)

    def _default_settings(self, name: str) -> QueueSettings:
        """Return the settings for an auto-created queue. A configured queue that was deleted gets its settings back."""
        return self.config.queues.get(name, DEFAULT_SETTINGS)

    def _create(self, name: str, settings: QueueSettings, owner: object = None) -> Queue:
        queue = self.queues[name] = self._host.create_queue(name, settings, owner)
        return queue

    # --- dead letters

    def dead_letter(self, queue: Queue, entry: Entry, reason: str, error: AmqpError | str | None) -> None:
        """Move an acquired message to its queue's dead-letter queue.

        Drop the message if the queue has no dead-letter queue or is its own.
        """
        # Copy before removing, so that an interrupt in between cannot lose a stored message.
        self._dispose_of(queue, entry, queue.settings.dead_letter, reason, error)
        entry.state = ACQUIRED
        queue.archive(entry)
        queue.dead_lettered += 1

    def forward_expired(self, queue: Queue, entry: Entry) -> None:
        """Move an expired, already removed message to the expiry address, if there is one."""
        self._dispose_of(queue, entry, queue.settings.expiry_address, EXPIRED, None)

    def _dispose_of(self, queue: Queue, entry: Entry, name: str, reason: str, error: AmqpError | str | None) -> None:
        letter = self._move_to(queue, entry, name, reason, error)
        if self.on_dead_letter is not None:
            self.on_dead_letter(queue.name, entry.payload, reason, name, letter)

    def _move_to(
        self, queue: Queue, entry: Entry, name: str, reason: str, error: AmqpError | str | None
    ) -> bytes | None:
        """Add a dead letter to the named queue, and return it. Return None if the message is dropped instead."""
        if not name or name == queue.name or queue.has_deleted(entry) or not entry.payload:
            return None
        target, message = self.move_target(name), Arrival(entry.payload, entry.block.level.priority, entry.history)
        letter = dead_letter(queue.name, message, reason, error, self._host.now(), *self.describe_source(queue))
        self.mark_dead_letter(letter, queue.name)
        payload = letter.payload
        target.add(letter)
        return payload

    def mark_dead_letter(self, letter: Arrival, queue_name: str) -> None:
        """Do nothing. An emulation adds what its product records about a dead letter's queue."""

    def move_target(self, name: str) -> Queue:
        """Return a dead-letter queue or expiry address, creating it if necessary."""
        return self.queues.get(name) or self._create(name, self._default_settings(name))

    def describe_source(self, queue: Queue) -> tuple[str, tuple[str, str] | None]:
        """Return what a dead letter says of its queue: the kind, and for a subscription the topic and exchange."""
        subscription = self.subscriptions.of(queue)
        if subscription is not None:
            return "subscription", (subscription.spec.topic, subscription.spec.exchange.name)
        return "temporary-queue" if queue.name.startswith(TEMPORARY) else "queue", None
