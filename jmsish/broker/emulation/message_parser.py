"""Reads the priority, delivery time and data sections of incoming messages as an emulated broker does."""

from __future__ import annotations

from collections.abc import Callable

from jmsish.broker.emulation.products import Emulation
from jmsish.broker.queues.entries import Arrival
from jmsish.broker.queues.message_parser import DEFAULT_PRIORITY, HIGHEST_PRIORITY, MessageParser
from jmsish.codec import decode
from jmsish.codec.message import message_annotations_at, split_header
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.message.sections import section_at
from jmsish.message.fields import DATA


class EmulatedParser(MessageParser):
    """Wraps the broker's parser, and adjusts a message's delivery time and priority to what the product supports."""

    __slots__ = ("_emulation", "_parser")

    def __init__(self, now: Callable[[], float], parser: MessageParser, emulation: Emulation) -> None:
        super().__init__(now)
        self._parser = parser
        self._emulation = emulation

    def read(self, payload: bytes) -> int | Arrival:
        arrival = self._parser.read(payload)
        scheduled = self._scheduled_time(payload)
        if isinstance(arrival, int):  # The parser returns only the priority if nothing else affects delivery.
            if not scheduled:
                return effective_priority(arrival, self._emulation)
            arrival = Arrival(payload, arrival)
        if scheduled or not self._emulation.delivery_delay:
            arrival.due = scheduled
        arrival.priority = effective_priority(arrival.priority, self._emulation)
        return arrival

    def _scheduled_time(self, payload: bytes) -> float:
        """Return the delivery time from the product's own annotation, in seconds since the epoch, or 0 for none."""
        name = self._emulation.schedule_annotation
        if name is None:
            return 0.0
        timestamp = message_annotations_at(payload, split_header(payload)[1])[0].get(name)
        return timestamp / 1000 if isinstance(timestamp, int) else 0.0


def effective_priority(priority: int, emulation: Emulation) -> int:
    """Return the priority by which the product orders a message."""
    levels = emulation.priority_levels
    if levels == 10:
        return priority
    return HIGHEST_PRIORITY if levels == 2 and priority > DEFAULT_PRIORITY else DEFAULT_PRIORITY


def data_sections(payload: bytes) -> list[bytes]:
    """Return the contents of a message's data sections. Raise ``DecodeError`` if they are malformed."""
    sections = []
    offset = ReceivedMessage(payload).body_offset()
    while offset < len(payload):
        descriptor, start = section_at(payload, offset)
        if descriptor != DATA:
            break
        content, offset = decode(payload, start)
        sections.append(content if isinstance(content, bytes) else b"")
    return sections
