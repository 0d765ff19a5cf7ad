"""Snapshots of a router's state, for management and `EmbeddedBroker.router`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, Literal

from jmsish.broker.router.control import ControlReceiver, ControlSender
from jmsish.broker.router.relay import RelayIn, RelayOut
from jmsish.broker.router.roles import EDGE, INTER_ROUTER, INTERIOR
from jmsish.broker.router.routing_table import ADDRESS, JOIN, ROUTER, SEPARATOR
lazy from jmsish.broker.router.connection import LinkEndpoint, RouterConnection
lazy from jmsish.broker.router.node import RouterNode
lazy from jmsish.engine.link import Link

_MASK: Final = 0xFFFFFFFF


@dataclass(frozen=True, slots=True)
class Join:
    """A connection between two neighbouring routers."""

    role: str
    """``"inter-router"`` or ``"edge"``. For ``"edge"``, ``dialler`` is the edge router."""
    dialler: str
    dialled: str

    @property
    def initiator(self) -> str:
        """The id of the router that opened the connection (``dialler``)."""
        return self.dialler

    @property
    def acceptor(self) -> str:
        """The id of the router that accepted the connection (``dialled``)."""
        return self.dialled


@dataclass(frozen=True, slots=True)
class NeighbourView:
    """A connected neighbour, or one that a connector is reconnecting to."""

    router: str
    mode: str
    role: str
    up: bool
    connector: str | None
    """The name of the local connector, or None if the neighbour opened the connection."""
    connection: int | None
    peer: str
    behind: dict[str, int]
    """Hop counts of the routers reachable through this neighbour, including the neighbour itself."""


@dataclass(frozen=True, slots=True)
class AddressView:
    """One router's state for an address that is not link-routed, whose messages go straight to its receivers."""

    name: str
    multicast: bool
    hops: int | None
    """Distance to the nearest receiver: 0 if it is local, None if there is none."""
    towards: tuple[str, ...]
    """The neighbours on the shortest routes. Empty if there is a local receiver."""
    receivers: int
    """Number of local receivers."""
    senders: int
    """Number of incoming links for the address, from clients and from neighbours."""
    deliveries_in: int
    deliveries_out: int
    """Copies sent to local receivers and neighbours since this router began to use the address."""
    waiting: int
    """Messages waiting at this router for credit."""


@dataclass(frozen=True, slots=True)
class LinkView:
    """The state of one link of a router."""

    connection: int
    name: str
    direction: Literal["in", "out"]
    """``"in"`` if the router receives messages on the link."""
    kind: str
    """``"route"`` if the link is relayed to a broker, ``"control"`` if it carries route updates between routers, and
    otherwise ``"mobile"``.
    """
    address: str | None
    """None for anonymous links and coordinator links."""
    peer: str
    """The id of the router at the other end, or the container id of a client or a broker."""
    credit: int
    unsettled: int
    delivered: int


def joins(node: RouterNode) -> list[Join]:
    """Return all connections between the routers of the network."""
    found = []
    for key in node.routing_table.keys(JOIN):
        parts = key.split(SEPARATOR)
        if len(parts) == 3 and parts[0] in (EDGE, INTER_ROUTER):
            found.append(Join(*parts))
    return sorted(found, key=lambda join: (join.role, join.dialler, join.dialled))


def neighbours(node: RouterNode) -> list[NeighbourView]:
    """Return the connected neighbours and those being reconnected."""
    found = []
    for connection in node.neighbours:
        peer_router = connection.neighbour
        if peer_router is not None:
            name = None if connection.connector is None else connection.connector.name
            behind = node.routing_table.behind(connection, ROUTER)
            view = NeighbourView(
                peer_router.id,
                peer_router.mode,
                peer_router.role,
                True,
                name,
                connection.number,
                connection.peer,
                behind,
            )
            found.append(view)
    for connector in node.connectors.values():
        if connector.router and not connector.is_up:
            view = NeighbourView(
                connector.router, INTERIOR, connector.role, False, connector.name, None, connector.redacted_url, {}
            )
            found.append(view)
    return found


def address(node: RouterNode, name: str) -> AddressView | None:
    """Return the state of an address, or None if it has no receiver anywhere and no local sender."""
    local = node.find_address(name)
    hops = node.routing_table.distance(ADDRESS + name)
    if local is None and hops is None:
        return None
    towards = [
        peer.neighbour.id
        for distance, peer in node.routing_table.routes(ADDRESS + name)
        if hops and distance == hops and peer.neighbour
    ]
    if local is None:
        return AddressView(name, node.is_multicast(name), hops, tuple(sorted(towards)), 0, 0, 0, 0, 0)
    waiting = sum(len(branch.waiting) for branch in local.branches)
    waiting += sum(len(receiver.queue) for receiver in local.receivers)
    return AddressView(
        name, local.is_multicast, hops, tuple(sorted(towards)), len(local.receivers), len(local.branches),
        local.deliveries_in, local.deliveries_out, waiting,
    )  # fmt: skip


def addresses(node: RouterNode) -> Iterator[AddressView]:
    """Yield all known addresses, sorted by name."""
    for name in sorted({*node.routing_table.keys(ADDRESS), *node.address_names()}):
        view = address(node, name)
        if view is not None:
            yield view


def links(node: RouterNode) -> Iterator[LinkView]:
    """Yield the links of all connections, including those between routers."""
    for connection in node.opened_connections():
        yield from _links_of(connection)


def _links_of(connection: RouterConnection) -> Iterator[LinkView]:
    for session in connection.sessions:
        unsettled = Counter(id(delivery.link) for delivery in (*session.incoming.values(), *session.outgoing.values()))
        for endpoint in session.context:
            link = endpoint.link
            yield LinkView(
                connection.number,
                link.name,
                "out" if link.is_sender else "in",
                _kind(endpoint),
                _address(link),
                connection.container_id if connection.neighbour is None else connection.neighbour.id,
                link.credit,
                unsettled[id(link)],
                _count_deliveries(link),
            )


def _kind(endpoint: LinkEndpoint) -> str:
    if isinstance(endpoint, (ControlSender, ControlReceiver)):
        return "control"
    return "route" if isinstance(endpoint, (RelayIn, RelayOut)) else "mobile"


def _count_deliveries(link: Link) -> int:
    first = link.initial_delivery_count if link.is_sender else link.remote.initial_delivery_count
    return (link.delivery_count - (first or 0)) & _MASK if link.attached else 0


def _address(link: Link) -> str | None:
    terminus = (link.source or link.remote_source) if link.is_sender else (link.target or link.remote_target)
    name = getattr(terminus, "address", None)
    return name if isinstance(name, str) else None
