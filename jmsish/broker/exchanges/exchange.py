"""An exchange: routes messages through its binding table and counts the outcomes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, Protocol

from jmsish.broker.common.topic_trie import normalised
from jmsish.broker.config.bindings import DIRECT, EXCHANGE, HEADERS, TOPIC
from jmsish.broker.config.settings import ExchangeSettings
from jmsish.broker.exchanges.bindings import NOWHERE, Accepts, Bound, Routed
from jmsish.broker.exchanges.changeset import Changes, Item
from jmsish.broker.exchanges.gates import Gate, GateClosed, Waiter
from jmsish.broker.exchanges.routing import Way
from jmsish.broker.exchanges.tables import TABLES, Table
from jmsish.broker.queues.entries import Arrival
from jmsish.broker.queues.queue import Queue
from jmsish.errors import InvalidDestinationError

if TYPE_CHECKING:
    from jmsish.broker.exchanges.registry import Exchanges

DISCARD: Final = "discard"
REJECT: Final = "reject"
RELEASE: Final = "release"


class Publisher(Protocol):
    """A link that sends to an exchange."""

    def lost_exchange(self) -> None:
        """Handle the deletion of the exchange."""


class Exchange:
    """A direct, topic, fanout or headers exchange."""

    __slots__ = (
        "alternate", "alternate_of", "deleted", "dropped", "gate", "home", "last", "name", "octets", "owner",
        "publishers", "rejected", "released", "routed", "sequence", "settings", "simple", "table", "type", "unroutable",
    )  # fmt: skip
    kind: Final = EXCHANGE

    def __init__(
        self, name: str, type: str, settings: ExchangeSettings, registry: Exchanges, owner: object = None
    ) -> None:
        self.name = name
        self.type = type
        self.home = registry
        self.owner = owner
        """The connection a temporary topic belongs to."""
        self.table: Table = TABLES[type]()
        self.gate = Gate(name)
        """Holds back messages and binding changes while the exchange is frozen."""
        self.deleted = False
        self.publishers: dict[Publisher, None] = {}
        self.alternate: Exchange | None = None
        """Receives messages that reach no queue."""
        self.alternate_of: dict[Exchange, None] = {}
        """The exchanges that use this one as their alternate."""
        self.routed = self.dropped = self.rejected = self.released = self.octets = 0
        self.sequence = 0
        """The last sequence number assigned."""
        self.last: tuple[str, Arrival] | None = None
        """The last key and message, kept if ``initial_value`` is set."""
        self.change(settings)

    def change(self, settings: ExchangeSettings) -> None:
        """Apply settings. An invalid alternate raises ValueError or InvalidDestinationError and changes nothing."""
        alternate = None if settings.alternate is None else self.home.named(settings.alternate)
        if alternate is self:
            raise ValueError(f"the exchange {self.name!r} cannot be its own alternate")
        previous = self.alternate
        if alternate is not None:
            alternate.alternate_of[self] = None
        self.alternate, self.settings = alternate, settings
        self.unroutable = settings.unroutable or (REJECT if self.type == DIRECT else DISCARD)
        """The outcome of a message that reaches no queue, unless its link overrides it."""
        self.simple = alternate is None and not (settings.sequence or settings.initial_value)
        """Whether routing needs only a table lookup."""
        if not settings.initial_value:
            self.last = None
        if previous is not None and previous is not alternate:
            previous.serve_no_more(self)

    # --- routing

    @property
    def received(self) -> int:
        """The number of messages received, whatever their outcome."""
        return self.routed + self.dropped + self.rejected + self.released

    def route(
        self, key: str, payload: bytes, count: int, origin: object, unroutable: str | None = None
    ) -> Routed:  # hot path
        """Return the queues for a message, and count it. ``unroutable`` overrides the exchange's setting.

        Raise GateClosed if any exchange on the route is frozen. Nothing is counted then, and the caller retries
        later.
        """
        if self.gate.closed:
            raise GateClosed(self.gate, self)
        table = self.table
        match = table.cache.get(key)
        if match is None:
            match = table.match(key, payload)
        if match.is_easy and self.simple:
            self.octets += len(payload)
            self.routed += 1
            match.hits += 1
            return match.routed
        if match.leads_on or not self.simple:
            traversal = Way(key, payload, count, origin)
            traversal.follow(self)
            routed = traversal.end()
        else:
            self.octets += len(payload)
            match.hits += 1
            routed = match.chosen(payload, count, origin) if match.choosy else match.routed
        if routed.queues:
            self.routed += 1
        elif unroutable is None and self.unroutable == DISCARD:
            self.dropped += 1
        else:
            self.lose(unroutable or self.unroutable)
        return routed

    def lose(self, outcome: str) -> None:
        """Count a message that reached no queue."""
        if outcome == DISCARD:
            self.dropped += 1
        elif outcome == REJECT:
            self.rejected += 1
        else:
            self.released += 1

    def refuse(self) -> None:
        """Recount a routed message as rejected, because one of its queues is full."""
        self.routed -= 1
        self.rejected += 1

    def count(self, reached: bool) -> None:
        """Count a message from another exchange. A dead end here is not reported to the sender."""
        if reached:
            self.routed += 1
        else:
            self.dropped += 1

    def reach(self, key: str) -> tuple[Queue, ...] | None:
        """Return all queues that a key can reach, or None if that depends on message headers."""
        queues: dict[Queue, None] = {}
        seen: dict[Exchange, None] = {self: None}
        pending: list[Exchange] = [self]
        while pending:
            exchange = pending.pop()
            if exchange.type == HEADERS:
                return None
            onward = [exchange.alternate]
            for binding in exchange.table.match(key, b"").bounds:
                if binding.queue is not None:
                    queues[binding.queue] = None
                onward.append(binding.exchange)
            for target in onward:
                if target is not None and target not in seen:
                    seen[target] = None
                    pending.append(target)
        return tuple(queues)

    def send_initial(self, binding: Bound, previous: Table) -> None:
        """Send the last message to a new binding if it matches, unless an older binding already delivered it."""
        assert self.last is not None
        key, arrival = self.last
        payload = arrival.payload
        count = 0 if arrival.history is None else arrival.history.count
        if binding not in self.table.match(key, payload).bounds:
            return
        if binding.accepts is not None and not binding.accepts(payload, count, None):
            return
        if any(
            existing.target == binding.target and (existing.accepts is None or existing.accepts(payload, count, None))
            for existing in previous.match(key, payload).bounds
        ):
            return
        binding.counted += 1
        if binding.exchange is not None:
            Initial(binding.exchange, key, arrival, count).go()
        elif binding.queue is not None and binding.queue.capacity_error(1, len(payload)) is None:
            binding.queue.add(arrival.copy())

    # --- bindings

    def normal(self, key: str) -> str:
        """Normalise a binding key; raise ValueError or TypeError if it is invalid."""
        if not isinstance(key, str):
            raise TypeError(f"the key of a binding must be a str, not {type(key).__name__}")
        return normalised(key) if self.type == TOPIC else key

    def changes(self) -> Changes:
        """Start a set of binding changes."""
        return Changes(self)

    def _changes_if_open(self) -> Changes:
        if self.gate.closed:
            raise GateClosed(self.gate, self)
        return self.changes()

    def bind(
        self,
        target: Queue | Exchange,
        key: str = "",
        accepts: Accepts | None = None,
        arguments: Mapping[str, Any] | None = None,
        *,
        replace: bool = False,
    ) -> bool:
        """Bind a queue or exchange immediately; see :meth:`ChangeSet.bind`.

        Like ``unbind`` and ``rebind``, this raises GateClosed while the exchange is frozen.
        """
        changes = self._changes_if_open()
        changed = changes.bind(target, key, accepts, arguments, replace=replace)
        changes.put_in_force()
        return changed

    def unbind(self, target: Queue | Exchange, key: str = "") -> bool:
        """Remove a binding and return whether it existed. Equivalent patterns match."""
        changes = self._changes_if_open()
        changed = changes.unbind(target, key)
        changes.put_in_force()
        return changed

    def rebind(self, add: Iterable[Item] = (), remove: Iterable[Item] = ()) -> None:
        """Remove and add bindings atomically. If any item is invalid, nothing changes."""
        changes = self._changes_if_open()
        for item in remove:
            changes.remove(item)
        for item in add:
            changes.add(item)
        changes.put_in_force()

    def unbind_all(self, target: str) -> None:
        """Remove the bindings of a deleted target, now or when the current freeze ends."""
        hold = self.gate.hold
        if hold is not None:
            hold.target_gone(target)
            return
        changes = Changes(self)
        changes.unbind_all(target)
        changes.put_in_force()

    def bound(self, target: str, key: str) -> Bound:
        """Return a binding with its counter up to date; raise InvalidDestinationError if it does not exist."""
        binding = self.table.find(target, self.normal(key))
        if binding is None:
            kind, _, name = target.partition(":")
            raise InvalidDestinationError(f"{self.name!r} has no binding of the {kind} {name!r} with the key {key!r}")
        self.table.count()
        return binding

    def is_durable(self, binding: Bound) -> bool:
        """Return whether both ends of a binding are durable."""
        target = binding.queue or binding.exchange
        return self.settings.durable and target is not None and target.settings.durable

    # --- usage tracking for auto-delete

    def join(self, publisher: Publisher) -> None:
        """Register a sending link."""
        self.publishers[publisher] = None

    def leave(self, publisher: Publisher) -> None:
        """Unregister a sending link."""
        if self.publishers.pop(publisher, self) is None and not self.publishers:
            self.home.perhaps_unused(self)

    def serve_no_more(self, other: Exchange) -> None:
        """Stop being the alternate of another exchange."""
        self.alternate_of.pop(other, None)
        if not self.alternate_of:
            self.home.perhaps_unused(self)

    @property
    def is_used(self) -> bool:
        """Whether the exchange has bindings or publishers, is an alternate, or is frozen."""
        return bool(self.table.size or self.publishers or self.alternate_of or self.gate.closed)


class Initial(Waiter):
    """Delivers an exchange's last message to a newly bound exchange, waiting if that is frozen."""

    __slots__ = ("_arrival", "_count", "_exchange", "_key")

    def __init__(self, exchange: Exchange, key: str, arrival: Arrival, count: int) -> None:
        super().__init__()
        self._exchange = exchange
        self._key = key
        self._arrival = arrival
        self._count = count

    def go(self) -> None:
        """Enqueue in all target queues or none. There is no sender to report a failure to."""
        arrival = self._arrival
        try:
            routed = self._exchange.route(self._key, arrival.payload, self._count, None, DISCARD)
        except GateClosed as closed:
            closed.gate.come(self)
            return
        if routed.capacity_error(1, len(arrival.payload)) is None:
            routed.add(arrival)


class Nameless(Exchange):
    """The default exchange, which routes to the queue named by the key and has no other bindings."""

    __slots__ = ()

    def route(self, key: str, payload: bytes, count: int, origin: object, unroutable: str | None = None) -> Routed:
        self.octets += len(payload)
        queue = self.home.queues.get(key)
        if queue is None:
            self.lose(unroutable or self.unroutable)
            return NOWHERE
        self.routed += 1
        return Routed((queue,))

    def reach(self, key: str) -> tuple[Queue, ...] | None:
        queue = self.home.queues.get(key)
        return () if queue is None else (queue,)

    def changes(self) -> Changes:
        raise ValueError("cannot change the bindings of the nameless exchange: every queue is bound by its own name")
