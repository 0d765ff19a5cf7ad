"""`jmsish store`: check or back up a broker's message store."""

from __future__ import annotations

import argparse
from pathlib import Path
from time import monotonic

from jmsish.cli.errors import CommandError
from jmsish.cli.output import print_error, print_line
from jmsish.cli.parsing import OneLineParser, add_subparser

EPILOG = """\
examples:
  jmsish store check data                        verify every message; exit status 1 if any is damaged
  jmsish store backup data backups/monday        copy a consistent snapshot
  jmsish broker --store backups/monday           start a broker from the backup

Both commands work while a broker is running, and report progress on standard error if they take long.
"""

PROGRESS_SECONDS = 1.0


def configure(parser: OneLineParser) -> None:
    parser.epilog = EPILOG
    actions = parser.add_subparsers(metavar="ACTION", required=True, parser_class=OneLineParser)
    for name, text in (("check", "verify a store and list its queues"), ("backup", "copy a store")):
        subparser = add_subparser(actions, name, text)
        subparser.set_command(run)
        subparser.add_argument("directory", metavar="DIRECTORY", type=Path, help="the store")
        if name == "backup":
            subparser.add_argument("destination", metavar="DESTINATION", type=Path, help="a new or empty directory")


def run(arguments: argparse.Namespace) -> int:
    from jmsish.stores import maintenance  # here, so that a missing sqlite3 is reported in one line

    if arguments.verb == "backup":
        maintenance.backup(arguments.directory, arguments.destination, _ProgressPrinter())
        print_line(f"backed up {arguments.directory} to {arguments.destination}")
        return 0
    report = maintenance.check(arguments.directory, _ProgressPrinter())
    for name, count in sorted(report.queues.items()):
        print_line(f"{count:>10}  {name}")
    for problem in report.problems:
        print_error(problem)
    if report.problems:
        raise CommandError(f"the store {arguments.directory} is corrupt")
    print_line(f"{arguments.directory}: ok (messages: {report.queues.total()}, bytes: {report.body_bytes})")
    return 0


class _ProgressPrinter:
    """Prints the progress of a check or backup on standard error.

    Nothing is printed for the first `PROGRESS_SECONDS`, so a quick job stays silent. A longer job gets a line every
    `PROGRESS_SECONDS`, and whenever its activity changes.
    """

    def __init__(self) -> None:
        self._due = monotonic() + PROGRESS_SECONDS
        self._activity: str | None = None

    def __call__(self, activity: str, done: int, total: int) -> None:
        if monotonic() >= self._due or self._activity not in (None, activity):
            self._due, self._activity = monotonic() + PROGRESS_SECONDS, activity
            print_error(f"{activity}: {done / total:.0%}" if total else activity)
