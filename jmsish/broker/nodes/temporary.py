"""Track the temporary queues and exchanges that one connection has created."""

from __future__ import annotations

from jmsish.broker.common.names import TEMPORARY
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.nodes.dynamic import NodeOptions
from jmsish.broker.nodes.registry import NodeRegistry
from jmsish.broker.queues.queue import Queue
from jmsish.engine.link import Link

Node = Queue | Exchange
_LinkKey = tuple[str, bool]
"""A link's name and whether the broker sends on it. The pair identifies the link across re-attaches."""


class TemporaryNodes:
    """The temporary nodes (AMQP's *dynamic* nodes) of one connection, and the links that created them."""

    __slots__ = ("_by_link", "_creators", "_registry")

    def __init__(self, registry: NodeRegistry) -> None:
        self._registry = registry
        self._creators: dict[Node, _LinkKey] = {}
        self._by_link: dict[_LinkKey, tuple[Node, NodeOptions]] = {}

    def __len__(self) -> int:
        return len(self._creators)

    def create(self, link: Link, options: NodeOptions, connection: object) -> Node:
        """Create a node for a link.

        A link that detached without closing gets its previous node back (AMQP 2.6.3). The node is deleted with the link
        unless its lifetime policy says otherwise. An exclusive node, from which only ``connection`` may receive, never
        outlives that connection.
        """
        key = (link.name, link.is_sender)
        known = self._by_link.get(key)
        if known is not None:
            node = known[0]
            if node.deleted:
                self._creators.pop(node, None)
            elif isinstance(node, Queue) is not options.topic:
                return node
            else:
                self.release(node)  # the link now wants the other type of node
        node = self._registry.create_temporary(options, connection if options.exclusive else None)
        self._by_link[key] = node, options
        self._creators[node] = key
        return node

    def created_by(self, link: Link) -> tuple[Node, NodeOptions] | None:
        """Return the node that this link created, in this or an earlier attach, and its options."""
        return self._by_link.get((link.name, link.is_sender))

    def is_creator(self, link: Link, node: Node) -> bool:
        return self._creators.get(node) == (link.name, link.is_sender)

    def owns(self, address: str) -> bool:
        """Return whether the address names one of these nodes, with or without a routing key."""
        if not address.startswith(TEMPORARY):
            return False
        name = address.partition("/")[0]
        return any(node.name == name for node in self._creators)

    def release(self, node: Node) -> None:
        """Apply the node's lifetime policy after the link that created it has closed."""
        key = self._creators.pop(node, None)
        if key is not None:
            self._by_link.pop(key, None)
        if not self._registry.lifetimes.orphaned(node):
            self._delete(node)
        elif key is not None and node.owner is not None:
            # An exclusive node that survives its link must still be deleted with the connection.
            self._creators = {other: creator for other, creator in self._creators.items() if not other.deleted}
            self._creators[node] = key

    def close(self) -> None:
        """Delete the ended connection's nodes, except non-exclusive ones that their lifetime policy keeps."""
        for node in self._creators:
            if not self._registry.lifetimes.orphaned(node) or node.owner is not None:
                self._delete(node)
        self._creators.clear()
        self._by_link.clear()

    def _delete(self, node: Node) -> None:
        if node.deleted:
            return
        if isinstance(node, Queue):
            self._registry.delete(node)
        else:
            self._registry.delete_exchange(node)
