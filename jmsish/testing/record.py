"""What a harness has seen of its broker and its workers: sends, errors, faults and the timeline."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from typing import Literal
from weakref import WeakValueDictionary

from jmsish.app.job import Job
from jmsish.app.policy import Action, Cause, CommitLost, Decision, Failure, summarize_error
from jmsish.destination import Destination
from jmsish.engine.delivery import Delivery
from jmsish.message import Message
from jmsish.testing.timeline import Timeline, fingerprint

Fault = Literal["none", "before_commit", "after_commit", "duplicate"]

_EXPLANATIONS = {
    "before_commit": "the connection is lost after the handler has finished but before the broker commits, so the "
    "message is delivered again. Under the inbox, the database's commit is lost first, so the handler runs again too",
    "after_commit": "the broker commits but the connection is lost before its answer, so the worker cannot tell that "
    "the message is done",
    "duplicate": "each message from send(), from a started template or from a relay arrives twice with the same ID, "
    "as when a sender repeats a send that was not confirmed",
}


class Record:
    """Shared by the broker and the workers, whose ``JobMonitor`` it is. It outlasts a restart of either."""

    def __init__(self, fault: Fault | None, sessions: bool, clock: Callable[[], float]) -> None:
        if fault not in (None, "none", *_EXPLANATIONS):
            raise ValueError(f"fault must be None, 'none', {', '.join(map(repr, _EXPLANATIONS))}, not {fault!r}")
        if not isinstance(sessions, bool):
            raise TypeError(f"sessions must be True or False, not {sessions!r}")
        self.fault = fault or "none"
        self.affects_sessions = sessions
        self.has_own_consumers = False
        self.has_injected = False
        self.find_early_acknowledgement: Callable[[], str | None] = lambda: None
        """Describes a consumer of the application that has acknowledged a message on receipt, if there is one."""
        self.timeline = Timeline(clock)
        self.sent: list[tuple[list[Destination], bytes]] = []
        """The names under which each accepted message can be found, and the message."""
        self.errors: deque[BaseException] = deque()
        """The errors that the test has not been told of, oldest first."""
        self.injected_failures: Counter[int] = Counter()
        """By how much cuts have raised the delivery count of each message, by its fingerprint."""
        self.requeued: set[int] = set()
        """The fingerprints of the messages that a worker is replacing with a delayed copy."""
        self._jobs: WeakValueDictionary[int, Job] = WeakValueDictionary()  # by the identity of their messages
        self._lost_commits: set[object] = set()

    @property
    def is_commit_fault(self) -> bool:
        return self.fault in ("before_commit", "after_commit")

    @property
    def has_lost_commit(self) -> bool:
        """Whether one of the two commit faults has happened."""
        return self.is_commit_fault and self.has_injected

    def take_error(self) -> BaseException | None:
        """Return the first new error, and forget the others, which are usually its consequences."""
        errors = [self.errors.popleft() for _ in range(len(self.errors))]
        return errors[0] if errors else None

    def explain_missing_fault(self) -> str | None:
        """Return why the fault never happened, or None if it did."""
        # Such a loop carries on with its work after a fault, so the run says nothing about a failure in that work.
        if self.is_commit_fault and self.affects_sessions and (consumer := self.find_early_acknowledgement()):
            reason = (
                f"{consumer} acknowledges each message before its work, so an exception in the work would lose the "
                "message; use a transacted session, or the mode CLIENT, and commit or acknowledge after the work"
            )
        elif self.fault == "none" or self.has_injected:
            return None
        elif self.fault == "duplicate":
            reason = "no message from send(), from a started template or from a relay reached a queue"
        elif self.affects_sessions:
            reason = "no worker finished a message, and no consumer outside the test's own thread or task did"
        else:
            reason = "no worker finished a message"
            if self.has_own_consumers:
                reason += "; to give the fault to the application's own consumers too, pass sessions=True"
        return f"the fault {self.fault} never happened: {reason}"

    def render(self) -> str:
        if self.fault == "none":
            return self.timeline.render()
        remark = " The harness causes these losses, which the log reports as real ones." if self.has_lost_commit else ""
        return f"Fault {self.fault}: {_EXPLANATIONS[self.fault]}.{remark}\n{self.timeline.render()}"

    def before_database_commit(self, messages: dict[str, Message]) -> None:
        """Lose the first commit of each message that one of this harness's workers handles under the inbox.

        Args:
            messages: The messages of the transaction, by their inbox keys. One loss counts for all of a list.
        """
        if self.fault != "before_commit":
            return
        jobs = {key: job for key, message in messages.items() if (job := self._jobs.get(id(message))) is not None}
        # Listeners with separate databases can have the same key, and so can a message and its later correction.
        commits = {(job.listener.name, key, fingerprint(job.delivery.payload)) for key, job in jobs.items()}
        if not commits <= self._lost_commits:
            self._lost_commits |= commits
            self.has_injected = True
            for job in jobs.values():
                self._add(job, f"is handled by {_describe_attempt(job)}")
            names = ", ".join(self.timeline.name(job.delivery.payload) for job in jobs.values())
            self.timeline.add(f"FAULT: the database's commit of {names} is lost")
            raise CommitLost("the test harness's fault before_commit has lost the database's commit")

    # For the workers

    def count_injected_failures(self, delivery: Delivery) -> int:
        return self.injected_failures[fingerprint(delivery.payload)]

    def on_delivery(self, job: Job) -> None:
        self._jobs[id(job.message)] = job
        verb = "redelivered" if job.message.jms_redelivered else "delivered"
        self._add(job, f"is {verb} from {job.listener.settings.source.destination}")

    def on_result(self, job: Job) -> None:
        self.requeued.discard(fingerprint(job.delivery.payload))
        if job.is_repeat:
            self._add(job, "is skipped by the inbox")
        else:
            self._add(job, f"is handled by {_describe_attempt(job)}")

    def on_handler_error(self, job: Job, error: Exception) -> None:
        assert job.failure is not None
        # Middleware may wrap the fault in an error of its own. A real loss would then be retried too.
        if job.failure.cause is Cause.FAILED and (lost := _find_lost_commit(error)) is not None:
            job.failure = Failure(Cause.UNAVAILABLE, lost)
        if not isinstance(job.failure.error, CommitLost):
            self.errors.append(error)
            self._add(job, f"fails in {_describe_attempt(job)}: {summarize_error(error)}")

    def on_wait(self, job: Job, decision: Decision) -> None:
        if decision.action is Action.RETRY:  # a refused send fails an attempt too
            self.errors.append(decision.error)
            self._add(job, f"waits {decision.delay:g} s for its next attempt")
        elif not isinstance(decision.error, CommitLost):
            self._add(job, f"is paused for {decision.delay:g} s by {summarize_error(decision.error)}")

    def on_removal(self, job: Job, decision: Decision) -> None:
        self.errors.append(decision.error)
        if decision.action is Action.REQUEUE:
            self.requeued.add(fingerprint(job.delivery.payload))
            self._add(job, "is requeued for its next attempt")
        else:
            self._add(job, f"is dead-lettered: {decision.describe()}")

    def _add(self, job: Job, text: str) -> None:
        self.timeline.add(f"{self.timeline.name(job.delivery.payload)} {text}")


def _find_lost_commit(error: BaseException | None) -> CommitLost | None:
    while error is not None and not isinstance(error, CommitLost):
        error = error.__context__  # Python keeps this chain free of cycles
    return error


def _describe_attempt(job: Job) -> str:
    return f"{job.listener.name}, attempt {job.progress.attempts + 1}"
