"""Renders a router network as a text tree, a Mermaid flowchart or SVG.

In the SVG, each column holds the routers at one distance from the queried router. Children are placed next to their
parent, so connections never cross. Each router lists the addresses for which it has the nearest receiver.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from jmsish.cli.output import printable
from jmsish.cli.topology.network import Address, LinkRoute, Network, Router
from jmsish.cli.topology.render_primitives import (
    COLOURS,
    GAP,
    MARGIN,
    TITLE_CHAR_WIDTH,
    TOP,
    Box,
    Curve,
    Picture,
    escape_mermaid,
    mermaid_header,
    to_xml,
    tree_branches,
    tree_leaves,
    truncate,
)

GUTTER: Final = 90.0
"""Pixels between two columns."""


def _hops(count: int) -> str:
    return "1 hop" if count == 1 else f"{count} hops"


def _location(address: Address) -> str:
    """Describe the location of the nearest receiver."""
    if address.hops is None:
        return "no receivers"
    if address.hops == 0:
        return "here"
    distance = _hops(address.hops)
    return (
        f"{distance}, at {address.nearest_router}"
        if address.nearest_router
        else f"{distance}, via {' and '.join(address.next_hops)}"
    )


def _address_label(address: Address) -> str:
    return f"{address.name} (multicast)" if address.multicast else address.name


# Text


def tree(network: Network) -> str:
    """Render the routers, followed by addresses, link routes and connectors that are down."""
    lines = [f"{network.root.name} ({network.root.mode})", *_branches(network.root)]
    addresses = [
        (_address_label(address), f"{_location(address)}  {address.counters}".rstrip()) for address in network.addresses
    ]
    routes = [(f"{prefix}*", _route_label(route)) for route in network.routes for prefix in route.prefixes]
    for title, rows in (
        ("addresses", addresses),
        ("link routes", routes),
        ("not connected", list(network.failed_connectors)),
    ):
        if rows:
            width = min(max(len(name) for name, _ in rows), 40)
            lines += ["", title, *tree_leaves([f"{name.ljust(width)}  {detail}" for name, detail in rows])]
    return "\n".join(printable(line) for line in lines) + "\n"


def _branches(router: Router) -> list[str]:
    return list(tree_branches([(f"{child.name} ({child.mode})", _branches(child)) for child in router.children]))


def _route_label(route: LinkRoute) -> str:
    distance = "here" if not route.hops else _hops(route.hops)
    status = "" if route.up else ", not connected"
    return f"{distance}, connector {route.connector} of {route.router}{status}"


def _addresses_by_router(network: Network) -> dict[str, list[tuple[str, str]]]:
    """Return (address, delivery count) rows, keyed by the router that has the address's nearest receiver.

    If that router cannot be determined, the address is listed at its next hops and marked "(beyond)".
    """
    rows: dict[str, list[tuple[str, str]]] = {}
    for address in network.addresses:
        if address.hops is None:
            continue
        for router in (address.nearest_router,) if address.nearest_router else address.next_hops:
            suffix = "" if address.nearest_router else " (beyond)"
            rows.setdefault(router, []).append((_address_label(address) + suffix, f"{address.delivered:,}"))
    return rows


# Mermaid


def mermaid(network: Network) -> str:
    """Render a flowchart with interior routers as boxes, edge routers as rounded boxes and brokers as cylinders."""
    lines = mermaid_header(f"network of {network.root.name}")
    address_rows, routers = _addresses_by_router(network), network.routers
    names = {router.name: f"r{number}" for number, router in enumerate(routers)}
    for router in routers:
        label = "<br>".join(
            [
                f"{escape_mermaid(router.name)} ({router.mode})",
                *(escape_mermaid(name) for name, _ in address_rows.get(router.name, ())),
            ]
        )
        left, right = ('("', '")') if router.mode == "edge" else ('["', '"]')
        lines.append(f"    {names[router.name]}{left}{label}{right}")
    for router in routers:
        lines += [f"    {names[router.name]} --- {names[child.name]}" for child in router.children]
    for number, route in enumerate(network.routes):
        if route.router in names:
            prefixes = ", ".join(escape_mermaid(f"{prefix}*") for prefix in route.prefixes)
            status = "" if route.up else "<br>not connected"
            lines.append(f'    b{number}[("{escape_mermaid(route.connector)}{status}")]')
            lines.append(f'    {names[route.router]} -- "{prefixes}" --> b{number}')
    return "\n".join(lines) + "\n"


# SVG


@dataclass
class _TreeNode:
    """The box of a router or broker, and the subtrees in the columns to its right."""

    box: Box
    children: list[_TreeNode] = field(default_factory=list)
    is_broker: bool = False

    @property
    def children_height(self) -> float:
        return sum(child.height + GAP for child in self.children) - GAP

    @property
    def height(self) -> float:
        """The height of the subtree in pixels."""
        return max(self.box.height, self.children_height)


def svg(network: Network) -> str:
    """Render an SVG document."""
    return to_xml(layout(network))


def layout(network: Network) -> Picture:
    """Position the boxes and the curves between them."""
    root = _build_node(network.root, network, _addresses_by_router(network))
    columns: list[list[_TreeNode]] = []
    _assign_columns(root, columns, 0)
    x: float = MARGIN
    for column in columns:
        width = max(node.box.width for node in column)
        for node in column:
            node.box.x, node.box.width = x, width
        x += width + GUTTER
    _position(root, float(TOP))
    nodes = [node for column in columns for node in column]
    routers = network.routers
    title = f"{network.root.name}: {len(routers)} routers, {len(network.addresses)} addresses"
    return Picture(
        title,
        max(x - GUTTER, MARGIN + len(title) * TITLE_CHAR_WIDTH) + MARGIN,
        TOP + root.height + MARGIN,
        [node.box for node in sorted(nodes, key=lambda node: node.is_broker)],
        [curve for node in nodes for curve in _curves(node)],
    )


def _build_node(router: Router, network: Network, address_rows: dict[str, list[tuple[str, str]]]) -> _TreeNode:
    distance = "queried" if not router.hops else _hops(router.hops)
    lines = [(truncate(router.name), router.mode), (distance, "")]
    lines += [(truncate(name), count) for name, count in address_rows.get(router.name, ())]
    node = _TreeNode(Box(lines, "box" if router.mode == "interior" else "box blue", router.name))
    node.children = [_build_node(child, network, address_rows) for child in router.children]
    for route in network.routes:
        if route.router == router.name:
            lines = [(truncate(route.connector), "broker" if route.up else "not connected"), ("link routes", "")]
            lines += [(truncate(f"{prefix}*"), "") for prefix in route.prefixes]
            node.children.append(_TreeNode(Box(lines, "box queue", route.connector), is_broker=True))
    return node


def _assign_columns(node: _TreeNode, columns: list[list[_TreeNode]], depth: int) -> None:
    if depth == len(columns):
        columns.append([])
    columns[depth].append(node)
    for child in node.children:
        _assign_columns(child, columns, depth + 1)


def _position(node: _TreeNode, y: float) -> None:
    """Centre a box vertically within its subtree, then position its children."""
    node.box.y = y + (node.height - node.box.height) / 2
    y += (node.height - node.children_height) / 2
    for child in node.children:
        _position(child, y)
        y += child.height + GAP


def _curves(node: _TreeNode) -> Iterator[Curve]:
    for child in node.children:
        x, y = node.box.x + node.box.width, node.box.y + node.box.rows[0]
        end_y, end_x = child.box.y + child.box.rows[0], child.box.x
        middle = (x + end_x) / 2
        path = f"M{x:.1f} {y:.1f} C{middle:.1f} {y:.1f} {middle:.1f} {end_y:.1f} {end_x:.1f} {end_y:.1f}"
        css_class, colour = ("curve dashed", COLOURS[-1]) if child.is_broker else ("curve", COLOURS[0])
        yield Curve(path, colour, css_class, f"{node.box.name} - {child.box.name}", arrow=child.is_broker)
