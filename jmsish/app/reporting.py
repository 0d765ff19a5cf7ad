"""Turns what happens in a unit into counts, health and log records."""

from __future__ import annotations

import logging
import threading
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass

from jmsish._util.time import monotonic
from jmsish.app.call_hook import ReadStack
from jmsish.app.context import ListenerContext
from jmsish.app.health import DURATION_BOUNDS, Counters, UnitState
from jmsish.app.job import Job
from jmsish.app.policy import Action, Decision, summarize_error
from jmsish.app.routing import Dispatcher
from jmsish.client.vendor import Vendor
from jmsish.destination import Destination

_log = logging.getLogger("jmsish.app")

_MAX_COMMIT_TIMEOUTS = 10


@dataclass(slots=True)
class Call:
    """A call of a handler that is running."""

    job: Job
    context: ListenerContext
    started: float
    seen_at: float
    """When the worker's own code last ran during the call. A long gap is a stall."""
    is_reported: bool = False
    """Whether the call has been logged as overdue."""


class Troubles:
    """The present trouble of each unit of a listener, so that a cause that affects several units is reported once."""

    def __init__(self) -> None:
        self.isolated: set[Destination] = set()
        """The sources whose isolation has been reported."""
        self._reported_losses = 0
        self._lock = threading.Lock()
        self._causes: dict[Reporter, object] = {}

    def record(self, unit: Reporter, cause: object) -> bool:
        """Record the cause of a unit's trouble, or None for its end. Return whether no other unit has that cause."""
        with self._lock:
            self._causes[unit] = None
            is_first = cause not in self._causes.values()
            self._causes[unit] = cause
            return is_first

    def record_losses(self, count: int) -> bool:
        """Return whether consumers have been lost since the last call.

        Comparing causes would not do here, because a busy unit notices a loss long after the other units have
        recovered.
        """
        with self._lock:
            is_new = count > self._reported_losses
            self._reported_losses = count
            return is_new


class Reporter:
    """Keeps one unit's counts and its ``problem``, and writes its log records. ``timeout`` is the worker's."""

    def __init__(self, dispatcher: Dispatcher, source: Destination, troubles: Troubles, timeout: float) -> None:
        self.problem: str | None = "connecting"
        self.call: Call | None = None
        self._counters = {listener: Counters() for listener in dispatcher.listeners.values()}
        self._counting = threading.Lock()  # a shared commit finishes the unit's messages in other threads
        self._source = source
        self._troubles = troubles
        self._timeout = timeout

    def read_state(self, jobs: Sequence[Job]) -> UnitState:
        problem = self.problem
        if (call := self.call) is None:
            return UnitState(self._counters, jobs, None, 0.0, problem, False)
        now = monotonic()
        if is_overdue := call.context._is_overdue(now):
            problem = f"{call.job.listener.name} has exceeded its time_limit on {call.job}"
        elif (silence := self._find_silence(call, now)) is not None:
            problem = f"{_describe_pause(call.job)}: {summarize_error(silence)}"
            is_overdue = self._is_commit_overdue(call, now)
        return UnitState(self._counters, jobs, call.job, now - call.started, problem, is_overdue)

    def _is_commit_overdue(self, call: Call, now: float) -> bool:
        """Return whether to ask for a restart. Nothing is interrupted, so the commit can still succeed.

        A wait for a claim never counts: a restart would not end it, and would cost the message a delivery.
        """
        if (time_limit := call.job.listener.settings.time_limit) is None:
            return False
        return call.context._measure_commit(now) > max(time_limit, _MAX_COMMIT_TIMEOUTS * self._timeout)

    def _find_silence(self, call: Call, now: float) -> TimeoutError | None:
        """Return an error if the inbox has waited for the database for longer than the worker's timeout."""
        since = call.context._waiting_since
        is_silent = since is not None and now - since > self._timeout
        return TimeoutError(call.context._describe_wait(self._timeout)) if is_silent else None

    def check_call(self, call: Call, now: float, read_stack: ReadStack) -> bool:
        """Report a call that is overdue or waits for a silent database, and return whether either is the case."""
        job = call.job
        if (silence := self._find_silence(call, now)) is not None:
            self._count_pause(job, _describe_pause(job), silence, with_traceback=True)
        elif call.context._is_overdue(now) and not call.is_reported:
            call.is_reported = True
            error = TimeoutError(f"still running after its time_limit of {job.listener.settings.time_limit:g} s")
            error = error.with_traceback(read_stack())
            job.log(logging.ERROR, "%s is overdue on %s", job.listener.name, job, error=error)
        return silence is not None or call.is_reported

    def on_listening(self) -> None:
        _log.info("%s is listening on %s", ", ".join(listener.name for listener in self._counters), self._source)

    def warn_of_duplicates(self, vendor: Vendor) -> None:
        reason = "the broker has no transactions, so"
        if vendor.ignores_groups and not vendor.shares_commits:
            reason = "the broker ignores message groups, so a concurrency above 1 cannot use transactions, and"
        if not all(listener.inboxes for listener in self._counters):
            risk = "a failure between a send and the acknowledgement duplicates the send"
            _log.warning("%s processing of %s is at-least-once: %s", reason, self._source, risk)

    def on_consumer_error(self, error: Exception, loss_count: int | None) -> None:
        """Report a failure once for all units. ``loss_count`` is the listener's, if this unit has lost its consumer."""
        problem = f"cannot consume from {self._source}: {error}"
        is_new = self._troubles.record(self, str(error)) and problem != self.problem
        if loss_count is not None:  # one loss gives different errors, depending on what each unit was doing
            is_new = self._troubles.record_losses(loss_count)
        if is_new:
            _log.warning("will retry: %s", problem)
        self.problem = problem

    def on_oversized_message(self, limit: int | None, seconds: float) -> None:
        text = (
            "%s has a message of more than max_message_size, %s bytes, so its listener stops for %g s. Raise the limit "
            "or remove the message, and then restart the worker. The broker may delete a message that keeps coming back"
        )
        _log.error(text, self._source, limit, seconds)

    def on_waiting_for_oversized_message(self) -> None:
        self.problem = f"cannot consume from {self._source}: it has a message of more than max_message_size"

    def on_waiting_while_flapping(self) -> None:
        self.problem = self.problem or f"cannot consume from {self._source}: the connection keeps being lost"

    def on_suspect(self) -> None:
        if self._source not in self._troubles.isolated:
            self._troubles.isolated.add(self._source)
            _log.warning("isolation begins on %s: its suspects are handled one at a time", self._source)

    def on_suspect_call(self, job: Job) -> None:
        if job.context is None:  # once for each delivery
            text = "%s is a suspect after %d crashes; calling %s for it alone"
            job.log(logging.WARNING, text, job, job.history.crashes, job.listener.name)

    def on_no_suspect(self) -> None:
        if self._source in self._troubles.isolated:
            self._troubles.isolated.discard(self._source)
            _log.info("isolation ends on %s", self._source)

    def on_call_end(self, call: Call, now: float) -> None:
        self.call = None
        counters = self._counters[call.job.listener]
        counters.duration_sum += now - call.started
        counters.duration_counts[bisect_left(DURATION_BOUNDS, now - call.started)] += 1

    def on_stall(self, job: Job, seconds: float) -> None:
        text = "no heartbeat was sent for %.0f s while %s handled %s: do not block the event loop or hold the GIL"
        job.log(logging.WARNING, text, seconds, job.listener.name, job)

    def on_lost_lock(self, job: Job) -> None:
        text = (
            "the lock on %s has expired, so nothing is committed and the broker delivers it again: raise the lock "
            "duration above the handler's time, its backoffs and max_pause, and check this machine's clock"
        )
        job.log(logging.WARNING, text, job)

    def warn_of_dead_letter_queue(self, queue: Destination, error: Exception) -> None:
        text = "cannot send to %s, so a failed message from %s will keep coming back: create that queue: %s"
        _log.warning(text, queue, self._source, error)

    def on_failed_attempt(self, job: Job, error: Exception) -> None:
        self._counters[job.listener].count_failure(job.listener, error)
        text = "%s failed on %s (attempt %d)" + job.listener.pipeline.handler.suggest_annotation(error)
        job.log(logging.ERROR, text, job.listener.name, job, job.progress.attempts, error=error)

    def on_failed_list(self, first: Job, size: int, error: Exception) -> None:
        text = "%s failed on a list of %d messages, starting with %s, so it is called for each half: %s"
        first.log(logging.WARNING, text, first.listener.name, size, first, summarize_error(error))

    def on_decision(self, job: Job, decision: Decision, refusal: Exception | None) -> None:
        """Report a pause or a retry. ``refusal`` is the error of a refused dead letter or delayed copy, if any."""
        if decision.action is Action.PAUSE:
            is_new = job.reported_pause is None
            self.on_pause(job, decision.error, is_dead_letter=refusal is not None)
            if job.backoff is None:
                text = "%s starts no call for %g s, because of retry_after"
                job.log(logging.WARNING if is_new else logging.DEBUG, text, job.listener.name, decision.delay)
        elif decision.action is Action.RETRY:
            if job.reported_pause is not None:
                _end_pause(job)
            self.resume()
            with self._counting:
                self._counters[job.listener].retried += 1
            if refusal is not None:
                job.log(logging.WARNING, "cannot requeue %s, so it is held until its next attempt: %s", job, refusal)

    def on_pause(self, job: Job, error: Exception, is_dead_letter: bool = False) -> None:
        target = job.listener.settings.dead_letter
        situation = f"cannot move {job} to {target}" if is_dead_letter else _describe_pause(job)
        self.problem = f"{situation}: {summarize_error(error)}"
        self._count_pause(job, situation, error, with_traceback=self._troubles.record(self, type(error)))

    def _count_pause(self, job: Job, situation: str, error: Exception, with_traceback: bool) -> None:
        if situation != job.reported_pause:
            job.reported_pause = situation
            self._counters[job.listener].paused += 1
            text = "%s: %s; keeping the message, and trying again"
            job.log(logging.WARNING, text, situation, summarize_error(error), error=error if with_traceback else None)

    def on_waiting_for_outage(self, job: Job, reason: str) -> None:
        self.problem = self.problem or f"{_describe_pause(job)}: {reason}"

    def resume(self) -> None:
        """Clear the unit's problem, because the unit is making progress again."""
        if self.problem is not None:
            self.problem = None
            self._troubles.record(self, None)

    def on_finished(self, job: Job) -> None:
        if job.reported_pause is not None:
            _end_pause(job)
        counters = self._counters[job.listener]
        removal = job.removal
        if removal is not None and removal.action is not Action.REQUEUE:
            job.log(logging.WARNING, "moved %s to %s: %s", job, job.listener.settings.dead_letter, removal.describe())
        with self._counting:
            if removal is None:
                counters.skipped += job.is_repeat
                counters.processed += 1
            elif removal.action is Action.REQUEUE:
                counters.retried += 1
            else:
                counters.dead_lettered += 1


def _describe_pause(job: Job) -> str:
    return f"{job.listener.name} is paused on {job}"


def _end_pause(job: Job) -> None:
    job.reported_pause = None
    job.log(logging.INFO, "the pause of %s has ended", job)
