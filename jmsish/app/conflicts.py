"""Finds the few listeners against which a new one must be checked, so that registering many takes linear time."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence

from jmsish.app.handlers import Handler
from jmsish.app.routing import ListenerSettings

Registration = tuple[ListenerSettings, Handler]

_KEPT = 2
"""Two listeners without a type can share a source, but a third with a type makes them conflict with each other."""


class ConflictIndex:
    """Remembers the first listeners of each source, type and subscription name.

    The registered listeners agree with each other, so one that agrees with the first agrees with the rest.
    """

    def __init__(self) -> None:
        self._first: dict[Hashable, list[Registration]] = {}

    def find_related(self, listeners: Sequence[Registration]) -> list[Registration]:
        keys = (key for settings, _ in listeners for key in _list_keys(settings))
        return list(dict.fromkeys(each for key in keys for each in self._first.get(key, ())))

    def add(self, listeners: Sequence[Registration]) -> None:
        for listener in listeners:
            for key in _list_keys(listener[0]):
                if len(first := self._first.setdefault(key, [])) < _KEPT:
                    first.append(listener)


def _list_keys(settings: ListenerSettings) -> Iterator[Hashable]:
    source = settings.source
    yield source
    yield source, settings.type
    if source.subscription:
        yield source.subscription, source.durable
        if settings.policy.requeues:  # the name of the retry queue comes from the subscription's
            yield source.subscription
