"""`jmsish store`: check, back up, restore or compact a broker's message store."""

from __future__ import annotations

import argparse
from pathlib import Path
from time import monotonic

from jmsish.cli.errors import CommandError
from jmsish.cli.output import print_error, print_line
from jmsish.cli.parsing import OneLineParser, add_subparser
from jmsish.embedded.paths import resolve_path
lazy from jmsish.embedded.store.maintenance import CheckReport

EPILOG = """\
examples:
  jmsish store check data                        verify every message; exit status 1 if any is damaged
  jmsish store backup data backups/monday        copy a consistent snapshot
  jmsish store restore backups/monday data       verify the backup and put it in place of the store
  jmsish store compact data                      return unused space to the disk
  jmsish store accept-missing-log data           use a crashed store although its log, with the latest work, is lost

check and backup work while a broker is running; the others need it stopped. All are safe to interrupt,
and report progress on standard error if they take long.
"""

PROGRESS_SECONDS = 1.0


def configure(parser: OneLineParser) -> None:
    parser.epilog = EPILOG
    actions = parser.add_subparsers(metavar="ACTION", required=True, parser_class=OneLineParser)
    store = ("directory", "the store")
    for name, text, paths in (
        ("check", "verify a store and list its queues", [store]),
        ("backup", "copy a store", [store, ("destination", "a new or empty directory")]),
        ("restore", "replace a store with a backup", [("backup", "the backup"), store]),
        ("compact", "shrink a store to the size of its contents", [store]),
        ("accept-missing-log", "allow a store that has lost its log to open, and check it", [store]),
    ):
        subparser = add_subparser(actions, name, text)
        subparser.set_command(run)
        for path, description in paths:
            subparser.add_argument(path, metavar=path.upper(), type=_directory, help=description)


def _directory(text: str) -> Path:
    try:
        return Path(resolve_path(text))
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def run(arguments: argparse.Namespace) -> int:
    from jmsish.embedded.store import maintenance  # here, so that a missing sqlite3 is reported in one line

    directory, progress = arguments.directory, _ProgressPrinter()
    if arguments.verb == "backup":
        maintenance.backup(directory, arguments.destination, progress)
        print_line(f"backed up {directory} to {arguments.destination}")
    elif arguments.verb == "restore":
        kept = maintenance.restore(arguments.backup, directory, progress)
        print_line(f"restored {arguments.backup} to {directory}")
        if kept is not None:
            print_line(f"the previous store is in {kept}; delete it when you no longer need it")
    elif arguments.verb == "compact":
        before, after = maintenance.compact(directory, progress)
        print_line(f"compacted {directory} from {before} to {after} bytes")
    else:
        if arguments.verb == "accept-missing-log":
            was_missing = maintenance.accept_missing_log(directory)
            print_line("accepted the loss of the changes in the log" if was_missing else "no log is missing")
        _print_report(directory, maintenance.check(directory, progress))
        if migration := maintenance.pending_migration(directory):
            print_error(migration)
    return 0


def _print_report(directory: Path, report: CheckReport) -> None:
    for name, count in sorted(report.queues.items()):
        print_line(f"{count:>10}  {name}")
    for problem in report.problems:
        print_error(problem)
    if report.problems:
        raise CommandError(f"the store {directory} is corrupt")
    print_line(f"{directory}: ok (messages: {report.queues.total()}, bytes: {report.body_bytes})")


class _ProgressPrinter:
    """Prints the progress of a command on standard error.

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
