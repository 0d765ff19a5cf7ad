"""Immutable binding tables, one class per exchange type.

A change creates a new table that shares most of its tree structure with the old one. Only the path to the changed entry
is copied, so a change is cheap even with 100,000 bindings. Each table caches its own matches, so the cache never needs
invalidating.

Each binding counts the messages that it matches. To keep routing fast, a message only adds one *hit* to the cached
`Match`. The hits are later *flushed*, that is, added to the counter of each binding in that match.

A binding's *target* is the queue or exchange that it routes to. A *target id* identifies it as ``kind:name``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, Final

from jmsish.broker.common.header_match import Criteria, Marker, PropertyReader, property_reader
from jmsish.broker.common.persistent_map import PersistentMap
from jmsish.broker.common.topic_trie import Node, find_matches, with_item, without_item, without_items
from jmsish.broker.config.bindings import DIRECT, FANOUT, HEADERS, TOPIC
from jmsish.broker.exchanges.bindings import ActiveBinding, Match

MAX_CACHED_MATCHES: Final = 4096
MAX_CACHED_KEY_LENGTH: Final = 256
FLUSH_BATCH: Final = 2000
"""Roughly how many binding counters `BindingTable.retire` updates (about 0.1 ms). The others are updated later."""

_Bindings = tuple[ActiveBinding, ...]


class BindingTable:
    """A snapshot of an exchange's bindings. Subclasses provide the index used for matching."""

    __slots__ = ("_flush_on_evict", "_targets", "_unflushed", "cache", "size")

    def __init__(self, unflushed: list[Match] | None = None) -> None:
        self._targets: PersistentMap[PersistentMap[ActiveBinding]] = PersistentMap()
        self.size = 0
        self.cache: dict[Any, Match] = {}
        """Recent matches: by routing key (direct, topic), by property values (headers), or under None (fanout)."""
        self._flush_on_evict: list[Match] = []
        """The cached matches whose hits must be flushed when the cache is cleared: those with several bindings."""
        self._unflushed: list[Match] = [] if unflushed is None else unflushed
        """Matches that are not in the cache but may still have hits to flush.

        The tables derived from this one share the list. Each call of `_cache_match` flushes two entries, which keeps
        the list short without a long pause.
        """

    def find(self, target: str, key: str) -> ActiveBinding | None:
        """Return the binding for a target id and normalised key, or None."""
        keys = self._targets.get(target)
        return None if keys is None else keys.get(key)

    def has_target(self, target: str) -> bool:
        return self._targets.get(target) is not None

    def for_target(self, target: str) -> list[ActiveBinding]:
        """Return the bindings of a target id."""
        keys = self._targets.get(target)
        return [] if keys is None else [binding for _, binding in keys.items()]

    def for_key(self, key: str) -> list[ActiveBinding]:
        """Return the bindings with exactly this key."""
        return [binding for binding in self if binding.binding.key == key]

    def __iter__(self) -> Iterator[ActiveBinding]:
        for _, keys in self._targets.items():
            for _, binding in keys.items():
                yield binding

    def bind[T: BindingTable](self: T, active: ActiveBinding) -> T:
        """Return a new table with the binding added. The binding must not be in this table yet."""
        table = type(self)(self._unflushed)
        binding = active.binding
        keys: PersistentMap[ActiveBinding] = self._targets.get(active.target) or PersistentMap()
        table._targets = self._targets.put(active.target, keys.put(binding.key, active))
        table.size = self.size + 1
        self._index_into(table, active, True)
        return table

    def unbind[T: BindingTable](self: T, binding: ActiveBinding) -> T:
        """Return a new table without the binding. The binding must be in this table."""
        table = type(self)(self._unflushed)
        keys = self._targets.get(binding.target)
        assert keys is not None
        keys = keys.without(binding.binding.key)
        targets = self._targets
        table._targets = targets.put(binding.target, keys) if keys.size else targets.without(binding.target)
        table.size = self.size - 1
        self._index_into(table, binding, False)
        return table

    def unbind_all[T: BindingTable](self: T, bindings: list[ActiveBinding]) -> T:
        """Return a table without the given bindings, which must be all those of one target."""
        table = type(self)(self._unflushed)
        table._targets = self._targets.without(bindings[0].target)
        table.size = self.size - len(bindings)
        self._index_without(table, bindings)
        return table

    def _index_into[T: BindingTable](self: T, table: T, binding: ActiveBinding, add: bool) -> None:
        """Set the index of the new ``table`` to this table's index with one binding added or removed."""
        raise NotImplementedError

    def _index_without[T: BindingTable](self: T, table: T, bindings: list[ActiveBinding]) -> None:
        """Set the index of the new ``table`` to this table's index without the bindings.

        This copies less of the index than removing them one at a time would.
        """
        raise NotImplementedError

    def match(self, key: str, payload: bytes) -> Match:
        """Return the bindings that match a message."""
        match = self.cache.get(key)
        if match is None:
            match = self._cache_match(key, Match.of(self._matching(key)), len(key) <= MAX_CACHED_KEY_LENGTH)
        return match

    def _cache_match(self, key: Any, match: Match, cacheable: bool) -> Match:
        unflushed = self._unflushed
        for _ in range(min(2, len(unflushed))):
            unflushed.pop().flush_hits()
        if cacheable:
            if len(self.cache) >= MAX_CACHED_MATCHES:
                self.retire()
            self.cache[key] = match
            if not match.skips_flush:
                self._flush_on_evict.append(match)
        elif not match.skips_flush:
            unflushed.append(match)
        return match

    def retire(self) -> None:
        """Clear the cache, because it is full or the table has been replaced.

        Hits are flushed for about ``FLUSH_BATCH`` bindings now. The remaining matches wait in ``_unflushed``.
        """
        budget = FLUSH_BATCH
        for match in self._flush_on_evict:
            if budget > 0:
                budget -= match.flush_hits()
            else:
                self._unflushed.append(match)
        self._flush_on_evict.clear()
        self.cache.clear()

    def flush_hits(self) -> None:
        """Bring the counters of all bindings up to date."""
        for match in (*self._flush_on_evict, *self._unflushed):
            match.flush_hits()
        self._unflushed.clear()

    def _matching(self, key: str) -> Iterable[ActiveBinding]:
        raise NotImplementedError


class DirectTable(BindingTable):
    """Matches keys exactly. The empty key matches messages without a subject."""

    __slots__ = ("_keys",)

    def __init__(self, unflushed: list[Match] | None = None) -> None:
        super().__init__(unflushed)
        self._keys: PersistentMap[_Bindings] = PersistentMap()

    def for_key(self, key: str) -> list[ActiveBinding]:
        return list(self._keys.get(key) or ())

    def _index_into(self, table: DirectTable, binding: ActiveBinding, add: bool) -> None:
        table._keys = _update_index(self._keys, binding.binding.key, binding, add)

    def _index_without(self, table: DirectTable, bindings: list[ActiveBinding]) -> None:
        table._keys = _remove_from_index(self._keys, ((binding.binding.key, binding) for binding in bindings))

    def match(self, key: str, payload: bytes) -> Match:
        """Return the bindings with exactly this key.

        An uncached lookup is cheap here, so a full cache is not cleared to make room for a key that has at most one
        binding.
        """
        match = self.cache.get(key)
        if match is None:
            bindings = self._keys.get(key) or ()
            match = Match.of(bindings)
            if not match.skips_flush or len(self.cache) < MAX_CACHED_MATCHES:
                self._cache_match(key, match, len(key) <= MAX_CACHED_KEY_LENGTH)
        return match


class TopicTable(BindingTable):
    """Matches keys against wildcard patterns in a trie."""

    __slots__ = ("_root",)

    def __init__(self, unflushed: list[Match] | None = None) -> None:
        super().__init__(unflushed)
        self._root: Node[ActiveBinding] = Node()

    def _index_into(self, table: TopicTable, binding: ActiveBinding, add: bool) -> None:
        change = with_item if add else without_item
        table._root = change(self._root, binding.binding.key, binding)

    def _index_without(self, table: TopicTable, bindings: list[ActiveBinding]) -> None:
        table._root = without_items(self._root, ((binding.binding.key, binding) for binding in bindings))

    def _matching(self, key: str) -> Iterable[ActiveBinding]:
        return find_matches(self._root, key)

    @property
    def is_empty(self) -> bool:
        """Whether the index is empty."""
        return self._root.is_empty


class FanoutTable(BindingTable):
    """Matches every message. A binding's key is ignored in routing; it only tells a target's bindings apart."""

    __slots__ = ()

    def _index_into(self, table: FanoutTable, binding: ActiveBinding, add: bool) -> None: ...

    def _index_without(self, table: FanoutTable, bindings: list[ActiveBinding]) -> None: ...

    def match(self, key: str, payload: bytes) -> Match:
        match = self.cache.get(None)
        if match is None:
            match = self._cache_match(None, Match.of(self), True)
        return match


class HeadersTable(BindingTable):
    """Matches application properties. A binding's key is ignored in routing; it only tells a target's bindings apart.

    An ``x-match: all`` binding is indexed by its *shape* (the property names that it tests), then by the values that it
    expects. An ``x-match: any`` binding is indexed under each of its (name, value) pairs. The cost of matching a
    message grows with the number of distinct shapes.
    """

    __slots__ = ("_any_index", "_all_index", "_names", "_read")

    def __init__(self, unflushed: list[Match] | None = None) -> None:
        super().__init__(unflushed)
        self._all_index: PersistentMap[PersistentMap[_Bindings]] = PersistentMap()
        self._any_index: PersistentMap[_Bindings] = PersistentMap()
        self._names: PersistentMap[int] = PersistentMap()
        """The number of bindings that test each property."""
        self._read: PropertyReader | None = None
        """Extracts the tested properties from an encoded message.

        It is built when the first message is matched, so that adding many bindings does not rebuild it each time.
        """

    def _index_into(self, table: HeadersTable, binding: ActiveBinding, add: bool) -> None:
        criteria = binding.options.criteria
        assert criteria is not None
        table._all_index, table._any_index = self._all_index, self._any_index
        if criteria.match_all:
            by_values: PersistentMap[_Bindings] = self._all_index.get(criteria.shape) or PersistentMap()
            by_values = _update_index(by_values, criteria.values, binding, add)
            index, shape = self._all_index, criteria.shape
            table._all_index = index.put(shape, by_values) if by_values.size else index.without(shape)
        else:
            for entry in criteria.entries:
                table._any_index = _update_index(table._any_index, entry, binding, add)
        table._names = _update_counts(self._names, [criteria], 1 if add else -1)
        self._share_reader(table)

    def _index_without(self, table: HeadersTable, bindings: list[ActiveBinding]) -> None:
        match_all: dict[Any, list[tuple[Any, ActiveBinding]]] = {}
        match_any: list[tuple[Any, ActiveBinding]] = []
        all_criteria: list[Criteria] = []
        for binding in bindings:
            criteria = binding.options.criteria
            assert criteria is not None
            all_criteria.append(criteria)
            if criteria.match_all:
                match_all.setdefault(criteria.shape, []).append((criteria.values, binding))
            else:
                match_any.extend((entry, binding) for entry in criteria.entries)
        shapes: dict[Any, PersistentMap[_Bindings] | None] = {}
        for shape, removals in match_all.items():
            by_values = self._all_index.get(shape)
            assert by_values is not None
            by_values = _remove_from_index(by_values, removals)
            shapes[shape] = by_values if by_values.size else None
        table._all_index, table._any_index = (
            self._all_index.changed(shapes),
            _remove_from_index(self._any_index, match_any),
        )
        table._names = _update_counts(self._names, all_criteria, -1)
        self._share_reader(table)

    def _share_reader(self, table: HeadersTable) -> None:
        """Pass the property reader on to ``table`` if the change left the set of tested properties as it was."""
        same = table._names.size == self._names.size
        table._read = self._read if same else None

    def _values_of(self, payload: bytes) -> dict[str, Any]:
        """Read the properties that any binding tests."""
        read = self._read
        if read is None:
            read = self._read = property_reader(frozenset(name for name, _ in self._names.items()))
        return read(payload)

    def match(self, key: str, payload: bytes) -> Match:
        values = self._values_of(payload)
        cache_key = tuple(values.items())
        match = self.cache.get(cache_key)
        if match is None:
            texts = [value for value in values.values() if isinstance(value, (str, bytes))]
            cacheable = all(len(text) <= MAX_CACHED_KEY_LENGTH for text in texts)
            match = self._cache_match(cache_key, Match.of(self._matching_values(values)), cacheable)
        return match

    def _matching_values(self, values: dict[str, Any]) -> list[ActiveBinding]:
        matches: dict[ActiveBinding, None] = {}
        for shape, by_values in self._all_index.items():
            if all(name in values for name, _ in shape):
                key = tuple(values[name] for name, presence in shape if not presence)
                matches.update(dict.fromkeys(by_values.get(key) or ()))
        if self._any_index.size:
            for name, value in values.items():
                matches.update(dict.fromkeys(self._any_index.get((name, value)) or ()))
                matches.update(dict.fromkeys(self._any_index.get((name, Marker.PRESENT)) or ()))
        return list(matches)

    @property
    def is_empty(self) -> bool:
        """Whether the index is empty."""
        return not (self._all_index.size or self._any_index.size or self._names.size)


def _update_index(
    index: PersistentMap[_Bindings], name: Any, binding: ActiveBinding, add: bool
) -> PersistentMap[_Bindings]:
    """Return a new index with one binding added to, or removed from, the entry for ``name``."""
    bindings = index.get(name) or ()
    if add:
        return index.put(name, (*bindings, binding))
    position = bindings.index(binding)
    bindings = bindings[:position] + bindings[position + 1 :]
    return index.put(name, bindings) if bindings else index.without(name)


def _remove_from_index(
    index: PersistentMap[_Bindings], removals: Iterable[tuple[Any, ActiveBinding]]
) -> PersistentMap[_Bindings]:
    """Return the index without the given (name, binding) pairs."""
    by_name: dict[Any, set[ActiveBinding]] = {}
    for name, binding in removals:
        by_name.setdefault(name, set()).add(binding)
    remaining: dict[Any, _Bindings | None] = {}
    for name, dropped in by_name.items():
        remaining[name] = tuple(binding for binding in index.get(name) or () if binding not in dropped) or None
    return index.changed(remaining)


def _update_counts(names: PersistentMap[int], all_criteria: Iterable[Criteria], step: int) -> PersistentMap[int]:
    steps = Counter(name for criteria in all_criteria for name, _ in criteria.entries)
    return names.changed({name: (names.get(name) or 0) + step * times or None for name, times in steps.items()})


TABLES: Final[dict[str, type[BindingTable]]] = {
    DIRECT: DirectTable, TOPIC: TopicTable, FANOUT: FanoutTable, HEADERS: HeadersTable
}  # fmt: skip
