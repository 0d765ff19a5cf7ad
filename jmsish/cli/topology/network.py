"""A model of a router network, read from the management node of one router."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from typing import Any

from jmsish.cli.management import ManagementClient

LINK_ROLES = ("receiver", "sender")


@dataclass(frozen=True)
class Address:
    """An address whose messages the routers forward to its receivers, as seen by the queried router."""

    name: str
    multicast: bool
    hops: int | None
    """Distance to the nearest receiver, or None if there is no receiver."""
    nearest_router: str | None
    """The router with the nearest receiver, or None if there is none or it is ambiguous."""
    next_hops: tuple[str, ...]
    """The neighbours of the queried router that lead towards the receivers."""
    counters: str
    """Formatted for display."""
    delivered: int


@dataclass(frozen=True)
class LinkRoute:
    """The address prefixes whose links a router forwards to a broker through one connector (outgoing connection)."""

    router: str
    connector: str
    prefixes: tuple[str, ...]
    hops: int
    up: bool = True
    """Whether the broker can be reached."""


@dataclass(frozen=True)
class Router:
    """A node in the tree of routers, which is rooted at the queried router."""

    name: str
    mode: str
    """Either "edge" or "interior"."""
    hops: int
    """Distance from the queried router."""
    children: tuple[Router, ...]


@dataclass(frozen=True)
class Network:
    """A snapshot of the network."""

    root: Router
    """The queried router."""
    addresses: tuple[Address, ...]
    routes: tuple[LinkRoute, ...]
    failed_connectors: tuple[tuple[str, str], ...]
    """The name and error of each of the root's connectors that is down."""

    @property
    def routers(self) -> list[Router]:
        """All routers in depth-first order."""
        result, stack = [], [self.root]
        while stack:
            router = stack.pop()
            result.append(router)
            stack += reversed(router.children)
        return result


def read(management: ManagementClient) -> Network:
    """Query a router. The queries are not atomic, so entities deleted in between are omitted."""
    queried = management.request("READ", "router", name="self")
    neighbours: dict[str, set[str]] = defaultdict(set)
    edge_routers = {queried["name"]} if queried["mode"] == "edge" else set()
    # A "join" is a connection between two routers, which the router named in "dialler" opened.
    for row in management.query("join"):
        neighbours[row["dialler"]].add(row["dialled"])
        neighbours[row["dialled"]].add(row["dialler"])
        if row["role"] == "edge":
            edge_routers.add(row["dialler"])
    root = _build_tree(queried["name"], neighbours, edge_routers, {queried["name"]}, 0)
    by_path = _routers_by_path(root)
    addresses = tuple(_address(row, root.name, by_path) for row in management.query("address"))
    failed_connectors = tuple(
        (row["name"], f"{row['url']}: {row['error']}") for row in management.query("connector") if row["error"]
    )
    return Network(root, addresses, _link_routes(management.query("link_route")), failed_connectors)


def _build_tree(
    name: str, neighbours: dict[str, set[str]], edge_routers: set[str], seen: set[str], hops: int
) -> Router:
    """Build the subtree of a router. ``seen`` breaks the cycles that stale connections can form."""
    children = []
    for neighbour in sorted(neighbours[name], key=lambda other: (other not in edge_routers, other)):
        if neighbour not in seen:
            seen.add(neighbour)
            children.append(_build_tree(neighbour, neighbours, edge_routers, seen, hops + 1))
    return Router(name, "edge" if name in edge_routers else "interior", hops, tuple(children))


def _routers_by_path(root: Router) -> dict[tuple[str, int], list[str]]:
    """Group router names by first hop and distance, which is how an address row locates its receivers."""
    result: dict[tuple[str, int], list[str]] = defaultdict(list)

    def walk(router: Router, first_hop: str) -> None:
        result[first_hop, router.hops].append(router.name)
        for child in router.children:
            walk(child, first_hop)

    for neighbour in root.children:
        walk(neighbour, neighbour.name)
    result[root.name, 0].append(root.name)
    return result


def _address(row: dict[str, Any], root_name: str, by_path: dict[tuple[str, int], list[str]]) -> Address:
    hops, next_hops = row["hops"], tuple(row["towards"])
    first_hops = (root_name,) if hops == 0 else next_hops
    nearest = [name for first_hop in first_hops for name in by_path.get((first_hop, hops), ())]
    counters = [
        f"{row[f'deliveries_{direction}']:,} {direction}" for direction in ("in", "out") if row["deliveries_in"]
    ]
    counters += [
        f"{row[f'{role}s']:,} {role}{'' if row[f'{role}s'] == 1 else 's'}" for role in LINK_ROLES if row[f"{role}s"]
    ]
    counters += [f"{row['waiting']:,} waiting"] if row["waiting"] else []
    nearest_router = nearest[0] if len(nearest) == 1 else None
    return Address(
        row["name"], row["multicast"], hops, nearest_router, next_hops, ", ".join(counters), row["deliveries_out"]
    )


def _link_routes(rows: list[dict[str, Any]]) -> tuple[LinkRoute, ...]:
    prefixes: dict[tuple[str, str, int, bool], list[str]] = defaultdict(list)
    for row in rows:
        prefixes[row["router"], row["connector"], row["hops"], row["up"]].append(row["prefix"])
    return tuple(
        LinkRoute(router, name, tuple(sorted(group)), hops, up) for (router, name, hops, up), group in prefixes.items()
    )
