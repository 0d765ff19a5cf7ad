"""Emulates the addresses of Apache Artemis, including fully qualified queue names (``address::queue``)."""

from __future__ import annotations

from typing import Any

from jmsish.broker.common.annotations import annotated
from jmsish.broker.common.errors import Rejection
from jmsish.broker.config.bindings import TOPIC
from jmsish.broker.config.settings import DEFAULT_SETTINGS, QueueSettings
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.nodes.filters import DEFAULT_KEYS
from jmsish.broker.nodes.registry import QUEUE, Topic
from jmsish.broker.queues.entries import Arrival
from jmsish.broker.queues.queue import Queue
from jmsish.broker.security.permissions import PERMISSIVE, Permissions
from jmsish.codec.conditions import INVALID_FIELD, NOT_FOUND, UNAUTHORIZED_ACCESS


class ArtemisNodes(EmulatedNodes):
    """Resolves ``address::queue``, where the address is multicast (like a topic) or anycast (like a queue).

    The queue of a multicast address is bound to the topic of that name. The queue of an anycast address is bound to
    ``amq.direct`` with the key ``address::``. That binding routes nothing: it records which address the queue belongs
    to, in a form that is stored and deleted with the queue.
    """

    def __init__(self, *arguments: Any) -> None:
        self._addresses: dict[str, str] = {}
        """The address of each queue that has been used under a fully qualified name."""
        super().__init__(*arguments)

    def resolve(self, address: str, kind: str | None = None, permissions: Permissions = PERMISSIVE) -> Queue | Topic:
        if "?" in address:
            raise self.emulation.unsupported(f"address parameters ({address!r})")
        address, separator, name = address.partition("::")
        if address in ("activemq.management", "activemq.notifications"):
            raise self.emulation.unsupported(f"the management address {address!r}")
        if kind == QUEUE and self.is_resolving_source and {"*", "#"} & set(address.split(".")):
            raise self.emulation.unsupported(f"wildcard queues ({address!r})")
        if not separator:
            alias = None if kind == TOPIC else self._anycast_queue(address)
            return super().resolve(address, kind, permissions) if alias is None else alias
        if not (address and name):
            raise Rejection(INVALID_FIELD, f"invalid name {address + separator + name!r}: expected address::queue")
        queue = self._resolve_qualified(address, name, kind, permissions)
        self._addresses[name] = address
        return queue

    def _resolve_qualified(self, address: str, name: str, kind: str | None, permissions: Permissions) -> Queue:
        queue = self.queues.get(name)
        if queue is None:
            if not (permissions.may_bind and permissions.sources(address)):
                raise Rejection(UNAUTHORIZED_ACCESS, f"adding a queue to {address!r} needs may_bind and sources")
            create = self._create_anycast if kind == QUEUE else self._create_multicast
            return create(address, name, permissions)
        if not self.has_queue(address, queue):
            raise Rejection(NOT_FOUND, f"Queue: {name!r} does not exist for address {address!r}")
        return queue

    def has_queue(self, address: str, queue: Queue) -> bool:
        topic = self._multicast_address(address)
        return self.is_anycast(address, queue) or self._is_bound(queue, topic.exchange, topic.key)

    def is_anycast(self, address: str, queue: Queue) -> bool:
        return queue.name == address or self._anycast_queue(address) is queue

    def routing_types(self, address: str) -> list[str]:
        """Return the routing types of an address. A topic counts only if it is declared or has a subscription."""
        queues = [queue for queue in self.queues.values() if self.has_queue(address, queue)]
        types = {"ANYCAST" if self.is_anycast(address, queue) else "MULTICAST" for queue in queues}
        return sorted(types if self._topic(address) is None else types | {"MULTICAST"})

    def address_of(self, queue: Queue) -> str:
        """Return the address of a queue that is no subscription's."""
        return self._addresses.get(queue.name, queue.name)

    def mark_dead_letter(self, letter: Arrival, queue_name: str) -> None:
        queue = self.queues.get(queue_name)
        address, name = (queue_name, queue_name) if queue is None else self._qualify(queue)
        letter.payload = annotated(letter.payload, {"x-opt-ORIG-ADDRESS": address, "x-opt-ORIG-QUEUE": name})

    def _qualify(self, queue: Queue) -> tuple[str, str]:
        """Return the address and the name that Artemis would give a queue."""
        subscription = self.subscriptions.of(queue)
        if subscription is None:
            return self.address_of(queue), queue.name
        name = subscription.name
        if subscription.shared and not subscription.durable:
            name += ":shared-volatile"
        scoped = f"{name}:global" if subscription.client_id is None else f"{subscription.client_id}.{name}"
        return subscription.spec.topic, scoped

    def _create(self, name: str, settings: QueueSettings, owner: object = None) -> Queue:
        # Artemis applies its address settings to subscriptions and temporary queues too.
        if settings == DEFAULT_SETTINGS:
            settings = self._default_settings(name)
        return super()._create(name, settings, owner)

    def delete(self, queue: Queue) -> None:
        self._addresses.pop(queue.name, None)
        super().delete(queue)

    def _anycast_binding(self, address: str) -> tuple[Exchange, str]:
        exchange = self.exchanges.get("amq.direct")
        assert exchange is not None
        return exchange, f"{address}::"

    def _anycast_queue(self, address: str) -> Queue | None:
        exchange, key = self._anycast_binding(address)
        return next((bound.queue for bound in exchange.table if bound.binding.key == key), None)

    def _multicast_address(self, address: str) -> Topic:
        return self._topic(address) or Topic(self.exchanges.topic, address)

    def _create_anycast(self, address: str, name: str, permissions: Permissions) -> Queue:
        if self._anycast_queue(address) is not None or address in self.queues:
            raise self.emulation.unsupported(f"several anycast queues on one address ({address!r})")
        return self._create_bound(name, *self._anycast_binding(address), permissions)

    def _create_multicast(self, address: str, name: str, permissions: Permissions) -> Queue:
        topic = self._multicast_address(address)
        key = DEFAULT_KEYS[topic.exchange.type] if topic.key is None else topic.key
        return self._create_bound(name, topic.exchange, key, permissions)

    def _create_bound(self, name: str, exchange: Exchange, key: str, permissions: Permissions) -> Queue:
        # The link was authorised for the qualified name only, but the queue is also reachable by its own name.
        if not (permissions.sources(name) or permissions.targets(name)):
            raise Rejection(UNAUTHORIZED_ACCESS, f"creating the queue {name!r} is not permitted (sources, targets)")
        self._check_bindable(exchange, key)
        queue = super().resolve(name, QUEUE, permissions)
        if isinstance(queue, Topic):
            raise self.emulation.unsupported(f"a queue with the name of an exchange ({name!r})")
        self._bind(queue, exchange, key)
        return queue
