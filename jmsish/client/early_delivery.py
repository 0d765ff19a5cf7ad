"""Detects a broker that offers delayed delivery but ignores the delay."""

from __future__ import annotations

from jmsish.errors import MessageFormatError
from jmsish.message import Message

CLOCK_TOLERANCE_MILLISECONDS = 1000


def seconds_early(message: Message, now: int) -> float | None:
    """Return by how many seconds a message precedes its delivery time, or None unless that is clearly so.

    `now` is in milliseconds since the epoch. The sender, the broker and the receiver have different clocks, so more
    than half of the delay must remain, and the message must not seem to have arrived before it was sent.
    """
    try:
        sent, due = message.jms_timestamp, message.jms_delivery_time
    except MessageFormatError:
        return None
    remaining = due - now
    if remaining <= CLOCK_TOLERANCE_MILLISECONDS:
        return None
    if sent:
        is_delay_mostly_over = remaining * 2 < due - sent
        precedes_send = now < sent - CLOCK_TOLERANCE_MILLISECONDS
        if is_delay_mostly_over or precedes_send:
            return None
    return remaining / 1000
