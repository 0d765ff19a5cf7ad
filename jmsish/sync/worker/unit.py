# Generated from jmsish/aio/worker/unit.py by python -m tests.support.generate_sync. Do not edit.
"""The loop of a *unit*, of which a listener has ``concurrency``: take messages, attempt them, and settle them.

A unit attempts a batch and commits it in the hope that all goes well. Whatever is left is then resolved one message at
a time. A failed message stays in the unit meanwhile: returning it to the broker would count toward the broker's
delivery limit, at which RabbitMQ deletes it. The unit carries out what these modules of ``jmsish.app`` decide:

    history    what a delivery count means
    isolation  who may hold a suspect
    returns    when to fetch all the messages that went back to a quorum queue
    batching   the batch size and the prefetch; on Artemis, ``read_ahead`` adds to that
    permits    when a call may begin
    policy     what follows a failure
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from operator import methodcaller
from typing import Any, NamedTuple, Protocol

from jmsish._util.time import monotonic
from jmsish.app.batching import BatchSizer
from jmsish.app.clock import Clock, Idle
from jmsish.app.context import ListenerContext
from jmsish.app.dead_letters import name_dead_letter_queue
from jmsish.app.health import UnitState
from jmsish.app.history import FIRST_DELIVERY
from jmsish.app.isolation import Isolation
from jmsish.app.job import Job
from jmsish.app.permits import Outage
from jmsish.app.policy import Action, Cause, summarize_error
from jmsish.app.read_ahead import GroupReadAhead
from jmsish.app.reporting import Call, Reporter, Troubles
from jmsish.engine.delivery import Delivery
from jmsish.errors import (
    InvalidSelectorError,
    JMSError,
    JMSSecurityError,
    UnsupportedFeatureError,
)
from jmsish.message import Message
from jmsish.sync.concurrency import Event, HandlerRunner, Lock, call_observer
from jmsish.sync.pool import ManagedConnection
from jmsish.sync.worker.client import Client
from jmsish.sync.worker.committer import AcknowledgingCommitter, Committer, TransactedCommitter
from jmsish.sync.worker.receiver import Abandoned, Receiver
from jmsish.sync.worker.sender import NonTransactedSender
from jmsish.sync.worker.shared_commit import SharedCommitReceiver, SharedCommitter
from jmsish.sync.worker.subscriber import Subscriber, SurplusUnit, TooFewSessions
from jmsish.sync.worker.subscription import BacklogAtRisk

_MIN_RECOVERY_DELAY = 0.1
_MAX_RECOVERY_DELAY = 5.0
_CHECK_SECONDS = 0.5  # how often a waiting unit checks that it still has its consumer

SLOW_HANDLER_SECONDS = 0.1
"""How long a handler may run before the finished messages of its automatic batch are committed without it."""

# At startup, these errors mean that the configuration is wrong, so waiting would not help.
_CONFIGURATION_ERRORS = (JMSSecurityError, InvalidSelectorError, UnsupportedFeatureError, BacklogAtRisk, TooFewSessions)

Observer = Callable[[ListenerContext, Exception | None], Any]


class _Sleep(NamedTuple):
    until: float
    wakeup: Event
    ends_with_consumer: bool


class WorkerServices(Protocol):
    """What all the units of a running worker share."""

    connection: ManagedConnection
    sender: NonTransactedSender
    stopping: Event
    observers: Sequence[Observer]
    clock: Clock
    timeout: float
    isolation: Isolation
    preparation_lock: Lock

    def add_retry_unit(self, previous: Unit) -> None: ...

    def has_session(self, unit: Unit, client: Client) -> bool: ...

    def check_sessions(self, client: Client, transacted: bool) -> None: ...

    def check_retry_queue(self, subscriber: Subscriber, client: Client) -> None: ...


class Unit:
    """Handles one message at a time, and resubscribes after a failure. ``index`` counts the units of its subscriber."""

    _runner: HandlerRunner
    _receiver: Receiver
    _committer: Committer
    _batch: BatchSizer
    _read_ahead: GroupReadAhead | None = None

    def __init__(self, services: WorkerServices, subscriber: Subscriber, index: int, troubles: Troubles) -> None:
        dispatcher = subscriber.dispatcher
        self.subscriber = subscriber
        self.index = index
        self.name = f"jmsish {dispatcher.default_listener.name} {'retry ' * subscriber.reads_retries}{index}"
        self.reporter = Reporter(dispatcher, subscriber.source.destination, troubles, services.timeout)
        self.started = Event()  # the first attempt to subscribe has ended
        self.is_surplus = False
        self.close_timed_out = False
        self._services = services
        self._is_stopping = services.stopping.is_set
        self._now = services.clock.now
        self._isolation = services.isolation
        self._dispatcher = dispatcher
        self._state = dispatcher.state
        self._only_listener = None if dispatcher.is_typed else dispatcher.default_listener
        # Even a first delivery may have an unknown type, or be a copy that carries its original's attempts and topic.
        self._checks_first_deliveries = (
            dispatcher.is_typed or dispatcher.retry_queue is not None or dispatcher.source.destination.is_topic
        )
        self._adds_retry_unit = subscriber.reads_retries and index + 1 < dispatcher.flow.concurrency
        self._has_subscribed = False
        self._has_lost_consumer = False
        self.is_receiving = False
        self._was_receiving = False  # in this same receive, at the last check_starved()
        self._jobs: list[Job] = []  # in hand, oldest first
        self._wakeup = Event()
        self._sleeping: _Sleep | None = None
        # While a handler runs, this lends the session to watch(). Whoever pops the loan may use the session.
        self._loan: list[Event] = []
        self._early_commit_done = Event()
        self._early_commit_error: BaseException | None = None

    # The loop

    def _process_next(self) -> None:
        job = self._receive() if self._isolation.is_clear(self) else self._poll_in_isolation()
        if job is not None and not self._is_stopping():  # at a stop, another unit may just have released the message
            self._process(job)

    def _process(self, job: Job) -> None:
        """Attempt a message and those that have already arrived, and settle them. A suspect ends the batch."""
        if job.failure is not None:  # its sends have failed in a shared commit
            return self._resolve(job)
        batch = self._batch
        receiver = self._receiver
        batch.begin(monotonic())
        while job.history is FIRST_DELIVERY or not (job.history.is_suspect or self._must_fetch_before(job)):
            if self._read_ahead is not None and job.group is not None:
                self._read_ahead.on_grouped_message(job.group)
            receiver.set_prefetch(batch.on_message(job.history.max_held, receiver.prefetch))
            if job.history is not FIRST_DELIVERY or self._checks_first_deliveries or receiver.held.has_locks:
                self._admit(job)
            is_sent = self._attempt(job, careful=False)
            has_trouble = bool(not is_sent or job.progress.attempts or job.progress.goes_alone or job.removal)
            is_last = has_trouble or batch.is_full(monotonic()) or self._is_stopping()
            if is_last or (received := receiver.receive_arrived()) is None:
                self._settle_batch(job, is_sent, has_trouble)
                return
            job = self._take(*received)
        self._settle(keep=job)
        if self._must_fetch_before(job):
            self._jobs.remove(job)
            receiver.fetch_returned(job.delivery)
        else:
            self._isolate(job)

    def _process_last(self) -> None:
        """At a stop, finish a message that has been asked for, if going back would cost it its place in its group."""
        receiver = self._receiver
        if receiver.returned.applies and not self._jobs and (last := receiver.receive_last()):
            self._take(*last)
        for job in self._jobs[:1]:
            if receiver.returned.must_finish(job.delivery) and not job.history.is_suspect:
                self._admit(job)
                self._resolve(job)

    # Take

    def _receive(self) -> Job | None:
        self._was_receiving = False
        self.is_receiving = True  # set before the check, so that interrupt() cannot miss this receive
        try:
            received = None if self._is_stopping() else self._receiver.receive()
        except Abandoned:
            if not self._is_stopping():
                raise
            received = None
        finally:
            self.is_receiving = False
        return None if received is None else self._take(*received)

    def _take(self, message: Message, delivery: Delivery) -> Job:
        listener = self._only_listener or self._dispatcher.find_listener(message)
        client = self._committer.client
        job = self._receiver.reclaim(delivery) or Job(message, delivery, listener, client.core, self._state)
        self._jobs.append(job)
        return job

    def _must_fetch_before(self, job: Job) -> bool:
        return self._receiver.returned.must_fetch_before(job.delivery, job.history)

    def _admit(self, job: Job) -> None:
        """Take a closer look at a message, and wait until it is due."""
        if self._adds_retry_unit:
            self._adds_retry_unit = False
            self._services.add_retry_unit(self)
        job.admit(self._dispatcher.retry_queue, self._now())
        if job.has_lost_lock:  # while it was unread
            self._settle(keep=job)
            raise Abandoned
        if job.backoff is not None or job.progress.goes_alone:
            self._settle(keep=job)
        if job.failure is not None:  # the broker has refused the commit of its last delivery
            self._decide(job)
        if job.backoff is not None:
            self._back_off(job)

    def _poll_in_isolation(self) -> Job | None:
        """Ask for one message, which may be a suspect."""
        self._receiver.stop_prefetching()
        while (until := self._isolation.ask_to_poll(self, self._now())) is not None:
            self._sleep(until)
        if self._isolation.is_clear(self):  # another unit has found that out meanwhile
            return None
        received = self._receiver.poll()
        job = None if received is None else self._take(*received)
        if job is None or not job.history.is_suspect:
            self.reporter.on_no_suspect()
            self._isolation.on_no_suspect(self)
        return job

    def _isolate(self, suspect: Job) -> None:
        """Resolve a suspect and commit it by itself, or give it back if another unit has the turn."""
        self._batch.on_trouble(0)  # the next automatic batch starts small
        must_keep = self._receiver.returned.must_keep(suspect.delivery)
        if not self._isolation.on_suspect(self, self._now(), must_keep):
            self._jobs.remove(suspect)
            self._receiver.return_unread(suspect.delivery, is_kept=False)
            return
        self.reporter.on_suspect()
        self._receiver.return_unread(suspect.delivery, is_kept=True)
        self._admit(suspect)
        self._resolve(suspect)
        self._isolation.leave(self, self._now())

    # Attempt

    def _attempt(self, job: Job, *, careful: bool) -> bool:
        """Call the handler unless it has already succeeded, and start the sends. Return whether all that was done."""
        if job.needs_handler and not self._get_permit(job):
            return False
        is_sending = not job.needs_handler
        is_sent = False
        try:
            with self._receiver.consumer.processing(job.message):
                if is_sending:
                    job.capture_variables()
                else:
                    is_sending = self._call_handler(job)
                if is_sending:
                    is_sent = self._committer.send(job, pipelined=self._batch.is_automatic, careful=careful)
        except Abandoned:
            raise
        except Exception as error:
            if is_sending:
                job.record_send_error(error)
            else:
                job.record_handler_error(error)
                self._decide(job)  # at once, because the attempt counts even if the connection is gone
        except BaseException:
            self._jobs.remove(job)  # its handler has ended the worker, so the broker must count this delivery
            raise
        if self._early_commit_error is not None:
            failure, self._early_commit_error = self._early_commit_error, None
            raise failure
        return is_sent

    def _get_permit(self, job: Job) -> bool:
        """Wait for a permit, and a suspect for the turn too. Return False if the job needs other work first."""
        permits = self._state.permits
        group = job.group if self._dispatcher.flow.concurrency > 1 else None  # otherwise no two calls overlap anyway
        while True:
            now = self._now()
            if job.history.is_suspect and not self._isolation.ask_to_call(self, now):
                permits.end_call(self, now)  # the unit that has the turn may need this place in line
            elif permits.begin_call(self, group, now, job.progress.paused_at is not None):
                # The call for which it has waited may have been its own last attempt, from before a reconnect.
                if self._state.loss_count > 0 and job.check_earlier_decision():
                    break
                return True
            if self._jobs[0] is not job:  # the messages before it are committed first
                break
            until = min(now + job.expires_in, self._isolation.offer(self, now))
            if (outage := permits.outage) is not None:
                self.reporter.on_waiting_for_outage(job, outage.reason)
                until = min(until, outage.until) if outage.until > now else until
            self._sleep(until)
            self._committer.check(job)
            if job.check_expiry():
                break
        permits.end_call(self, self._now())
        return False

    def _call_handler(self, job: Job) -> bool:
        """Put the handler's sends into the job. Return False if they must wait, because an early commit has failed."""
        batch = self._batch
        # A slow call would delay the finished messages before it, or unread ones that another unit could take.
        is_lending = batch.is_automatic and (
            self._jobs[0] is not job or (batch.yields_to_others and self._receiver.reads_ahead)
        )
        if is_lending:
            self._loan.append(self._early_commit_done)
        if job.history.is_suspect:
            self.reporter.on_suspect_call(job)
        context, variables = job.begin_attempt()
        now = monotonic()
        call = self.reporter.call = Call(job, context, now, now)
        may_send = True
        try:
            result = self._runner.call(job.listener.pipeline, context, variables)
        except Exception as error:
            if context._outcome is None:
                raise
            result = context._outcome.result
            job.end_attempt(context)  # so that the record has the handler's context variables
            job.log(logging.ERROR, "%s failed after the database had committed %s", job.listener.name, job, error=error)
        finally:
            job.end_attempt(context)
            now = monotonic()
            self.reporter.on_call_end(call, now)
            self._check_heartbeats(call, now)
            if is_lending and not self._take_loan():
                self._early_commit_done.wait()
                self._early_commit_done = Event()
                may_send = self._jobs[0] is job
        job.record_result(context, result)
        self._state.permits.end_call(self, self._now())
        return may_send

    def _check_heartbeats(self, call: Call, now: float) -> None:
        """Notice a stall. Whatever has kept ``watch`` from running has stopped the heartbeats too."""
        silence = now - call.seen_at - SLOW_HANDLER_SECONDS
        call.seen_at = now
        if silence > self._committer.client.max_silence and not call.job.has_stalled:
            call.job.record_stall()
            self.reporter.on_stall(call.job, silence)

    def _take_loan(self) -> Event | None:
        try:
            return self._loan.pop()
        except IndexError:
            return None

    # Settle

    def _settle_batch(self, last: Job, is_sent: bool, has_trouble: bool) -> None:
        batch = self._batch
        receiver = self._receiver
        if not (batch.is_automatic or batch.yields_to_others):  # its size and prefetch are fixed
            self._settle()
            return
        filled_at = monotonic()
        asks_on_demand = batch.yields_to_others and not receiver.prefetch and self._isolation.is_clear(self)
        self._settle(requests_next=asks_on_demand and is_sent and not self._is_stopping())
        if has_trouble:
            batch.on_trouble(receiver.prefetch)
        is_grouped = batch.yields_to_others and last.group is not None
        receiver.set_prefetch(batch.on_commit(filled_at, monotonic(), receiver.has_backlog, is_grouped))

    def _settle(self, keep: Job | None = None, requests_next: bool = False) -> None:
        """Bring every message in hand, except ``keep``, to its commit."""
        self._commit(requests_next)
        while self._jobs and self._jobs[0] is not keep:
            self._receiver.set_prefetch(self._batch.on_trouble(self._receiver.prefetch))
            self._resolve(self._jobs[0])

    def _resolve(self, job: Job) -> None:
        """Work on the oldest message in hand, alone, until it is committed or the broker has taken it back."""
        while job in self._jobs:
            self._committer.check(job)
            if job.failure is not None:  # of a send, which counts only if the consumer has survived
                has_nowhere_to_go = job.removal is not None and job.failure.cause is Cause.FAILED
                self._decide(job)
                if has_nowhere_to_go and job.backoff is not None and self._receiver.held.has_locks:
                    return self._leave_locked(job)
            if job.backoff is not None:
                self._check_wanted()
                self._back_off(job)
            self._attempt(job, careful=True)
            self._commit()

    def _leave_locked(self, job: Job) -> None:
        """Go on without a message whose dead letter is refused. It comes back when its lock expires."""
        self._jobs.remove(job)
        self._receiver.leave_locked(job.delivery)
        self.reporter.resume()

    def _decide(self, job: Job) -> None:
        """Apply the policy to a job's failure, and only then let the next call begin."""
        assert job.failure is not None
        _, error, retry_after = job.failure
        attempts = job.remember().attempts
        refusal = None if job.removal is None else error
        now = self._now()
        decision = job.decide(self.subscriber.transacted, now)
        outage = None if retry_after is None else Outage(now + retry_after, summarize_error(error))
        self._state.permits.end_call(self, now, outage)
        if job.progress.attempts > attempts:
            self.reporter.on_failed_attempt(job, error)
        self.reporter.on_decision(job, decision, refusal)

    def _commit(self, requests_next: bool = False) -> None:
        """Commit the messages whose sends have been started, and finish those that succeed."""
        error = self._committer.commit(requests_next)
        jobs = self._jobs
        if error is not None:
            jobs[0].record_send_error(error)
        committed = [job for job in jobs if job.is_committed]
        jobs[:] = [job for job in jobs if not job.is_committed]
        if self.reporter.problem and (committed or not jobs) and not any(each.reported_pause for each in jobs):
            self.reporter.resume()
        for job in committed:
            self._finish(job)

    def _finish(self, job: Job) -> None:
        """Do what follows a message's commit. After a shared commit, this runs beside the unit."""
        if (reply := job.reply) is not None:
            self._committer.send_reply(job, reply)
        if self._services.observers and (job.removal is None or job.removal.action is Action.DEAD_LETTER):
            self._notify(job)
        self.reporter.on_finished(job)

    def _notify(self, job: Job) -> None:
        context = job.context or job.create_context()
        context.close()
        for observer in self._services.observers:
            try:
                call_observer(job.copy_variables(), observer, context, job.removal and job.removal.error)
            except Exception as failure:
                job.log(logging.ERROR, "an observer failed on %s", job, error=failure)

    def _on_blocked(self, job: Job, error: JMSError) -> bool:
        self.reporter.on_pause(job, error)
        self._isolation.offer(self, self._now())
        return job.gives_up_on_send(self._now())

    # Waiting

    def _back_off(self, job: Job) -> None:
        """Wait for the next try. A lost consumer does not end this, since the redelivery would be tried at once."""
        until = self._now() + (job.backoff or 0)
        job.backoff = None
        while True:  # sleep even for no time, so that other tasks can run
            self._sleep(min(until, self._isolation.offer(self, self._now())), ends_with_consumer=False)
            if self._now() >= until:
                break
        self._committer.check(job)

    def _sleep(self, until: float, ends_with_consumer: bool = True) -> None:
        """Wait for ``wake``, at most until a time on the worker's clock. Every wait on that clock is made here."""
        self._check_wanted(ends_with_consumer)
        seconds = min(self._services.clock.to_timeout(until), _CHECK_SECONDS if ends_with_consumer else math.inf)
        self._sleeping = _Sleep(until, self._wakeup, ends_with_consumer)
        self._wakeup.wait(None if seconds == math.inf else seconds)
        self._sleeping = None
        self._wakeup = Event()
        self._check_wanted(ends_with_consumer)

    def _check_wanted(self, needs_consumer: bool = True) -> None:
        if self._is_stopping() or (needs_consumer and self._receiver.has_ended):
            raise Abandoned

    # Subscribing

    def run(self) -> None:
        """Process messages until the worker stops."""
        self._runner = HandlerRunner([each.pipeline for each in self._dispatcher.listeners.values()], self.name)
        delay = _MIN_RECOVERY_DELAY
        with closing(self._runner):
            while not self._is_stopping():
                try:
                    self._wait_for_oversized_message()
                    self._consume()
                except Abandoned:
                    pass
                except SurplusUnit:
                    self.is_surplus = True
                    break
                except JMSError as error:
                    if isinstance(error, _CONFIGURATION_ERRORS) and not self._has_subscribed:
                        raise
                    if self._is_stopping():
                        break
                    is_first = not self.reporter.problem
                    delay = _MIN_RECOVERY_DELAY if is_first else min(2 * delay, _MAX_RECOVERY_DELAY)
                    self.reporter.on_consumer_error(error, self._state.loss_count if self._has_lost_consumer else None)
                    self.started.set()
                    self._services.stopping.wait(self._services.clock.to_reconnect_delay(delay, is_first))
        self.reporter.resume()

    def _wait_for_oversized_message(self) -> None:
        """Stay away from the source for a while after a message above ``max_message_size`` has ended a consumer."""
        while (until := self.subscriber.oversize_backoff.until) > self._now():
            self.reporter.on_waiting_for_oversized_message()
            self.started.set()
            self._sleep(until, ends_with_consumer=False)

    def _consume(self) -> None:
        services = self._services
        self._has_lost_consumer = False
        subscribed_at = self._now()
        client = Client(services.connection.get())
        receiver = self._receiver = self.subscriber.open(client, services.has_session(self, client))
        transacted = self.subscriber.transacted
        timeout = client.options.send_timeout or services.timeout
        parts = client, receiver, self._state, services.sender, services.stopping, timeout, self._on_blocked
        if shares_commits := isinstance(receiver, SharedCommitReceiver):
            self._committer = SharedCommitter(
                *parts, receiver.commits, self._jobs, self._finish, bool(services.observers)
            )
        else:
            self._committer = (TransactedCommitter if transacted else AcknowledgingCommitter)(*parts)
        max_prefetch = client.profile.default_prefetch
        self._batch = BatchSizer(self._dispatcher.flow, self._state, transacted, max_prefetch, shares_commits)
        stalls_on_groups = self._batch.yields_to_others and client.vendor.stalls_on_groups and client.core.is_direct
        # A crash counts against every message that has been read ahead.
        can_afford_crash = all(each.policy.can_afford_crash for each in self._dispatcher.listeners.values())
        self._read_ahead = receiver.create_read_ahead() if stalls_on_groups and can_afford_crash else None
        try:
            self._prepare(client)
            while not self._is_stopping():
                self._process_next()
            self._process_last()
        finally:
            self._has_lost_consumer = receiver.consumer.is_closed
            self._check_for_oversize(client, subscribed_at)
            self._state.permits.end_call(self, self._now())
            self._isolation.leave(self, self._now())
            self._committer.abandon_sends()
            unfinished = [job for job in self._jobs if not job.is_committed]
            self._jobs = []
            for job in unfinished:
                if job.has_lost_lock:
                    self.reporter.on_lost_lock(job)
            self.close_timed_out = not receiver.close([job.delivery for job in unfinished])

    def _check_for_oversize(self, client: Client, subscribed_at: float) -> None:
        """Prevent an endless loop if a message that is too large, received or sent, has ended the consumer."""
        now = self._now()
        if self._receiver.has_oversized_message:
            if (seconds := self.subscriber.oversize_backoff.on_oversized_message(subscribed_at, now)) is not None:
                self.reporter.on_oversized_message(client.options.max_message_size, seconds)
        elif (oversized := self._committer.find_oversized_send()) is not None and oversized[0] in self._jobs:
            job, error = oversized
            job.record_send_error(error)
            self._decide(job)
            job.progress.retry_at = None if job.backoff is None else now + job.backoff

    def _prepare(self, client: Client) -> None:
        subscriber = self.subscriber
        if not self._has_subscribed:
            self._prepare_targets(client)
        if self.index == 0 and not subscriber.reads_retries:
            self.reporter.on_listening()
            if not self._has_subscribed:
                self._services.check_retry_queue(subscriber, client)
        if self._state.stalled_at:  # as after a crash, the first message may be a suspect
            self._isolation.doubt(subscriber)
        self._has_subscribed = True
        self.reporter.resume()
        self.started.set()

    def _prepare_targets(self, client: Client) -> None:
        """Check the sessions, and where failed messages go. No unit of the listener handles a message before that."""
        listeners = self._dispatcher.listeners.values()
        while not self._services.preparation_lock.acquire(_CHECK_SECONDS):
            self._check_wanted()
        try:
            if not self._state.has_targets:
                self._services.check_sessions(client, self.subscriber.transacted)
                if not self.subscriber.transacted:
                    self._services.sender.open()  # without it, no message could even be dead-lettered
                    self.reporter.warn_of_duplicates(client.vendor)
                if (queue := self._dispatcher.retry_queue) is not None:
                    delays = [delay for listener in listeners for delay in listener.policy.requeue_delays]
                    self._committer.check_requeue(queue, delays)
                for listener in listeners:  # in advance, because RabbitMQ can lose a queue in its first second
                    name_dead_letter_queue(listener, client.vendor)
                    client.declare(methodcaller("prepare_target", listener.settings.dead_letter))
                if self._receiver.held.has_locks:  # Service Bus users expect its built-in dead-letter queue to be used
                    for target in dict.fromkeys(listener.settings.dead_letter for listener in listeners):
                        if (error := self._committer.check_target(target)) is not None:
                            self.reporter.warn_of_dead_letter_queue(target, error)
                self._state.has_targets = True
        finally:
            self._services.preparation_lock.release()

    # For the worker's other threads and tasks

    def state(self) -> UnitState:
        return self.reporter.read_state(self._jobs + ([] if self.index else self.subscriber.list_handed_over()))

    def read_idle(self) -> Idle | None:
        """Return the unit's wait if only the clock, the broker or another unit can end it, and otherwise None."""
        if self.index == 0 and self.subscriber.is_committing:
            return None
        if self.is_receiving:
            arrival = self._receiver.read_awaited_arrival()
            return None if arrival is None else Idle(math.inf, arrival)
        sleep = self._sleeping
        if sleep is None or sleep.wakeup.is_set() or sleep.until <= self._now():
            return None
        return None if sleep.ends_with_consumer and self._receiver.has_ended else Idle(sleep.until, sleep.wakeup)

    def wake(self) -> None:
        self._wakeup.set()

    def interrupt(self) -> None:
        """End any wait, because the worker stops."""
        self.wake()
        if self.is_receiving:
            self._receiver.interrupt()

    def check_starved(self) -> bool:
        """Return whether the unit has been waiting for a message ever since the last call."""
        was_receiving, self._was_receiving = self._was_receiving, self.is_receiving
        return was_receiving and self.is_receiving

    def make_room(self) -> None:
        """Another unit is starved, perhaps because the queue has stopped at a message of this one's groups."""
        read_ahead = self._read_ahead
        if read_ahead is not None and self._jobs and not self._batch.has_redeliveries:
            self._receiver.make_room(read_ahead, partial(self._isolation.is_clear, self))

    def watch(self) -> Event | None:
        """Report a call that is late. If a slow one holds up other messages, return what ``commit_early`` needs."""
        if (call := self.reporter.call) is None:
            return None
        now = monotonic()
        self._check_heartbeats(call, now)
        if self.reporter.check_call(call, now, self._runner.traceback):
            self._isolation.offer(self, self._now())
        return self._take_loan() if now - call.started > SLOW_HANDLER_SECONDS else None

    def commit_early(self, finished: Event) -> None:
        """Beside a slow handler, commit the finished messages and pass on the unread ones. Then return the session."""
        try:
            self._commit()
            if self._batch.yields_to_others:
                self._batch.on_trouble(0)
                self._receiver.stop_prefetching()
        except BaseException as error:
            self._early_commit_error = error
        finally:
            finished.set()
