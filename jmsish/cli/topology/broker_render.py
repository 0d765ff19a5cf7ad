"""Renders a broker's topology as a text tree, a Mermaid flowchart or SVG.

In the SVG, exchanges are on the left and queues on the right. Each binding is a row in its exchange's box with a curve
to its target, so text never overlaps a line. Curves between exchanges loop back within the gap between the two columns
(the gutter), and those to alternate exchanges run along the left edge.
"""

from __future__ import annotations

from collections.abc import Iterator

from jmsish.cli.output import printable
from jmsish.cli.topology.broker import Exchange, Queue, Topology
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

# Text


def _heading(exchange: Exchange) -> str:
    alternate = f", alternate {exchange.alternate}" if exchange.alternate else ""
    return f"{exchange.name} ({exchange.type}{alternate}{', frozen' if exchange.frozen else ''})"


def tree(topology: Topology) -> str:
    """Render each exchange with its bindings, followed by the unbound queues."""
    bound = {
        binding.target for exchange in topology.exchanges for binding in exchange.bindings if not binding.is_exchange
    }
    unbound = [queue for queue in topology.queues if queue.name not in bound]
    branches = [
        (f"{_heading(exchange)}  {exchange.counters}", tree_leaves(list(_binding_lines(topology, exchange))))
        for exchange in topology.exchanges
    ]
    if unbound:
        branches.append(("unbound queues", tree_leaves([f"{queue.label}  {queue.counters}" for queue in unbound])))
    lines = [topology.broker, *tree_branches(branches)]
    return "\n".join(printable(line) for line in lines) + "\n"


def _binding_lines(topology: Topology, exchange: Exchange) -> Iterator[str]:
    queues = {queue.name: queue for queue in topology.queues}
    width = max((len(binding.label) for binding in exchange.bindings), default=0)
    for binding in exchange.bindings:
        if binding.is_exchange:
            target = f"exchange {binding.target}"
        else:
            queue = queues[binding.target]
            target = f"{queue.label}  {queue.counters}"
        yield f"{binding.label.ljust(min(width, 40))} ─{binding.matched:,}→ {target}"


# Mermaid


def mermaid(topology: Topology) -> str:
    """Render a flowchart with exchanges as hexagons, queues as cylinders and alternates as dotted arrows."""
    lines = mermaid_header(topology.broker)
    exchanges = {exchange.name: f"e{number}" for number, exchange in enumerate(topology.exchanges)}
    queues = {queue.name: f"q{number}" for number, queue in enumerate(topology.queues)}
    for exchange in topology.exchanges:
        title = escape_mermaid(f"{exchange.name} ({exchange.type}{', frozen' if exchange.frozen else ''})")
        lines.append(f'    {exchanges[exchange.name]}{{{{"{title}<br>{exchange.counters}"}}}}')
    for queue in topology.queues:
        lines.append(f'    {queues[queue.name]}[("{escape_mermaid(queue.label)}<br>{queue.counters}")]')
    for exchange in topology.exchanges:
        name = exchanges[exchange.name]
        for binding in exchange.bindings:
            target = exchanges.get(binding.target) if binding.is_exchange else queues[binding.target]
            lines.append(f'    {name} -- "{escape_mermaid(binding.label)} ({binding.matched:,})" --> {target}')
        if exchange.alternate in exchanges:
            lines.append(f'    {name} -. "alternate" .-> {exchanges[exchange.alternate]}')
    return "\n".join(lines) + "\n"


# SVG


def svg(topology: Topology) -> str:
    """Render an SVG document."""
    return to_xml(layout(topology))


def layout(topology: Topology) -> Picture:
    """Position the boxes and the curves between them."""
    alternates = sum(exchange.alternate is not None for exchange in topology.exchanges)
    left = MARGIN + 10 * alternates  # room for the curves to alternate exchanges, side by side
    exchanges = [_exchange_box(exchange) for exchange in topology.exchanges]
    queues = [_queue_box(queue) for queue in topology.queues]
    _stack(exchanges, left)
    width = max((box.width for box in exchanges), default=0.0)
    gutter = min(140.0 + 4 * sum(len(exchange.bindings) for exchange in topology.exchanges), 320.0)
    _stack(_sort_queues(topology, exchanges, queues), left + width + gutter)
    _centre(exchanges, queues)
    boxes = exchanges + queues
    right = max((box.x + box.width for box in boxes), default=left + 200)
    bottom = max((box.y + box.height for box in boxes), default=TOP)
    curves = _curves(topology, exchanges, queues, gutter)
    title = f"{topology.broker}: {len(exchanges)} exchanges, {len(queues)} queues"
    return Picture(title, max(right, len(title) * TITLE_CHAR_WIDTH) + MARGIN, bottom + MARGIN, boxes, curves)


def _exchange_box(exchange: Exchange) -> Box:
    type_label = exchange.type + (", frozen" if exchange.frozen else "")
    lines = [(truncate(exchange.name), type_label), (exchange.counters, "")]
    lines += [(truncate(binding.label), f"{binding.matched:,}") for binding in exchange.bindings]
    return Box(lines, "box blue" if exchange.frozen else "box", exchange.name)


def _queue_box(queue: Queue) -> Box:
    lines = [(truncate(queue.label), ""), (queue.counters, "")]
    return Box(lines, "box full" if queue.depth else "box queue", queue.name)


def _stack(boxes: list[Box], x: float) -> None:
    """Arrange boxes in a column of uniform width."""
    y, width = float(TOP), max((box.width for box in boxes), default=0.0)
    for box in boxes:
        box.x, box.y, box.width = x, y, width
        y += box.height + GAP


def _sort_queues(topology: Topology, exchanges: list[Box], queues: list[Box]) -> list[Box]:
    """Sort queues by the mean vertical position of their bindings, to reduce crossings. Unbound queues come last."""
    heights: dict[str, list[float]] = {}
    for exchange, box in zip(topology.exchanges, exchanges, strict=True):
        for binding, row in zip(exchange.bindings, box.rows[2:], strict=True):
            if not binding.is_exchange:
                heights.setdefault(binding.target, []).append(box.y + row)
    middles = {name: sum(values) / len(values) for name, values in heights.items()}
    return sorted(queues, key=lambda box: middles.get(box.name, float("inf")))


def _centre(*columns: list[Box]) -> None:
    """Centre the shorter column vertically."""
    heights = [max((box.y + box.height for box in column), default=float(TOP)) for column in columns]
    for column, height in zip(columns, heights, strict=True):
        for box in column:
            box.y += (max(heights) - height) / 2


def _curves(topology: Topology, exchanges: list[Box], queues: list[Box], gutter: float) -> list[Curve]:
    exchange_boxes = {box.name: box for box in exchanges}
    queue_boxes = {box.name: box for box in queues}
    edge = max((box.x + box.width for box in exchanges), default=0.0)
    curves, track = [], 0
    for number, (exchange, box) in enumerate(zip(topology.exchanges, exchanges, strict=True)):
        colour = COLOURS[number % len(COLOURS)]
        for binding, row in zip(exchange.bindings, box.rows[2:], strict=True):
            x, y = box.x + box.width, box.y + row
            tooltip = f"{exchange.name} / {binding.label} / {binding.target}: {binding.matched:,}"
            if binding.is_exchange:
                path = _path_to_exchange(x, y, exchange_boxes.get(binding.target), edge + gutter * 0.7)
            else:
                path = _path_to_queue(x, y, edge, queue_boxes[binding.target])
            if path:
                curves.append(Curve(path, colour, "curve", tooltip))
        other = exchange_boxes.get(exchange.alternate or "")
        if other is not None:
            tooltip = f"{exchange.name}: unroutable messages go to {other.name}"
            curves.append(
                Curve(_path_to_alternate(box, other, 12.0 + 10 * track), COLOURS[-1], "curve dashed", tooltip)
            )
            track += 1
    return curves


def _path_to_queue(x: float, y: float, edge: float, queue: Box) -> str:
    """Return the path from a binding's row at (x, y) to a queue. It is horizontal as far as ``edge``."""
    end_y = queue.y + queue.height / 2
    middle = (edge + queue.x) / 2
    return f"M{x:.1f} {y:.1f} H{edge:.1f} C{middle:.1f} {y:.1f} {middle:.1f} {end_y:.1f} {queue.x:.1f} {end_y:.1f}"


def _path_to_exchange(x: float, y: float, other: Box | None, bend_x: float) -> str:
    """Return the path from a binding's row to another exchange in the same column."""
    if other is None:
        return ""
    end_y, end = other.y + other.rows[0], other.x + other.width
    return f"M{x:.1f} {y:.1f} C{bend_x:.1f} {y:.1f} {bend_x:.1f} {end_y:.1f} {end:.1f} {end_y:.1f}"


def _path_to_alternate(box: Box, other: Box, x: float) -> str:
    """Return the path along the left edge from an exchange to its alternate."""
    start, end_y = box.y + box.rows[1], other.y + other.rows[0]
    return f"M{box.x:.1f} {start:.1f} H{x:.1f} V{end_y:.1f} H{other.x:.1f}"
