"""Connection timers: heartbeats and idle timeout (Part 2, 2.4.5), open timeout and frame timeout.

When the engine reads or writes, it only sets the ``read`` or ``wrote`` flag, so it needs no clock. The next ``tick``
turns the flags into deadlines. A timeout can therefore fire late by the time between two ticks, but never early.
"""

from __future__ import annotations

from jmsish.codec.composites import UINT_MAX
from jmsish.codec.conditions import CONNECTION_FORCED, RESOURCE_LIMIT_EXCEEDED, ProtocolError


class Heartbeat:
    """Decides when to send an empty frame, and raises a protocol error when a timeout (in seconds) expires."""

    def __init__(self, idle_timeout: float | None, open_timeout: float | None, frame_timeout: float | None) -> None:
        self.read = False
        self.wrote = False
        self._idle_timeout = idle_timeout or None
        self._open_timeout = open_timeout
        self._frame_timeout = frame_timeout
        self._idle_deadline: float | None = None
        self._open_deadline: float | None = None
        self._frame_deadline: float | None = None
        self._next_beat: float | None = None
        self._last_tick = 0.0

    @property
    def advertised(self) -> int | None:
        """The idle-time-out field in milliseconds: half the real timeout, as the specification recommends."""
        return None if self._idle_timeout is None else max(int(min(self._idle_timeout * 500, UINT_MAX)), 1)

    def check_open(self, now: float) -> float | None:
        """Enforce the open timeout and return its deadline."""
        if self._open_timeout is None:
            return None
        if self._open_deadline is None:
            self._open_deadline = now + self._open_timeout
        if now >= self._open_deadline:
            raise ProtocolError(
                CONNECTION_FORCED, f"the peer did not open the connection within {self._open_timeout:g} s"
            )
        return self._open_deadline

    def begin_frame(self) -> None:
        """Note that a new frame has begun to arrive. The time allowed to complete it starts at the next tick."""
        self._frame_deadline = None

    def tick(self, now: float, remote_timeout_ms: int | None, partial_frame: bool) -> tuple[bool, float | None]:
        """Enforce the idle and frame timeouts. Return whether a heartbeat is due, and the next deadline."""
        if self._idle_timeout is not None and (self.read or self._idle_deadline is None):
            self._idle_deadline = now + self._idle_timeout
        if self._idle_deadline is not None and now >= self._idle_deadline:
            text = f"local-idle-timeout expired: nothing received for {self._idle_timeout:g} s"
            raise ProtocolError(RESOURCE_LIMIT_EXCEEDED, text)

        if not partial_frame or self._frame_timeout is None:
            self._frame_deadline = None
        elif self._frame_deadline is None:
            self._frame_deadline = now + self._frame_timeout
        if self._frame_deadline is not None and now >= self._frame_deadline:
            raise ProtocolError(RESOURCE_LIMIT_EXCEEDED, f"a frame was not completed within {self._frame_timeout:g} s")

        due = False
        if remote_timeout_ms:
            interval = remote_timeout_ms / 2000.0
            if self._next_beat is None:
                self._next_beat = now + interval
            elif self.wrote:
                self._next_beat = self._last_tick + interval  # The write may have been right after the last tick.
            if now >= self._next_beat:
                due = True
                self._next_beat = now + interval
        self.read = self.wrote = False
        self._last_tick = now
        earliest = self._idle_deadline
        for deadline in (self._frame_deadline, self._next_beat):
            if deadline is not None and (earliest is None or deadline < earliest):
                earliest = deadline
        return due, earliest
