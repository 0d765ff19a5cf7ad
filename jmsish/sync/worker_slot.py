# Generated from jmsish/aio/worker_slot.py by python -m tests.support.generate_sync. Do not edit.
"""The receive, handle and commit loop that a worker runs for each unit of concurrency.

Each such loop is a *slot*. It handles a batch and commits it in the hope that all goes well. Whatever is left is then
resolved one message at a time, as ``jmsish.app.policy`` decides. A failed message stays in the slot meanwhile:
returning it to the broker would count toward the broker's delivery limit, at which RabbitMQ deletes it.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from time import monotonic
from typing import Any

from jmsish.app.batching import BatchSizer
from jmsish.app.context import ListenerContext
from jmsish.app.dead_letters import Retry, create_dead_letter, create_error_reply, create_retry, read_retry
from jmsish.app.handlers import create_reply
from jmsish.app.health import DURATION_BOUNDS, Counters, SlotState
from jmsish.app.job import Job
from jmsish.app.policy import Action, Cause, Decision, Failure, classify_send, error_text, error_type
from jmsish.app.routing import ListenerGroup, Source
from jmsish.client.vendors.rabbitmq_streams import StreamPosition
from jmsish.errors import (
    InvalidSelectorError,
    JMSError,
    JMSSecurityError,
    MessageFormatError,
    UnsupportedFeatureError,
)
from jmsish.message import Message
from jmsish.sync.concurrency import Event, HandlerRunner, Semaphore, call_observer
from jmsish.sync.pool import SharedConnection
from jmsish.sync.worker_session import Abandoned, WorkerSession

_log = logging.getLogger("jmsish.app")

_MIN_RECOVERY_DELAY = 0.1
_MAX_RECOVERY_DELAY = 5.0

SLOW_HANDLER_SECONDS = 0.1
"""How long a handler may run before the finished messages of its automatic batch are committed without it."""

# At startup, these errors mean that the configuration is wrong, so waiting would not help.
_CONFIGURATION_ERRORS = (JMSSecurityError, InvalidSelectorError, UnsupportedFeatureError)

Observer = Callable[[ListenerContext, Exception | None], Any]


@dataclass(frozen=True)
class Shared:
    """What all the slots of a running worker share."""

    connection: SharedConnection
    stopping: Event
    isolation: Semaphore
    """The right to hold a message that is suspected of killing the process."""
    observers: Sequence[Observer]


class Slot:
    """Handles one message at a time on its own session, and resubscribes after a failure.

    Args:
        shared: The worker's state.
        group: The listeners to run.
        source: What to consume: the group's source, or the retry queue of its subscription.
        index: The slot's number within the group.
        permits: Limits the handler calls of a group that has more slots than its concurrency.
    """

    _runner: HandlerRunner
    _session: WorkerSession
    _batch: BatchSizer

    def __init__(
        self, shared: Shared, group: ListenerGroup, source: Source, index: int, permits: Semaphore | None
    ) -> None:
        self._default_route = group.routes.get(None) or next(iter(group.routes.values()))
        self.name = f"jmsish {self._default_route.name} {index}"
        self.started = Event()  # the first attempt to subscribe has ended
        self.transacted = False
        self.close_timed_out = False
        self._shared = shared
        self._stopping = shared.stopping
        self._group = group
        self._is_typed = [*group.routes] != [None]
        self._source = source
        self._index = index
        self._permits = permits
        self._counters = {route: Counters() for route in group.routes.values()}
        self._problem: str | None = "connecting"
        self._has_subscribed = self._is_idle = False
        self._stream_position: StreamPosition | None = None
        self._jobs: list[Job] = []  # in hand, oldest first
        self._running: tuple[Job, float] | None = None  # the job whose handler is running, and since when
        self._reported_overdue: tuple[Job, float] | None = None
        # While a handler runs, this offers the session to watch(). Whoever pops the offer may use the session.
        self._offer: list[Event] = []
        self._early_commit_done = Event()
        self._early_commit_error: BaseException | None = None

    # For the worker's other threads

    def state(self) -> SlotState:
        job, since = self._running or (None, 0.0)
        state = SlotState(self._counters, self._jobs[:], job, monotonic() - since if job else 0.0, self._problem)
        if job is not None and state.is_overdue:
            return state._replace(problem=f"{job.route.name} has exceeded its time_limit on {job}")
        return state

    def watch(self) -> Event | None:
        """Report an overdue handler. If a slow one holds up finished messages, return what ``commit_early`` needs."""
        running = self._running
        if running is None:
            return None
        job, seconds = running[0], monotonic() - running[1]
        limit = job.route.settings.time_limit
        if limit is not None and seconds > limit and running is not self._reported_overdue:
            self._reported_overdue = running
            overdue = TimeoutError(f"still running after its time_limit of {limit:g} s")
            exc_info = overdue.with_traceback(self._runner.traceback())
            _log.error("%s is overdue on %s", job.route.name, job, exc_info=exc_info)
        return self._take_offer() if seconds > SLOW_HANDLER_SECONDS else None

    def interrupt(self) -> None:
        """Wake the slot if it is waiting for a message."""
        if self._is_idle:
            self._session.interrupt()

    # Subscribing

    def run(self) -> None:
        """Process messages until the worker stops."""
        self._runner = HandlerRunner([route.pipeline for route in self._counters], self.name)
        with closing(self._runner):
            self._consume_with_recovery()

    def _consume_with_recovery(self) -> None:
        delay = _MIN_RECOVERY_DELAY
        while not self._stopping.is_set():
            try:
                self._consume()
                return
            except Abandoned:
                continue
            except JMSError as error:
                if isinstance(error, _CONFIGURATION_ERRORS) and not self._has_subscribed:
                    raise
                if self._stopping.is_set():
                    return
                delay = _MIN_RECOVERY_DELAY if self._problem is None else min(2 * delay, _MAX_RECOVERY_DELAY)
                problem = f"cannot consume from {self._source.destination}: {error}"
                if problem != self._problem:
                    _log.warning("will retry: %s", problem)
                self._problem = problem
            self.started.set()
            self._stopping.wait(delay)

    def _consume(self) -> None:
        connection = self._shared.connection
        session = WorkerSession(connection.get(), self._stopping, connection.settings.timeout, self._on_blocked)
        session.open(needs_transactions=self.transacted)  # never weaken the guarantee of a running worker
        self._session, self.transacted = session, session.transacted
        try:
            self._subscribe()
            while self._process_next():
                pass
        finally:
            self._is_idle = False
            self._stream_position = session.stream_position or self._stream_position
            unfinished, self._jobs = [job for job in self._jobs if not job.is_committed], []
            for job in unfinished:
                self._group.remember(job.message.jms_message_id, job)
            self.close_timed_out = not session.close(unfinished)

    def _subscribe(self) -> None:
        session, group = self._session, self._group
        self._batch = BatchSizer(group.flow, self.transacted, session.core.profile.default_prefetch)
        if group.retry_queue is not None and not self._has_subscribed:
            session.check_requeue(group.retry_queue)
        session.subscribe(self._source, 0 if group.has_suspects else self._batch.prefetch, self._stream_position)
        if session.consumer._core.reads_stream and group.flow.concurrency > 1:
            raise UnsupportedFeatureError(
                f"{self._source.destination} is a stream, where each consumer gets every message: use concurrency=1"
            )
        if self._index == 0:
            names = ", ".join(route.name for route in self._counters)
            _log.info("%s is listening on %s", names, self._source.destination)
            if not self.transacted and not self._has_subscribed:
                _log.warning(
                    "the broker has no transactions, so processing of %s is at-least-once: "
                    "a failure between a send and the acknowledgement duplicates the send",
                    self._source.destination,
                )
        self._has_subscribed, self._problem = True, None
        self.started.set()

    # Receiving

    def _process_next(self) -> bool:
        """Wait for a message, and process it with its batch. Return False if the worker is stopping."""
        session = self._session
        job = self._process_suspects(None) if self._group.has_suspects else None
        if job is None:
            self._is_idle = True  # set before the check, so that interrupt() cannot miss this receive
            message = None if self._stopping.is_set() else session.consumer.receive()
            self._is_idle = False
            if message is None:
                return False
            job = self._take(message)
        if not session.consumer._core.prefetch and not job.route.policy.is_suspect(job.message):
            session.set_prefetch(self._batch.prefetch)
        self._process_batch(job)
        return True

    def _process_suspects(self, suspect: Job | None) -> Job | None:
        """Process messages that may have killed a worker, and return the first other message if there is one.

        A crash counts against every message that the process holds. So nothing is prefetched here, and the slots of
        all listeners take turns.
        """
        session, group, isolation = self._session, self._group, self._shared.isolation
        session.stop_prefetching()
        while suspect is not None or (group.has_suspects and not self._stopping.is_set()):
            # The wait is limited, so that a suspect that is paused or hung does not stop the other listeners.
            is_acquired = isolation.acquire(self._shared.connection.settings.timeout)
            try:
                if suspect is None:
                    if not group.has_suspects or self._stopping.is_set():
                        break
                    message = session.consumer.receive_no_wait()
                    suspect = None if message is None else self._take(message)
                    if suspect is None or not suspect.route.policy.is_suspect(suspect.message):
                        group.has_suspects = self._source is not group.source and group.has_suspects
                        return suspect
                self._admit(suspect)
                self._resolve(suspect)
                suspect = None
            finally:
                if is_acquired:
                    isolation.release()
        return None

    def _take(self, message: Message) -> Job:
        route = self._default_route
        if self._is_typed:
            route = self._group.routes.get(message.jms_type, route)
        job = Job(message, self._session.take_delivery(), route)
        self._jobs.append(job)
        return job

    def _admit(self, job: Job) -> None:
        """Restore what is known about a message, wait until it is due, and reject it if no handler may see it."""
        message, group, settings = job.message, self._group, job.route.settings
        if known := group.history.pop(message.jms_message_id or "", None):
            job.attempts, job.paused_at = known.attempts, known.paused_at
        else:
            job.attempts = max(message.delivery_count - 1, 0)
        error = settings.policy.check_deliveries(message)
        if error is None and settings.type not in (None, message.jms_type):
            error = MessageFormatError(f"no listener handles the type {message.jms_type!r}")
        if error is not None:
            self._remove(job, Decision(Action.DEAD_LETTER, error, is_final=True))
        elif group.retry_queue is not None and (retry := read_retry(message, group.retry_queue)):
            job.attempts += 0 if known else retry.attempts
            self._admit_retry(job, retry)
        if message.delivery_count > 1 and job.removal is None:
            self._handle_redelivery(job)

    def _admit_retry(self, job: Job, retry: Retry) -> None:
        """Make up for ActiveMQ Classic, which ignores a copy's delay by default, and otherwise extends its expiry."""
        now = self._session.core.wall_milliseconds()
        job.message.jms_expiration = retry.expiration
        if 0 < retry.expiration <= now:
            self._remove(job, Decision(Action.DEAD_LETTER, JMSError("expired before the next attempt"), is_final=True))
        elif retry.due > now:
            self._settle(keep=job)
            # The limit allows for a wrong clock.
            self._wait(job, min((retry.due - now) / 1000, job.route.policy.longest_requeue_delay))

    def _handle_redelivery(self, job: Job) -> None:
        """Call the handler at once, if the broker needs help to count a further crash against this message."""
        if not self._session.consumer._core.redelivery.counts_unsettled:
            self._settle(keep=job)
            if self._session.mark(job):
                self._attempt(job, careful=False, sends=False)
                self._session.unmark(job)

    # Handling

    def _process_batch(self, job: Job) -> None:
        """Handle this message and those that have already arrived, up to the batch size, and commit them."""
        batch, group, consumer = self._batch, self._group, self._session.consumer
        count, started = 0, monotonic()
        while True:
            count += 1
            if job.message.delivery_count != 1 or group.history or group.retry_queue is not None or self._is_typed:
                if job.route.policy.is_suspect(job.message):
                    self._settle(keep=job)
                    batch.reset()
                    group.has_suspects = True
                    if (following := self._process_suspects(job)) is None:
                        return
                    job, count, started = following, 0, monotonic()
                    continue
                self._admit(job)
            is_sent = job.failure is None and self._attempt(job, careful=False)
            if count >= batch.size or not is_sent or job.attempts or job.removal or self._stopping.is_set():
                break
            # With an empty buffer, receive_no_wait would drain the link, which costs a round trip.
            if not consumer._core.buffer or (batch.is_automatic and monotonic() - started > batch.fill_seconds):
                break
            if (message := consumer.receive_no_wait()) is None:
                break
            job = self._take(message)
        if not batch.is_automatic:
            self._settle()
            return
        filled = monotonic()
        if self._settle() and not (job.attempts or job.removal):
            batch.adapt(count, filled - started, monotonic() - filled, bool(consumer._core.buffer))
        else:
            batch.reset()
        self._session.set_prefetch(batch.prefetch)

    def _attempt(self, job: Job, *, careful: bool, sends: bool = True) -> bool:
        """Call the handler unless it has already succeeded, and start the sends. Return whether all that was done."""
        session, is_sent = self._session, False
        is_sending = job.sends is not None or job.removal is not None
        try:
            with session.consumer.processing(job.message):
                is_sending = is_sending or self._call_handler(job)
                if is_sending and sends:
                    session.send(job, pipelined=self._batch.is_automatic and not careful, careful=careful)
                    is_sent = True
        except Exception as error:
            if is_sending:
                job.failure = classify_send(error)
            elif job.context is not None and error is job.context._decode_error:
                job.failure = Failure(Cause.PERMANENT, error)
            else:
                job.failure = job.route.policy.classify(error)
        except BaseException:
            self._jobs.remove(job)  # its handler has ended the worker, so the broker must count this delivery
            raise
        if self._early_commit_error is not None:
            failure, self._early_commit_error = self._early_commit_error, None
            raise failure
        return is_sent

    def _call_handler(self, job: Job) -> bool:
        """Put the handler's sends into the job. Return False if they must wait, because an early commit has failed."""
        route, message = job.route, job.message
        context = job.new_context()
        while self._permits is not None and not self._permits.acquire(_MAX_RECOVERY_DELAY):
            pass
        is_offering, may_send = self._batch.is_automatic and self._jobs[0] is not job, True
        if is_offering:
            self._offer.append(self._early_commit_done)
        started = monotonic()
        if route.settings.time_limit is not None:
            context.deadline = started + route.settings.time_limit
        self._running = job, started
        try:
            result = self._runner.call(route.pipeline, context)
        finally:
            self._running = None
            context._closed = True
            seconds, counters = monotonic() - started, self._counters[route]
            counters.duration_sum += seconds
            counters.duration_counts[bisect_left(DURATION_BOUNDS, seconds)] += 1
            if self._permits is not None:
                self._permits.release()
            if is_offering and not self._take_offer():
                self._early_commit_done.wait()
                self._early_commit_done = Event()
                may_send = self._jobs[0] is job
        reply = None if result is None else create_reply(message, result)
        job.sends, job.reply = context.sent[:], None
        if reply is not None and reply.destination.is_temporary:
            job.reply = reply
        elif reply is not None:
            job.sends.append(reply)
        return may_send

    def _take_offer(self) -> Event | None:
        try:
            return self._offer.pop()
        except IndexError:
            return None

    def commit_early(self, finished: Event) -> None:
        """Commit the finished messages beside the running handler, and then give the session back."""
        try:
            self._commit()
        except BaseException as error:
            self._early_commit_error = error
        finally:
            finished.set()

    # Committing

    def _settle(self, keep: Job | None = None) -> bool:
        """Bring every message in hand, except ``keep``, to its commit. Return whether the first try did that."""
        self._commit()
        if not self._jobs or self._jobs[0] is keep:
            return True
        self._batch.reset()
        self._session.set_prefetch(min(self._batch.prefetch, self._session.consumer._core.prefetch))
        while self._jobs and self._jobs[0] is not keep:
            self._resolve(self._jobs[0])
        return False

    def _commit(self) -> None:
        """Commit the messages whose sends have been started, and finish those that succeed."""
        error = self._session.commit()
        jobs = self._jobs
        if error is not None:
            jobs[0].failure = classify_send(error)
        self._jobs = [job for job in jobs if not job.is_committed]
        for job in jobs:
            if not job.is_committed:
                continue
            self._problem = None
            if job.reply is not None:
                self._session.send_reply(job.reply)
            removal, counters = job.removal, self._counters[job.route]
            if removal is not None and removal.action is Action.REQUEUE:
                counters.retried += 1
                continue
            if self._shared.observers:
                self._notify(job, None if removal is None else removal.error)
            if removal is None:
                counters.processed += 1
            else:
                _log.warning("moved %s to %s", job, job.route.settings.dead_letter)
                counters.dead_lettered += 1

    def _notify(self, job: Job, error: Exception | None) -> None:
        context = job.context or job.new_context()
        context.close()
        for observer in self._shared.observers:
            try:
                call_observer(observer, context, error)
            except Exception:
                _log.exception("an observer failed on %s", job)

    # Failures

    def _resolve(self, job: Job) -> None:
        """Work on the oldest message in hand, alone, until it is committed."""
        while not job.is_committed:
            self._session.check(job)
            if job.failure is not None:
                failure, job.failure = job.failure, None
                self._act_on(job, failure)
            self._attempt(job, careful=True)
            self._commit()

    def _act_on(self, job: Job, failure: Failure) -> None:
        """Carry out the policy's decision, so that the next attempt can follow."""
        counters, removal, attempts = self._counters[job.route], job.removal, job.attempts
        if failure.cause is Cause.FAILED and removal is None and self.transacted:
            job.sends = None  # the refused sends were rolled back, and the next attempt may choose others
        expiration = job.message.jms_expiration
        expires_in = (expiration - self._session.core.wall_milliseconds()) / 1000 if expiration else None
        decision = job.route.policy.decide(job, failure, monotonic(), expires_in)
        if job.attempts > attempts:
            counters.errors[error_type(failure.error)] += 1
            _log.error("%s failed on %s (attempt %d)", job.route.name, job, job.attempts, exc_info=failure.error)
        if decision.action in (Action.DEAD_LETTER, Action.REQUEUE):
            self._remove(job, decision)
            return
        if decision.action is Action.RETRY:
            self._problem = job.reported = None
            counters.retried += 1
            if removal is not None:
                _log.warning("cannot requeue %s, so it is held until its next attempt: %s", job, failure.error)
        elif removal is None:
            self._report_pause(job, f"{job.route.name} is paused on {job}", decision.error)
        else:
            self._report_pause(job, f"cannot move {job} to {job.route.settings.dead_letter}", decision.error)
        if removal is not None and not removal.is_final:  # the message is still here, so it gets another chance
            job.removal = job.replacement = job.reply = None
            job.sends = None if self.transacted and not removal.note else job.sends
        self._wait(job, decision.delay)

    def _remove(self, job: Job, decision: Decision) -> None:
        """Replace a job's sends with its dead letter or delayed copy."""
        message, settings = job.message, job.route.settings
        job.removal, job.reply = decision, None
        if decision.action is Action.REQUEUE:
            queue, now = self._group.retry_queue, self._session.core.wall_milliseconds()
            assert queue is not None
            job.replacement = [create_retry(message, queue, job.attempts, decision.delay, now)]
            return
        source = settings.source.destination
        job.replacement = [create_dead_letter(message, source, settings.dead_letter, decision, job.attempts)]
        if settings.reply_errors:
            job.reply = create_error_reply(message, decision.error)

    def _on_blocked(self, job: Job, error: JMSError) -> bool:
        self._report_pause(job, f"{job.route.name} is paused on {job}", error)
        if job.removal is not None:
            return job.removal.action is Action.REQUEUE
        return job.route.policy.pause_has_ended(job, monotonic())

    def _report_pause(self, job: Job, situation: str, error: Exception) -> None:
        self._problem = f"{situation}: {error_type(error)}: {error_text(error)}"
        if situation != job.reported:
            job.reported = situation
            self._counters[job.route].paused += 1
            _log.warning("%s; keeping the message, and trying again", self._problem, exc_info=error)

    def _wait(self, job: Job, seconds: float) -> None:
        if self._stopping.wait(seconds):
            raise Abandoned
        self._session.check(job)
