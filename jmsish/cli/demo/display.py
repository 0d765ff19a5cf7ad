"""The demo's progress bar and result table. Both use rich if it is installed and the output is a terminal."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, TextIO

from jmsish.cli.demo.audit import Audit, OrderTracker

REFRESH_SECONDS = 0.1


def plain_bar(done: int, total: int, suffix: str = "", width: int = 30) -> str:
    filled = width * done // total if total else width
    return f"[{'#' * filled}{'-' * (width - filled)}] {done:,}/{total:,}{suffix}"


@contextmanager
def show_progress(
    total: int, *, quiet: bool = False, stream: TextIO | None = None
) -> Iterator[Callable[[OrderTracker], None]]:
    """Show a progress bar if standard error is a terminal, and yield the function that updates it."""
    target = stream or sys.stderr
    if quiet or not target.isatty():
        yield lambda tracker: None
    elif (bar := _rich_bar(target)) is not None:
        with bar:
            task = bar.add_task("orders", total=total, suffix="")
            yield _throttled(lambda done, suffix: bar.update(task, completed=done, suffix=suffix))
    else:
        write = partial(print, end="", file=target, flush=True)
        try:
            yield _throttled(lambda done, suffix: write("\r" + plain_bar(done, total, suffix)))
        finally:
            write("\r\x1b[K")


def _throttled(draw: Callable[[int, str], None]) -> Callable[[OrderTracker], None]:
    """Return a function that draws a tracker's totals once per `REFRESH_SECONDS`, and at the end."""
    next_refresh = 0.0

    def update(tracker: OrderTracker) -> None:
        nonlocal next_refresh
        if time.monotonic() >= next_refresh or tracker.done:
            next_refresh = time.monotonic() + REFRESH_SECONDS
            failures = f"  {tracker.rollbacks} rolled back, {tracker.dead_lettered} dead-lettered"
            draw(tracker.processed + tracker.dead_lettered, failures)

    return update


def _rich_bar(stream: TextIO) -> Any:
    """Return a `rich.progress.Progress`, or None if rich is not installed."""
    try:  # optional extra: jmsish[cli]
        from rich import console, progress
    except ImportError:
        return None
    parts = ("{task.description}", progress.BarColumn(), progress.MofNCompleteColumn(), "{task.fields[suffix]}")
    return progress.Progress(*parts, progress.TimeElapsedColumn(), console=console.Console(file=stream), transient=True)


def table_rows(audit: Audit) -> list[tuple[str, str, str]]:
    """Return (label, count, verdict) rows. The verdict is empty for purely informational counts."""
    verdicts = {True: "ok", False: "WRONG"}
    balanced = audit.sent == audit.processed + audit.dead_lettered
    rows = [
        ("sent", audit.sent, verdicts[audit.sent == audit.total]),
        ("processed once", audit.processed, ""),
        ("dead-lettered", audit.dead_lettered, verdicts[not audit.misrouted]),
        ("processed + dead-lettered", audit.processed + audit.dead_lettered, verdicts[balanced]),
        ("transactions rolled back", audit.rollbacks, ""),
        ("redeliveries", audit.redelivered, ""),
        ("consumers closed in mid-transaction", audit.consumers_closed, ""),
        ("connections cut in mid-transaction", audit.connections_cut, ""),
        ("lost", audit.lost, verdicts[audit.lost == 0]),
        ("duplicated", audit.duplicated, verdicts[audit.duplicated == 0]),
        ("out of order", audit.out_of_order, verdicts[audit.out_of_order == 0]),
        ("wrong delivery count", audit.wrong_count, _delivery_count_verdict(audit)),
    ]
    if audit.altered:
        rows.append(("altered in transit", audit.altered, "WRONG"))
    if audit.left_over:
        rows.append(("left on the queue", audit.left_over, "WRONG"))
    return [(name, f"{count:,}", verdict) for name, count, verdict in rows]


def _delivery_count_verdict(audit: Audit) -> str:
    if audit.wrong_count == 0:
        return "ok"
    return "WRONG" if audit.strict_counts else "broker-specific"


def plain_table(rows: Sequence[tuple[str, str, str]]) -> str:
    """Format the table in ASCII."""
    widths = [max(len(row[column]) for row in rows) for column in range(3)]
    rule = "+" + "+".join("-" * (width + 2) for width in widths) + "+"
    lines = [f"| {row[0]:<{widths[0]}} | {row[1]:>{widths[1]}} | {row[2]:<{widths[2]}} |" for row in rows]
    return "\n".join([rule, *lines, rule])


def format_table(rows: list[tuple[str, str, str]]) -> str:
    """Format the table with rich if it is installed and the output is a terminal, otherwise in ASCII."""
    if not sys.stdout.isatty():
        return plain_table(rows)
    try:  # optional extra: jmsish[cli]
        from rich import box, console
        from rich import table as tables
    except ImportError:
        return plain_table(rows)
    rich_table = tables.Table(box=box.ROUNDED, show_header=False)
    for justify in ("left", "right", "left"):
        rich_table.add_column(justify=justify)
    for name, count, verdict in rows:
        rich_table.add_row(name, count, f"[{'red' if verdict == 'WRONG' else 'green'}]{verdict}[/]" if verdict else "")
    screen = console.Console()
    with screen.capture() as captured:
        screen.print(rich_table)
    return captured.get().rstrip("\n")
