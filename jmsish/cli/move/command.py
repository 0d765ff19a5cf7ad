"""Arguments and output of `jmsish move`."""

from __future__ import annotations

import argparse
from collections import Counter

import jmsish
from jmsish.cli.connection import add_connection_arguments
from jmsish.cli.errors import UsageError
from jmsish.cli.move.loops import DEFAULT_TIMEOUT, move_between_brokers, move_within_broker
from jmsish.cli.output import print_error, printable
from jmsish.cli.parsing import OneLineParser, parse_destination, positive_int, seconds

EPILOG = """\
examples:
  jmsish move amqp://localhost DLQ                          return dead letters to their original queues
  jmsish move amqp://localhost DLQ orders -n 10             move ten messages to the queue "orders"
  jmsish move amqp://localhost DLQ --selector "colour = 'red'"
  jmsish move amqp://localhost orders topic://news
  jmsish move amqp://old orders --to-url amqp://new         move to the queue of the same name on another broker

At Ctrl-C or SIGTERM, the move finishes the messages in hand. A second signal ends it at once.
Within one broker, messages move in transactions, so even a killed move neither loses nor duplicates any.
On Azure Service Bus (untested), a message whose lock expires during the move may be duplicated.
With --to-url, each message is acknowledged only after the target has accepted it. A killed move loses none,
but may leave the most recent ones on both brokers. The same applies within a broker that has no transactions,
such as RabbitMQ. The source's credentials and options are never used for --to-url.

Such a move waits for each message. --window N is much faster, because up to N sends are unconfirmed at a time.
The window starts at one, grows with each confirmed send, and holds about 16 MiB at most. A kill, a timeout or a lost
connection can leave about N messages in both queues, and the next move repeats them. If a send is refused or fails,
up to N - 1 later messages can overtake it, even in its group.

Do not repeat a failing move in a loop. Each run returns what it has fetched but not moved: one message if the first
is refused or malformed, and any that have expired. Before RabbitMQ 4.3, a quorum queue counts that toward its delivery
limit, and by default deletes a message at its 21st return. Queues from declare=True or `jmsish create` have no limit.

A subscription's dead letter returns to that subscription alone: on the bundled broker and Artemis if you may use their
management address, and on RabbitMQ if declare=True made it. Otherwise the command stops and names a queue for TO.
It also asks for TO at the dead letter of a listener on a topic or an exchange without a named subscription,
and of one on a composite queue of ActiveMQ Classic.

On RabbitMQ, --selector and a move without TO read the queue as `jmsish browse` does, with the same conditions.
If a quorum queue has been browsed, a move that is interrupted or stops at a full target can reorder what it leaves.

On the bundled broker, a missing FROM is an error, unless it is a dead-letter queue, which its first message creates.
The command says when it creates a target queue. Other brokers may create either queue without notice, so a mistyped
FROM can look like an empty queue.

A topic keeps a message only for its subscribers. On RabbitMQ and the bundled broker, the move stops at a message that
none would get. Artemis is asked at the start for a subscriber without a selector, which needs the permission 'manage'.
Other brokers cannot be asked. A target that is an exchange of Broker-J or the bundled broker is refused too.
With --allow-discard, nothing is asked, and the broker may DISCARD such a message.

Each message moves once, even if it fails again and comes back meanwhile. If a message is malformed or the target
refuses it, the move stops with status 1 and leaves it on the queue. The ID, headers, properties and body are kept;
the timestamp and delivery count are reset, and the first sender's instructions to the broker are removed.
On RabbitMQ, the copy lacks any header of AMQP 0-9-1 whose value is a table or a list, unless its name begins with x-.
A dead letter keeps the time of its first send in the property jmsish_original_timestamp.
The target's inbox skips a message whose ID it has handled. Service Bus may drop such a message, so it gets a new ID
there, and only the inbox of the queue to which it was first sent recognises it.

Delayed messages stay, including retries that wait, and so do those that other consumers hold. Artemis and ActiveMQ
Classic can also miss a selector's matches deep in a long queue. The status is then 0, and standard error says what
remains, if the broker can tell. Only the bundled broker, and Artemis if you may manage it, show delayed or held ones.

A dead letter that has expired moves without its expiry time. Other expired messages stay, and the status is then 1,
unless you add --option local_message_expiry=false.
"""


def configure(parser: OneLineParser) -> None:
    parser.set_command(run, "Move messages from one queue to another destination.", EPILOG)
    parser.add_argument("url", metavar="URL", help="amqp://HOST[:PORT] or amqps://HOST[:PORT]")
    parser.add_argument("source", metavar="FROM", help="queue://NAME or NAME")
    parser.add_argument(
        "target",
        metavar="TO",
        nargs="?",
        help="target (default: each dead letter's queue or subscription; with --to-url, the same name as FROM)",
    )
    parser.add_argument("-n", "--count", metavar="N", type=positive_int, help="stop after N messages")
    parser.add_argument("--selector", metavar="TEXT", help="JMS selector, such as \"colour = 'red'\"")
    parser.add_argument(
        "--batch", metavar="N", type=positive_int, default=100, help="messages per transaction (default: 100)"
    )
    parser.add_argument(
        "--window", metavar="N", type=positive_int, help="unconfirmed sends in a move without transactions (default: 1)"
    )
    parser.add_argument(
        "--timeout", metavar="S", type=seconds, help=f"seconds to wait for a full target (default: {DEFAULT_TIMEOUT:g})"
    )
    parser.add_argument(
        "--allow-discard", action="store_true", help="move to a topic or an exchange even if it may discard messages"
    )
    add_connection_arguments(parser)
    group = parser.add_argument_group("target broker")
    group.add_argument("--to-url", metavar="URL", help="move the messages to this broker")
    group.add_argument("--to-username", metavar="NAME", help="user name (default: $JMSISH_TO_USERNAME, then the URL)")
    group.add_argument(
        "--to-password", metavar="PASSWORD", help="password (default: $JMSISH_TO_PASSWORD, then the URL)"
    )
    group.add_argument(
        "--to-option",
        metavar="NAME=VALUE",
        action="append",
        default=[],
        help="connection option, such as tls_ca=FILE (repeatable)",
    )


def run(arguments: argparse.Namespace) -> int:
    source = parse_destination(arguments.source)
    target = None if arguments.target is None else parse_destination(arguments.target)
    if not isinstance(source, jmsish.Queue):
        raise UsageError(f"{arguments.source!r} is a topic; messages can be moved only from a queue")
    if arguments.to_url is None:
        if source == target:
            raise UsageError(f"FROM and TO are the same queue: {arguments.source!r}")
        if arguments.to_username or arguments.to_password or arguments.to_option:
            raise UsageError("--to-username, --to-password and --to-option require --to-url")
    moved: Counter[str] = Counter()
    try:
        if arguments.to_url is None:
            remarks = move_within_broker(arguments, source, target, moved)
        else:
            remarks = move_between_brokers(arguments, source, target or source, moved)
    finally:
        for name, count in sorted(moved.items()):
            print(f"{count} to {printable(name)}", flush=True)
    if not moved:
        print_error(f"nothing to move on {source}")
    for remark in remarks:
        print_error(remark)
    return 0
