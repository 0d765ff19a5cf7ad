"""`jmsish list`, `create`, `update`, `delete` and `purge`: manage queues and exchanges."""

from __future__ import annotations

import argparse
import json
from typing import Any

from jmsish.cli.connection import add_connection_arguments, connect
from jmsish.cli.management import ManagementClient, open_management
from jmsish.cli.output import print_line, printable
from jmsish.cli.parsing import OneLineParser, parse_assignment, parse_entity

# The tables that `list` prints: the attributes to show for each entity type.
BROKER_COLUMNS = {
    "queue": ("name", "depth", "available", "acquired", "consumer_count", "enqueued", "dequeued", "dead_lettered"),
    "exchange": ("name", "exchange_type", "bindings", "received", "routed", "dropped", "rejected", "released"),
    "binding": ("identity", "matched", "arguments"),
    "subscription": ("name", "client_id", "topic", "selector", "durable", "shared", "depth", "consumers"),
}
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

EPILOG = """\
examples:
  jmsish list amqp://localhost                                   queues, exchanges, bindings and subscriptions
  jmsish list amqp://router                                      routers, neighbours, addresses, connections and links
  jmsish list amqp://localhost --policy                          connection limits and how often they were hit
  jmsish create amqp://localhost orders max_delivery_attempts=5 dead_letter=orders.dead
  jmsish update amqp://localhost orders max_messages=10000 overflow=block
  jmsish create amqp://localhost topic://prices
  jmsish create amqp://localhost exchange://news type=fanout alternate=amq.topic
  jmsish update amqp://localhost exchange://news unroutable=reject alternate=
  jmsish purge amqp://localhost orders
  jmsish delete amqp://localhost orders

These commands use the management node ($management) of the bundled broker. A router supports only `list`.
A destination is queue://NAME, topic://NAME, exchange://NAME, or NAME for a queue.
Exchange types: direct, topic, fanout, headers.
"""


def configure(parser: OneLineParser) -> None:
    parser.set_command(run, epilog=EPILOG)
    verb = parser.get_default("verb")
    parser.add_argument("url", metavar="URL", help="amqp://HOST[:PORT] or amqps://HOST[:PORT]")
    if verb == "list":
        parser.add_argument("--json", action="store_true", help="print all attributes, one JSON object per line")
        parser.add_argument("--policy", action="store_true", help="list virtual hosts, user groups and their limits")
    elif verb == "purge":
        parser.add_argument("destination", metavar="QUEUE", help="queue://NAME or NAME")
    else:
        help_text = "queue://NAME, topic://NAME, exchange://NAME, or NAME for a queue"
        parser.add_argument("destination", metavar="DESTINATION", help=help_text)
    if verb in ("create", "update"):
        parser.add_argument(
            "settings", metavar="NAME=VALUE", nargs="*", help="queue or exchange settings, as in the configuration file"
        )
    add_connection_arguments(parser)


def run(arguments: argparse.Namespace) -> int:
    with connect(arguments) as connection, open_management(connection) as management:
        if arguments.verb == "list":
            list_entities(management, arguments.policy, as_json=arguments.json)
        else:
            change_entity(management, arguments)
    return 0


def change_entity(management: ManagementClient, arguments: argparse.Namespace) -> None:
    entity_type, name = parse_entity(arguments.destination)
    settings = dict(parse_assignment(text, (bool, int, float)) for text in getattr(arguments, "settings", ()))
    response = management.request(arguments.verb.upper(), entity_type, settings, name=name)
    if arguments.verb == "purge":
        print(f"{response['purged']} removed from {entity_type}://{printable(name)}", flush=True)


def list_entities(management: ManagementClient, policy: bool, *, as_json: bool) -> None:
    tables = POLICY_COLUMNS if policy else ROUTER_COLUMNS if management.is_router() else BROKER_COLUMNS
    for entity_type, columns in tables.items():
        rows = management.query(entity_type)
        if as_json:
            for row in rows:
                attributes = {name: value for name, value in row.items() if value is not None}
                print_line(json.dumps(attributes, ensure_ascii=False, default=str))
        elif rows:
            print_table(
                [(entity_type, *columns[1:]), *(tuple(format_cell(row[name]) for name in columns) for row in rows)]
            )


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
