"""Control over time and network failures in tests."""

from __future__ import annotations

import math
import threading
import time
import weakref
from datetime import timedelta
from typing import Protocol

from jmsish.testing.cuts import cut as cut


class ClockListener(Protocol):
    """An object whose timers follow a :class:`VirtualClock`, such as a broker or client driver."""

    @property
    def deadline(self) -> float | None:
        """The clock time of the next timer, or None."""

    def time_passed(self) -> None:
        """Run all timers that are due before returning."""


class VirtualClock:
    """A clock that starts at the real time and moves only on :meth:`advance`.

    Calling it returns the time in seconds since the epoch. For example::

        clock = VirtualClock()
        with jmsish.EmbeddedBroker(clock=clock) as broker:
            ...                # send with time_to_live=30
            clock.advance(31)  # the message expires
    """

    def __init__(self) -> None:
        self._now = time.time()
        self._target = self._now
        self._lock = threading.Lock()  # never held while calling a listener
        self._listeners: weakref.WeakSet[ClockListener] = weakref.WeakSet()

    def __call__(self) -> float:
        return self._now

    def advance(self, seconds: float | timedelta) -> None:
        """Move the clock forward, running timers in this thread.

        The clock stops at each deadline on the way, so a timer that another timer starts also runs on time.

        Args:
            seconds: The amount of time to add, which may be a ``timedelta``.

        Raises:
            ValueError: ``seconds`` is negative or not finite.
        """
        if isinstance(seconds, timedelta):
            seconds = seconds.total_seconds()
        if isinstance(seconds, bool) or not isinstance(seconds, (int, float)):
            raise TypeError(f"advance() requires a number of seconds, not {seconds!r}")
        if not 0 <= seconds < math.inf:
            raise ValueError(f"the clock only moves forward: expected finite seconds of 0 or more, not {seconds!r}")
        with self._lock:
            self._target += seconds
            target = self._target
        self._advance_to(target)

    def _advance_to(self, target: float) -> None:
        with self._lock:
            self._target = max(self._target, target)
        while True:
            arrived = self._step_towards(target)
            for listener in self._subscribed():
                listener.time_passed()
            if arrived:
                return

    def _step_towards(self, target: float) -> bool:
        """Move to the next deadline or the target, and return whether the target was reached."""
        deadlines = [due for listener in self._subscribed() if (due := listener.deadline) is not None]
        with self._lock:
            # Ignore deadlines that are not in the future: stopping at them would not move the clock.
            next_stop = min((due for due in deadlines if self._now < due < target), default=target)
            self._now = max(self._now, next_stop)
            return next_stop >= target

    def _subscribed(self) -> list[ClockListener]:
        with self._lock:
            return list(self._listeners)

    def subscribe(self, listener: ClockListener) -> None:
        """Notify ``listener`` whenever the clock moves. The clock keeps only a weak reference to it."""
        with self._lock:
            self._listeners.add(listener)

    def unsubscribe(self, listener: ClockListener) -> None:
        """Stop notifying ``listener``."""
        with self._lock:
            self._listeners.discard(listener)

    def __repr__(self) -> str:
        return f"<VirtualClock at {time.strftime('%Y-%m-%d %H:%M:%S', time.gmtime(self._now))}Z>"
