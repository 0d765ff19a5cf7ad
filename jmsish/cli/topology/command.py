"""Arguments and output of `jmsish topology`."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from pathlib import Path

from jmsish.cli.connection import add_connection_arguments, connect
from jmsish.cli.errors import UsageError
from jmsish.cli.management import ManagementClient, open_management
from jmsish.cli.output import print_line
from jmsish.cli.parsing import OneLineParser
from jmsish.cli.topology import broker, network, network_render, svg, text
from jmsish.cli.topology.broker import Topology

EPILOG = """\
examples:
  jmsish topology amqp://localhost                     a tree in the terminal
  jmsish topology amqp://localhost -o broker.svg       a picture, for any browser
  jmsish topology amqp://localhost -o broker.mmd       a Mermaid flowchart, for READMEs and wikis
  jmsish topology amqp://localhost -o broker.txt       the tree in a file

For a broker, shows exchanges with their counters, bindings with their keys and match counts, and queues with their
depths. Unused predeclared exchanges are hidden unless --all is given.
For a router, shows the network as that router sees it: routers, addresses with their nearest receivers, link routes,
and connectors that are down.
"""

RENDERERS: dict[str, Callable[[Topology], str]] = {".svg": svg.draw, ".mmd": text.mermaid, ".txt": text.tree}
NETWORK_RENDERERS: dict[str, Callable[[network.Network], str]] = {
    ".svg": network_render.draw,
    ".mmd": network_render.mermaid,
    ".txt": network_render.tree,
}


def configure(parser: OneLineParser) -> None:
    parser.set_command(run, "Draw the bundled broker's exchanges, bindings and queues, or a router network.", EPILOG)
    parser.add_argument("url", metavar="URL", help="amqp://HOST[:PORT] or amqps://HOST[:PORT]")
    parser.add_argument("-o", "--output", metavar="FILE", help="FILE.svg, FILE.mmd (Mermaid) or FILE.txt")
    parser.add_argument("--all", action="store_true", help="include unused predeclared exchanges")
    add_connection_arguments(parser)


def run(arguments: argparse.Namespace) -> int:
    path = None if arguments.output is None else Path(arguments.output)
    if path is not None and path.suffix.lower() not in RENDERERS:
        raise UsageError(
            f"unsupported output file {arguments.output!r}: the extension must be one of {', '.join(RENDERERS)}"
        )
    with connect(arguments) as connection, open_management(connection) as management:
        rendered = _draw(management, ".txt" if path is None else path.suffix.lower(), include_unused=arguments.all)
    if path is None:
        print_line(rendered.rstrip("\n"))
    else:
        path.write_text(rendered, encoding="utf-8")
    return 0


def _draw(management: ManagementClient, extension: str, *, include_unused: bool) -> str:
    if management.is_router():
        return NETWORK_RENDERERS[extension](network.read(management))
    return RENDERERS[extension](broker.read(management, include_unused=include_unused))
