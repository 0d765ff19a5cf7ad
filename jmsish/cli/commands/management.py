"""`jmsish create`, `update`, `delete` and `purge`: manage queues and exchanges."""

from __future__ import annotations

import argparse

from jmsish.cli.connection import add_connection_arguments, connect
from jmsish.cli.management import open_management
from jmsish.cli.output import print_error, printable
from jmsish.cli.parsing import OneLineParser, parse_assignment, parse_entity

EPILOGS = {
    "create": """\
examples:
  jmsish create amqp://localhost orders max_delivery_attempts=5 dead_letter=orders.dead
  jmsish create amqp://localhost topic://prices
  jmsish create amqp://localhost exchange://news type=fanout alternate=amq.topic

Exchange types: direct, topic, fanout, headers.
""",
    "update": """\
examples:
  jmsish update amqp://localhost orders max_messages=10000 overflow=block
  jmsish update amqp://localhost exchange://news unroutable=reject alternate=

Settings that are not named keep their values.
""",
    "delete": """\
examples:
  jmsish delete amqp://localhost orders
  jmsish delete amqp://localhost exchange://news

Its consumers and producers are detached, and its messages cannot be recovered.
""",
    "purge": """\
examples:
  jmsish purge amqp://localhost orders                              the messages that are ready for delivery
  jmsish purge amqp://localhost orders --selector "colour = 'red'"
  jmsish purge amqp://localhost orders --delayed                    the messages that are not due yet

Purged messages cannot be recovered. `jmsish browse` with the same options shows what would be removed.
Messages that consumers hold always stay.
""",
}


def configure(parser: OneLineParser) -> None:
    verb = parser.get_default("verb")
    parser.set_command(purge if verb == "purge" else change, epilog=EPILOGS[verb])
    parser.add_argument("url", metavar="URL", help="the bundled broker: amqp://HOST[:PORT] or amqps://HOST[:PORT]")
    if verb == "purge":
        parser.add_argument("destination", metavar="QUEUE", help="queue://NAME or NAME")
        parser.add_argument("--selector", metavar="TEXT", help="remove only the messages that match this JMS selector")
        parser.add_argument(
            "--delayed", action="store_true", help="remove delayed messages instead of those ready for delivery"
        )
    else:
        help_text = "queue://NAME, topic://NAME, exchange://NAME, or NAME for a queue"
        parser.add_argument("destination", metavar="DESTINATION", help=help_text)
    if verb in ("create", "update"):
        parser.add_argument(
            "settings", metavar="NAME=VALUE", nargs="*", help="queue or exchange settings, as in the configuration file"
        )
    add_connection_arguments(parser)


def change(arguments: argparse.Namespace) -> int:
    entity_type, name = parse_entity(arguments.destination)
    settings = dict(parse_assignment(text, (bool, int, float)) for text in getattr(arguments, "settings", ()))
    with connect(arguments) as connection, open_management(connection) as management:
        management.request(arguments.verb.upper(), entity_type, settings, name=name)
    return 0


def purge(arguments: argparse.Namespace) -> int:
    entity_type, name = parse_entity(arguments.destination)
    # In the body, so that an older broker refuses these arguments instead of purging everything.
    request = {"state": "delayed"} if arguments.delayed else {}
    if arguments.selector is not None:
        request["selector"] = arguments.selector
    with connect(arguments) as connection, open_management(connection) as management:
        response = management.request("PURGE", entity_type, request, extra_timeout=None if request else 0, name=name)
        print(f"{response['purged']} removed from {entity_type}://{printable(name)}", flush=True)
        if not request and (delayed := management.request("READ", entity_type, name=name).get("delayed")):
            print_error(f"{delayed} delayed left on the queue; use --delayed to remove those")
    return 0
