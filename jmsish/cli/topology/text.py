"""Renders a broker topology as a text tree or a Mermaid flowchart."""

from __future__ import annotations

from collections.abc import Iterator

from jmsish.cli.output import printable
from jmsish.cli.topology.broker import Exchange, Topology


def heading(exchange: Exchange) -> str:
    alternate = f", alternate {exchange.alternate}" if exchange.alternate else ""
    return f"{exchange.name} ({exchange.type}{alternate}{', frozen' if exchange.frozen else ''})"


def tree(topology: Topology) -> str:
    """Render each exchange with its bindings, followed by the unbound queues."""
    lines = [topology.broker]
    bound = {
        binding.target for exchange in topology.exchanges for binding in exchange.bindings if not binding.is_exchange
    }
    unbound = [queue for queue in topology.queues if queue.name not in bound]
    blocks: list[tuple[str, list[str]]] = [
        (f"{heading(exchange)}  {exchange.counters}", list(_binding_lines(topology, exchange)))
        for exchange in topology.exchanges
    ]
    if unbound:
        blocks.append(("unbound queues", [f"{queue.label}  {queue.counters}" for queue in unbound]))
    for number, (title, items) in enumerate(blocks, 1):
        last = number == len(blocks)
        lines.append(f"{'└─' if last else '├─'} {title}")
        for index, item in enumerate(items, 1):
            lines.append(f"{' ' if last else '│'}  {'└─' if index == len(items) else '├─'} {item}")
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


def mermaid(topology: Topology) -> str:
    """Render a flowchart with exchanges as hexagons, queues as cylinders and alternates as dotted arrows."""
    lines = ["---", f"title: {quote_yaml(topology.broker)}", "---", "flowchart LR"]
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


def escape_mermaid(text: str) -> str:
    """Replace characters that are special in Mermaid or its Markdown labels with numeric entities."""
    # A leading dash would start a list.
    return "".join(
        char if char.isalnum() or char in " .,:=/()" or number and char in "-_" else f"#{ord(char)};"
        for number, char in enumerate(printable(text))
    )


def quote_yaml(text: str) -> str:
    return "'" + printable(text).replace("'", "''") + "'"
