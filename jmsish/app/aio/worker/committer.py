"""Sends the output of a unit's messages, and commits both.

A received message is only *held* until the broker has accepted its sends (see ``jmsish.client.held``). A failed send or
commit therefore discards the sends and nothing else, and the unit can repeat them without calling the handler again.

    TransactedCommitter     the unit has a transacted session of its own
    AcknowledgingCommitter  the broker has no transactions, so a message is acknowledged after its sends
    SharedCommitter         in ``shared_commit``: another task sends and commits for all units of the listener
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any

from jmsish._util.time import monotonic
from jmsish.app.aio.concurrency import Event
from jmsish.app.aio.pool import CachingSession, cache_size_for
from jmsish.app.aio.worker.client import Client, check_delay, start_send, wait_for_outcome
from jmsish.app.aio.worker.receiver import Abandoned, Receiver, Unconfirmed
from jmsish.app.aio.worker.sender import NonTransactedSender
from jmsish.app.context import OutgoingMessage
from jmsish.app.job import Job
from jmsish.app.listener_state import ListenerState
from jmsish.app.oversize import create_oversize_error
from jmsish.app.policy import is_unwanted
from jmsish.client.errors import error_for_outcome
from jmsish.client.vendors.subscription_lookup import may_name_subscription
from jmsish.destination import Destination
from jmsish.errors import (
    InvalidDestinationError,
    JMSError,
    JMSSecurityError,
    OperationTimeoutError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsish.modes import DeliveryMode

_STOP_POLL_SECONDS = 0.6  # how often a wait for a send checks for a stop or a lost consumer
# How long a batch waits for the outcome of a send. It can be short, because giving up only repeats the batch's sends.
_BATCH_CONFIRM_SECONDS = 2.0


@dataclass
class Committer(ABC):
    """Sends and commits a unit's messages. The unit creates a new committer each time that it subscribes.

    Args:
        client: The connection.
        receiver: Where the messages come from. If the receiver's session is transacted, the sends use that session.
        state: The listener's state, which has its batch limit.
        sender: Makes the sends that are outside a transaction.
        stopping: Set when the worker stops.
        timeout: Seconds after which an unconfirmed send counts as blocked.
        on_blocked: Called regularly while a send is blocked. Returns whether the message has waited too long.
    """

    client: Client
    receiver: Receiver
    state: ListenerState
    sender: NonTransactedSender
    stopping: Event
    timeout: float
    on_blocked: Callable[[Job, JMSError], bool]

    def __post_init__(self) -> None:
        self._held = self.receiver.held
        self._producers = CachingSession(self.receiver.session, cache_size_for(self.state.concurrency))
        self._is_abandoned = False
        """Whether a wait for a send was ended by a stop or a lost consumer. The messages in hand then go back."""

    async def check_requeue(self, queue: Destination, delays: Sequence[float]) -> None:
        """Raise ``UnsupportedFeatureError`` unless the broker takes delayed copies for the queue."""
        try:
            if self.client.declares:
                await self.client.declare(lambda declarer: declarer.prepare_retries(queue, delays))
            elif (refusal := self.client.vendor.requeue_refusal) is not None:
                raise UnsupportedFeatureError(refusal)
            elif await self.client.run(may_name_subscription(self.client.core, queue)):
                raise UnsupportedFeatureError("its address is a topic, so Artemis would drop the copies")
            else:
                check_delay(await self._producers.producer(queue), queue)
        except UnsupportedFeatureError as error:
            raise UnsupportedFeatureError(f"cannot requeue to {queue}: {error}; use retry='hold'") from error

    async def check_target(self, queue: Destination) -> JMSError | None:
        """Return the error if the queue is missing or forbidden, and otherwise None."""
        try:
            await self._producers.producer(queue)
        except (InvalidDestinationError, JMSSecurityError) as error:
            return error
        return None

    def check(self, job: Job) -> None:
        """Raise ``Abandoned`` if the message can no longer be committed."""
        if self._is_abandoned or not self._held.holds(job.delivery):
            raise Abandoned

    @abstractmethod
    async def send(self, job: Job, *, pipelined: bool, careful: bool) -> bool:
        """Start a job's sends, or return False if the batch has no room for them. ``commit`` must follow in any case.

        Args:
            job: A job whose handler has succeeded, or that has a dead letter or a delayed copy to send.
            pipelined: Whether, without a transaction, a send may start before the last one is confirmed.
            careful: Whether to get an outcome for each send, even where the commit would report a refusal too. The
                slow path sets this, because the policy needs the send's own error.
        """

    @abstractmethod
    async def commit(self, requests_next: bool) -> Exception | None:
        """Commit the jobs whose sends succeed, and set their ``is_committed``.

        Return an error only if a single job was sent, since only then is the failure known to be that job's. The jobs
        of a failed batch just stay uncommitted, and the unit repeats each of them alone.

        Args:
            requests_next: Whether to ask for one more message together with the commit, which saves a round trip.
        """

    def find_oversized_send(self) -> tuple[Job, JMSError] | None:
        """Return the job whose send has made the broker close the connection, with an error for the job, or None."""
        return None

    def abandon_sends(self) -> None:  # noqa: B027
        """Give up on the sends that the unit has started, so that a close does not wait for them."""

    @abstractmethod
    async def start_over(self) -> None:
        """Discard the uncommitted work, because the unit gives up its messages but keeps its consumer."""

    async def send_reply(self, job: Job, reply: OutgoingMessage) -> None:
        """Send a reply outside the transaction. A failure is only logged, because the message is already committed."""
        error: Exception | None
        # Try once more if the session has ended, because another unit's send may have been the cause.
        for _ in range(2):
            try:
                outcome = await self.sender.send(reply)
                await self._wait_briefly(outcome, self.timeout)
                error = self._read_outcome(reply, outcome)
            except (JMSError, ValueError) as failure:
                error = failure
            if not _has_ended_session(error):
                break
        if error is not None:
            _log_lost_reply(job, reply, error)

    def _read_outcome(self, send: OutgoingMessage, outcome: Future[Any]) -> Exception | None:
        """Return the error of a send, or None if it was accepted. A send without an outcome is abandoned as blocked."""
        if not outcome.done():
            self.client.abandon_send(outcome)
            return create_blocked_error(send, self.receiver.transaction is not None)
        try:
            return error_for_outcome(outcome.result())
        except JMSError as error:
            return error

    async def _wait_briefly(self, outcome: Future[Any], seconds: float) -> None:
        """Wait up to ``seconds`` for a send's outcome, without raising. The caller reads the outcome afterwards."""
        try:
            await wait_for_outcome(self.receiver.session, outcome, seconds)
        except OperationTimeoutError:
            pass
        except JMSError:
            self._is_abandoned |= not outcome.done()  # the wait itself has failed, so no outcome will come


class _SendingCommitter(Committer):
    """A committer that makes the sends in the unit's own task, unlike a ``SharedCommitter``."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self._sent: list[Job] = []
        """The jobs whose sends have all been started since the last commit."""
        self._pending: list[tuple[Job, OutgoingMessage, Future[Any]]] = []
        """The sends whose outcomes have not been checked yet."""
        self._poll_seconds = min(self.timeout, _STOP_POLL_SECONDS)

    @abstractmethod
    async def _start(self, job: Job, send: OutgoingMessage) -> Future[Any] | None:
        """Start a send. Return the future of its outcome, or None if there is nothing to wait for."""

    @abstractmethod
    async def _finish(self, job: Job, send: OutgoingMessage, error: Exception | None) -> Exception | None:
        """Act on the outcome of a send. Return its error, unless the send succeeded or a repeat has succeeded."""

    async def _start_sends(self, job: Job, confirms_each: bool) -> None:
        """Start all of a job's sends, or raise the first error. With ``confirms_each``, await each outcome in turn."""
        # The message has gone back to the broker and will be handled again, so its output must not be sent.
        if not self._held.holds(job.delivery):
            raise Abandoned
        for send in tuple(job.unsent):
            try:
                if (outcome := await self._start(job, send)) is not None:
                    self._pending.append((job, send, outcome))
            except Exception as error:
                if not drop_unwanted(job, send, error):
                    raise
            if confirms_each and (failure := await self._confirm()):
                raise failure
        self._sent.append(job)

    def _has_single_job(self) -> bool:
        """Return whether all sends since the last commit belong to one job, so that any failure is that job's."""
        # A job whose last send raised is not in _sent, but its earlier sends may be pending.
        return len(self._sent) == 1 and (not self._pending or self._pending[-1][0] is self._sent[0])

    async def _confirm(self, is_batch: bool = False, since: float | None = None) -> Exception | None:
        """Wait for the outcomes of the pending sends, and return the first error.

        Args:
            is_batch: Whether the sends belong to several jobs, which makes the wait shorter.
            since: When the caller began to wait for these sends, if it already has.
        """
        pending, self._pending = self._pending, []
        first: Exception | None = None
        has_given_up = False  # after one wait in vain, the other sends without an outcome count as blocked at once
        for job, send, outcome in pending:
            if not outcome.done() and not has_given_up:
                has_given_up = not await self._wait_for(job, send, outcome, is_batch, since or monotonic())
                since = None
            error = await self._finish(job, send, self._read_outcome(send, outcome))
            if error is not None and not drop_unwanted(job, send, error):
                first = first or error
        return first

    async def _wait_for(
        self, job: Job, send: OutgoingMessage, outcome: Future[Any], is_batch: bool, since: float
    ) -> bool:
        """Wait for the outcome of a send. Return False if the wait was given up.

        A blocked send is not repeated, because the broker may still take the first copy too. The wait therefore goes on
        until a batch has had its time, ``on_blocked`` lets a transaction give up, the worker stops during a blocked
        send, or the message has gone back to the broker.
        """
        confirm_seconds = min(self.timeout, _BATCH_CONFIRM_SECONDS) if is_batch else self.timeout
        blocked_at = since + confirm_seconds
        while True:
            await self._wait_briefly(outcome, since + self._poll_seconds - monotonic())
            since = monotonic()
            if outcome.done():
                return True
            if since >= blocked_at:
                # ActiveMQ Classic counts uncommitted sends toward a queue's limit, so the batch itself may have filled
                # the queue. Smaller batches may get through.
                if is_batch:
                    self.state.halve_batch(len(self._sent), monotonic())
                    return False
                # Only a rollback can take a send back. Without a transaction, report the pause but keep waiting.
                is_transacted = self.receiver.transaction is not None
                if self.on_blocked(job, create_blocked_error(send, is_transacted)) and is_transacted:
                    return False
                self._is_abandoned |= self.stopping.is_set()
            if self._is_abandoned or not self._held.holds(job.delivery):
                self._is_abandoned = True
                return False

    def abandon_sends(self) -> None:
        for _, _, outcome in self._pending:
            self.client.abandon_send(outcome)

    async def start_over(self) -> None:
        self._forget_sends()
        self._is_abandoned = False

    def _forget_sends(self) -> None:
        self._sent = []
        self._pending = []


class TransactedCommitter(_SendingCommitter):
    """Commits messages and their sends in one transaction: all of them, or none."""

    def __post_init__(self) -> None:
        super().__post_init__()
        assert self.receiver.transaction is not None
        self._transaction = self.receiver.transaction
        self._was_presettling = False
        """Whether a careful send has turned off pre-settled sends, which the end of the transaction turns on again."""
        self._must_roll_back = False
        """Whether a send of the open transaction has failed."""
        self._largest_sender: Job | None = None
        """The job that has made the session's largest send, until that job is committed."""

    async def send(self, job: Job, *, pipelined: bool, careful: bool) -> bool:
        limit = self.client.vendor.max_transaction_messages
        # Each job counts as its received message plus its sends. The first job is always tried, however large.
        if limit is not None and self._sent and sum(1 + len(each.unsent) for each in (*self._sent, job)) > limit:
            return False
        # A pre-settled send has no outcome, so a refusal would only show as a failed commit.
        if careful and self._transaction.presettles:
            self._transaction.presettles = False
            self._was_presettling = True
        largest_send = self.receiver.largest_send
        try:
            await self._start_sends(job, confirms_each=False)
        except Exception as error:
            self._must_roll_back = True
            if self._sent and isinstance(error, OperationTimeoutError):  # the batch itself may have filled the target
                self.state.halve_batch(len(self._sent) + 1, monotonic())
            raise
        finally:
            if self.receiver.largest_send > largest_send:
                self._largest_sender = job
        return True

    def find_oversized_send(self) -> tuple[Job, JMSError] | None:
        if self._largest_sender is None or not self.receiver.has_oversized_send:
            return None
        return self._largest_sender, create_oversize_error(self.receiver.largest_send)

    async def _start(self, job: Job, send: OutgoingMessage) -> Future[Any] | None:
        producer = await self._producers.producer(send.destination)
        return await start_send(producer, send, not self._transaction.presettles)

    async def _finish(self, job: Job, send: OutgoingMessage, error: Exception | None) -> Exception | None:
        self._must_roll_back |= error is not None
        return error

    async def commit(self, requests_next: bool) -> Exception | None:
        is_alone = self._has_single_job()
        is_batch = bool(self._sent) and not is_alone
        since = monotonic()
        # Usually the broker soon accepts every send, so first try to wait for the outcomes and commit in one step.
        try:
            return await self._end_transaction(requests_next, is_alone, None)
        except Unconfirmed:
            pass
        # A send has failed or is slow. Check each outcome, and then commit or roll back.
        outcomes = [outcome for _, _, outcome in self._pending]
        error = await self._end_transaction(requests_next, is_alone, await self._confirm(is_batch, since))
        if is_batch and self.client.vendor.keeps_blocked_sends:
            await self._wait_for_refusals(outcomes)
        return error

    async def _wait_for_refusals(self, outcomes: list[Future[Any]]) -> None:
        """Wait for the broker to refuse the blocked sends of a rolled-back batch, before any send is repeated.

        The refusals come at once, unless the queue is still full. ``Traits.keeps_blocked_sends`` says why a repeat must
        not overlap them.
        """
        deadline = monotonic() + _BATCH_CONFIRM_SECONDS
        for outcome in outcomes:
            if not (outcome.done() or self._is_abandoned or self.stopping.is_set()):
                await self._wait_briefly(outcome, deadline - monotonic())

    async def _end_transaction(self, requests_next: bool, is_alone: bool, error: Exception | None) -> Exception | None:
        """Commit, or roll back if a send has failed. Return the error if it belongs to a job that was sent alone.

        Args:
            requests_next: As for ``commit``.
            is_alone: Whether the transaction has the sends of a single job.
            error: The first error of the sends, if the caller has checked their outcomes.

        Raises:
            Unconfirmed: The caller must check the pending sends first. The transaction is still open.
        """
        if self._sent and not self._must_roll_back:
            # With pre-settled sends, a failed commit does not say which send was refused, or why. Blame nobody yet: the
            # unit repeats the job with ``careful``, which gets the send's own error.
            is_alone &= not self._transaction.presettles
            error = await self._commit_jobs(self._sent, requests_next)
        elif self._pending:
            raise Unconfirmed
        elif self._must_roll_back:
            self._must_roll_back = False
            if not self._is_abandoned:
                await self.receiver.roll_back()
        self._forget_sends()
        return error if is_alone else None

    async def start_over(self) -> None:
        await super().start_over()
        self._must_roll_back = False
        await self.receiver.replace_transaction()

    def _forget_sends(self) -> None:
        self._sent = []
        self._pending = []
        if self._was_presettling:
            self._transaction.presettles = True
            self._was_presettling = False

    def _on_late_commit(self, error: JMSError) -> bool:
        """Report the pause. Only a stop ends the wait, because a commit cannot be taken back."""
        self.on_blocked(self._sent[0], error)
        return self.stopping.is_set()

    async def _commit_jobs(self, jobs: list[Job], requests_next: bool) -> JMSError | None:
        """Accept the jobs' messages and commit. Return the reason for a failure that leaves the messages held.

        Raises:
            TransactionRolledBackError: The commit has failed, and the messages have gone back to the broker.
        """
        deliveries, sends = [job.delivery for job in jobs], [outcome for _, _, outcome in self._pending]
        try:
            is_committed = await self.receiver.commit(
                deliveries, requests_next, sends, self._poll_seconds, self._on_late_commit
            )
        except TransactionRolledBackError as error:
            if all(map(self._held.holds, deliveries)):
                return error
            # A transaction that was lost with the connection is no fault of its messages. Such an error has the loss as
            # its cause. A refusal has no cause, which tells the two apart even on qpidd, where it ends the link too.
            is_lost = error.__cause__ is not None and not self._held.has_link(jobs[0].delivery)
            if is_lost:
                raise
            # The broker has refused the commit and taken the messages back. Record the refusal in the listener's
            # state, where the units that get the redeliveries will find it.
            for job in jobs:
                job.record_refused_commit(error if len(jobs) == 1 else None)
            if len(jobs) > 1:
                self.state.halve_batch(len(jobs), monotonic())
            raise
        if not is_committed:  # no commit was sent: the messages are gone, or the transaction had already failed
            reason = self._transaction.failure or self._transaction.rollback_reason
            self.check(jobs[0])
            await self.receiver.replace_transaction()
            return reason
        for job in jobs:
            job.record_commit(is_confirmed=True)
        if self._largest_sender in jobs:
            self._largest_sender = None
        await self._producers.trim()
        return None


class AcknowledgingCommitter(_SendingCommitter):
    """Acknowledges each message once its sends are confirmed. A confirmed send is never repeated."""

    async def send(self, job: Job, *, pipelined: bool, careful: bool) -> bool:
        await self._start_sends(job, confirms_each=careful or not pipelined)
        return True

    async def _start(self, job: Job, send: OutgoingMessage) -> Future[Any] | None:
        if job.removal is None:  # a dead letter or a delayed copy has its own delivery mode
            send.options["delivery_mode"] = DeliveryMode.PERSISTENT
        try:
            return await self.sender.send(send)
        except JMSError as error:
            failure = await self._finish(job, send, error)
        if failure is not None:
            raise failure
        return None

    async def _finish(self, job: Job, send: OutgoingMessage, error: Exception | None) -> Exception | None:
        # All units send on one session, so another unit's send may have ended it. A repeat on a spare session shows
        # whether this send is to blame.
        if _has_ended_session(error) and self._held.holds(job.delivery):
            error = await self._send_alone(job, send)
        if error is None:
            job.finish_send(send)
        return error

    async def _send_alone(self, job: Job, send: OutgoingMessage) -> Exception | None:
        """Repeat a send on a session of its own, and return its error."""
        try:
            spare = await self.sender.spare_sessions.acquire()
            try:
                outcome = await start_send(await spare.producer(send.destination), send)
                assert outcome is not None
                await self._wait_for(job, send, outcome, is_batch=False, since=monotonic())
                return self._read_outcome(send, outcome)
            finally:
                self.sender.spare_sessions.release(spare)
        except JMSError as error:
            return error

    async def commit(self, requests_next: bool) -> Exception | None:
        is_alone = self._has_single_job()
        error = await self._confirm() if self._pending else None
        jobs = _list_finished(self._sent)
        self._sent = []
        # An acknowledgement grants credit for another message. At a stop, that message could only go back.
        if self.stopping.is_set():
            self.receiver.interrupt()
        if jobs and await self.receiver.acknowledge(jobs):
            for job in jobs:
                job.record_commit(is_confirmed=False)
        return error if is_alone else None


def _list_finished(batch: list[Job]) -> list[Job]:
    """Return the jobs whose sends are all confirmed, except those behind an unfinished job of the same group.

    The unfinished message may yet go back to the broker. Without its successors, it would then be handled after them.
    """
    finished: list[Job] = []
    waiting_groups: set[str] = set()
    for job in batch:
        if job.unsent:  # a confirmed send has left ``unsent``
            if job.group is not None:
                waiting_groups.add(job.group)
        elif not waiting_groups or job.group not in waiting_groups:
            finished.append(job)
    return finished


def drop_unwanted(job: Job, send: OutgoingMessage, error: Exception) -> bool:
    """Drop a failed send that need not arrive, and return whether it was dropped.

    That applies to a send without any receiver (see ``is_unwanted``), and to the backup of a dead letter. The dead
    letter itself and a delayed copy are never dropped.
    """
    # The application has not asked for the backup, so its failure must not hold up the listener.
    if send is job.backup:
        text = "cannot keep a copy of %s in %s, so it is lost if %s has no subscriber: %s"
        job.log(logging.WARNING, text, job, send.destination, job.listener.settings.dead_letter, error)
        job.finish_send(send)
        return True
    if job.removal is not None or not is_unwanted(job.message, send.destination, error):
        return False
    job.finish_send(send)
    if send.destination.is_temporary or send.destination == job.message.jms_reply_to:
        _log_lost_reply(job, send, error)
    return True


def create_blocked_error(send: OutgoingMessage, is_transacted: bool) -> JMSError:
    text = f"the broker has not confirmed a send to {send.destination}: it is full, or the broker is in alarm"
    return OperationTimeoutError(text, outcome_unknown=not is_transacted)


def _has_ended_session(error: Exception | None) -> bool:
    """Return whether an error has ended the whole session, so that any unit's send may have caused it."""
    return isinstance(error, JMSError) and error.scope == "session"


def _log_lost_reply(job: Job, reply: OutgoingMessage, error: Exception) -> None:
    job.log(logging.WARNING, "could not reply to %s; the requester may have disconnected: %s", reply.destination, error)
