"""The demo's progress bar. It is drawn on standard error, and only if that is a terminal."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, TextIO

from jmsish.cli.demo.tracker import OrderTracker

REFRESH_SECONDS = 0.1


def plain_bar(done: int, total: int, tail: str = "", width: int = 30) -> str:
    filled = width * done // total if total else width
    return f"[{'#' * filled}{'-' * (width - filled)}] {done:,}/{total:,}{tail}"


def _failure_counts(tracker: OrderTracker) -> str:
    return f"  {tracker.rollbacks} rolled back, {tracker.dead_lettered} dead-lettered"


class Progress:
    """Base class that displays nothing."""

    def update(self, tracker: OrderTracker) -> None:
        """Show the tracker's current totals."""


class PlainProgress(Progress):
    """Redraws one line, at most ten times a second."""

    def __init__(self, stream: TextIO) -> None:
        self.stream = stream
        self.next_refresh = 0.0

    def update(self, tracker: OrderTracker) -> None:
        now = time.monotonic()
        if now < self.next_refresh and not tracker.done:
            return
        self.next_refresh = now + REFRESH_SECONDS
        bar = plain_bar(tracker.processed + tracker.dead_lettered, tracker.total, _failure_counts(tracker))
        self.stream.write("\r" + bar)
        self.stream.flush()

    def clear(self) -> None:
        self.stream.write("\r\x1b[K")
        self.stream.flush()


class RichProgress(Progress):
    """One task of a `rich.progress.Progress`."""

    def __init__(self, bar: Any, total: int) -> None:
        self.bar = bar
        self.task = bar.add_task("orders", total=total, tail="")
        self.next_refresh = 0.0

    def update(self, tracker: OrderTracker) -> None:
        now = time.monotonic()
        if now < self.next_refresh and not tracker.done:
            return
        self.next_refresh = now + REFRESH_SECONDS
        self.bar.update(self.task, completed=tracker.processed + tracker.dead_lettered, tail=_failure_counts(tracker))


@contextmanager
def show_progress(total: int, *, quiet: bool = False, stream: TextIO | None = None) -> Iterator[Progress]:
    """Show a progress bar, using rich if it is installed."""
    target = stream or sys.stderr
    if quiet or not target.isatty():
        yield Progress()
        return
    rich = _rich_bar(target)
    if rich is not None:
        with rich:
            yield RichProgress(rich, total)
        return
    plain = PlainProgress(target)
    try:
        yield plain
    finally:
        plain.clear()


def _rich_bar(stream: TextIO) -> Any:
    try:  # optional extra: jmsish[cli]
        from rich import console, progress
    except ImportError:
        return None
    parts = ("{task.description}", progress.BarColumn(), progress.MofNCompleteColumn(), "{task.fields[tail]}")
    return progress.Progress(*parts, progress.TimeElapsedColumn(), console=console.Console(file=stream), transient=True)
