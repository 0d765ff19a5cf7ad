"""What has happened in a test, for the report of its failure. It names no message's body or properties."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable

from jmsish._util.logging import escape_controls
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.message.sections import bare_offset
from jmsish.errors import MessageFormatError
from jmsish.message.fields import MESSAGE_ID

_FIRST_EVENTS = 15
_LAST_EVENTS = 25


class Timeline:
    """The first and the last events, with their virtual times. Any thread may call any method."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._start = clock()
        self._lock = threading.Lock()
        self._first: list[str] = []
        self._last: deque[str] = deque(maxlen=_LAST_EVENTS)
        self._count = 0
        self._numbers: dict[object, int] = {}
        self._unique: set[str] = set()

    def name(self, payload: bytes) -> str:
        """Return a short name for an encoded message. Copies with the same ID have the same name."""
        try:
            key = str(ReceivedMessage(payload).properties()[MESSAGE_ID] or "")
        except ValueError, MessageFormatError:
            key = ""
        with self._lock:
            return f"message {self._numbers.setdefault(key or fingerprint(payload), len(self._numbers) + 1)}"

    def add(self, text: str) -> None:
        line = f"{round(self._clock() - self._start, 3):>8.12g} s  {escape_controls(text)}"
        with self._lock:
            (self._first if self._count < _FIRST_EVENTS else self._last).append(line)
            self._count += 1

    def add_once(self, text: str) -> None:
        if text not in self._unique:
            self._unique.add(text)
            self.add(text)

    def render(self) -> str:
        with self._lock:
            omitted = self._count - len(self._first) - len(self._last)
            gap = [f"{'':12}... {omitted} more events ..."] if omitted else []
            return "\n".join([*self._first, *gap, *self._last]) or "No message was sent."


def fingerprint(payload: bytes) -> int:
    """Identify an encoded message in all its deliveries, which leave the bare message unchanged (AMQP 3.2)."""
    try:
        return hash(bytes(payload[bare_offset(payload) :]))
    except ValueError:
        return hash(bytes(payload))
