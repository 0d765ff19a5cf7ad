"""The registry that declares, finds and deletes a broker's exchanges.

A binding's *target* is the queue or exchange that it routes to. A *target id* identifies it as ``kind:name``. An
*alternate* is the exchange that receives another exchange's unroutable messages.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from jmsish.broker.config.bindings import DIRECT
from jmsish.broker.config.exchanges import AMQ_TOPIC, PREDECLARED, check_name, check_type
from jmsish.broker.config.root import BrokerConfig
from jmsish.broker.config.settings import ExchangeSettings
from jmsish.broker.exchanges.bindings import ActiveBinding, target_id
from jmsish.broker.exchanges.exchange import Exchange, NamelessExchange, Publisher
from jmsish.broker.exchanges.tables import TABLES
from jmsish.broker.queues.queue import Queue
from jmsish.errors import InvalidDestinationError

NAMELESS: Final = ""
"""The name of the exchange in which every queue is bound by its own name."""

DEFAULT_EXCHANGE_SETTINGS: Final = ExchangeSettings()
_DURABLE: Final = ExchangeSettings(durable=True)


class ExchangeRegistry:
    """Holds exchanges by name and tracks where each target is bound."""

    def __init__(self, queues: Mapping[str, Queue] | None = None) -> None:
        self._by_name: dict[str, Exchange] = {}
        self._by_target: dict[str, dict[Exchange, None]] = {}
        """For each target id, the exchanges that have a binding to it."""
        self.frozen: dict[Exchange, None] = {}
        """The frozen exchanges. They may have uncommitted bindings, which ``_by_target`` does not list yet."""
        self.queues: Mapping[str, Queue] = {} if queues is None else queues
        self.on_change: Callable[[Exchange, Sequence[ActiveBinding] | None], None] = lambda exchange, bindings: None
        """Notifies the store that an exchange has changed.

        The second argument is None if the exchange was created or its settings were changed. Otherwise it holds the
        bindings that were added or removed: all of them if the exchange was deleted.
        """
        self.on_delete: Callable[[Queue | Exchange], None] = lambda node: None
        """Notifies the store that a queue or exchange was deleted."""
        self.blocked_publishers: dict[Publisher, None] = {}
        """The links that wait for room in a queue to which an exchange may have led them."""
        self.auto_deletes = True
        """False during recovery, when an exchange only seems unused."""
        self.nameless = NamelessExchange(NAMELESS, DIRECT, _DURABLE, self)
        for name, type in PREDECLARED.items():
            self.create(name, type, _DURABLE)

    @property
    def topic(self) -> Exchange:
        """``amq.topic``, which serves the topics that have no exchange of their own."""
        return self._by_name[AMQ_TOPIC]

    def get(self, name: str) -> Exchange | None:
        """Return an exchange or None. The nameless exchange has no address and is never returned."""
        return self._by_name.get(name)

    def require(self, name: str) -> Exchange:
        """Return an exchange or raise InvalidDestinationError."""
        exchange = self._by_name.get(name) if isinstance(name, str) else None
        if exchange is None:
            raise InvalidDestinationError(f"there is no exchange {name!r}")
        return exchange

    def queue(self, name: str) -> Queue:
        """Return a queue or raise InvalidDestinationError."""
        queue = self.queues.get(name) if isinstance(name, str) else None
        if queue is None:
            raise InvalidDestinationError(f"there is no queue {name!r}")
        return queue

    def __iter__(self) -> Iterator[Exchange]:
        return iter(self._by_name.values())

    def declare_configured(self, config: BrokerConfig) -> None:
        """Create the configured exchanges and bindings. The queues must already exist."""
        # Two passes, because an alternate may be listed after the exchange that uses it.
        for name, exchange in config.exchanges.items():
            self.declare(name, exchange.type, {**exchange.settings, "alternate": None})
        for name, exchange in config.exchanges.items():
            self.declare(name, exchange.type, exchange.settings)
        for binding in config.bindings:
            self.require(binding.exchange).rebind(add=[binding])

    def declare(self, name: str, type: str, settings: Mapping[str, Any] | None = None) -> Exchange:
        """Create an exchange, or merge the settings into an existing one of the same type.

        An invalid name, type or setting raises ValueError or TypeError.
        """
        where = f"the exchange {name!r}"
        check_type(type, where)
        existing = self._by_name.get(name) if isinstance(name, str) else None
        if existing is None:
            check_name(name)
            return self.create(name, type, ExchangeSettings.from_mapping(settings or {}, where))
        if existing.type != type:
            raise ValueError(f"{where} already exists, and its type is {existing.type!r}, not {type!r}")
        if settings:
            changed = ExchangeSettings.from_mapping(settings, where, existing.settings)
            if name in PREDECLARED and (changed.auto_delete or not changed.durable):
                raise ValueError(f"{where} is predeclared: it must be durable and cannot be auto-deleted")
            existing.apply_settings(changed)
            self.routes_changed()
        return existing

    def create(
        self, name: str, type: str, settings: ExchangeSettings = DEFAULT_EXCHANGE_SETTINGS, owner: object = None
    ) -> Exchange:
        """Create an exchange without validating its name."""
        exchange = Exchange(name, type, settings, self, owner)
        self._by_name[name] = exchange
        return exchange

    def check_deletable(self, exchange: Exchange) -> None:
        """Raise ValueError if the exchange is predeclared or in use as an alternate."""
        if exchange.name in PREDECLARED or exchange is self.nameless:
            raise ValueError(f"the exchange {exchange.name!r} is predeclared and cannot be deleted")
        if exchange.alternate_of:
            users = ", ".join(repr(other.name) for other in exchange.alternate_of)
            raise ValueError(f"the exchange {exchange.name!r} is the alternate of {users}")

    def remove(self, exchange: Exchange) -> None:
        """Delete an exchange and notify its publishers. The caller cleans up its subscriptions."""
        if self._by_name.get(exchange.name) is exchange:
            del self._by_name[exchange.name]
        exchange.deleted = True
        bindings = list(exchange.table)
        for binding in bindings:
            binding.retire()
        exchange.table = TABLES[exchange.type]()
        self.reindex(exchange, bindings)
        for other in list(exchange.alternate_of):
            other.apply_settings(replace(other.settings, alternate=None))
        if exchange.alternate is not None:
            exchange.alternate.release_alternate(exchange)
        self.unbind_everywhere(exchange)
        for publisher in list(exchange.publishers):
            publisher.exchange_deleted()
        self.routes_changed()

    def routes_changed(self) -> None:
        """Let the blocked publishers find out whether their messages still go to a full queue."""
        for publisher in list(self.blocked_publishers):
            publisher.routes_changed()

    def unbind_everywhere(self, target: Queue | Exchange) -> None:
        """Remove all bindings to a deleted queue or exchange."""
        self.on_delete(target)
        for exchange in (*self._by_target.pop(target_id(target), ()), *self.frozen):
            exchange.unbind_all(target_id(target))

    def reindex(self, exchange: Exchange, bindings: Sequence[ActiveBinding]) -> None:
        """Call ``on_change`` and update ``_by_target`` after these bindings of the exchange were added or removed."""
        self.on_change(exchange, bindings)
        for target in dict.fromkeys(binding.target for binding in bindings):
            if exchange.table.has_target(target):
                self._by_target.setdefault(target, {})[exchange] = None
                continue
            exchanges = self._by_target.get(target)
            if exchanges is not None:
                exchanges.pop(exchange, None)
                if not exchanges:
                    del self._by_target[target]

    def delete_if_unused(self, exchange: Exchange) -> None:
        """Delete an auto-delete exchange that is no longer in use."""
        if exchange.settings.auto_delete and self.auto_deletes and not exchange.deleted and not exchange.is_used:
            self.remove(exchange)
