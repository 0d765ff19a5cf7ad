"""Virtual time for one worker of `blocking_api`."""

import math

from jmsish.app.clock import Clock
from tests.support.app import wait_for


class WorkerTime(Clock):
    """Replaces the clock of a worker that has not started. It does not see messages that are on their way."""

    def __init__(self, worker):
        self._now = 0.0
        self._worker = worker
        getattr(worker, "_target", worker)._timer_clock = self

    def now(self):
        return self._now

    def to_timeout(self, deadline):
        return math.inf if deadline > self._now else 0

    def _call(self, function):
        async def on_loop():
            return function()

        return self._worker._resolve(on_loop()) if hasattr(self._worker, "_loop") else function()

    def read_idle(self):
        return self._call(self._worker._supervisor.read_idle)

    def wait_until_idle(self):
        return wait_for(self.read_idle)

    def jump_to(self, time):
        self._now = time
        self._call(self._worker._supervisor.time_passed)

    def advance(self, seconds):
        end = self._now + seconds
        while (until := self.wait_until_idle().until) <= end:
            self.jump_to(until)
        self.jump_to(end)
