"""The run-time form of bindings, and the results of matching a message against them.

Each binding counts the messages that it matches. To keep routing fast, a message only adds one *hit* to the cached
`Match`. The hits are *flushed*, that is, added to the counter of each binding, later.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from jmsish.broker.config.bindings import Binding, BindingOptions
from jmsish.broker.queues.entries import Arrival
from jmsish.broker.queues.queue import Queue
from jmsish.codec.message.selectors import Predicate
lazy from jmsish.broker.exchanges.exchange import Exchange

BindingFilter = Callable[[bytes, int, object], bool]
"""A binding's filter, called with the encoded message, its delivery count and the sending connection."""


def target_id(target: Queue | Exchange | Binding) -> str:
    """Return ``kind:name``, because a queue and an exchange may share a name."""
    if isinstance(target, Binding):
        return f"{target.kind}:{target.queue}"
    return f"{target.kind}:{target.name}"


class ActiveBinding:
    """A binding with the queue or exchange that it routes to (its *target*), its filter and its message counter."""

    __slots__ = (
        "accepts", "binding", "counted", "exchange", "is_filtered", "node", "options", "queue", "sole_match", "target",
    )  # fmt: skip

    def __init__(
        self, binding: Binding, target: Queue | Exchange, options: BindingOptions, accepts: BindingFilter | None
    ) -> None:
        self.binding = binding
        self.target = target_id(target)
        """The bound queue or exchange as ``kind:name``; see `target_id`."""
        self.node = target
        # Exactly one of these two is set, which saves routing a type check for every binding.
        self.queue = target if isinstance(target, Queue) else None
        self.exchange = None if isinstance(target, Queue) else target
        self.options = options
        self.accepts = _combine_filters(accepts, options.selects)
        """The binding's filter, or None to accept every message that matches the binding's key or headers."""
        self.is_filtered = accepts is not None
        """Whether ``accepts`` includes the filter of a subscription."""
        self.counted = 0
        """Matched messages, excluding hits that a Match has not flushed yet."""
        self.sole_match: Match | None = None
        """The Match shared by all keys that match only this binding; created on first use."""

    @property
    def matched(self) -> int:
        """The number of messages that the binding has matched. It can lag until `BindingTable.flush_hits` is called."""
        if self.sole_match is None or self.accepts is not None or self.queue is None:
            return self.counted  # filtered and exchange-to-exchange bindings count each message directly
        return self.counted + self.sole_match.hits

    def retire(self) -> None:
        """Move the hits of ``sole_match`` into ``counted`` and drop that match, once the binding has been removed."""
        self.counted, self.sole_match = self.matched, None


def _combine_filters(accepts: BindingFilter | None, selects: Predicate | None) -> BindingFilter | None:
    if selects is None:
        return accepts
    if accepts is None:
        return lambda payload, count, origin: selects(payload, count)
    return lambda payload, count, origin: selects(payload, count) and accepts(payload, count, origin)


class TargetQueues:
    """The target queues of a message, with the same enqueue interface as a single queue."""

    __slots__ = ("queues",)

    def __init__(self, queues: tuple[Queue, ...]) -> None:
        self.queues = queues

    @property
    def live_queues(self) -> tuple[Queue, ...]:
        """The queues that still exist. A deleted queue is not a reason to reject the message."""
        return tuple(queue for queue in self.queues if not queue.deleted)

    def append(self, payload: bytes, priority: int) -> None:
        """Enqueue a message in every queue. The message must have no expiry, delay, group or earlier delivery."""
        for queue in self.queues:
            if not queue.deleted:
                queue.append(payload, priority)

    def add(self, arrival: Arrival) -> None:
        """Enqueue a message in every queue, each with its own delivery history."""
        for queue in self.queues:
            if not queue.deleted:
                queue.add(arrival.copy())

    def capacity_error(self, messages: int, size: int) -> str | None:
        """Return why one of the queues has no room for the messages, or None if all have room.

        A message goes to all its queues or to none, so one full queue is enough to refuse it.
        """
        for queue in self.queues:
            if queue.limited and not queue.deleted:
                reason = queue.capacity_error(messages, size)
                if reason is not None:
                    return reason
        return None


NO_TARGETS: Final = TargetQueues(())


class Match:
    """The bindings of an exchange that match a routing key or a set of headers, grouped for fast routing."""

    __slots__ = ("_unfiltered", "bindings", "filtered", "hits", "is_static", "skips_flush", "has_exchanges", "targets")

    def __init__(self, bindings: tuple[ActiveBinding, ...]) -> None:
        self.bindings = bindings
        self.hits = 0
        """Messages routed by this match that are not yet in the counters of its unfiltered queue bindings.

        Counting here costs one increment per message, however many bindings match.
        """
        self.skips_flush = len(bindings) < 2
        """Whether hits never need flushing: there is at most one binding, and its ``matched`` reads them directly."""
        self._unfiltered = tuple(
            binding for binding in bindings if binding.accepts is None and binding.queue is not None
        )
        self.filtered = tuple(
            (binding, binding.accepts, binding.queue)
            for binding in bindings
            if binding.accepts is not None and binding.queue is not None
        )
        self.has_exchanges = any(binding.exchange is not None for binding in bindings)
        # One copy for a queue, however many of its bindings match.
        self.targets = TargetQueues(
            tuple(dict.fromkeys(binding.queue for binding in self._unfiltered if binding.queue is not None))
        )
        self.is_static = bool(self.targets.queues) and not self.filtered and not self.has_exchanges
        """Whether every message goes to the same queues, without filters or further exchanges."""

    @classmethod
    def of(cls, bindings: Iterable[ActiveBinding]) -> Match:
        """Return the match for a set of distinct bindings."""
        matched = tuple(bindings)
        if len(matched) == 1:
            # The common case: all keys that lead to this one binding share a Match.
            (binding,) = matched
            match = binding.sole_match
            if match is None:
                match = binding.sole_match = cls(matched)
            return match
        return cls(matched) if matched else NO_MATCH

    def flush_hits(self) -> int:
        """Add the hits to the bindings' counters. Return the cost: 1 plus the number of counters updated."""
        hits, self.hits = self.hits, 0
        if not hits:
            return 1
        for binding in self._unfiltered:
            binding.counted += hits
        return 1 + len(self._unfiltered)

    def select(self, payload: bytes, count: int, origin: object) -> TargetQueues:
        """Return the queues of the unfiltered bindings, plus those of the bindings whose filter accepts the message."""
        queues = dict.fromkeys(self.targets.queues)
        for binding, accepts, queue in self.filtered:
            if accepts(payload, count, origin):
                binding.counted += 1
                queues[queue] = None
        return TargetQueues(tuple(queues))


NO_MATCH: Final = Match(())
