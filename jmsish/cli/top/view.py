"""Draws the screen of `jmsish top` with rich. Names are wrapped in `Text`, so that they are never read as markup."""

from __future__ import annotations

from dataclasses import dataclass

from rich.console import Console, ConsoleOptions, RenderResult
from rich.table import Table
from rich.text import Text

from jmsish.cli.output import printable
from jmsish.cli.top.readings import QueueActivity, Reading, busiest_queues, sync_seconds

_COLUMNS = {"DEPTH": 7, "DELAYED": 7, "IN/s": 7, "OUT/s": 7, "CONSUMERS": 9, "OLDEST": 7}
"""The width of each column after the name, without the space before it."""
_OTHER_LINES = 8
"""The lines of the screen that are not queues."""
_BAR_WIDTH = 20
_NEARLY_FULL = 0.8


@dataclass(slots=True)
class Screen:
    """What is known about the broker. It is drawn anew whenever the terminal changes size."""

    address: str
    limit: int | None
    """The most queues to show."""
    current: Reading
    previous: Reading | None = None
    problem: str | None = None
    """Why the broker cannot be read now. The last reading stays visible."""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        queues = busiest_queues(self.current, self.previous)
        shown = queues[: self.limit]
        if options.height is not None:
            shown = shown[: max(options.height - _OTHER_LINES, 1)]
        broker = self.current.broker
        totals = ", ".join(_plural(broker[f"{noun}s"], noun) for noun in ("queue", "message", "connection"))
        yield _line((printable(self.address), "bold"), f"  {totals}")
        yield _line((printable(self.problem or ""), "bold red"))
        yield _table(shown, options.max_width, is_stale=self.problem is not None)
        if len(shown) < len(queues):
            yield _line((f"and {len(queues) - len(shown):,} more", "dim"))
        yield _line()
        yield self._memory()
        yield self._disk()
        if options.height is not None:
            yield _line(("Press q to quit.", "dim"))

    def _memory(self) -> Text:
        used, limit = self.current.broker.get("memory_used"), self.current.broker.get("memory_limit")
        if used is None or limit is None:
            return _line(("Memory  ", "bold"), "not reported" if used is None else f"{format_bytes(used)}, no limit")
        share = used / limit
        filled = min(round(share * _BAR_WIDTH), _BAR_WIDTH)
        return _line(
            ("Memory  ", "bold"),
            "[",
            (("|" * filled).ljust(_BAR_WIDTH), "red" if share >= _NEARLY_FULL else "green"),
            f"] {share:.0%}  {format_bytes(used)} of {format_bytes(limit)}",
        )

    def _disk(self) -> Text:
        broker = self.current.broker
        if broker.get("store_bytes") is None:
            return _line(("Disk    ", "bold"), "no store" if "store_bytes" in broker else "not reported")
        seconds, failures = sync_seconds(self.current, self.previous), broker["store_write_failures"]
        return _line(
            ("Disk    ", "bold"),
            format_bytes(broker["store_bytes"]),
            "" if seconds is None else f", {seconds * 1000:.1f} ms per sync",
            (f", {_plural(failures, 'failed write')}" if failures else "", "red"),
        )


def _line(*parts: str | tuple[str, str]) -> Text:
    return Text.assemble(*parts, no_wrap=True, overflow="ellipsis")


def _table(queues: list[QueueActivity], width: int, *, is_stale: bool) -> Table:
    table = Table(box=None, padding=0, header_style="reverse", row_styles=["dim"] * is_stale)
    name_width = max(width - sum(_COLUMNS.values()) - len(_COLUMNS), 8)
    table.add_column("QUEUE", width=name_width, no_wrap=True)
    for title, column_width in _COLUMNS.items():
        table.add_column(title, width=column_width + 1, justify="right", no_wrap=True)
    for queue in queues:
        is_unattended = not queue.consumers and queue.depth > (queue.delayed or 0)
        table.add_row(
            Text(shorten(printable(queue.name), name_width)),
            *map(format_number, (queue.depth, queue.delayed, queue.in_rate, queue.out_rate)),
            Text(format_number(queue.consumers), "yellow" if is_unattended else ""),
            format_age(queue.oldest_age),
        )
    return table


def shorten(name: str, width: int) -> str:
    """Cut a name in the middle, since queues often differ only at the end, as in ``.dead``."""
    if len(name) <= width:
        return name
    head = (width - 1) // 2
    return f"{name[:head]}…{name[head + 1 - width :]}"


def format_number(value: float | None) -> str:
    """Format a count or rate in at most seven characters."""
    if value is None:
        return "-"
    if value >= 999_999.5:
        return f"{value / 1e6:.1f}M" if value < 999.95e6 else f"{value / 1e9:.1f}G"
    return f"{value:.1f}" if 0 < value < 9.95 and isinstance(value, float) else f"{value:,.0f}"


def format_age(age: float | None) -> str:
    if not age:
        return "-"
    minutes, seconds = divmod(int(age), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days:
        return f"{days}d{hours:02}h"
    return f"{hours}h{minutes:02}m" if hours else f"{minutes}m{seconds:02}s" if minutes else f"{seconds}s"


def format_bytes(size: float) -> str:
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size < 1024:
            return f"{size:.0f} B" if unit == "B" else f"{size:.1f} {unit}"
        size /= 1024
    return f"{size:.1f} TiB"


def _plural(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
