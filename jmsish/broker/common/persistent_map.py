"""An immutable mapping that is cheap to update, for binding tables and the topic trie."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping
from typing import Any, Final

_LOAD_FACTOR: Final = 4


class PersistentMap[V]:
    """An immutable mapping whose update methods return a modified copy.

    It has about sqrt(n) buckets of sqrt(n) entries, so one update copies about 2 * sqrt(n) references.
    """

    __slots__ = ("buckets", "mask", "size")

    def __init__(self, buckets: tuple[dict[Any, V], ...] = ({},), size: int = 0) -> None:
        self.buckets = buckets
        self.mask = len(buckets) - 1
        self.size = size

    def get(self, name: Hashable) -> V | None:
        return self.buckets[hash(name) & self.mask].get(name)

    def put(self, name: Hashable, value: V) -> PersistentMap[V]:
        index = hash(name) & self.mask
        bucket = self.buckets[index]
        size = self.size + (name not in bucket)
        return self._with(index, {**bucket, name: value}, size)

    def without(self, name: Hashable) -> PersistentMap[V]:
        index = hash(name) & self.mask
        bucket = self.buckets[index]
        if name not in bucket:
            return self
        return self._with(index, {key: value for key, value in bucket.items() if key != name}, self.size - 1)

    def _with(self, index: int, bucket: dict[Any, V], size: int) -> PersistentMap[V]:
        return PersistentMap(_resized((*self.buckets[:index], bucket, *self.buckets[index + 1 :]), size), size)

    def changed(self, values: Mapping[Any, V | None]) -> PersistentMap[V]:
        """Apply many updates, copying each bucket once. A value of None removes its key."""
        buckets = list(self.buckets)
        copied: set[int] = set()
        for name, value in values.items():
            index = hash(name) & self.mask
            if index not in copied:
                copied.add(index)
                buckets[index] = dict(buckets[index])
            if value is None:
                buckets[index].pop(name, None)
            else:
                buckets[index][name] = value
        size = sum(map(len, buckets))
        return PersistentMap(_resized(tuple(buckets), size), size)

    def items(self) -> Iterator[tuple[Any, V]]:
        for bucket in self.buckets:
            yield from bucket.items()


def _resized[V](buckets: tuple[dict[Any, V], ...], size: int) -> tuple[dict[Any, V], ...]:
    """Grow or shrink the bucket count to suit ``size`` entries."""
    while size > _LOAD_FACTOR * len(buckets) ** 2:
        buckets = _rehashed(buckets, len(buckets) * 2)
    while len(buckets) > 1 and size < len(buckets) ** 2 // _LOAD_FACTOR:
        buckets = _rehashed(buckets, len(buckets) // 2)
    return buckets


def _rehashed[V](buckets: tuple[dict[Any, V], ...], count: int) -> tuple[dict[Any, V], ...]:
    result: tuple[dict[Any, V], ...] = tuple({} for _ in range(count))
    for bucket in buckets:
        for name, value in bucket.items():
            result[hash(name) & (count - 1)][name] = value
    return result
