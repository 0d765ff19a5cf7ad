"""The arguments of `jmsish top`, and the loop that reads the broker and reconnects."""

from __future__ import annotations

import argparse
import logging
import signal
import sys
from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager, suppress
from importlib.util import find_spec
from io import StringIO
from time import sleep

import jmsish
from jmsish._util.extras import install_hint
from jmsish.app.signals import STOP_SIGNALS
from jmsish.cli.connection import add_connection_arguments, connect
from jmsish.cli.errors import CommandError, describe
from jmsish.cli.management import open_management
from jmsish.cli.output import mask_secrets, print_line
from jmsish.cli.parsing import OneLineParser, positive_int, seconds
from jmsish.cli.top.keyboard import Wait, quit_key
from jmsish.cli.top.readings import read
lazy from jmsish.cli.top.view import Screen

EPILOG = """\
examples:
  jmsish top amqp://localhost                     update every second until you press q
  jmsish top amqp://localhost --interval 10
  jmsish top amqp://localhost -n 5 > queues.txt   one snapshot of the five busiest queues

Queues are ordered by traffic and then by depth. OLDEST is how long the oldest message has been on the queue.
If the output is not a terminal, the command measures rates for one interval, prints one snapshot and exits.
Each update reads every queue, so raise --interval on a broker with thousands of them.
It needs the `cli` extra, and permission to use the broker's management node.
"""
MIN_INTERVAL = 0.1
SNAPSHOT_QUEUES = 20
_CLOSE_SECONDS = 1.0


def configure(parser: OneLineParser) -> None:
    parser.set_command(run, "Watch the bundled broker's busiest queues, memory and disk.", EPILOG)
    parser.add_argument("url", metavar="URL", help="amqp://HOST[:PORT] or amqps://HOST[:PORT]")
    parser.add_argument("--interval", metavar="S", type=interval, default=1.0, help="seconds per update (default: 1)")
    parser.add_argument(
        "-n",
        "--count",
        metavar="N",
        type=positive_int,
        help=f"show at most N queues (default: as many as fit, or {SNAPSHOT_QUEUES} in a snapshot)",
    )
    add_connection_arguments(parser)


def interval(text: str) -> float:
    if seconds(text) < MIN_INTERVAL:
        raise argparse.ArgumentTypeError(f"{text!r} is less than {MIN_INTERVAL} seconds")
    return float(text)


def run(arguments: argparse.Namespace) -> int:
    if find_spec("rich") is None:
        raise CommandError(f"jmsish top needs rich: {install_hint('cli')}")
    from rich.console import Console

    console = Console(highlight=False)
    if sys.stdout.isatty() and not console.is_dumb_terminal:
        with suppress(KeyboardInterrupt), _stopping_on_signals(), _hiding_client_log(), quit_key() as wait:
            with closing(watch(arguments, wait)) as screens:
                first = next(screens)  # an error so far ends the command, on the normal screen
                with console.screen() as display:
                    display.update(first)
                    for screen in screens:
                        display.update(screen)
    else:
        with closing(_read_screens(arguments, arguments.count or SNAPSHOT_QUEUES)) as screens:
            next(screens)
            sleep(arguments.interval)
            snapshot = Console(highlight=False, width=80, file=StringIO())
            with snapshot.capture() as captured:
                snapshot.print(next(screens))
            print_line(captured.get().removesuffix("\n"))
    return 0


def watch(arguments: argparse.Namespace, wait: Wait) -> Generator[Screen]:
    """Yield a screen per interval until the user quits. Once the broker has answered, reconnect after any failure."""
    screen = None
    while True:
        try:
            with closing(_read_screens(arguments, arguments.count)) as screens:
                for screen in screens:
                    yield screen
                    if wait(arguments.interval):
                        return
        except (jmsish.JMSError, CommandError, OSError) as error:
            if screen is None:
                raise
            screen.problem = f"Reconnecting: {mask_secrets(describe(error))}"
            yield screen
            if wait(arguments.interval):
                return


def _read_screens(arguments: argparse.Namespace, limit: int | None) -> Generator[Screen]:
    """Connect, and read the broker for each screen. Rates never span two connections, since a restart resets counts."""
    from jmsish.cli.top.view import Screen

    with connect(arguments, close_timeout=_CLOSE_SECONDS) as connection, open_management(connection) as management:
        if management.is_router():
            raise CommandError("a router has no queues: `jmsish list` shows its state")
        previous = None
        while True:
            current = read(management)
            yield Screen(connection._core.peer, limit, current, previous)
            previous = current


@contextmanager
def _stopping_on_signals() -> Iterator[None]:
    """Treat every stop signal like Ctrl-C, so that the terminal is restored."""
    others = [number for number in STOP_SIGNALS if number != signal.SIGINT]
    previous = {number: signal.signal(number, signal.default_int_handler) for number in others}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


@contextmanager
def _hiding_client_log() -> Iterator[None]:
    """Keep warnings about a lost connection from being written over the screen, unless --log-level asks for them."""
    logger, handler = logging.getLogger("jmsish"), logging.NullHandler()
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
