"""What a harness has seen of its broker and its workers: sends, errors, faults and the timeline."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from typing import Literal

from jmsish.app.job import Job
from jmsish.app.policy import Action, Decision, summarize_error
from jmsish.destination import Destination
from jmsish.engine.delivery import Delivery
from jmsish.testing.timeline import Timeline, fingerprint

Fault = Literal["none", "before_commit", "after_commit", "duplicate"]

_EXPLANATIONS = {
    "before_commit": "the connection is lost after the handler has finished but before the broker commits, so the "
    "handler is called again for the same message",
    "after_commit": "the broker commits but the connection is lost before its answer, so the worker cannot tell that "
    "the message is done",
    "duplicate": "each message from send() or from a relay arrives twice with the same ID, as when a sender repeats a "
    "send that was not confirmed",
}


class Record:
    """Shared by the broker and the workers, whose ``JobMonitor`` it is. It outlasts a restart of either."""

    def __init__(self, fault: Fault | None, clock: Callable[[], float]) -> None:
        if fault not in (None, "none", *_EXPLANATIONS):
            raise ValueError(f"fault must be None, 'none', {', '.join(map(repr, _EXPLANATIONS))}, not {fault!r}")
        self.fault = fault or "none"
        self.has_injected = False
        self.timeline = Timeline(clock)
        self.sent: dict[Destination, list[bytes]] = {}
        self.errors: deque[BaseException] = deque()
        """The errors that the test has not been told of, oldest first."""
        self.injected_failures: Counter[int] = Counter()
        """By how much cuts have raised the delivery count of each message, by its fingerprint."""
        self.requeued: set[int] = set()
        """The fingerprints of the messages that a worker is replacing with a delayed copy."""

    def take_error(self) -> BaseException | None:
        """Return the first new error, and forget the others, which are usually its consequences."""
        errors = [self.errors.popleft() for _ in range(len(self.errors))]
        return errors[0] if errors else None

    def explain_missing_fault(self) -> str | None:
        """Return why the fault never happened, or None if it did."""
        if self.fault == "none" or self.has_injected:
            return None
        if self.fault == "duplicate":
            return "the fault duplicate never happened: no message from send() or from a relay reached a queue"
        return f"the fault {self.fault} never happened: no worker finished a message"

    def render(self) -> str:
        if self.fault == "none":
            return self.timeline.render()
        return f"Fault {self.fault}: {_EXPLANATIONS[self.fault]}.\n{self.timeline.render()}"

    # For the workers

    def count_injected_failures(self, delivery: Delivery) -> int:
        return self.injected_failures[fingerprint(delivery.payload)]

    def on_delivery(self, job: Job) -> None:
        verb = "redelivered" if job.message.jms_redelivered else "delivered"
        self._add(job, f"is {verb} from {job.listener.settings.source.destination}")

    def on_result(self, job: Job) -> None:
        self.requeued.discard(fingerprint(job.delivery.payload))
        if job.is_repeat:
            self._add(job, "is skipped by the inbox")
        else:
            self._add(job, f"is handled by {_describe_attempt(job)}")

    def on_handler_error(self, job: Job, error: Exception) -> None:
        self.errors.append(error)
        self._add(job, f"fails in {_describe_attempt(job)}: {summarize_error(error)}")

    def on_wait(self, job: Job, decision: Decision) -> None:
        if decision.action is Action.RETRY:  # a refused send fails an attempt too
            self.errors.append(decision.error)
            self._add(job, f"waits {decision.delay:g} s for its next attempt")
        else:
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


def _describe_attempt(job: Job) -> str:
    return f"{job.listener.name}, attempt {job.progress.attempts + 1}"
