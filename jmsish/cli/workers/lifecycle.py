"""The states of a supervised process, and their deadlines. This module does no I/O, and reads no clock.

    State     Begins when                    Deadline                                 Then
    LOADING   the process is started         30 s more than the last load took        warn, and fail the probes
                                             5 s after a stop request                 kill
    RUNNING   it reports that it has loaded  a handler's time_limit                   ask it to stop: OVERDUE
    OVERDUE   a handler exceeds its limit    the grace: as long again, at least 10 s  STUCK
    STUCK     a handler exceeds the grace    none while other handlers run            warn
                                             30 s for the others' commits             kill
    SILENT    its reports stop               30 s                                     warn, and fail the probes
                                             limit and grace of each running handler  kill
                                             60 s if no handler runs                  kill
    EXITING   its worker has stopped         30 s                                     kill

``Watchdog`` applies this table to one process, and ``RestartPolicy`` decides what follows its exit.
docs/reference/processes.md explains both.
"""

from __future__ import annotations

import math
import signal
from contextlib import suppress
from enum import Enum, auto
from typing import NamedTuple

from jmsish.cli.workers.reports import Activity, Call, ExitCause, ProcessFailure, Status

LOAD_SECONDS = 30.0
LOAD_STOP_SECONDS = 5.0  # below the 10 s after which Docker kills a container
MIN_GRACE_SECONDS = 10.0
COMMIT_SECONDS = 30.0
SILENCE_SECONDS = 30.0
IDLE_SILENCE_SECONDS = 60.0
EXIT_SECONDS = 30.0
CANCEL_SECONDS = 5.0
"""A coroutine is cancelled at its limit, and may take this long to clean up before it counts as overdue."""
SETTLE_SECONDS = 1.0
"""The time that a process gets to act on a stop request, or to write its last acknowledgement."""

MIN_BACKOFF, MAX_BACKOFF = 0.25, 30.0
STABLE_SECONDS = 30.0


def find_grace(time_limit: float) -> float:
    return max(time_limit, MIN_GRACE_SECONDS)


class Remedy(Enum):
    WARN = auto()
    STOP = auto()
    KILL = auto()


class Verdict(NamedTuple):
    remedy: Remedy
    reason: str
    """Continues a sentence about the process."""
    stack: str = ""
    """Where the handler is stuck, if the process has reported that."""


class Watchdog:
    """Follows one process through the states.

    Args:
        now: When the process was started, in seconds of any clock.
        last_load: The seconds that its predecessor took to load the application.
    """

    def __init__(self, now: float, last_load: float = 0.0) -> None:
        self.started_at = now
        self.load_time: float | None = None
        """The seconds that loading took, or None while it lasts."""
        self.is_responsive = True
        self.kill_reason: str | None = None
        self._load_deadline = now + last_load + LOAD_SECONDS
        self._status: Status | None = None
        self._changes: float = 0
        self._stop_requested_at: float | None = None
        self._is_postponed = False
        # When each of these was last true:
        self._heard_at = now  # a report arrived
        self._changed_at = now  # a handler started or ended
        self._working_at = now  # a handler ran that was not stuck
        self._committing_at = now  # a message was in hand whose handler was not overdue
        self._running_at = now  # the worker had not stopped

    def record_stop_request(self, now: float) -> None:
        if self._stop_requested_at is None:
            self._stop_requested_at = now

    def check(self, status: Status | None, activity: Activity, now: float) -> Verdict | None:
        """Return what must be done now, if anything. ``status`` is a report that has arrived since the last check."""
        if status is not None:
            self._record(status, now)
        if activity.changes != self._changes:
            self._changes, self._changed_at = activity.changes, now
        if self.kill_reason is not None:
            return None
        if self._status is None:
            verdict = self._check_loading(now)
        else:
            # Calls are judged only by a new report. Since an older one, a handler without a limit may have started.
            verdict = self._check_silence(activity, now) if status is None else self._check_calls(status, now)
            verdict = verdict or self._check_exit(self._status, now)
        if verdict is not None and verdict.remedy is Remedy.KILL:
            self.kill_reason = verdict.reason
        return verdict

    def _record(self, status: Status, now: float) -> None:
        if self.load_time is None:
            self.load_time, self._running_at = now - self.started_at, now
        self._status, self._heard_at, self.is_responsive = status, now, True
        if not all(map(_is_stuck, status.calls)):
            self._working_at = now
        if status.is_committing:
            self._committing_at = now
        if not status.has_stopped:
            self._running_at = now

    def _check_loading(self, now: float) -> Verdict | None:
        if self._stop_requested_at is not None and now - self._stop_requested_at >= LOAD_STOP_SECONDS:
            return Verdict(Remedy.KILL, "is still loading the application, and cannot stop")
        if now >= self._load_deadline and self.is_responsive:
            self.is_responsive = False
            return Verdict(Remedy.WARN, f"is still loading the application after {now - self.started_at:.0f} s")
        return None

    def _check_silence(self, activity: Activity, now: float) -> Verdict | None:
        limit, frozen_for = activity.longest_limit, now - max(self._heard_at, self._changed_at)
        if limit and frozen_for >= limit + find_grace(limit):  # never, if the limit is infinite
            reason = f"has not responded for {frozen_for:.0f} s, in a handler with a time_limit of {limit:g} s"
            return Verdict(Remedy.KILL, reason)
        if not limit and frozen_for >= IDLE_SILENCE_SECONDS:
            return Verdict(Remedy.KILL, f"has not responded for {frozen_for:.0f} s, and runs no handler")
        if now - self._heard_at >= SILENCE_SECONDS and self.is_responsive:
            self.is_responsive = False
            reason = f"has not responded for {SILENCE_SECONDS:g} s: it is suspended, or a call holds the GIL"
            return Verdict(Remedy.WARN, reason)
        return None

    def _check_calls(self, status: Status, now: float) -> Verdict | None:
        if self._stop_requested_at is None:
            late = next(filter(_is_overdue, status.calls), None)
            if late is None:
                return None
            self._stop_requested_at = now
            return Verdict(Remedy.STOP, f"takes no new messages, because {late.description} is overdue")
        stuck = next(filter(_is_stuck, status.calls), None)
        if stuck is None:
            return None
        lateness = f"{stuck.overdue:.0f} s after its time_limit of {stuck.time_limit:g} s"
        reason = f"is stuck: {stuck.description} is still running {lateness}"
        if others := [each for each in status.calls if not _is_stuck(each)]:
            return self._postpone(reason, max(others, key=lambda each: each.time_limit))
        has_settled = now - max(self._stop_requested_at, self._working_at, self._committing_at) >= SETTLE_SECONDS
        has_waited = now - max(self._stop_requested_at, self._working_at) >= COMMIT_SECONDS
        return Verdict(Remedy.KILL, reason, stuck.stack) if has_settled or has_waited else None

    def _postpone(self, reason: str, other: Call) -> Verdict | None:
        if self._is_postponed:
            return None
        self._is_postponed = True
        note = ", which has no time_limit," if other.time_limit == math.inf else ""
        return Verdict(Remedy.WARN, f"{reason}; the kill is postponed until {other.description}{note} has finished")

    def _check_exit(self, status: Status, now: float) -> Verdict | None:
        # A worker in another thread may still be finishing its handlers.
        if status.has_stopped and not status.calls and now - max(self._running_at, self._working_at) >= EXIT_SECONDS:
            return Verdict(Remedy.KILL, f"has not exited {EXIT_SECONDS:g} s after its worker stopped")
        return None


def _is_overdue(call: Call) -> bool:
    return call.overdue > (CANCEL_SECONDS if call.is_coroutine else 0)


def _is_stuck(call: Call) -> bool:
    return call.overdue >= find_grace(call.time_limit)


class Exit(NamedTuple):
    """How a process has ended."""

    status: int | None
    """The exit status, negative for a signal, or None if the application has collected it."""
    lifetime: float = 0.0
    has_loaded: bool = True
    has_committed: bool = False
    failure: ProcessFailure | None = None
    kill_reason: str | None = None

    @property
    def is_clean(self) -> bool:
        return self.status == 0 and self.failure is None

    def describe(self) -> str:
        if self.failure is not None:
            return f"failed: {self.failure.text}"
        if self.kill_reason is not None:
            return "was killed by the supervisor"
        if self.status is None:
            return "has ended"
        if self.status < 0:
            with suppress(ValueError):  # a real-time signal has no name
                return f"was killed by {signal.Signals(-self.status).name}"
        return f"exited with status {self.status}"


class RestartPolicy:
    """Decides whether and when the processes that follow each other under one number are replaced."""

    def __init__(self) -> None:
        self._has_loaded = False
        self._backoff = MIN_BACKOFF

    def decide(self, end: Exit) -> float | ProcessFailure:
        """Return the seconds to wait before starting a replacement, or the failure that ends the command."""
        self._has_loaded |= end.has_loaded
        failure = end.failure
        if failure is not None and (
            failure.cause in (ExitCause.USAGE, ExitCause.CONFIGURATION) or not self._has_loaded
        ):
            return failure
        if end.status == 1 and not self._has_loaded:  # a script without a main guard, for example
            return ProcessFailure(
                "cannot start a process: it exited with status 1 before it had loaded the application"
            )
        # None of these can repeat quickly without getting work done.
        if end.has_committed or end.kill_reason is not None or end.lifetime >= STABLE_SECONDS:
            self._backoff = MIN_BACKOFF
            return 0.0
        return self.back_off()

    def back_off(self) -> float:
        delay, self._backoff = self._backoff, min(2 * self._backoff, MAX_BACKOFF)
        return delay
