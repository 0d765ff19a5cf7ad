"""Arguments and output of `jmsish topology`."""

from __future__ import annotations

import argparse
from pathlib import Path

from jmsish.cli.connection import add_connection_arguments, connect
from jmsish.cli.errors import UsageError
from jmsish.cli.management import open_management
from jmsish.cli.output import print_line
from jmsish.cli.parsing import OneLineParser
from jmsish.cli.topology import broker, broker_render, network, network_render

EPILOG = """\
examples:
  jmsish topology amqp://localhost                     a tree in the terminal
  jmsish topology amqp://localhost -o broker.svg       a picture, for any browser
  jmsish topology amqp://localhost -o broker.mmd       a Mermaid flowchart, for READMEs and wikis
  jmsish topology amqp://localhost -o broker.txt       the tree in a file

For a broker, shows exchanges with their counters, bindings with their keys and match counts, and queues with their
depths. The built-in amq.* exchanges are hidden while unused, unless --all is given.
For a router, shows the network as that router sees it: routers, addresses with their nearest receivers, link routes,
and connectors that are down.
"""

BROKER_RENDERERS = {".svg": broker_render.svg, ".mmd": broker_render.mermaid, ".txt": broker_render.tree}
NETWORK_RENDERERS = {".svg": network_render.svg, ".mmd": network_render.mermaid, ".txt": network_render.tree}


def configure(parser: OneLineParser) -> None:
    parser.set_command(run, "Draw the bundled broker's exchanges, bindings and queues, or a router network.", EPILOG)
    parser.add_argument("url", metavar="URL", help="amqp://HOST[:PORT] or amqps://HOST[:PORT]")
    parser.add_argument("-o", "--output", metavar="FILE", help="FILE.svg, FILE.mmd (Mermaid) or FILE.txt")
    parser.add_argument("--all", action="store_true", help="include unused amq.* exchanges")
    add_connection_arguments(parser)


def run(arguments: argparse.Namespace) -> int:
    path = None if arguments.output is None else Path(arguments.output)
    extension = ".txt" if path is None else path.suffix.lower()
    if extension not in BROKER_RENDERERS:
        expected = ", ".join(BROKER_RENDERERS)
        raise UsageError(f"unsupported output file {arguments.output!r}: the extension must be one of {expected}")
    with connect(arguments) as connection, open_management(connection) as management:
        if management.is_router():
            rendered = NETWORK_RENDERERS[extension](network.read(management))
        else:
            rendered = BROKER_RENDERERS[extension](broker.read(management, include_unused=arguments.all))
    if path is None:
        print_line(rendered.rstrip("\n"))
    else:
        path.write_text(rendered, encoding="utf-8")
    return 0
