"""A set of weakly referenced objects that threads can share without a lock."""

from __future__ import annotations

from collections.abc import Iterator
from weakref import ref


class WeakRegistry[T]:
    """Like ``weakref.WeakSet``, whose iteration raises ``RuntimeError`` if another thread adds a member meanwhile."""

    def __init__(self) -> None:
        self._references: set[ref[T]] = set()

    def add(self, member: T) -> None:
        self._references.add(ref(member, self._references.discard))

    def clear(self) -> None:
        self._references.clear()

    def __iter__(self) -> Iterator[T]:
        members = [reference() for reference in list(self._references)]
        return (member for member in members if member is not None)
