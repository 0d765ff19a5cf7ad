"""Renders a router network as a text tree, a Mermaid flowchart or SVG.

In the SVG, each column holds the routers at one distance from the queried router. Children are placed next to their
parent, so connections never cross. Each router lists the addresses for which it has the nearest receiver.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from jmsish.cli.output import printable
from jmsish.cli.topology.network import Address, Network, Route, Router
from jmsish.cli.topology.svg import COLOURS, GAP, TOP, Box, Curve, Picture, to_xml, truncate, width_of
from jmsish.cli.topology.text import escape_mermaid, quote_yaml

GUTTER: Final = 90.0
"""Pixels between two columns."""
LEFT: Final = 24.0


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
    lines = [f"{network.root.name} ({network.root.mode})", *_branches(network.root, "")]
    addresses = [(_address_label(item), f"{_location(item)}  {item.counters}".rstrip()) for item in network.addresses]
    routes = [(f"{prefix}*", _route_label(route)) for route in network.routes for prefix in route.prefixes]
    for title, rows in (("addresses", addresses), ("link routes", routes), ("not connected", list(network.down))):
        if rows:
            width = min(max(len(name) for name, _ in rows), 40)
            lines += ["", title]
            for number, (name, detail) in enumerate(rows, 1):
                lines.append(f"{'└─' if number == len(rows) else '├─'} {name.ljust(width)}  {detail}")
    return "\n".join(printable(line) for line in lines) + "\n"


def _branches(router: Router, indent: str) -> Iterator[str]:
    for number, item in enumerate(router.children, 1):
        last = number == len(router.children)
        yield f"{indent}{'└─' if last else '├─'} {item.name} ({item.mode})"
        yield from _branches(item, f"{indent}{'   ' if last else '│  '}")


def _route_label(route: Route) -> str:
    distance = "here" if not route.hops else _hops(route.hops)
    status = "" if route.up else ", not connected"
    return f"{distance}, connector {route.connector} of {route.router}{status}"


def _addresses_by_router(network: Network) -> dict[str, list[tuple[str, str]]]:
    """Return (address, delivery count) rows, keyed by the router that has the address's nearest receiver.

    If that router cannot be determined, the address is listed at the neighbours that lead towards it.
    """
    rows: dict[str, list[tuple[str, str]]] = {}
    for item in network.addresses:
        if item.hops is None:
            continue
        for nearest_router in (item.nearest_router,) if item.nearest_router else item.next_hops:
            suffix = "" if item.nearest_router else " (beyond)"
            rows.setdefault(nearest_router, []).append((_address_label(item) + suffix, f"{item.delivered:,}"))
    return rows


# Mermaid


def mermaid(network: Network) -> str:
    """Render a flowchart with interior routers as boxes, edge routers as rounded boxes and brokers as cylinders."""
    lines = ["---", f"title: {quote_yaml(f'network of {network.root.name}')}", "---", "flowchart LR"]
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
        lines += [f"    {names[router.name]} --- {names[item.name]}" for item in router.children]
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
    """A router or broker, and the nodes to its right."""

    box: Box
    children: list[_TreeNode] = field(default_factory=list)
    is_broker: bool = False

    @property
    def height(self) -> float:
        """The height of the subtree in pixels."""
        return max(self.box.height, sum(item.height + GAP for item in self.children) - GAP)


def draw(network: Network) -> str:
    """Render an SVG document."""
    return to_xml(layout(network))


def layout(network: Network) -> Picture:
    """Position the boxes and the curves between them."""
    root = _build_node(network.root, network, _addresses_by_router(network))
    columns: list[list[_TreeNode]] = []
    _assign_columns(root, columns, 0)
    x = LEFT
    for column in columns:
        width = max(tree_node.box.width for tree_node in column)
        for tree_node in column:
            tree_node.box.x, tree_node.box.width = x, width
        x += width + GUTTER
    _position(root, float(TOP))
    nodes = [tree_node for column in columns for tree_node in column]
    routers = network.routers
    title = f"{network.root.name}: {len(routers)} routers, {len(network.addresses)} addresses"
    return Picture(
        title,
        max(x - GUTTER, LEFT + len(title) * 9.5) + LEFT,
        TOP + root.height + LEFT,
        [tree_node.box for tree_node in nodes if not tree_node.is_broker],
        [tree_node.box for tree_node in nodes if tree_node.is_broker],
        [curve for tree_node in nodes for curve in _curves(tree_node)],
    )


def _build_node(router: Router, network: Network, address_rows: dict[str, list[tuple[str, str]]]) -> _TreeNode:
    distance = "queried" if not router.hops else _hops(router.hops)
    lines = [(truncate(router.name), router.mode), (distance, "")]
    lines += [(truncate(name), count) for name, count in address_rows.get(router.name, ())]
    tree_node = _TreeNode(
        Box(0, 0, width_of(lines), lines, "box" if router.mode == "interior" else "box frozen", router.name)
    )
    tree_node.children = [_build_node(item, network, address_rows) for item in router.children]
    for route in network.routes:
        if route.router == router.name:
            lines = [(truncate(route.connector), "broker" if route.up else "not connected"), ("link routes", "")]
            lines += [(truncate(f"{prefix}*"), "") for prefix in route.prefixes]
            tree_node.children.append(
                _TreeNode(Box(0, 0, width_of(lines), lines, "box queue", route.connector), is_broker=True)
            )
    return tree_node


def _assign_columns(tree_node: _TreeNode, columns: list[list[_TreeNode]], depth: int) -> None:
    if depth == len(columns):
        columns.append([])
    columns[depth].append(tree_node)
    for item in tree_node.children:
        _assign_columns(item, columns, depth + 1)


def _position(tree_node: _TreeNode, y: float) -> None:
    """Centre a box vertically within its subtree, then position its children."""
    tree_node.box.y = y + (tree_node.height - tree_node.box.height) / 2
    y += (
        max(0.0, (tree_node.height - sum(item.height + GAP for item in tree_node.children) + GAP) / 2)
        if tree_node.children
        else 0.0
    )
    for item in tree_node.children:
        _position(item, y)
        y += item.height + GAP


def _curves(tree_node: _TreeNode) -> Iterator[Curve]:
    for item in tree_node.children:
        x, y = tree_node.box.x + tree_node.box.width, tree_node.box.y + tree_node.box.rows[0]
        end_y, end_x = item.box.y + item.box.rows[0], item.box.x
        middle = (x + end_x) / 2
        path = f"M{x:.1f} {y:.1f} C{middle:.1f} {y:.1f} {middle:.1f} {end_y:.1f} {end_x:.1f} {end_y:.1f}"
        css_class, colour = ("way alternate", COLOURS[-1]) if item.is_broker else ("way", COLOURS[0])
        yield Curve(path, colour, css_class, f"{tree_node.box.tooltip} - {item.box.tooltip}", arrow=item.is_broker)
