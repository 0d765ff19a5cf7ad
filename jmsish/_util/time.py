"""The clocks of all timeouts and timestamps.

freezegun replaces ``time.monotonic``, and every module attribute that is that function. A deadline would then never
arrive, or arrive at once if it was set before the freeze. So ``monotonic`` keeps running under freezegun.

A test may also have patched a clock just when jmsish is first imported. That stand-in must not be kept beyond the test,
so the clock's variant in nanoseconds then serves instead.
"""

from __future__ import annotations

import inspect
import sys
import time
from collections.abc import Callable
from functools import partial


def _unless_patched(clock: Callable[[], float], substitute: Callable[[], float]) -> Callable[[], float]:
    return clock if inspect.isbuiltin(clock) else substitute


_before_freeze = getattr(sys.modules.get("freezegun.api"), "real_monotonic", time.monotonic)
# The partial hides the function from freezegun without the cost of a Python call.
_real = partial(_unless_patched(_before_freeze, lambda: time.monotonic_ns() / 1e9))
monotonic: Callable[[], float] = _real

_counter = getattr(sys.modules.get("freezegun.api"), "real_perf_counter", time.perf_counter)
perf_counter: Callable[[], float] = partial(_unless_patched(_counter, lambda: time.perf_counter_ns() / 1e9))
"""Keeps running like ``monotonic``, but resolves microseconds on Windows too."""

time_of_day: Callable[[], float] = _unless_patched(time.time, lambda: time.time_ns() / 1e9)
"""Returns the seconds since the epoch. This clock does stop under freezegun."""


def read_offset() -> float:
    """Return by how much the application's ``time.monotonic()`` is ahead, which is 0 unless a test has replaced it."""
    return 0.0 if time.monotonic is _real.func else time.monotonic() - monotonic()
