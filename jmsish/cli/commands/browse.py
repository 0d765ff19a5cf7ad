"""`jmsish browse`: print the messages on a queue without consuming them."""

from __future__ import annotations

import argparse
from http import HTTPStatus
from itertools import islice

import jmsish
from jmsish.cli.connection import add_connection_arguments, connect
from jmsish.cli.errors import CommandError, UsageError
from jmsish.cli.management import ManagementClient, ManagementError
from jmsish.cli.output import message_writer
from jmsish.cli.parsing import OneLineParser, parse_destination, positive_int

EPILOG = """\
examples:
  jmsish browse amqp://localhost orders                 the bodies, first to last
  jmsish browse amqp://localhost orders -n 10 --json    the first ten with headers and properties
  jmsish browse amqp://localhost orders --selector "JMSPriority > 4"

Browsing does not change delivery counts. Messages held by a consumer are not shown.
On the bundled broker a missing queue is an error; other brokers may create it automatically.
"""


def configure(parser: OneLineParser) -> None:
    parser.set_command(run, "Print the messages on a queue without consuming them.", EPILOG)
    parser.add_argument("url", metavar="URL", help="amqp://HOST[:PORT] or amqps://HOST[:PORT]")
    parser.add_argument("queue", metavar="QUEUE", help="queue://NAME or NAME")
    parser.add_argument("-n", "--count", metavar="N", type=positive_int, help="show at most N messages")
    parser.add_argument("--selector", metavar="TEXT", help="JMS selector, such as \"colour = 'red'\"")
    parser.add_argument("--json", action="store_true", help="print headers, properties and body as JSON")
    add_connection_arguments(parser)


def run(arguments: argparse.Namespace) -> int:
    queue = parse_destination(arguments.queue)
    if not isinstance(queue, jmsish.Queue):
        raise UsageError(f"{arguments.queue!r} is a topic; only queues can be browsed")
    write = message_writer(as_json=arguments.json, file=None)
    with connect(arguments) as connection:
        if is_missing(connection, queue):
            raise CommandError(f"no such queue: {queue.name!r}; `jmsish list` shows the existing queues")
        session = connection.create_session()
        with session.create_browser(queue, arguments.selector) as browser:
            for message in islice(browser, arguments.count):
                write(message)
    return 0


def is_missing(connection: jmsish.Connection, queue: jmsish.Queue) -> bool:
    """Return whether the queue is known not to exist. Browsing a missing queue might create it as a side effect.

    AMQP has no portable way to attach without creating a node, so only the bundled broker can be checked.
    """
    properties = connection.metadata.remote_properties
    if properties.get("product") != "jmsish" or "router-id" in properties:
        return False
    try:
        ManagementClient(connection.create_session()).request("READ", "queue", name=queue.name)
    except ManagementError as error:
        return error.status == HTTPStatus.NOT_FOUND
    except jmsish.JMSError:  # a user may be allowed to browse but not to use the management node
        pass
    return False
