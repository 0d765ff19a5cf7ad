"""Draws the timeline of `jmsish demo --trace` from the client's `jmsish.trace` log records.

Each message has a lane (a row of text), and time runs to the right. Each event is a symbol, and consecutive events of
the same type share a column. The line between two symbols shows where the message was in the meantime.
"""

from __future__ import annotations

import logging
import textwrap
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

LOGGER = "jmsish.trace"


@dataclass(frozen=True)
class TraceEvent:
    """One event of a message. ``time`` is in seconds; ``count`` is JMSXDeliveryCount, or 0 if unknown."""

    time: float
    event: str
    message_id: str
    queue: str = ""
    count: int = 0


@dataclass(frozen=True)
class EventStyle:
    """An event's symbol and the line that follows it."""

    symbol: str
    line: str
    meaning: str


QUEUE, BUFFER, APPLICATION, GONE = "·", "─", "━", " "
"""The line styles: on the queue, in a consumer's buffer, held by the application, and consumed."""
_ASCII_LINES = {QUEUE: ".", BUFFER: "-", APPLICATION: "=", GONE: " "}


STYLES: dict[str, EventStyle] = {
    "sent": EventStyle("s", QUEUE, "sent"),
    "prefetched": EventStyle("p", BUFFER, "prefetched, unread"),
    "handed_over": EventStyle("1", APPLICATION, "received (the digit is the delivery count)"),
    "enlisted": EventStyle("e", APPLICATION, "enlisted in the transaction"),
    "committed": EventStyle("C", GONE, "committed"),
    "acknowledged": EventStyle("A", GONE, "acknowledged"),
    "rolled_back": EventStyle("X", QUEUE, "rolled back, counted"),
    "released": EventStyle("r", QUEUE, "released, not counted"),
    "modified": EventStyle("m", QUEUE, "requeued, counted"),
    "lost": EventStyle("!", QUEUE, "connection lost"),
    "dead_lettered": EventStyle("D", GONE, "dead-lettered"),
}
_OTHER = EventStyle("?", QUEUE, "other")
COLOURS = {"X": "31;1", "D": "31;1", "!": "35;1", "C": "32;1", "A": "32;1", "r": "33", "m": "33", "s": "36", "p": "34"}
COLOURS |= dict.fromkeys("123456789+", "1")
_HELD_BY_CLIENT = ("prefetched", "handed_over", "enlisted")
MAX_LABEL_LENGTH = 28
MAX_COLUMN_WIDTH = 3
RULER_STEP = 20


class TraceCollector(logging.Handler):
    """Collects the events of some of the messages sent to ``queue``, selected by their position, counted from 1."""

    def __init__(self, queue: str, positions: range) -> None:
        super().__init__(logging.DEBUG)
        self.queue = queue
        self.positions = positions
        self.events: list[TraceEvent] = []
        self._sent = 0
        self._traced_ids: set[str] = set()

    def emit(self, record: logging.LogRecord) -> None:
        event = parse_record(record)
        if event is None or event.queue not in ("", self.queue):
            return
        if event.event == "sent":
            self._sent += 1
            if self._sent in self.positions:
                self._traced_ids.add(event.message_id)
        if event.message_id in self._traced_ids:
            self.events.append(event)


def add_inferred_events(events: Sequence[TraceEvent], limit: int = 0) -> list[TraceEvent]:
    """Add the events that the client cannot observe.

    If a message is prefetched again while the client still holds it, the connection must have been lost, so every
    message that the client held gets a "lost" event. If the broker has a delivery ``limit`` (0 for none), the attempt
    that reaches it is followed by a "dead_lettered" event.
    """
    held: dict[str, TraceEvent] = {}
    attempts: Counter[str] = Counter()
    result: list[TraceEvent] = []
    for event in events:
        if event.event == "prefetched" and event.message_id in held:
            for last in held.values():
                lost = replace(last, time=event.time, event="lost")
                result += _with_dead_letter(lost, attempts, limit, is_attempt=last.event != "prefetched")
            held.clear()
        if event.event in _HELD_BY_CLIENT:
            held[event.message_id] = event
        else:
            held.pop(event.message_id, None)
        result += _with_dead_letter(event, attempts, limit, is_attempt=event.event == "rolled_back")
    return result


def _with_dead_letter(event: TraceEvent, attempts: Counter[str], limit: int, *, is_attempt: bool) -> list[TraceEvent]:
    """Count an attempt, and return the event followed by a dead-letter event if the attempt reaches ``limit``."""
    attempts[event.message_id] += is_attempt
    if is_attempt and attempts[event.message_id] == limit:
        return [event, replace(event, event="dead_lettered")]
    return [event]


def parse_record(record: logging.LogRecord) -> TraceEvent | None:
    """Return the event in a log record, or None if it has none."""
    fields: Mapping[str, object] = record.__dict__
    event, message_id = fields.get("event"), fields.get("message_id")
    if not isinstance(event, str) or not message_id:
        return None
    count = fields.get("count")
    return TraceEvent(
        time=record.created,
        event=event,
        message_id=str(message_id),
        queue=bare_name(fields.get("queue")),
        count=count if isinstance(count, int) else 0,
    )


def bare_name(queue: object) -> str:
    """Return the name of a destination given as an object, as `queue://name` or as a bare name."""
    name = str(getattr(queue, "name", queue) or "")
    return name.partition("://")[2] or name


def assign_columns(events: Sequence[TraceEvent]) -> list[int]:
    """Assign a column to each event, advancing when the event type changes or a message repeats."""
    placed: list[int] = []
    column, event_type, present = -1, "", set[str]()
    for event in events:
        if event.event != event_type or event.message_id in present:
            column, event_type = column + 1, event.event
            present.clear()
        present.add(event.message_id)
        placed.append(column)
    return placed


def draw(
    events: Iterable[TraceEvent],
    labels: Mapping[str, str] | None = None,
    *,
    width: int = 100,
    plain: bool = False,
    colour: bool = False,
) -> str:
    """Draw a lane for each message, wrapped into blocks of ``width`` characters, with a legend below.

    ``labels`` maps message IDs to lane names. ``plain`` restricts the output to ASCII.
    """
    ordered = list(events)
    if not ordered:
        return "no events were traced"
    lanes = list(dict.fromkeys(event.message_id for event in ordered))
    names = {lane: (labels or {}).get(lane, lane)[-MAX_LABEL_LENGTH:] for lane in lanes}
    margin = max(map(len, names.values()))
    lane_width = max(width - margin - 3, 20)
    grid = _Grid(ordered, lane_width, plain)
    bar = "|" if plain else "│"
    blocks = []
    for start in range(0, grid.width, lane_width):
        rows = {lane: grid.row(lane)[start : start + lane_width].rstrip() for lane in lanes}
        block = [
            f"{names[lane]:>{margin}} {bar} {add_colours(row) if colour else row}" for lane, row in rows.items() if row
        ]
        if block:
            blocks.append("\n".join([grid.ruler(start, lane_width, margin), *block]))
    return "\n\n".join([*blocks, format_legend(ordered, width=width, plain=plain)])


class _Grid:
    """Renders lanes as rows of characters. Short timelines get wider columns."""

    def __init__(self, events: Sequence[TraceEvent], lane_width: int, plain: bool) -> None:
        self.plain = plain
        placed = assign_columns(events)
        self.step = max(1, min(MAX_COLUMN_WIDTH, lane_width // (placed[-1] + 1)))
        self.width = (placed[-1] + 1) * self.step
        self.times: dict[int, float] = {}
        self.events_by_lane: dict[str, list[tuple[int, TraceEvent]]] = {}
        for column, event in zip(placed, events, strict=True):
            self.times.setdefault(column, event.time - events[0].time)
            self.events_by_lane.setdefault(event.message_id, []).append((column * self.step, event))

    def row(self, lane: str) -> str:
        cells = [" "] * self.width
        lane_events = self.events_by_lane[lane]
        ends = [column for column, _ in lane_events[1:]] + [self.width]
        for (column, event), end in zip(lane_events, ends, strict=True):
            line = STYLES.get(event.event, _OTHER).line
            cells[column] = symbol_of(event)
            for index in range(column + 1, end):
                cells[index] = _ASCII_LINES[line] if self.plain else line
        return "".join(cells)

    def ruler(self, start: int, lane_width: int, margin: int) -> str:
        """Return a ruler that shows the milliseconds since the first event."""
        text = ""
        for column in range(start, min(start + lane_width, self.width), RULER_STEP):
            text = text.ljust(column - start) + f"{self.times.get(column // self.step, 0.0) * 1000:.1f} ms"
        return " " * (margin + 3) + text


def add_colours(row: str) -> str:
    """Add ANSI colours to the symbols in a row."""
    return "".join(f"\x1b[{COLOURS[symbol]}m{symbol}\x1b[0m" if symbol in COLOURS else symbol for symbol in row)


def symbol_of(event: TraceEvent) -> str:
    """Return an event's symbol. A receive is shown as its delivery count."""
    if event.event == "handed_over" and event.count:
        return str(event.count) if event.count < 10 else "+"
    return STYLES.get(event.event, _OTHER).symbol


def format_legend(events: Sequence[TraceEvent], *, width: int = 100, plain: bool = False) -> str:
    """Explain the symbols that occur and the line styles."""
    occurring = list(dict.fromkeys(event.event for event in events))
    known = [name for name in STYLES if name in occurring]
    others = [name for name in occurring if name not in STYLES]
    symbols = [f"{STYLES[name].symbol} {STYLES[name].meaning}" for name in known]
    symbols += [f"{_OTHER.symbol} {', '.join(others)}"] if others else []
    locations = [(QUEUE, "on the queue"), (BUFFER, "in a consumer's buffer"), (APPLICATION, "held by the application")]
    lines = [f"{(_ASCII_LINES[line] if plain else line) * 3} {meaning}" for line, meaning in locations]
    return "\n".join(textwrap.fill("; ".join(texts), width) for texts in (symbols, lines))
