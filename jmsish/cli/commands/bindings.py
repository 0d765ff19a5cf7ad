"""`jmsish bind`, `unbind` and `rebind`: change the bindings of an exchange."""

from __future__ import annotations

import argparse
import json
from typing import IO, Any

from jmsish._util.textio import decode_text, find_pasting_hint, parse_toml, read_bytes
from jmsish.cli.connection import add_connection_arguments, connect
from jmsish.cli.errors import CommandError, UsageError
from jmsish.cli.inputs import input_name, open_input
from jmsish.cli.management import open_management
from jmsish.cli.parsing import EXCHANGE_SCHEME, OneLineParser, parse_assignment, parse_entity, parse_json, seconds

DEFAULT_TIMEOUT = 30.0
"""Seconds to wait for an exchange that another client has paused with `jmsish freeze`."""
JSON_SCALARS = (str, bool, int, float, type(None))
_COMMENT_STARTS = ("//", "/*", "#")

EPILOGS = {
    "bind": """\
examples:
  jmsish bind amqp://localhost prices orders 'eu.#'
  jmsish bind amqp://localhost amq.match orders --argument x-match=all --argument colour=red
  jmsish bind amqp://localhost prices orders '#' --argument "x-filter-jms-selector=price > 100"
  jmsish bind amqp://localhost prices exchange://news         route matching messages to another exchange
""",
    "unbind": """\
examples:
  jmsish unbind amqp://localhost prices orders 'eu.#'
  jmsish unbind amqp://localhost prices exchange://news
""",
    "rebind": """\
examples:
  jmsish rebind amqp://localhost prices switch.toml

The rebind file is TOML or JSON with a `remove` list, an `add` list, or both:

  [[remove]]
  queue = "blue"
  key = "eu.#"
  [[add]]
  queue = "green"
  key = "eu.#"                      # also: arguments = {...}, kind = "exchange", replace = true
""",
}
FREEZE_NOTE = "If the exchange is frozen (see `jmsish freeze`), the change waits until the freeze ends."


def configure(parser: OneLineParser) -> None:
    verb = parser.get_default("verb")
    parser.set_command(run, epilog=f"{EPILOGS[verb]}\n{FREEZE_NOTE}")
    parser.add_argument("url", metavar="URL", help="amqp://HOST[:PORT] or amqps://HOST[:PORT]")
    parser.add_argument("exchange", metavar="EXCHANGE", help="NAME or exchange://NAME")
    if verb == "rebind":
        parser.add_argument("file", metavar="FILE", help="TOML or JSON file of changes; - for standard input")
    else:
        parser.add_argument("queue", metavar="QUEUE", help="NAME, or exchange://NAME for another exchange")
        parser.add_argument("key", metavar="KEY", nargs="?", default="", help="routing key or pattern (default: empty)")
    if verb == "bind":
        parser.add_argument(
            "--argument",
            metavar="NAME=VALUE",
            action="append",
            default=[],
            help="binding argument, as a JSON scalar or plain text (repeatable)",
        )
        parser.add_argument("--replace", action="store_true", help="replace a binding that has different arguments")
    parser.add_argument(
        "--timeout",
        metavar="S",
        type=seconds,
        default=DEFAULT_TIMEOUT,
        help=f"seconds to wait for a frozen exchange (default: {DEFAULT_TIMEOUT:g})",
    )
    add_connection_arguments(parser)


def run(arguments: argparse.Namespace) -> int:
    attributes = read_changes(arguments.file) if arguments.verb == "rebind" else binding_attributes(arguments)
    attributes["timeout"] = arguments.timeout
    name = exchange_name(arguments.exchange)
    with connect(arguments) as connection, open_management(connection) as management:
        response = management.request(
            arguments.verb.upper(), "exchange", attributes, extra_timeout=arguments.timeout, name=name
        )
    if arguments.verb == "rebind":
        print(f"{response['added']} added, {response['removed']} removed, {response['bindings']} in total", flush=True)
    return 0


def exchange_name(text: str) -> str:
    """Parse ``NAME`` or ``exchange://NAME``."""
    return parse_entity(EXCHANGE_SCHEME + text.removeprefix(EXCHANGE_SCHEME))[1]


def binding_attributes(arguments: argparse.Namespace) -> dict[str, Any]:
    entity_type, name = parse_entity(arguments.queue)
    if entity_type == "topic":
        raise UsageError(f"cannot bind topic {arguments.queue!r}: expected a queue or exchange://NAME")
    attributes: dict[str, Any] = {"queue": name, "kind": entity_type, "key": arguments.key}
    if arguments.verb == "bind":
        attributes["arguments"] = dict(parse_assignment(text, JSON_SCALARS) for text in arguments.argument) or None
        attributes["replace"] = arguments.replace
    return attributes


def read_changes(path: str) -> dict[str, Any]:
    """Read a TOML or JSON file that lists the bindings to `add` and `remove`."""
    source = input_name(path)
    with open_input(path) as stream:
        parsed = _parse_changes(stream, path, source)
    unknown = [key for key in parsed if key not in ("add", "remove")]
    if unknown or not parsed:
        problem = f"has an unknown key {unknown[0]!r}" if unknown else "is empty"
        raise CommandError(f"{source} {problem}: expected the lists 'add' and 'remove'")
    return parsed


def _parse_changes(stream: IO[bytes], path: str, source: str) -> dict[str, Any]:
    """Parse JSON or TOML, chosen by the file extension or, failing that, by the content."""
    try:
        text = decode_text(read_bytes(stream))
        if not text.strip():
            return {}
        looks_like_json = text.lstrip().startswith(("{", "//", "/*"))
        is_json = path.endswith(".json") or (looks_like_json and not path.endswith(".toml"))
        parsed = parse_json(text) if is_json else parse_toml(text)
    except json.JSONDecodeError as error:
        rest = error.doc[error.pos :]
        hint = "; JSON has no comments: remove them, or use TOML" if rest.startswith(_COMMENT_STARTS) else ""
        raise CommandError(f"{source}: {error}{hint or find_pasting_hint(rest)}") from error
    except ValueError as error:
        raise CommandError(f"{source}: {error}") from error
    if not isinstance(parsed, dict):
        raise CommandError(f"{source}: expected an object with the lists 'add' and 'remove'")
    return parsed
