"""The demo's progress bar. It is drawn on standard error, and only if that is a terminal."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, TextIO

from jmsish.cli.demo.audit import OrderTracker

REFRESH_SECONDS = 0.1


def plain_bar(done: int, total: int, tail: str = "", width: int = 30) -> str:
    filled = width * done // total if total else width
    return f"[{'#' * filled}{'-' * (width - filled)}] {done:,}/{total:,}{tail}"


@contextmanager
def show_progress(
    total: int, *, quiet: bool = False, stream: TextIO | None = None
) -> Iterator[Callable[[OrderTracker], None]]:
    """Show a progress bar, using rich if it is installed, and yield the function that updates it."""
    target = stream or sys.stderr
    if quiet or not target.isatty():
        yield lambda tracker: None
    elif (bar := _rich_bar(target)) is not None:
        with bar:
            task = bar.add_task("orders", total=total, tail="")
            yield _throttled(lambda done, tail: bar.update(task, completed=done, tail=tail))
    else:
        write = partial(print, end="", file=target, flush=True)
        try:
            yield _throttled(lambda done, tail: write("\r" + plain_bar(done, total, tail)))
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
    try:  # optional extra: jmsish[cli]
        from rich import console, progress
    except ImportError:
        return None
    parts = ("{task.description}", progress.BarColumn(), progress.MofNCompleteColumn(), "{task.fields[tail]}")
    return progress.Progress(*parts, progress.TimeElapsedColumn(), console=console.Console(file=stream), transient=True)
