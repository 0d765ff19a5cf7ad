"""The demo's progress bar, which needs rich and a terminal, and its result table."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, TextIO

from jmsish.cli.demo.audit import Audit, OrderTracker

REFRESH_SECONDS = 0.1


@contextmanager
def show_progress(
    total: int, *, quiet: bool = False, stream: TextIO | None = None
) -> Iterator[Callable[[OrderTracker], None]]:
    """Show a progress bar if standard error is a terminal, and yield the function that updates it."""
    target = stream or sys.stderr
    bar = _create_bar(target) if target.isatty() and not quiet else None
    if bar is None:
        yield lambda tracker: None
        return
    task = bar.add_task("orders", total=total, suffix="")
    next_refresh = 0.0

    def update(tracker: OrderTracker) -> None:
        nonlocal next_refresh
        if time.monotonic() >= next_refresh or tracker.done:
            next_refresh = time.monotonic() + REFRESH_SECONDS
            failures = f"  {tracker.rollbacks} rolled back, {tracker.dead_lettered} dead-lettered"
            bar.update(task, completed=tracker.processed + tracker.dead_lettered, suffix=failures)

    with bar:
        yield update


def _create_bar(stream: TextIO) -> Any:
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


def format_table(rows: Sequence[tuple[str, str, str]]) -> str:
    """Format the table in ASCII."""
    widths = [max(len(row[column]) for row in rows) for column in range(3)]
    rule = "+" + "+".join("-" * (width + 2) for width in widths) + "+"
    lines = [f"| {row[0]:<{widths[0]}} | {row[1]:>{widths[1]}} | {row[2]:<{widths[2]}} |" for row in rows]
    return "\n".join([rule, *lines, rule])
