"""Reads the addresses ``queue://NAME`` and ``topic://NAME`` of other clients as jmsish's own client reads them.

That client removes the prefix, and states the kind in a capability. This does the same on the broker's side, before any
permission is checked, so that a policy covers both spellings.
"""

from __future__ import annotations

from dataclasses import replace

from jmsish.broker.config.bindings import TOPIC
from jmsish.broker.nodes.registry import KINDS, QUEUE, NodeRegistry, kind_of
from jmsish.codec.termini import Source, Target


def read_terminus[Terminus: (Source, Target)](nodes: NodeRegistry, terminus: Terminus) -> Terminus:
    """Return a link's source or target, with the prefix of its address turned into a capability."""
    if terminus.address is None or (prefixed := _split(nodes, terminus.address)) is None:
        return terminus
    is_reply = isinstance(terminus, Target) and _is_reply(nodes, terminus.address, kind_of(terminus.capabilities))
    if _states_kind(terminus) and not is_reply:
        return terminus
    name, kind = prefixed
    others: list[str] = [each for each in terminus.capabilities if each not in KINDS]
    return replace(terminus, address=name, capabilities=(*others, kind))


def read_address(nodes: NodeRegistry, address: str, kind: str | None) -> tuple[str, str | None]:
    """Return the address and the kind of a message on an anonymous link, given those that it states."""
    prefixed = _split(nodes, address)
    return prefixed if prefixed is not None and (kind is None or _is_reply(nodes, address, kind)) else (address, kind)


def _split(nodes: NodeRegistry, address: str) -> tuple[str, str] | None:
    """Return the name and the kind, or None if the address has no prefix or is itself the name of a node."""
    kind, _, name = address.partition("://")
    is_prefixed = name and kind in (QUEUE, TOPIC) and nodes.reads_prefixes
    return (name, kind) if is_prefixed and not nodes.has_node(address) else None


def _states_kind(terminus: Source | Target) -> bool:
    return any(each in KINDS for each in terminus.capabilities)


def _is_reply(nodes: NodeRegistry, address: str, kind: str | None) -> bool:
    """Return whether a sender asks for a queue of this literal name, while a receiver uses the name for its prefix.

    A JMS client takes any reply-to address for a queue's name. A new queue would keep the reply from its requester.
    """
    links = (getattr(each, "link", None) for queue in nodes.queues.values() for each in queue.consumers.values())
    sources = (link.remote_source for link in links if link is not None and isinstance(link.remote_source, Source))
    return kind == QUEUE and any(source.address == address and not _states_kind(source) for source in sources)
