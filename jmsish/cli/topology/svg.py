"""Renders a broker topology as SVG, with exchanges on the left and queues on the right.

Each binding is a row in its exchange's box with a curve to its target, so text never overlaps a line. Curves between
exchanges loop back within the gap between the two columns (the gutter), and those to alternate exchanges run along the
left edge.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import ceil
from typing import Final
from unicodedata import east_asian_width

from jmsish.cli.output import printable
from jmsish.cli.topology.broker import Exchange, Queue, Topology

CHAR_WIDTH: Final = 7.3
"""Width in pixels of a character in a 12-pixel monospace font, rounded up."""
LINE_HEIGHT: Final = 18
PADDING: Final = 10
GAP: Final = 16
TOP: Final = 64
MAX_LABEL_WIDTH: Final = 44
"""Longer labels are truncated; the tooltip has the full text."""
COLOURS: Final = ("#2563a8", "#b4532a", "#3b7d3b", "#7d4a9b", "#8a6d00", "#0f7a7a", "#a83264", "#555555")

STYLE: Final = (
    "text{font:12px ui-monospace,'DejaVu Sans Mono',Menlo,Consolas,monospace;fill:#1c2733}"
    ".name{font-weight:bold}.dim{fill:#5b6875}.title{font-size:15px}"
    ".box{fill:#f6f8fa;stroke:#93a1af}.queue{fill:#fffaf0}.full{fill:#ffe9c7}.frozen{fill:#e3f1fc;stroke:#2563a8}"
    ".way{fill:none;stroke-width:1.5}.alternate{stroke:#5b6875;stroke-dasharray:5 4}"
)


@dataclass
class Box:
    """A positioned box of text."""

    x: float
    y: float
    width: float
    lines: list[tuple[str, str]]
    """The left-aligned and right-aligned text of each line. The first line is the name."""
    css_class: str
    tooltip: str = ""
    rows: list[float] = field(default_factory=list)
    """The vertical centre of each line, relative to the top of the box."""

    def __post_init__(self) -> None:
        self.rows = [PADDING + LINE_HEIGHT * number + LINE_HEIGHT / 2 for number in range(len(self.lines))]

    @property
    def height(self) -> float:
        return 2 * PADDING + LINE_HEIGHT * len(self.lines)


@dataclass
class Curve:
    """A connector between two boxes."""

    path: str
    colour: str
    css_class: str = "way"
    tooltip: str = ""
    arrow: bool = True


@dataclass
class Picture:
    """A finished layout."""

    title: str
    width: float
    height: float
    exchanges: list[Box]
    queues: list[Box]
    curves: list[Curve]


def draw(topology: Topology) -> str:
    """Render an SVG document."""
    return to_xml(layout(topology))


# Layout


def layout(topology: Topology) -> Picture:
    """Position the boxes and the curves between them."""
    lanes = sum(exchange.alternate is not None for exchange in topology.exchanges)
    left = 24.0 + 10 * lanes
    exchanges = [_exchange_box(exchange) for exchange in topology.exchanges]
    queues = [_queue_box(queue) for queue in topology.queues]
    _stack(exchanges, left)
    width = max((box.width for box in exchanges), default=0.0)
    gutter = 140.0 + 4 * sum(len(exchange.bindings) for exchange in topology.exchanges)
    _stack(_sort_queues(topology, exchanges, queues), left + width + min(gutter, 320.0))
    _centre(exchanges, queues)
    boxes = exchanges + queues
    right = max((box.x + box.width for box in boxes), default=left + 200)
    bottom = max((box.y + box.height for box in boxes), default=TOP)
    curves = _curves(topology, exchanges, queues, min(gutter, 320.0))
    title = f"{topology.broker}: {len(exchanges)} exchanges, {len(queues)} queues"
    return Picture(title, max(right, len(title) * 9.5) + 24, bottom + 24, exchanges, queues, curves)


def _exchange_box(exchange: Exchange) -> Box:
    type_label = exchange.type + (", frozen" if exchange.frozen else "")
    lines = [(truncate(exchange.name), type_label), (exchange.counters, "")]
    lines += [(truncate(binding.label), f"{binding.matched:,}") for binding in exchange.bindings]
    return Box(0, 0, width_of(lines), lines, "box frozen" if exchange.frozen else "box", exchange.name)


def _queue_box(queue: Queue) -> Box:
    lines = [(truncate(queue.label), ""), (queue.counters, "")]
    return Box(0, 0, width_of(lines), lines, "box full" if queue.depth else "box queue", queue.name)


def width_of(lines: list[tuple[str, str]]) -> int:
    """Return the width in pixels of a box with these lines."""
    # The name is bold, and bold letters may be a little wider.
    cells = max(_display_width(first) + (_display_width(second) + 3 if second else 0) for first, second in lines)
    return ceil(max(cells, 16) * CHAR_WIDTH) + 2 * PADDING


def _display_width(text: str) -> int:
    return sum(2 if east_asian_width(char) in "WF" else 1 for char in text)


def truncate(text: str) -> str:
    """Escape a label and shorten it to fit a box."""
    text = printable(text)
    if _display_width(text) <= MAX_LABEL_WIDTH:
        return text
    while _display_width(text) >= MAX_LABEL_WIDTH:
        text = text[:-1]
    return text + "…"


def _stack(boxes: list[Box], x: float) -> None:
    """Arrange boxes in a column of uniform width."""
    y, width = float(TOP), max((box.width for box in boxes), default=0.0)
    for box in boxes:
        box.x, box.y, box.width = x, y, width
        y += box.height + GAP


def _sort_queues(topology: Topology, exchanges: list[Box], queues: list[Box]) -> list[Box]:
    """Sort queues by the mean height of their bindings, to reduce crossings. Unbound queues come last."""
    heights: dict[str, list[float]] = {}
    for exchange, box in zip(topology.exchanges, exchanges, strict=True):
        for binding, row in zip(exchange.bindings, box.rows[2:], strict=True):
            if not binding.is_exchange:
                heights.setdefault(binding.target, []).append(box.y + row)
    middles = {name: sum(values) / len(values) for name, values in heights.items()}
    return sorted(queues, key=lambda box: middles.get(box.tooltip, float("inf")))


def _centre(*columns: list[Box]) -> None:
    """Centre the shorter column vertically."""
    heights = [max((box.y + box.height for box in column), default=float(TOP)) for column in columns]
    for column, height in zip(columns, heights, strict=True):
        for box in column:
            box.y += (max(heights) - height) / 2


def _curves(topology: Topology, exchanges: list[Box], queues: list[Box], gutter: float) -> list[Curve]:
    exchange_boxes = {box.tooltip: box for box in exchanges}
    queue_boxes = {box.tooltip: box for box in queues}
    edge = max((box.x + box.width for box in exchanges), default=0.0)
    curves, lane = [], 0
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
                curves.append(Curve(path, colour, "way", tooltip))
        other = exchange_boxes.get(exchange.alternate or "")
        if other is not None:
            tooltip = f"{exchange.name}: unroutable messages go to {other.tooltip}"
            curves.append(
                Curve(_path_to_alternate(box, other, 12.0 + 10 * lane), COLOURS[-1], "way alternate", tooltip)
            )
            lane += 1
    return curves


def _path_to_queue(x: float, y: float, edge: float, queue: Box) -> str:
    """Return the path from a binding's row to a queue."""
    end_y = queue.y + queue.height / 2
    middle = (edge + queue.x) / 2
    return f"M{x:.1f} {y:.1f} H{edge:.1f} C{middle:.1f} {y:.1f} {middle:.1f} {end_y:.1f} {queue.x:.1f} {end_y:.1f}"


def _path_to_exchange(x: float, y: float, other: Box | None, turn: float) -> str:
    """Return the path from a binding's row to another exchange in the same column."""
    if other is None:
        return ""
    end_y, end = other.y + other.rows[0], other.x + other.width
    return f"M{x:.1f} {y:.1f} C{turn:.1f} {y:.1f} {turn:.1f} {end_y:.1f} {end:.1f} {end_y:.1f}"


def _path_to_alternate(box: Box, other: Box, x: float) -> str:
    """Return the path along the left edge from an exchange to its alternate."""
    start, end_y = box.y + box.rows[1], other.y + other.rows[0]
    return f"M{box.x:.1f} {start:.1f} H{x:.1f} V{end_y:.1f} H{other.x:.1f}"


# Serialization


def to_xml(picture: Picture) -> str:
    width, height = f"{picture.width:.0f}", f"{picture.height:.0f}"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}">',
        f"<title>{_escape_xml(picture.title)}</title><style>{STYLE}</style>",
        '<rect width="100%" height="100%" fill="#ffffff"/><defs>',
    ]
    for number, colour in enumerate(COLOURS):
        parts.append(
            f'<marker id="a{number}" viewBox="0 0 8 8" refX="8" refY="4" markerWidth="8" markerHeight="8" '
            f'markerUnits="userSpaceOnUse" orient="auto"><path d="M0 0L8 4L0 8z" fill="{colour}"/></marker>'
        )
    parts.append(f'</defs><text class="name title" x="24" y="34">{_escape_xml(picture.title)}</text>')
    for curve in picture.curves:
        arrow = f' marker-end="url(#a{COLOURS.index(curve.colour)})"' if curve.arrow else ""
        parts.append(
            f'<path class="{curve.css_class}" d="{curve.path}" stroke="{curve.colour}"{arrow}>'
            f"<title>{_escape_xml(curve.tooltip)}</title></path>"
        )
    for box in picture.exchanges + picture.queues:
        parts += _box(box)
    return "\n".join([*parts, "</svg>", ""])


def _box(box: Box) -> list[str]:
    radius = 9 if box.css_class.endswith(("queue", "full")) else 2
    parts = [
        f'<g><title>{_escape_xml(box.tooltip)}</title><rect class="{box.css_class}" x="{box.x:.1f}" y="{box.y:.1f}" '
        f'width="{box.width:.1f}" height="{box.height:.1f}" rx="{radius}"/>'
    ]
    for number, ((first, second), row) in enumerate(zip(box.lines, box.rows, strict=True)):
        y = box.y + row + 4
        css_class = "name" if number == 0 else "dim" if number == 1 else "key"
        parts.append(f'<text class="{css_class}" x="{box.x + PADDING:.1f}" y="{y:.1f}">{_escape_xml(first)}</text>')
        if second:
            x = box.x + box.width - PADDING
            parts.append(f'<text class="dim" x="{x:.1f}" y="{y:.1f}" text-anchor="end">{_escape_xml(second)}</text>')
    return [*parts, "</g>"]


def _escape_xml(text: str) -> str:
    return printable(text).replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;").replace('"', "&quot;")
