"""Timeouts for the asyncio client."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from typing import TypeVar

if sys.version_info >= (3, 11):
    from asyncio import timeout
else:
    from async_timeout import timeout

T = TypeVar("T")

GRACE_SECONDS = 0.5


async def wait_for(awaitable: Awaitable[T], seconds: float | None) -> T:
    """Await with a timeout, like ``asyncio.wait_for``.

    Before Python 3.12, that function ignores a cancellation that arrives together with the result.
    """
    async with timeout(seconds):
        return await awaitable


class Timeouts:
    """Calls functions after a delay, unless they are cancelled first.

    Nearly every wait for the broker ends long before its timeout, and scheduling and cancelling a loop timer is a large
    part of a round trip's cost. A long timeout therefore gets no timer at first. At most ``GRACE_SECONDS`` later, one
    shared timer schedules all that are still pending.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._timers: dict[Callable[[], None], asyncio.TimerHandle] = {}
        self._unscheduled: dict[Callable[[], None], float] = {}  # deadlines on the loop's clock
        self._in_grace_period = False

    def start(self, callback: Callable[[], None], seconds: float) -> None:
        """Call ``callback`` after ``seconds``. The caller must call ``cancel`` eventually, even after it has run."""
        if seconds <= GRACE_SECONDS:
            self._timers[callback] = self._loop.call_later(max(seconds, 0), callback)
            return
        self._unscheduled[callback] = self._loop.time() + seconds
        if not self._in_grace_period:
            self._in_grace_period = True
            self._loop.call_later(GRACE_SECONDS, self._schedule_pending)

    def cancel(self, callback: Callable[[], None]) -> None:
        if self._unscheduled.pop(callback, None) is None:
            self._timers.pop(callback).cancel()

    def _schedule_pending(self) -> None:
        self._in_grace_period = False
        for callback, deadline in self._unscheduled.items():
            self._timers[callback] = self._loop.call_at(deadline, callback)
        self._unscheduled.clear()
