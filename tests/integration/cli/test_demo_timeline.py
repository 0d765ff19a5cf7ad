"""Collecting trace events and drawing the timeline."""

from __future__ import annotations

import logging
import re

from jmsish.cli.demo.timeline import (
    LOGGER,
    TraceCollector,
    TraceEvent,
    add_inferred_events,
    assign_columns,
    draw,
    parse_record,
)


def make_events(*steps: tuple[str, str] | tuple[str, str, int]) -> list[TraceEvent]:
    return [
        TraceEvent(time=index / 1000, event=step[0], message_id=step[1], count=step[2] if len(step) > 2 else 0)
        for index, step in enumerate(steps)
    ]


EVENTS = make_events(
    ("sent", "m1"), ("sent", "m2"),
    ("prefetched", "m1", 1), ("prefetched", "m2", 1),
    ("handed_over", "m1", 1), ("enlisted", "m1", 1),
    ("rolled_back", "m1", 1), ("released", "m2"),
    ("prefetched", "m1", 2), ("prefetched", "m2", 1),
    ("handed_over", "m1", 2), ("enlisted", "m1", 2), ("committed", "m1", 2),
)  # fmt: skip


def test_consecutive_events_share_column() -> None:
    assert assign_columns(EVENTS) == [0, 0, 1, 1, 2, 3, 4, 5, 6, 6, 7, 8, 9]
    assert assign_columns(make_events(("sent", "a"), ("sent", "a"))) == [0, 1]


def test_rollback_timeline() -> None:
    picture = draw(EVENTS, {"m1": "order 1", "m2": "order 2"}, width=20).splitlines()
    assert picture[0].split() == ["0.0", "ms"]
    assert picture[1] == "order 1 │ s·p─1━e━X···p─2━e━C"
    assert picture[2] == "order 2 │ s·p───────r·p───────"
    legend = " ".join(picture[3:])
    assert "X rolled back, counted" in legend and "─── in a consumer's buffer" in legend


def test_ascii_fallback() -> None:
    picture = draw(EVENTS, plain=True, width=20)
    assert picture.isascii()
    assert "m2 | s.p-------r.p-------" in picture


def test_short_timeline_uses_wider_columns() -> None:
    assert "m1 │ s··p──1━━e━━X·····p──2━━e━━C" in draw(EVENTS)


def test_colour_does_not_change_layout() -> None:
    picture = draw(EVENTS, colour=True)
    assert "\x1b[31;1mX\x1b[0m" in picture
    assert re.sub(r"\x1b\[[0-9;]*m", "", picture) == draw(EVENTS)


def test_last_attempt_is_dead_lettered() -> None:
    inferred = add_inferred_events(EVENTS, 1)
    assert [event.event for event in inferred if event.message_id == "m1"][4:6] == ["rolled_back", "dead_lettered"]
    assert add_inferred_events(EVENTS, 2) == add_inferred_events(EVENTS) == EVENTS


def test_connection_loss_is_inferred() -> None:
    events = make_events(
        ("prefetched", "m1"), ("prefetched", "m2"), ("prefetched", "m3"), ("released", "m3"), ("enlisted", "m1"),
        ("prefetched", "m1"), ("prefetched", "m3"),
    )  # fmt: skip
    inferred = [(event.event, event.message_id) for event in add_inferred_events(events, 1)]
    assert inferred[5:] == [
        ("lost", "m1"), ("dead_lettered", "m1"), ("lost", "m2"), ("prefetched", "m1"), ("prefetched", "m3"),
    ]  # fmt: skip


def test_long_timeline_wraps() -> None:
    events = make_events(*[("prefetched" if index % 2 else "released", "m1") for index in range(100)])
    picture = draw(events, width=45)
    assert picture.count("m1 │") == 3
    assert all(len(line) <= 45 for line in picture.splitlines() if "│" in line)


def test_unknown_event_is_shown() -> None:
    assert "? archived" in draw(make_events(("sent", "m1"), ("archived", "m1")))


def test_empty_trace() -> None:
    assert draw([]) == "no events were traced"


def test_collector_filters_by_queue() -> None:
    collector = TraceCollector("orders", range(1, 2))
    logger = logging.getLogger(f"{LOGGER}.test")
    logger.setLevel(logging.DEBUG)
    logger.addHandler(collector)
    try:
        logger.debug("", extra={"event": "sent", "queue": "queue://orders", "message_id": "m1"})
        logger.debug("", extra={"event": "sent", "queue": "results", "message_id": "m2"})
        logger.debug("", extra={"event": "sent", "queue": "orders", "message_id": "m3"})
        logger.debug(
            "", extra={"event": "handed_over", "queue": "orders", "message_id": "m1", "count": 2, "delivery_id": 5}
        )
        logger.debug("something else")
    finally:
        logger.removeHandler(collector)
    assert [(event.event, event.message_id) for event in collector.events] == [("sent", "m1"), ("handed_over", "m1")]
    assert collector.events[1].count == 2


def test_collector_filters_by_range() -> None:
    collector = TraceCollector("orders", range(2, 4))
    for number in range(1, 6):
        fields = {"event": "sent", "queue": "orders", "message_id": f"m{number}"}
        collector.emit(logging.makeLogRecord(fields))
    assert [event.message_id for event in collector.events] == ["m2", "m3"]


def test_unrelated_record_is_ignored() -> None:
    assert parse_record(logging.makeLogRecord({"msg": "hello"})) is None
