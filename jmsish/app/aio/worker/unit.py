"""The loop of a *unit*, of which a listener has ``concurrency``: take messages, attempt them, and conclude them.

A unit has two paths. On the fast path, ``_process`` attempts each message of a batch once, and commits the batch. Any
message that is still in hand afterwards has met a failure or must wait. On the slow path, ``_resolve`` takes those
messages one at a time, oldest first, through their retries, pauses and dead letters.

A failed message stays in the unit while it waits. Returning it to the broker would count toward the broker's delivery
limit, at which RabbitMQ deletes it.

docs/explanation/architecture.md defines the worker's words. The unit carries out what these modules of ``jmsish.app``
decide:

    history    what a delivery count means
    isolation  who may hold a suspect
    returns    when to fetch all the messages that went back to a quorum queue
    batching   the batch size and the prefetch; on Artemis, ``read_ahead`` adds to that
    permits    when a call may begin
    flapping   when to subscribe again while connections keep dying
    policy     what follows a failure
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from typing import Any, NamedTuple, Protocol

from jmsish._util.time import monotonic
from jmsish.app.aio.concurrency import Event, HandlerRunner, Lock, call_observer
from jmsish.app.aio.pool import ManagedConnection
from jmsish.app.aio.worker.client import Client
from jmsish.app.aio.worker.committer import AcknowledgingCommitter, Committer, TransactedCommitter
from jmsish.app.aio.worker.questions import RouteQuestions
from jmsish.app.aio.worker.receiver import Abandoned, Receiver
from jmsish.app.aio.worker.sender import NonTransactedSender
from jmsish.app.aio.worker.shared_commit import SharedCommitReceiver, SharedCommitter
from jmsish.app.aio.worker.subscriber import Subscriber
from jmsish.app.batching import BatchSizer
from jmsish.app.clock import Clock, Idle
from jmsish.app.context import ListenerContext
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
    JMSError,
)
from jmsish.message import Message

CHECK_SECONDS = 0.5  # how often a waiting unit checks whether its consumer has ended

SLOW_HANDLER_SECONDS = 0.1
"""How long a handler may run before the finished messages of its automatic batch are committed without it."""

Observer = Callable[[ListenerContext, Exception | None], Any]


class _Sleep(NamedTuple):
    """A unit's present wait on the worker's clock, recorded for ``read_idle``."""

    until: float
    wakeup: Event
    ends_with_consumer: bool


class WorkerServices(Protocol):
    """What a unit needs from its worker. ``UnitSupervisor`` implements this protocol."""

    connection: ManagedConnection
    sender: NonTransactedSender
    stopping: Event
    observers: Sequence[Observer]
    clock: Clock
    timeout: float
    isolation: Isolation
    preparation_lock: Lock
    questions: RouteQuestions

    def add_retry_unit(self, previous: Unit) -> None: ...

    def has_session(self, unit: Unit, client: Client) -> bool: ...

    def check_sessions(self, client: Client, transacted: bool) -> None: ...

    def check_retry_queue(self, subscriber: Subscriber, client: Client) -> None: ...


class Unit:
    """Handles one message at a time, from the receiver that its ``UnitLifecycle`` has opened.

    Args:
        services: What the worker provides to all of its units.
        subscriber: The source, and what the units that read it have in common.
        index: The unit's number among the units of that subscriber, from 0.
        troubles: Lets the listener's units report a common failure only once.
    """

    # ``open_runner`` creates the runner. ``begin`` replaces the other four for each subscription.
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
        self._services = services
        self._is_stopping = services.stopping.is_set
        self._now = services.clock.now
        self._isolation = services.isolation
        self._dispatcher = dispatcher
        self._state = dispatcher.state
        self._only_listener = None if dispatcher.is_typed else dispatcher.default_listener
        # A first delivery normally skips ``_admit``. It cannot if it may have an unknown type, or may be a delayed copy
        # or a replayed dead letter, which carry the attempts or the topic of their original.
        self._checks_first_deliveries = (
            dispatcher.is_typed or dispatcher.retry_queue is not None or dispatcher.source.destination.is_topic
        )
        # A retry queue starts with one unit. Each unit adds the next at its first message, up to the concurrency.
        self._adds_retry_unit = subscriber.reads_retries and index + 1 < dispatcher.flow.concurrency
        self.is_receiving = False
        # Whether the last ``check_starved`` has already seen the present receive.
        self._was_receiving = False
        self._jobs: list[Job] = []
        """The messages in hand, oldest first. A ``SharedCommitter`` changes this same list."""
        self._wakeup = Event()
        self._sleeping: _Sleep | None = None
        # While a handler runs, the unit may lend its session for an early commit, by putting an event into this list.
        # ``watch`` and the returning unit both try to pop the event. The pop is atomic, so only the winner uses the
        # session. The early commit sets the event when it has finished with the session.
        self._loan: list[Event] = []
        self._early_commit_done = Event()
        self._early_commit_error: BaseException | None = None

    # The loop

    async def process_next(self) -> None:
        job = await (self._receive() if self._isolation.is_clear(self) else self._poll_in_isolation())
        # A message that arrives during a stop may just have been released by another stopping unit. Leave it in hand:
        # ``process_last`` decides whether it is handled or goes back.
        if job is not None and not self._is_stopping():
            await self._process(job)

    async def _process(self, job: Job) -> None:
        """Attempt a message and those that have already arrived behind it, and conclude them as one batch."""
        # A shared commit has handed this message back, because its sends or its commit failed.
        if job.failure is not None:
            return await self._resolve(job)
        batch = self._batch
        receiver = self._receiver
        batch.begin(monotonic())
        # Two kinds of redelivery end the batch without joining it: a suspect, and a message that must wait until the
        # other returned messages have been fetched. A first delivery is neither, and skips both checks.
        while job.history is FIRST_DELIVERY or not (job.history.is_suspect or self._must_fetch_before(job)):
            if self._read_ahead is not None and job.group is not None:
                self._read_ahead.on_grouped_message(job.group)
            receiver.set_prefetch(batch.on_message(job.history.max_held, receiver.prefetch))
            if job.history is not FIRST_DELIVERY or self._checks_first_deliveries or receiver.held.has_locks:
                await self._admit(job)
            is_sent = await self._attempt(job, careful=False)
            # A batch ends with a message that has failed, now or earlier, or that is to be dead-lettered or requeued.
            has_trouble = bool(not is_sent or job.progress.attempts or job.progress.goes_alone or job.removal)
            is_last = has_trouble or batch.is_full(monotonic()) or self._is_stopping()
            if is_last or (received := await receiver.receive_arrived()) is None:
                await self._conclude_batch(job, is_sent, has_trouble)
                return
            job = self._take(*received)
        # Finish the batch so far, and then turn to the redelivery that has ended it.
        await self._conclude(keep=job)
        if self._must_fetch_before(job):
            self._jobs.remove(job)
            await receiver.fetch_returned(job.delivery)
        else:
            await self._isolate(job)

    async def process_last(self) -> None:
        """At a stop, finish a message that was already asked for, if a return would reorder or delete it."""
        receiver = self._receiver
        if receiver.returned.applies and not self._jobs and (last := await receiver.receive_last()):
            self._take(*last)
        for job in self._jobs[:1]:
            if receiver.returned.must_finish(job.delivery) and not job.history.is_suspect:
                await self._admit(job)
                await self._resolve(job)

    # Take

    async def _receive(self) -> Job | None:
        self._was_receiving = False
        # Set the flag before checking for a stop, so that ``interrupt`` cannot miss this receive.
        self.is_receiving = True
        try:
            received = None if self._is_stopping() else await self._receiver.receive()
        except Abandoned:
            if not self._is_stopping():
                raise
            received = None
        finally:
            self.is_receiving = False
        return None if received is None else self._take(*received)

    def _take(self, message: Message, delivery: Delivery) -> Job:
        """Take a received message in hand. A message that a shared commit has handed back keeps its job."""
        listener = self._only_listener or self._dispatcher.find_listener(message)
        client = self._committer.client
        job = self._receiver.reclaim(delivery) or Job(message, delivery, listener, client.core, self._state)
        self._jobs.append(job)
        return job

    def _must_fetch_before(self, job: Job) -> bool:
        return self._receiver.returned.must_fetch_before(job.delivery, job.history)

    async def _admit(self, job: Job) -> None:
        """Apply what the message's properties and earlier deliveries require, and wait until the message is due."""
        if self._adds_retry_unit:
            self._adds_retry_unit = False
            self._services.add_retry_unit(self)
        job.admit(self._dispatcher.retry_queue, self._now())
        # The lock has expired while the message was unread, so the broker will deliver the message again.
        if job.has_lost_lock:
            await self._conclude(keep=job)
            raise Abandoned
        # Earlier messages of the batch must not wait for this backoff, or share a commit that may be refused.
        if job.backoff is not None or job.progress.goes_alone:
            await self._conclude(keep=job)
        if job.failure is not None:  # the broker refused the commit of the message's previous delivery
            self._decide(job)
        if job.backoff is not None:
            await self._back_off(job)

    async def _poll_in_isolation(self) -> Job | None:
        """Wait until ``Isolation`` allows a poll, and ask for a single message, which may be a suspect."""
        await self._receiver.stop_prefetching()
        while (until := self._isolation.ask_to_poll(self, self._now())) is not None:
            await self.sleep(until)
        if self._isolation.is_clear(self):  # another unit's poll has found no suspect meanwhile
            return None
        received = await self._receiver.poll()
        job = None if received is None else self._take(*received)
        if job is None or not job.history.is_suspect:
            self.reporter.on_no_suspect()
            self._isolation.on_no_suspect(self)
        return job

    async def _isolate(self, suspect: Job) -> None:
        """Resolve a suspect and commit it alone.

        If another unit has the turn, give the suspect back to the broker instead, unless that would reorder its group.
        """
        self._batch.on_trouble(0)  # the next automatic batch starts small
        must_keep = self._receiver.returned.must_keep(suspect.delivery)
        if not self._isolation.on_suspect(self, self._now(), must_keep):
            return await self._give_back(suspect)
        self.reporter.on_suspect()
        try:
            # A crash counts against unread messages too, so give those back before the suspect's handler runs.
            await self._receiver.return_unread(suspect.delivery, is_kept=True)
        except Abandoned:
            # A close with the suspect in hand would be recorded as a lost consumer, which excuses one crash. If the
            # broker does not count that close, the suspect would then come back as an ordinary message.
            if self._receiver.closes_uncounted:
                await self._give_back(suspect)
            raise
        await self._admit(suspect)
        await self._resolve(suspect)
        self._isolation.leave(self, self._now())

    async def _give_back(self, suspect: Job) -> None:
        self._jobs.remove(suspect)
        await self._receiver.return_unread(suspect.delivery, is_kept=False)

    # Attempt

    async def _attempt(self, job: Job, *, careful: bool) -> bool:
        """Call the handler unless it has already succeeded, and start the sends. The caller must commit afterwards.

        Args:
            job: The message. A failure of its handler or its sends is recorded on the job, and is not raised.
            careful: Whether the job is alone on the slow path; see ``Committer.send``.

        Returns:
            Whether all of the job's sends have been started.
        """
        if job.needs_handler and not await self._get_permit(job):
            return False
        is_sending = not job.needs_handler
        is_sent = False
        try:
            with self._receiver.consumer.processing(job.message):
                if is_sending:
                    job.capture_variables()
                    if job.removal is not None:
                        await self._check_route(job, is_retry=job.removal.action is Action.REQUEUE)
                else:
                    is_sending = await self._call_handler(job)
                if is_sending:
                    is_sent = await self._committer.send(job, pipelined=self._batch.is_automatic, careful=careful)
        except Abandoned:
            raise
        except Exception as error:
            if is_sending:
                # ``_resolve`` decides about this failure later, because it counts only if the consumer has survived.
                job.record_send_error(error)
            else:
                job.record_handler_error(error)
                # Decide at once, because a handler's failure uses an attempt even if the connection is gone.
                self._decide(job)
        except BaseException:
            # The handler has ended the worker, as with ``sys.exit``. The close releases the messages in hand without a
            # count, so take this message out of hand: the broker must count its delivery as failed.
            self._jobs.remove(job)
            raise
        if self._early_commit_error is not None:  # ``commit_early`` ran in another task, and could not raise
            failure, self._early_commit_error = self._early_commit_error, None
            raise failure
        return is_sent

    async def _check_route(self, job: Job, is_retry: bool) -> None:
        """Raise if Artemis would accept a job's delayed copy or dead letter, but discard it. The message then stays."""
        client = self._committer.client
        if not client.vendor.discards_misrouted:
            return
        if (route := self._dispatcher.find_route(job.listener, is_retry)) is None:
            return
        if route.must_ask(job.message):
            try:
                await self._services.questions.ask(client, route, job.message, partial(self._committer.check, job))
            except Abandoned:
                # A transient source loses the message at a stop, so its copy had better go without an answer.
                if not self._receiver.has_transient_source:
                    raise
                self._committer.check(job)
        route.check(job.message)

    async def _get_permit(self, job: Job) -> bool:
        """Wait until the handler may be called. That takes a permit and, for a suspect, also the turn.

        Return False, without a permit, if earlier messages must be committed first or the job has become a dead letter.
        """
        permits = self._state.permits
        # A listener with a concurrency of 1 has one permit, so it need not read the group to keep calls apart.
        group = job.group if self._dispatcher.flow.concurrency > 1 else None
        while True:
            now = self._now()
            if job.history.is_suspect and not self._isolation.ask_to_call(self, now):
                # Leave the line for permits, so that the unit with the turn does not wait behind this unit.
                permits.end_call(self, now)
            elif permits.begin_call(self, group, now, job.progress.paused_at):
                # After a reconnect, the call that held up this permit may have been the last attempt on an earlier
                # delivery of this same message. The dead letter that was decided then still stands.
                if self._state.loss_count > 0 and job.check_earlier_decision():
                    break
                return True
            # Do not wait while finished messages are uncommitted. The caller commits them, and then comes back.
            if self._jobs[0] is not job:
                break
            # Sleep until a permit is free, the message expires, the turn must be offered again, or the outage ends.
            until = min(now + job.expires_in, self._isolation.offer(self, now))
            if (outage := permits.outage) is not None:
                self.reporter.on_waiting_for_outage(job, outage.reason)
                until = min(until, outage.until) if outage.until > now else until
            await self.sleep(until)
            self._committer.check(job)
            if job.check_expiry():
                break
        permits.end_call(self, self._now())
        return False

    async def _call_handler(self, job: Job) -> bool:
        """Call the handler, and put its sends into the job. Raise the handler's exception.

        Return False if the sends must wait, because an early commit has left an earlier message unfinished.
        """
        batch = self._batch
        # A slow call would hold up the finished messages before it, or unread messages that another unit could take. In
        # either case, lend the session, so that ``commit_early`` can commit the former and release the latter.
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
            result = await self._runner.call(job.listener.pipeline, context, variables)
        except Exception as error:
            if context._outcome is None:
                raise
            # The inbox has committed, so the message has taken effect and must not fail any more. Only log the error.
            result = context._outcome.result
            job.end_attempt(context)  # so that the log record has the handler's context variables
            job.log(logging.ERROR, "%s failed after the database had committed %s", job.listener.name, job, error=error)
        finally:
            job.end_attempt(context)
            now = monotonic()
            self.reporter.on_call_end(call, now)
            self._check_heartbeats(call, now)
            if is_lending and not self._take_loan():  # ``watch`` was first, so an early commit has the session
                await self._early_commit_done.wait()
                self._early_commit_done = Event()
                may_send = self._jobs[0] is job  # a message that is still ahead of this job has failed
        job.record_result(context, result)
        self._state.permits.end_call(self, self._now())
        return may_send

    def _check_heartbeats(self, call: Call, now: float) -> None:
        """Record a stall if ``watch`` has not run for too long. Whatever blocked it has stopped the heartbeats too."""
        silence = now - call.seen_at - SLOW_HANDLER_SECONDS  # the supervisor calls ``watch`` at that interval
        call.seen_at = now
        if silence > self._committer.client.max_silence and not call.job.has_stalled:
            call.job.record_stall()
            self.reporter.on_stall(call.job, silence)

    def _take_loan(self) -> Event | None:
        """Take the right to use the lent session. Return None if it is not on loan, or is already taken."""
        try:
            return self._loan.pop()
        except IndexError:
            return None

    # Conclude

    async def _conclude_batch(self, last: Job, is_sent: bool, has_trouble: bool) -> None:
        """Conclude a batch that has ended, and adapt the size and the prefetch of the next batch."""
        batch = self._batch
        receiver = self._receiver
        if not (batch.is_automatic or batch.yields_to_others):  # the size and the prefetch are fixed
            await self._conclude()
            return
        filled_at = monotonic()
        # A unit without prefetch asks for its next message together with the commit, which saves a round trip.
        asks_on_demand = batch.yields_to_others and not receiver.prefetch and self._isolation.is_clear(self)
        await self._conclude(requests_next=asks_on_demand and is_sent and not self._is_stopping())
        if has_trouble:
            batch.on_trouble(receiver.prefetch)
        is_grouped = batch.yields_to_others and last.group is not None
        receiver.set_prefetch(batch.on_commit(filled_at, monotonic(), receiver.has_backlog, is_grouped))

    async def _conclude(self, keep: Job | None = None, requests_next: bool = False) -> None:
        """Commit what is ready, and then resolve each remaining message in hand, up to but not including ``keep``."""
        await self._commit(requests_next)
        while self._jobs and self._jobs[0] is not keep:
            self._receiver.set_prefetch(self._batch.on_trouble(self._receiver.prefetch))
            await self._resolve(self._jobs[0])

    async def _resolve(self, job: Job) -> None:
        """Work on the oldest message in hand, alone, until it is committed or the broker has taken it back."""
        while job in self._jobs:
            await self._try_alone(job)

    async def _try_alone(self, job: Job) -> None:
        """Wait out the backoff of the first message in hand, and make one try at its handler, sends and commit."""
        self._committer.check(job)
        # This is the failure of a send or a commit, since ``_attempt`` decides about a handler's failure itself. It
        # counts against the message, because the check above has shown that the consumer has survived.
        if job.failure is not None:
            is_removal_refused = job.removal is not None and job.failure.cause is Cause.FAILED
            self._decide(job)
            if is_removal_refused and job.backoff is not None and self._receiver.held.has_locks:
                return self._leave_locked(job)
        if job.backoff is not None:
            self.check_wanted()
            await self._back_off(job)
        await self._attempt(job, careful=True)
        await self._commit()

    def _leave_locked(self, job: Job) -> None:
        """Go on without a message whose dead letter was refused. The broker redelivers it when its lock expires."""
        self._jobs.remove(job)
        self._receiver.leave_locked(job.delivery)
        self.reporter.resume()

    def _decide(self, job: Job) -> None:
        """Apply the retry policy to a job's failure, report the decision, and give up the permit.

        The decision comes before the permit is given up, so that the next call sees it, and any outage too.
        """
        assert job.failure is not None
        _, error, retry_after = job.failure
        attempts = job.remember().attempts
        # If the job already has a removal, then what has failed is its dead letter or its delayed copy.
        refusal = None if job.removal is None else error
        now = self._now()
        decision = job.decide(self.subscriber.transacted and not self._is_overtaken(job), now)
        outage = None if retry_after is None else Outage(now + retry_after, summarize_error(error))
        self._state.permits.end_call(self, now, outage)
        if job.progress.attempts > attempts:
            self.reporter.on_failed_attempt(job, error)
        self.reporter.on_decision(job, decision, refusal)

    def _is_overtaken(self, job: Job) -> bool:
        """Return whether the batch has handled a later message of a job's group. The job's call must not follow it."""
        if job.sends is None or job.group is None:
            return False
        return any(other is not job and other.group == job.group and other.sends is not None for other in self._jobs)

    async def _commit(self, requests_next: bool = False) -> None:
        """Commit the messages whose sends have been started, and finish those that succeed."""
        error = await self._committer.commit(requests_next)
        jobs = self._jobs
        if error is not None:  # only a job that was sent alone gets an error, and that job is the oldest in hand
            jobs[0].record_send_error(error)
        committed = [job for job in jobs if job.is_committed]
        jobs[:] = [job for job in jobs if not job.is_committed]
        if self.reporter.problem:
            has_progressed = bool(committed) or not jobs
            if has_progressed and not any(each.reported_pause for each in jobs):
                self.reporter.resume()
        for job in committed:
            await self._finish(job)

    async def _finish(self, job: Job) -> None:
        """Send a committed message's reply, call the observers, and count the message.

        After a shared commit, another task calls this method while the unit is already handling its next message.
        """
        if (reply := job.reply) is not None:
            await self._committer.send_reply(job, reply)
        if self._services.observers and (job.removal is None or job.removal.action is Action.DEAD_LETTER):
            await self._notify(job)
        self.reporter.on_finished(job)
        self.subscriber.flapping_backoff.on_finished_message()

    async def _notify(self, job: Job) -> None:
        """Call the observers. An observer's exception is only logged, because the message is already committed."""
        context = job.context or job.create_context()
        context._narrow_to_message()
        context.close()
        for observer in self._services.observers:
            try:
                await call_observer(job.copy_variables(), observer, context, job.removal and job.removal.error)
            except Exception as failure:
                job.log(logging.ERROR, "an observer failed on %s", job, error=failure)

    def _on_blocked(self, job: Job, error: JMSError) -> bool:
        """Report a send that the broker has not confirmed in time. Return whether to stop waiting for the send."""
        self.reporter.on_pause(job, error)
        self._isolation.offer(self, self._now())  # a blocked suspect must not keep the turn for ever
        return job.gives_up_on_send(self._now())

    # Waiting

    async def _back_off(self, job: Job) -> None:
        """Wait until the job's next try is due.

        The wait outlasts a lost consumer. Otherwise the unit would subscribe again, and try the redelivery at once.
        """
        until = self._now() + (job.backoff or 0)
        job.backoff = None
        while True:  # sleep even if the backoff is zero, so that other tasks can run
            await self.sleep(min(until, self._isolation.offer(self, self._now())), ends_with_consumer=False)
            if self._now() >= until:
                break
        self._committer.check(job)

    async def sleep(self, until: float, ends_with_consumer: bool = True) -> None:
        """Wait for ``wake``, at most until a time on the worker's clock. The unit's waits on that clock all come here.

        The wait can end early, so the caller must check its own condition again.

        Raises:
            Abandoned: The worker stops, or the consumer has ended and ``ends_with_consumer`` is set.
        """
        self.check_wanted(ends_with_consumer)
        seconds = min(self._services.clock.to_timeout(until), CHECK_SECONDS if ends_with_consumer else math.inf)
        self._sleeping = _Sleep(until, self._wakeup, ends_with_consumer)
        await self._wakeup.wait(None if seconds == math.inf else seconds)
        self._sleeping = None
        self._wakeup = Event()
        self.check_wanted(ends_with_consumer)

    def check_wanted(self, needs_consumer: bool = True) -> None:
        """Raise ``Abandoned`` if the worker stops, or if the consumer is needed and has ended."""
        if self._is_stopping() or (needs_consumer and self._receiver.has_ended):
            raise Abandoned

    # The beginning and end of a consumer, for ``UnitLifecycle``

    def open_runner(self) -> closing[HandlerRunner]:
        """Create what calls the handlers, for a ``with`` block around the unit's whole life."""
        self._runner = HandlerRunner([each.pipeline for each in self._dispatcher.listeners.values()], self.name)
        return closing(self._runner)

    def begin(self, client: Client, receiver: Receiver) -> Committer:
        """Prepare to process the messages of a new receiver, and return the committer that suits it."""
        services = self._services
        self._receiver = receiver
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
        # A crash counts against every message that has been read ahead, so each listener must have a delivery to spare.
        can_afford_crash = all(each.policy.can_afford_crash for each in self._dispatcher.listeners.values())
        self._read_ahead = receiver.create_read_ahead() if stalls_on_groups and can_afford_crash else None
        return self._committer

    def end_work(self) -> None:
        """Give up the permit, the turn and the started sends, because the messages in hand are about to go back."""
        self._state.permits.end_call(self, self._now())
        self._isolation.leave(self, self._now())
        self._committer.abandon_sends()

    def take_unfinished(self) -> list[Delivery]:
        """Let go of the messages in hand, for a consumer that stays open. Return those that are not committed."""
        unfinished = [job.delivery for job in self._jobs if not job.is_committed]
        self._jobs.clear()
        return unfinished

    def end(self) -> list[Delivery]:
        """Let go of the messages in hand, for a consumer that closes. Return those that are not committed."""
        self._check_for_oversized_send()
        self.end_work()
        unfinished = [job for job in self._jobs if not job.is_committed]
        self._jobs = []  # a new list, because the old committer may still change its own
        for job in unfinished:
            if job.has_lost_lock:
                self.reporter.on_lost_lock(job)
        return [job.delivery for job in unfinished]

    def _check_for_oversized_send(self) -> None:
        """Count a send that was too large, and has ended the connection, as a failed attempt of its job."""
        if (oversized := self._committer.find_oversized_send()) is not None and oversized[0] in self._jobs:
            job, error = oversized
            # Such a send costs a delivery, so the supposed crashes were probably attempts in other processes. Counting
            # them spares each worker's connection a full series of attempts.
            job.progress.attempts = max(job.progress.attempts, job.history.crashes)
            job.record_send_error(error)
            self._decide(job)
            # The message has gone back with the connection, so its next delivery must serve the backoff.
            job.progress.retry_at = None if job.backoff is None else self._now() + job.backoff

    def on_oversized_message(self) -> bool:
        """Note that a message above ``max_message_size`` has ended the consumer. Return whether to wait for it."""
        return True

    # For the worker's other threads and tasks

    def state(self) -> UnitState:
        """Return a snapshot for the health. Unit 0 also lists the messages that a shared commit has taken over."""
        return self.reporter.read_state([*self._jobs, *([] if self.index else self.subscriber.list_handed_over())])

    def read_idle(self) -> Idle | None:
        """Return the unit's wait if only the clock, the broker or another unit can end it, and otherwise None."""
        if self.index == 0 and self.subscriber.is_committing:
            return None
        if self.is_receiving:
            arrival = self._receiver.read_awaited_arrival()
            return None if arrival is None else Idle(math.inf, arrival)
        if (sleep := self._sleeping) is None:
            return None
        if sleep.wakeup.is_set() or sleep.until <= self._now():
            return None
        return None if sleep.ends_with_consumer and self._receiver.has_ended else Idle(sleep.until, sleep.wakeup)

    def wake(self) -> None:
        """End the present ``sleep``, or the next if the unit is not sleeping."""
        self._wakeup.set()

    def interrupt(self) -> None:
        """End a sleep or a receive, because the worker stops."""
        self.wake()
        if self.is_receiving:
            self._receiver.interrupt()

    def check_starved(self) -> bool:
        """Return whether the unit has been waiting in the same receive ever since the last call of this method."""
        was_receiving, self._was_receiving = self._was_receiving, self.is_receiving
        return was_receiving and self.is_receiving

    def make_room(self) -> None:
        """Ask for one more message because another unit is starved.

        Artemis may have stopped the whole queue at a message whose group belongs to this busy unit: see ``read_ahead``.
        """
        read_ahead = self._read_ahead
        if read_ahead is not None and self._jobs and not self._batch.has_redeliveries:
            self._receiver.make_room(read_ahead, partial(self._isolation.is_clear, self))

    def watch(self) -> Event | None:
        """Check the running call for a stall and for its time limit. The supervisor calls this regularly.

        If the call is slow and the unit has lent its session, take the loan, and return the event for ``commit_early``.
        """
        if (call := self.reporter.call) is None:
            return None
        now = monotonic()
        self._check_heartbeats(call, now)
        if self.reporter.check_call(call, now, self._runner.traceback):
            self._isolation.offer(self, self._now())
        return self._take_loan() if now - call.started > SLOW_HANDLER_SECONDS else None

    async def commit_early(self, finished: Event) -> None:
        """While a slow handler runs, commit the finished messages of its batch, and release the unread messages.

        Setting ``finished`` gives the session back to the unit, which raises any error once the handler has returned.
        """
        try:
            await self._commit()
            if self._batch.yields_to_others:
                self._batch.on_trouble(0)
                await self._receiver.stop_prefetching()
        except BaseException as error:
            self._early_commit_error = error
        finally:
            finished.set()
