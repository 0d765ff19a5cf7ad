"""Emulates the address prefixes of Solace PubSub+. This follows Solace's documentation and is untested."""

from __future__ import annotations

from typing import Final

from jmsish.broker.config.bindings import TOPIC
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.nodes.registry import QUEUE, Topic
from jmsish.broker.queues.queue import Queue
from jmsish.broker.security.permissions import PERMISSIVE, Permissions

_PREFIXES: Final = {"queue://": QUEUE, "topic://": TOPIC}


class SolaceNodes(EmulatedNodes):
    """Resolves ``queue://`` and ``topic://``. Refuses the wildcards ``a/*`` and ``a/>``, which are not emulated."""

    def resolve(self, address: str, kind: str | None = None, permissions: Permissions = PERMISSIVE) -> Queue | Topic:
        prefix = next((prefix for prefix in _PREFIXES if address.startswith(prefix)), "")
        name, kind = address.removeprefix(prefix), _PREFIXES.get(prefix, kind)
        if kind == TOPIC and self.is_resolving_source and self._topic(name) is None and _has_wildcard(name):
            raise self.emulation.unsupported(f"topic wildcards ({name!r})")
        return super().resolve(name, kind, permissions)


def _has_wildcard(topic: str) -> bool:
    levels = topic.split("/")
    return levels[-1] == ">" or (len(levels) > 1 and any(level.endswith("*") for level in levels))
