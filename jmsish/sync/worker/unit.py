# Generated from jmsish/aio/worker/unit.py by python -m tests.support.generate_sync. Do not edit.
"""The receive, handle and commit loop that a worker runs ``concurrency`` times for each listener.

Each such loop is a *unit*. It handles a batch and commits it in the hope that all goes well. Whatever is left is then
resolved one message at a time, as ``jmsish.app.policy`` decides. A failed message stays in the unit meanwhile:
returning it to the broker would count toward the broker's delivery limit, at which RabbitMQ deletes it.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from operator import methodcaller
from time import monotonic
from typing import Any, NamedTuple, Protocol

from jmsish.app.batching import BatchSizer
from jmsish.app.context import ListenerContext
from jmsish.app.health import DURATION_BOUNDS, Counters, UnitState
from jmsish.app.job import Job
from jmsish.app.policy import Action, summarize_error
from jmsish.codec.conditions import PeerLimitError
from jmsish.engine.delivery import Delivery
from jmsish.errors import (
    InvalidSelectorError,
    JMSError,
    JMSSecurityError,
    ResourceAllocationError,
    UnsupportedFeatureError,
)
from jmsish.message import Message
from jmsish.sync.concurrency import Event, HandlerRunner, Semaphore, call_observer
from jmsish.sync.pool import SharedConnection
from jmsish.sync.worker.client import Client
from jmsish.sync.worker.committer import AcknowledgingCommitter, CommitRefused, Committer, TransactedCommitter
from jmsish.sync.worker.isolation import IsolationLock
from jmsish.sync.worker.receiver import Abandoned, Receiver
from jmsish.sync.worker.sender import SharedSender
from jmsish.sync.worker.subscriber import Subscriber
from jmsish.sync.worker.subscription import BacklogAtRisk

_log = logging.getLogger("jmsish.app")

_MIN_RECOVERY_DELAY = 0.1
_MAX_RECOVERY_DELAY = 5.0
_CHECK_SECONDS = 0.5  # how often a waiting unit checks that it still has its message

SLOW_HANDLER_SECONDS = 0.1
"""How long a handler may run before the finished messages of its automatic batch are committed without it."""

# At startup, these errors mean that the configuration is wrong, so waiting would not help.
_CONFIGURATION_ERRORS = (JMSSecurityError, InvalidSelectorError, UnsupportedFeatureError, BacklogAtRisk)

Observer = Callable[[ListenerContext, Exception | None], Any]


class _Call(NamedTuple):
    """A call of a handler that is running."""

    job: Job
    context: ListenerContext
    started: float


class Shared(Protocol):
    """What all the units of a running worker share."""

    connection: SharedConnection
    sender: SharedSender
    stopping: Event
    observers: Sequence[Observer]
    isolation: IsolationLock
    preparation_lock: Semaphore
    """Held to check and declare a dispatcher's dead-letter and retry queues."""

    def add_retry_unit(self, subscriber: Subscriber, index: int) -> None: ...

    def fit_into_session_limit(self, client: Client) -> None: ...

    def check_retry_queue(self, subscriber: Subscriber, client: Client) -> None: ...


class Unit:
    """Handles one message at a time, and resubscribes after a failure.

    Args:
        shared: The worker's state.
        subscriber: Subscribes to the listeners' source, or to the retry queue of their subscription.
        index: The unit's number among those of the subscriber.
    """

    _runner: HandlerRunner
    _receiver: Receiver
    _committer: Committer
    _batch: BatchSizer

    def __init__(self, shared: Shared, subscriber: Subscriber, index: int) -> None:
        dispatcher = subscriber.dispatcher
        self.subscriber = subscriber
        self.index = index
        self.name = f"jmsish {dispatcher.default_listener.name} {'retry ' * subscriber.reads_retries}{index}"
        self.started = Event()  # the first attempt to subscribe has ended
        self.is_retired = False
        """Whether the unit must end once it has finished its messages, because the broker has too few sessions."""
        self.close_timed_out = False
        self._shared = shared
        self._stopping = shared.stopping
        self._dispatcher = dispatcher
        self._state = dispatcher.state
        self._source = subscriber.source
        self._only_listener = None if dispatcher.is_typed else dispatcher.default_listener
        # Even a first delivery may have an unknown type, or be a copy that carries its original's attempts and topic.
        self._checks_first_deliveries = (
            dispatcher.is_typed or dispatcher.retry_queue is not None or dispatcher.source.destination.is_topic
        )
        self._has_siblings = dispatcher.flow.concurrency > 1  # otherwise the listener never makes two calls at once
        self._adds_retry_unit = subscriber.reads_retries and index + 1 < dispatcher.flow.concurrency
        self._counters = {listener: Counters() for listener in dispatcher.listeners.values()}
        self._problem: str | None = "connecting"
        self._has_subscribed = self._is_idle = False
        self._jobs: list[Job] = []  # in hand, oldest first
        self._wakeup = Event()
        self._running: _Call | None = None
        self._reported_overdue: _Call | None = None
        # While a handler runs, this offers the session to watch(). Whoever pops the offer may use the session.
        self._offer: list[Event] = []
        self._early_commit_done = Event()
        self._early_commit_error: BaseException | None = None

    @property
    def transacted(self) -> bool:
        return self.subscriber.transacted

    # For the worker's other threads

    def state(self) -> UnitState:
        call, now = self._running, monotonic()
        if call is None:
            return UnitState(self._counters, self._jobs[:], None, 0.0, self._problem, False)
        job, is_overdue, problem = call.job, call.context._is_overdue(now), self._problem
        if is_overdue:
            problem = f"{job.listener.name} has exceeded its time_limit on {job}"
        elif (silence := self._find_silence(call, now)) is not None:
            problem = f"{job.listener.name} is paused on {job}: {summarize_error(silence)}"
        return UnitState(self._counters, self._jobs[:], job, now - call.started, problem, is_overdue)

    def _find_silence(self, call: _Call, now: float) -> TimeoutError | None:
        """Return an error if the inbox has waited for the database for longer than the worker's timeout."""
        since, timeout = call.context._waiting_since, self._shared.connection.settings.timeout
        is_silent = since is not None and now - since > timeout
        return TimeoutError(call.context._describe_wait(timeout)) if is_silent else None

    def watch(self) -> Event | None:
        """Report a call that is late. If a slow one holds up other messages, return what ``commit_early`` needs."""
        call, now = self._running, monotonic()
        if call is None:
            return None
        job = call.job
        if (silence := self._find_silence(call, now)) is not None:
            self._count_pause(job, f"{job.listener.name} is paused on {job}", silence)
        elif call.context._is_overdue(now) and call is not self._reported_overdue:
            self._reported_overdue = call
            overdue = TimeoutError(f"still running after its time_limit of {job.listener.settings.time_limit:g} s")
            overdue = overdue.with_traceback(self._runner.traceback())
            job.log(logging.ERROR, "%s is overdue on %s", job.listener.name, job, error=overdue)
        return self._take_offer() if now - call.started > SLOW_HANDLER_SECONDS else None

    def interrupt(self) -> None:
        """Wake the unit if it is waiting for a message or for its call."""
        self.wake()
        if self._is_idle:
            self._receiver.interrupt()

    def wake(self) -> None:
        self._wakeup.set()

    # Subscribing

    def _is_ending(self) -> bool:
        return self._stopping.is_set() or self.is_retired

    def run(self) -> None:
        """Process messages until the worker stops or the unit is retired."""
        self._runner = HandlerRunner([listener.pipeline for listener in self._counters], self.name)
        with closing(self._runner):
            self._consume_with_recovery()
        self._problem = None

    def _consume_with_recovery(self) -> None:
        delay = _MIN_RECOVERY_DELAY
        while not self._is_ending():
            try:
                self._consume()
            except Abandoned:
                pass
            except JMSError as error:
                if isinstance(error, _CONFIGURATION_ERRORS) and not self._has_subscribed:
                    raise
                if self._is_ending():
                    return
                delay = _MIN_RECOVERY_DELAY if self._problem is None else min(2 * delay, _MAX_RECOVERY_DELAY)
                problem = f"cannot consume from {self._source.destination}: {error}"
                if problem != self._problem:
                    _log.warning("will retry: %s", problem)
                self._problem = problem
                self.started.set()
                self._stopping.wait(delay)

    def _consume(self) -> None:
        shared = self._shared
        client = Client(shared.connection.get())
        try:
            receiver = self._receiver = self.subscriber.open(client)
        except ResourceAllocationError as error:
            if isinstance(error.__cause__, PeerLimitError):
                shared.fit_into_session_limit(client)
            raise
        timeout, max_prefetch = (
            client.options.send_timeout or shared.connection.settings.timeout,
            client.profile.default_prefetch,
        )
        self._batch = BatchSizer(self._dispatcher.flow, self._state, self.transacted, max_prefetch)
        session = (TransactedCommitter if self.transacted else AcknowledgingCommitter)(
            client, receiver, self._state, shared.sender, self._stopping, timeout, self._on_blocked
        )
        self._committer = session
        try:
            self._prepare(client)
            while not self._is_ending():
                self._process_next()
        except CommitRefused as refusal:
            refusal.job.record_send_error(refusal.error)
            self._act_on(refusal.job)
            refusal.job.remember(with_removal=True)  # only the next delivery can be dead-lettered
        finally:
            self._is_idle = False
            self._state.end_pause(self)
            unfinished, self._jobs = [job for job in self._jobs if not job.is_committed], []
            self.close_timed_out = not session.close(unfinished)

    def _prepare(self, client: Client) -> None:
        is_first_time = not self._has_subscribed
        if is_first_time:
            if not self.transacted:
                self._shared.sender.open()  # without it, no message could even be dead-lettered
            self._prepare_targets()
        if self.index == 0 and not self.subscriber.reads_retries:
            names = ", ".join(listener.name for listener in self._counters)
            _log.info("%s is listening on %s", names, self._source.destination)
            if is_first_time:
                self._warn_of_duplicates()
                self._shared.check_retry_queue(self.subscriber, client)
        self._has_subscribed, self._problem = True, None
        self.started.set()

    def _warn_of_duplicates(self) -> None:
        if not (self.transacted or all(listener.has_inbox for listener in self._counters)):
            _log.warning(
                "the broker has no transactions, so processing of %s is at-least-once: "
                "a failure between a send and the acknowledgement duplicates the send",
                self._source.destination,
            )

    def _prepare_targets(self) -> None:
        """Check and declare where failed messages go. No unit of the dispatcher handles a message before that."""
        dispatcher, session = self._dispatcher, self._committer
        while not self._shared.preparation_lock.acquire(_CHECK_SECONDS):
            self._check_wanted()
        try:
            if not dispatcher.has_targets:
                if dispatcher.retry_queue is not None:
                    delays = [delay for listener in self._counters for delay in listener.policy.requeue_delays]
                    session.check_requeue(dispatcher.retry_queue, delays)
                for listener in self._counters:
                    session.client.declare(methodcaller("prepare_target", listener.settings.dead_letter))
                dispatcher.has_targets = True
        finally:
            self._shared.preparation_lock.release()

    def _check_wanted(self) -> None:
        """Raise ``Abandoned`` instead of letting the unit wait, if it should leave its consumer."""
        if self._is_ending() or self._receiver.is_left_by_others:
            raise Abandoned

    # Receiving

    def _process_next(self) -> None:
        """Wait for a message, and process it with its batch."""
        if self.subscriber.has_suspects:
            job = self._poll_in_isolation()
        else:
            self._is_idle = True  # set before the check, so that interrupt() cannot miss this receive
            received = None if self._is_ending() else self._receiver.receive()
            self._is_idle = False
            job = None if received is None else self._take(*received)
        if job is not None and not self._is_ending():  # at a stop, it may be one that another unit has just released
            self._process_batch(job)

    def _take(self, message: Message, delivery: Delivery) -> Job:
        listener = self._only_listener or self._dispatcher.find_listener(message)
        job = Job(message, delivery, listener, self._committer.client.core, self._state)
        self._jobs.append(job)
        return job

    def _admit(self, job: Job) -> None:
        """Take a closer look at a message, and wait until it is due."""
        if self._adds_retry_unit:
            self._adds_retry_unit = False
            self._shared.add_retry_unit(self.subscriber, self.index + 1)
        if seconds := job.admit(self._dispatcher):
            self._settle(keep=job)
            self._wait(job, seconds)

    # Suspects. A crash counts against every message that the process holds, so nothing is held beside one.

    def _poll_in_isolation(self) -> Job | None:
        """Ask for one message. Resolve it if it is a suspect, and otherwise return it and go back to full speed."""
        subscriber, receiver = self.subscriber, self._receiver
        receiver.stop_prefetching()
        with ExitStack() as isolation:
            self._shared.isolation.acquire(isolation, self._check_wanted)
            if not subscriber.has_suspects:  # another unit has found that out meanwhile
                return None
            received = receiver.poll()
            job = None if received is None else self._take(*received)
            if job is not None and job.is_suspect:
                self._resolve_suspect(job)
                return None
            subscriber.has_suspects = False
            return job

    def _isolate(self, suspect: Job) -> None:
        """Resolve a suspect that has arrived unasked, or give it back if another unit may have one."""
        with ExitStack() as isolation:
            is_alone = self._shared.isolation.try_acquire(isolation)
            self.subscriber.has_suspects = True
            if is_alone:
                self._resolve_suspect(suspect)
            else:
                self._jobs.remove(suspect)
                self._receiver.return_unread(suspect.delivery)

    def _resolve_suspect(self, suspect: Job) -> None:
        self._receiver.return_unread()
        self._admit(suspect)
        self._resolve(suspect)

    # Handling

    def _process_batch(self, job: Job) -> None:
        """Handle this message and those that have already arrived, up to the batch size, and commit them."""
        batch, receiver = self._batch, self._receiver
        count, started = 0, monotonic()
        batch.begin(started)
        while True:
            count += 1
            if job.has_history and job.is_suspect:
                self._settle(keep=job)
                batch.reset()
                self._isolate(job)
                return
            wear = job.wear if job.has_history else 0
            if wear != batch.wear or not receiver.prefetch:  # a consumer starts without, until it has seen a message
                batch.wear = wear
                receiver.set_prefetch(batch.prefetch)
            if job.has_history or self._checks_first_deliveries:
                self._admit(job)
            is_sent = self._attempt(job, careful=False)
            has_trouble = bool(not is_sent or job.attempts or job.removal)
            is_full = count >= batch.size or (batch.is_automatic and monotonic() - started > batch.fill_seconds)
            if has_trouble or is_full or self._is_ending():
                break
            if (received := receiver.receive_arrived()) is None:
                break
            job = self._take(*received)
        if batch.yields_to_others:
            batch.is_grouped = job.group is not None
        asks_on_demand = batch.yields_to_others and not (receiver.prefetch or self.subscriber.has_suspects)
        if not batch.is_automatic:
            self._settle(requests_next=asks_on_demand and is_sent)
            if batch.yields_to_others:
                receiver.set_prefetch(batch.prefetch)
            return
        filled = monotonic()
        if self._settle(requests_next=asks_on_demand and is_sent) and not has_trouble:
            batch.adapt(count, filled - started, monotonic() - filled, receiver.has_backlog)
        else:
            batch.reset()
        receiver.set_prefetch(batch.prefetch)

    def _attempt(self, job: Job, *, careful: bool) -> bool:
        """Call the handler unless it has already succeeded, and start the sends. Return whether all that was done."""
        session, is_sent = self._committer, False
        if job.needs_handler and not self._begin_call(job):
            return False
        is_sending = not job.needs_handler
        try:
            with session.receiver.consumer.processing(job.message):
                if is_sending:
                    job.capture_variables()
                else:
                    is_sending = self._call_handler(job)
                if is_sending:
                    is_sent = session.send(job, pipelined=self._batch.is_automatic, careful=careful)
        except Abandoned:
            raise
        except Exception as error:
            if is_sending:
                job.record_send_error(error)
            else:
                job.record_handler_error(error)
                self._state.end_call(self, monotonic())  # in case the error came before the call
        except BaseException:
            self._jobs.remove(job)  # its handler has ended the worker, so the broker must count this delivery
            raise
        if self._early_commit_error is not None:
            failure, self._early_commit_error = self._early_commit_error, None
            raise failure
        return is_sent

    def _begin_call(self, job: Job) -> bool:
        """Wait until the listener allows a call. Return False if the job needs other work first."""
        state, is_paused = self._state, job.paused_at is not None
        group = job.group if self._has_siblings else None
        if state.begin_call(self, group, monotonic(), is_paused):
            return True
        is_calling = False
        try:
            if self._jobs[0] is not job:  # the messages before it are committed first
                return False
            while not is_calling:
                self._wait_for_wakeup(job)
                if job.check_expiry():
                    return False
                is_calling = state.begin_call(self, group, monotonic(), is_paused)
            return True
        finally:
            if not is_calling:
                state.end_call(self, monotonic())

    def _wait_for_wakeup(self, job: Job) -> None:
        seconds = _CHECK_SECONDS
        if (outage := self._state.outage) is not None:
            self._problem = self._problem or f"{job.listener.name} is paused on {job}: {outage.reason}"
            if (remaining := outage.until - monotonic()) > 0:
                seconds = min(seconds, remaining)
        self._check_wanted()
        self._wakeup.wait(seconds)
        self._wakeup = Event()
        self._check_wanted()
        self._committer.check(job)

    def _call_handler(self, job: Job) -> bool:
        """Put the handler's sends into the job. Return False if they must wait, because an early commit has failed."""
        listener, batch = job.listener, self._batch
        # A slow call would delay the finished messages before it, or unread ones that another unit could take.
        is_offering = batch.is_automatic and (
            self._jobs[0] is not job or (batch.yields_to_others and self._receiver.reads_ahead)
        )
        if is_offering:
            self._offer.append(self._early_commit_done)
        context, variables = job.begin_attempt()
        may_send, started = True, monotonic()
        self._running = _Call(job, context, started)
        late_error = outage = None
        try:
            result = self._runner.call(listener.pipeline, context, variables)
        except Exception as error:
            if context._outcome is None:
                outage = job.find_outage(error)
                raise
            result, late_error = context._outcome.result, error
        finally:
            self._running = None
            job.end_attempt(context)
            now, counters = monotonic(), self._counters[listener]
            self._state.end_call(self, now, outage)
            seconds = now - started
            counters.duration_sum += seconds
            counters.duration_counts[bisect_left(DURATION_BOUNDS, seconds)] += 1
            if is_offering and not self._take_offer():
                self._early_commit_done.wait()
                self._early_commit_done = Event()
                may_send = self._jobs[0] is job
        if late_error is not None:
            job.log(
                logging.ERROR, "%s failed after the database had committed %s", listener.name, job, error=late_error
            )
        job.record_result(context, result)
        return may_send

    def _take_offer(self) -> Event | None:
        try:
            return self._offer.pop()
        except IndexError:
            return None

    def commit_early(self, finished: Event) -> None:
        """Beside a slow handler, commit the finished messages and pass on the unread ones. Then return the session."""
        try:
            self._commit()
            if self._batch.yields_to_others:
                self._batch.reset()
                self._receiver.stop_prefetching()
        except BaseException as error:
            self._early_commit_error = error
        finally:
            finished.set()

    # Committing

    def _settle(self, keep: Job | None = None, requests_next: bool = False) -> bool:
        """Bring every message in hand, except ``keep``, to its commit. Return whether the first try did that."""
        self._commit(requests_next and not self._is_ending())
        if not self._jobs or self._jobs[0] is keep:
            return True
        self._batch.reset()
        self._receiver.set_prefetch(min(self._batch.prefetch, self._receiver.prefetch))
        while self._jobs and self._jobs[0] is not keep:
            self._resolve(self._jobs[0])
        return False

    def _commit(self, requests_next: bool = False) -> None:
        """Commit the messages whose sends have been started, and finish those that succeed."""
        error = self._committer.commit(requests_next)
        jobs = self._jobs
        if error is not None:
            jobs[0].record_send_error(error)
        self._jobs = [job for job in jobs if not job.is_committed]
        for job in jobs:
            if not job.is_committed:
                continue
            if self._problem is not None:
                self._resume()
            if (reply := job.reply) is not None:
                self._committer.send_reply(job, reply)
            removal, counters = job.removal, self._counters[job.listener]
            if removal is not None and removal.action is Action.REQUEUE:
                counters.retried += 1
                continue
            if self._shared.observers:
                self._notify(job, None if removal is None else removal.error)
            if removal is None:
                counters.skipped += job.is_repeat
                counters.processed += 1
            else:
                target = job.listener.settings.dead_letter
                job.log(logging.WARNING, "moved %s to %s: %s", job, target, removal.describe())
                counters.dead_lettered += 1

    def _notify(self, job: Job, error: Exception | None) -> None:
        context = job.context or job.create_context()
        context.close()
        for observer in self._shared.observers:
            try:
                call_observer(job.copy_variables(), observer, context, error)
            except Exception as failure:
                job.log(logging.ERROR, "an observer failed on %s", job, error=failure)

    # Failures

    def _resolve(self, job: Job) -> None:
        """Work on the oldest message in hand, alone, until it is committed."""
        while not job.is_committed:
            self._committer.check(job)
            if job.failure is not None:
                self._act_on(job)
            self._attempt(job, careful=True)
            self._commit()

    def _act_on(self, job: Job) -> None:
        """Carry out the policy's decision about a failure, so that the next attempt can follow."""
        assert job.failure is not None
        _, error, retry_after = job.failure
        counters, attempts, is_copy_refused = self._counters[job.listener], job.attempts, job.removal is not None
        decision = job.decide(self.transacted)
        if job.attempts > attempts:
            counters.count_failure(job.listener, error)
            job.log(logging.ERROR, "%s failed on %s (attempt %d)", job.listener.name, job, job.attempts, error=error)
        if decision.action in (Action.DEAD_LETTER, Action.REQUEUE):
            return
        if decision.action is Action.PAUSE:
            self._pause(job, decision.error, is_dead_letter=is_copy_refused)
        else:
            self._resume()
            counters.retried += 1
            if is_copy_refused:
                job.log(logging.WARNING, "cannot requeue %s, so it is held until its next attempt: %s", job, error)
        if retry_after is None:  # otherwise the message waits for its call, like all others
            self._wait(job, decision.delay)

    def _on_blocked(self, job: Job, error: JMSError) -> bool:
        self._pause(job, error)
        return job.gives_up_on_send()

    def _pause(self, job: Job, error: Exception, is_dead_letter: bool = False) -> None:
        situation = f"{job.listener.name} is paused on {job}"
        if is_dead_letter:
            situation = f"cannot move {job} to {job.listener.settings.dead_letter}"
        self._problem = f"{situation}: {summarize_error(error)}"
        self._count_pause(job, situation, error, with_traceback=self._state.begin_pause(self, error))

    def _count_pause(self, job: Job, situation: str, error: Exception, with_traceback: bool = True) -> None:
        if job.begin_pause(situation):
            self._counters[job.listener].paused += 1
            text = "%s: %s; keeping the message, and trying again"
            job.log(logging.WARNING, text, situation, summarize_error(error), error=error if with_traceback else None)

    def _resume(self) -> None:
        self._problem = None
        self._state.end_pause(self)

    def _wait(self, job: Job, seconds: float) -> None:
        self._check_wanted()
        if self._stopping.wait(seconds):
            raise Abandoned
        self._committer.check(job)
