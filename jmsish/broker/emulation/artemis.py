"""Apache Artemis: fully qualified queue names of the form ``address::queue``."""

from __future__ import annotations

from jmsish.broker.common.errors import (
    INVALID_FIELD,
    NOT_FOUND,
    UNAUTHORIZED_ACCESS,
    Refusal,
)
from jmsish.broker.config import BrokerConfig
from jmsish.broker.config.bindings import TOPIC
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.emulation.profiles import Emulation
from jmsish.broker.nodes.filters import DEFAULT_KEYS
from jmsish.broker.nodes.registry import QUEUE, Topic
from jmsish.broker.nodes.subscriptions import NodeHost
from jmsish.broker.queues.queue import Queue
from jmsish.broker.security.permissions import PERMISSIVE, Grant


class ArtemisNodes(EmulatedNodes):
    """Maps a multicast queue to a queue bound to the topic, and an anycast address to an alias of its queue."""

    def __init__(self, config: BrokerConfig, host: NodeHost, emulation: Emulation) -> None:
        self._anycast_queues: dict[str, Queue] = {}
        super().__init__(config, host, emulation)

    def resolve(self, address: str, kind: str | None = None, grant: Grant = PERMISSIVE) -> Queue | Topic:
        address, separator, name = address.partition("::")
        if address in ("activemq.management", "activemq.notifications"):
            raise self.emulation.unsupported(f"the management address {address!r}")
        if kind == QUEUE and self.is_resolving_source and {"*", "#"} & set(address.split(".")):
            raise self.emulation.unsupported(f"wildcard queues ({address!r})")
        if not separator:
            alias = None if kind == TOPIC else self._anycast_queues.get(address)
            return super().resolve(address, kind, grant) if alias is None else alias
        if not (address and name):
            raise Refusal(INVALID_FIELD, f"invalid name {address + separator + name!r}: expected address::queue")
        queue = self.queues.get(name)
        if queue is None:
            create = self._create_anycast if kind == QUEUE else self._create_multicast
            return create(address, name, grant)
        topic = self._multicast_address(address)
        is_anycast = name == address or self._anycast_queues.get(address) is queue
        if not (is_anycast or self._is_bound(queue, topic.exchange, topic.key)):
            raise Refusal(NOT_FOUND, f"Queue: {name!r} does not exist for address {address!r}")
        return queue

    def delete(self, queue: Queue) -> None:
        super().delete(queue)
        self._anycast_queues = {address: other for address, other in self._anycast_queues.items() if other is not queue}

    def _multicast_address(self, address: str) -> Topic:
        return self._topic(address) or Topic(self.exchanges.topic, address)

    def _create_anycast(self, address: str, name: str, grant: Grant) -> Queue:
        if address in self._anycast_queues or address in self.queues:
            raise self.emulation.unsupported(f"several anycast queues on one address ({address!r})")
        queue = self._anycast_queues[address] = self._auto_create(name, grant)
        return queue

    def _create_multicast(self, address: str, name: str, grant: Grant) -> Queue:
        if not (grant.may_bind and grant.sources(address)):
            raise Refusal(UNAUTHORIZED_ACCESS, f"adding a queue to {address!r} is not permitted (may_bind, sources)")
        topic = self._multicast_address(address)
        key = DEFAULT_KEYS[topic.exchange.type] if topic.key is None else topic.key
        self._check_bindable(topic.exchange, key)
        queue = self._auto_create(name, grant)
        self._bind(queue, topic.exchange, key)
        return queue

    def _auto_create(self, name: str, grant: Grant) -> Queue:
        # The link was authorised for the qualified name only, but the queue is also reachable by its own name.
        if not (grant.sources(name) or grant.targets(name)):
            raise Refusal(UNAUTHORIZED_ACCESS, f"creating the queue {name!r} is not permitted (sources, targets)")
        queue = super().resolve(name, QUEUE, grant)
        if isinstance(queue, Topic):
            raise self.emulation.unsupported(f"a queue with the name of an exchange ({name!r})")
        return queue
