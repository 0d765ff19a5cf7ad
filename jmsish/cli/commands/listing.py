"""`jmsish list`: print the queues, exchanges, connections or policy of the bundled broker, or a router's state.

On other brokers, it prints the counts of queues, from `jmsish.cli.queue_counts`.
"""

from __future__ import annotations

import argparse
import json
import re
import sys
from collections.abc import Iterator
from dataclasses import asdict
from fnmatch import fnmatchcase
from typing import Any

import jmsish
from jmsish.cli.connection import add_connection_arguments, connect
from jmsish.cli.errors import CommandError
from jmsish.cli.management import find_obstacle, open_management
from jmsish.cli.output import print_error, print_line, printable
from jmsish.cli.parsing import OneLineParser
from jmsish.cli.queue_counts import count_queues

# The tables that `list` prints: the attributes to show for each entity type.
BROKER_COLUMNS = {
    "queue": (
        "name", "depth", "available", "acquired", "delayed", "consumer_count", "enqueued", "dequeued", "dead_lettered",
    ),
    "exchange": ("name", "exchange_type", "bindings", "received", "routed", "dropped", "rejected", "released"),
    "binding": ("identity", "matched", "arguments"),
    "subscription": ("name", "client_id", "topic", "selector", "durable", "shared", "depth", "consumers"),
}  # fmt: skip
COUNT_COLUMNS = ("name", "available", "acquired", "delayed", "consumer_count")
CONNECTION_COLUMNS = ("name", "container_id", "peer", "user", "sessions", "senders", "receivers", "transactions")
CONSUMER_COLUMNS = ("name", "queue", "connection", "peer", "user", "browser", "credit", "acquired")
ROUTER_COLUMNS = {
    "router": ("name", "hops"),
    "neighbour": ("name", "role", "up", "connector", "peer"),
    "connector": ("name", "url", "role", "up", "error"),
    "address": ("name", "hops", "multicast", "receivers", "senders", "deliveries_in", "deliveries_out", "waiting"),
    "link_route": ("name", "hops", "up"),
    "connection": ("name", "role", "container_id", "peer", "user", "senders", "receivers"),
    "link": ("identity", "kind", "address", "peer", "credit", "unsettled", "delivered"),
}
POLICY_COLUMNS = {
    "policy": (
        "name", "max_message_size", "on_oversize", "connections_current", "connections_denied", "links_denied",
        "max_message_size_denied", "total_denials",
    ),
    "vhost": (
        "name", "max_message_size", "connections_current", "connections_denied", "sessions_denied", "senders_denied",
        "receivers_denied", "max_message_size_denied",
    ),
    "group": ("name", "users", "remote_hosts", "max_message_size", "sources", "targets"),
}  # fmt: skip

NAME_ATTRIBUTES = {
    "binding": ("exchange", "queue"),
    "subscription": ("name", "topic"),
    "connection": ("name", "connection_name", "container_id", "user", "peer"),
    "consumer": ("queue",),
    "link": ("address",),
}
"""The attributes that PATTERN is matched against, for the entity types where that is not just the name."""
_TEMPORARY_NAME = re.compile(r"(jmsish\.temporary\.[0-9a-f]{8})[0-9a-f]{24}")

EPILOG = """\
examples:
  jmsish list amqp://localhost                        queues, exchanges, bindings and subscriptions
  jmsish list amqp://localhost '*.dead' --json        every attribute of those whose name ends in .dead
  jmsish list amqp://localhost --connections          who is connected
  jmsish list amqp://localhost orders --consumers     who receives from "orders", and how many messages each holds
  jmsish list amqp://localhost --policy               connection limits and how often they were hit
  jmsish list amqp://rabbit orders                    the counts of one queue, also on Artemis and RabbitMQ 4
  jmsish list amqp://router                           routers, neighbours, addresses, connections and links

A consumer matches PATTERN by its queue, a binding by its exchange or queue, a subscription also by its topic, and a
connection by its number, name, container ID, user or peer address.
Without PATTERN or --json, unused amq.* exchanges are left out, and a terminal shows temporary names shortened.

On Artemis, the command lists only the queues and their counts, which needs the permission 'manage'.
On RabbitMQ 4, it counts one queue, so give its name as PATTERN. A count that the broker does not report is "-".
Other brokers cannot be asked.
"""


def configure(parser: OneLineParser) -> None:
    parser.set_command(run, epilog=EPILOG)
    parser.add_argument("url", metavar="URL", help="amqp://HOST[:PORT] or amqps://HOST[:PORT]")
    parser.add_argument("pattern", metavar="PATTERN", nargs="?", help="list only this name; * and ? are wildcards")
    parser.add_argument("--json", action="store_true", help="print all attributes, one JSON object per line")
    parser.add_argument("--connections", action="store_true", help="list the open connections")
    parser.add_argument("--consumers", action="store_true", help="list the consumers and browsers")
    parser.add_argument("--policy", action="store_true", help="list virtual hosts, user groups and their limits")
    add_connection_arguments(parser)


def run(arguments: argparse.Namespace) -> int:
    pattern, is_empty = arguments.pattern, True
    with connect(arguments) as connection:
        for entity_type, columns, rows in read_tables(connection, arguments):
            if pattern is not None:
                rows = [row for row in rows if matches(pattern, entity_type, row)]
            elif entity_type == "exchange" and not arguments.json:
                rows = [row for row in rows if row["bindings"] or row["received"] or not row["name"].startswith("amq.")]
            is_empty = is_empty and not rows
            if arguments.json:
                for row in rows:
                    attributes = {name: value for name, value in row.items() if value is not None}
                    print_line(json.dumps(attributes, ensure_ascii=False, default=str))
            elif rows:
                if any(row.get("connection_name") for row in rows):
                    columns = (*columns, "connection_name")
                cells = [tuple(format_cell(row.get(name)) for name in columns) for row in rows]
                if pattern is None and sys.stdout.isatty():
                    cells = [tuple(_TEMPORARY_NAME.sub(r"\1*", cell) for cell in row) for row in cells]
                print_table([(entity_type, *columns[1:]), *cells])
    if is_empty and not arguments.json:
        print_error("nothing to list" if pattern is None else f"nothing matches {pattern!r}")
    return 0


def read_tables(
    connection: jmsish.Connection, arguments: argparse.Namespace
) -> Iterator[tuple[str, tuple[str, ...], list[dict[str, Any]]]]:
    """Yield the entity type, the columns and the rows of each table."""
    flag = next((name for name in ("connections", "consumers", "policy") if getattr(arguments, name)), None)
    if flag is None and (obstacle := find_obstacle(connection)) is not None:
        counts = count_queues(connection, arguments.pattern, obstacle)
        rows = [{"name": name, "type": "queue", **asdict(counts[name])} for name in sorted(counts)]
        yield "queue", COUNT_COLUMNS, rows
        return
    with open_management(connection, f"--{flag}") as management:
        for entity_type, columns in choose_tables(arguments, is_router=management.is_router()).items():
            yield entity_type, columns, management.query(entity_type)


def choose_tables(arguments: argparse.Namespace, *, is_router: bool) -> dict[str, tuple[str, ...]]:
    tables: dict[str, tuple[str, ...]] = dict(POLICY_COLUMNS) if arguments.policy else {}
    if arguments.connections:
        tables["connection"] = ROUTER_COLUMNS["connection"] if is_router else CONNECTION_COLUMNS
    if arguments.consumers:
        if is_router:
            raise CommandError("a router has links instead of consumers: omit --consumers to list them")
        tables["consumer"] = CONSUMER_COLUMNS
    return tables or (ROUTER_COLUMNS if is_router else BROKER_COLUMNS)


def matches(pattern: str, entity_type: str, row: dict[str, Any]) -> bool:
    """Return whether one of an entity's names equals the pattern, or matches it as a shell wildcard."""
    names = [row.get(attribute) for attribute in NAME_ATTRIBUTES.get(entity_type, ("name",))]
    return any(isinstance(name, str) and (name == pattern or fnmatchcase(name, pattern)) for name in names)


def format_cell(value: Any) -> str:
    if isinstance(value, list):
        return " ".join(printable(str(item)) for item in value)
    if isinstance(value, dict):
        return printable(json.dumps(value, ensure_ascii=False, default=str))
    return "-" if value is None else str(value).lower() if isinstance(value, bool) else printable(str(value))


def print_table(rows: list[tuple[str, ...]]) -> None:
    """Print a table with numbers and booleans aligned right and text aligned left."""
    columns = list(zip(*rows, strict=True))
    widths = [max(map(len, column)) for column in columns]
    is_text = [any(not (item.isdigit() or item in ("-", "true", "false")) for item in column[1:]) for column in columns]
    for row in rows:
        cells = [
            text.ljust(width) if left else text.rjust(width)
            for text, width, left in zip(row, widths, is_text, strict=True)
        ]
        print_line("  ".join(cells).rstrip())
