"""Address resolution and queue defaults shared by all emulations."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, replace
from typing import Any

from jmsish.broker.common.errors import Rejection
from jmsish.broker.common.names import SUBSCRIPTION, TEMPORARY
from jmsish.broker.config import BrokerConfig
from jmsish.broker.config.bindings import TOPIC, parse_binding
from jmsish.broker.config.settings import DEFAULT_SETTINGS, QueueSettings
from jmsish.broker.emulation.products import Emulation
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.exchanges.gates import GateClosed
from jmsish.broker.nodes.registry import NodeRegistry, Topic
from jmsish.broker.nodes.subscriptions import NodeHost
from jmsish.broker.queues.queue import Queue
from jmsish.broker.security.permissions import PERMISSIVE, Permissions
from jmsish.codec.conditions import INVALID_FIELD
from jmsish.engine.link import Link


class EmulatedNodes(NodeRegistry):
    """A node registry with the defaults of an emulated broker. Subclasses add its address syntax."""

    def __init__(self, config: BrokerConfig, host: NodeHost, emulation: Emulation) -> None:
        self.emulation = emulation
        self.attaching: Link | None = None
        """The link whose address is being resolved, or None for the address of an anonymous send."""
        super().__init__(replace(config, auto_create=config.auto_create and emulation.auto_create), host)

    @property
    def is_resolving_source(self) -> bool:
        """Whether the address being resolved is the source of a consumer's link, on which the broker is the sender."""
        return self.attaching is not None and self.attaching.is_sender

    def resolve(self, address: str, kind: str | None = None, permissions: Permissions = PERMISSIVE) -> Queue | Topic:
        if kind is None and self.emulation.topic_by_default and address not in self.queues:
            kind = TOPIC
        return super().resolve(address, kind, permissions)

    def declare(self, name: str, settings: Mapping[str, Any]) -> Queue:
        """Declare a queue, with the emulated broker's defaults for omitted settings."""
        if isinstance(name, str):
            defaults, standard = asdict(self._default_settings(name)), asdict(DEFAULT_SETTINGS)
            settings = {**{key: value for key, value in defaults.items() if value != standard[key]}, **settings}
        queue = super().declare(name, settings)
        # `_create` takes settings that equal the bundled broker's defaults for omitted ones.
        if QueueSettings(**settings) == DEFAULT_SETTINGS and queue.settings != DEFAULT_SETTINGS:
            queue.change(DEFAULT_SETTINGS)
        return queue

    def _create(self, name: str, settings: QueueSettings, owner: object = None) -> Queue:
        if settings == DEFAULT_SETTINGS and owner is None and not name.startswith((TEMPORARY, SUBSCRIPTION)):
            settings = self._default_settings(name)
        return super()._create(name, settings, owner)

    def _default_settings(self, name: str) -> QueueSettings:
        """Return the product's defaults for a queue. A dead-letter queue gets no dead-letter queue of its own."""
        defaults = self.emulation.queue_defaults
        suffix = defaults.dead_letter.removeprefix("{}")
        is_dead_letter_queue = suffix != defaults.dead_letter and name.endswith(suffix)
        return replace(defaults, dead_letter="" if is_dead_letter_queue else defaults.dead_letter.format(name))

    def _is_bound(self, queue: Queue, exchange: Exchange, key: str | None) -> bool:
        """Return whether the queue is bound with this key, or with any key if it is None."""
        return any(bound.queue is queue and key in (None, bound.binding.key) for bound in exchange.table)

    def _bind(self, queue: Queue, exchange: Exchange, key: str) -> None:
        """Bind a queue to an exchange, which must not be frozen."""
        changes = exchange.changes()
        changes.bind(queue, key)
        changes.commit()

    def _check_bindable(self, exchange: Exchange, key: str) -> None:
        """Reject an invalid binding key.

        If the exchange is frozen, raise ``GateClosed``, which makes the attaching link wait until the freeze ends.
        """
        try:
            parse_binding(exchange.type, key, None)
        except ValueError as error:
            raise Rejection(INVALID_FIELD, str(error)) from None
        if exchange.gate.closed:
            raise GateClosed(exchange.gate, exchange)
