"""Sends and commits the jobs that the units of a listener have finished, as ``jmsish.app.commit_queue`` decides.

One task owns the transaction, and repeats these steps:

1. Take the next batch of tickets from the ``CommitQueue``.
2. Start the sends of each ticket, except those whose destination is full.
3. If the broker accepts every send, accept the messages and commit. Otherwise roll back. The messages are only held so
   far, so the rollback discards just the sends, and the queue arranges their repeat in smaller batches.
4. Hand a job back to the units if it has failed alone, or has waited too long for a full destination.

Replies and observers follow a commit in a ``TaskPool``, so that they do not delay the next commit. The next message of
a group is handed out only after the reply and the observers of its predecessor.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from typing import Any

from jmsish._util.time import monotonic
from jmsish.app.aio.concurrency import Event, Task, call_in
from jmsish.app.aio.pool import MAX_CACHED_PRODUCERS, MIN_CACHED_PRODUCERS, CachingSession
from jmsish.app.aio.worker.client import (
    Client,
    limit_wait_for_credit,
    remove_guard,
    start_send,
    wait_for_outcome,
    wait_until_read,
)
from jmsish.app.aio.worker.committer import create_blocked_error, drop_unwanted
from jmsish.app.aio.worker.receiver import DistributedReceiver, Unconfirmed
from jmsish.app.aio.worker.task_pool import TaskPool
from jmsish.app.commit_queue import CONFIRM_SECONDS, CommitQueue, Ticket
from jmsish.app.context import OutgoingMessage
from jmsish.app.job import Job
from jmsish.app.routing import Dispatcher
from jmsish.client.errors import error_for_outcome
from jmsish.engine.delivery import Delivery
from jmsish.errors import JMSError, OperationTimeoutError, TransactionInDoubtError, TransactionRolledBackError

_MAX_PRODUCERS = 1024


class HandOver(Ticket):
    """A ticket, with what the committing task needs in order to finish the job and to answer its unit."""

    variables: Context | None = None
    """The context variables in which to make the job's sends, if sends are traced."""
    has_follow_up = False
    """Whether ``finish`` sends a reply or calls an observer."""
    done: Event | None = None
    """Present if the unit waits. Set when the ticket is released or, unless ``is_awaited``, when there is room."""
    is_awaited = False
    """Whether the unit waits for the commit, and takes the job back after a failure."""
    error: Exception | None = None
    """Why the job was handed back."""

    def __init__(self, job: Job, finish: Callable[[Job], Awaitable[None]]) -> None:
        self.job = job
        self.finish = finish

    def on_full(self) -> None:
        self.done = self.done or Event()


_Pending = list[tuple[HandOver, OutgoingMessage, Future[Any]]]
_Failures = dict[HandOver, tuple[OutgoingMessage, Exception]]


class SharedTransaction:
    """Runs the transactions for the units of one distributor, until the last unit has left or an error occurs.

    Args:
        client: The connection.
        receiver: The units' consumer. This receiver has not joined the distributor, so it does not keep that open.
        dispatcher: The listeners.
        timeout: Seconds after which a send counts as blocked.
    """

    def __init__(self, client: Client, receiver: DistributedReceiver, dispatcher: Dispatcher, timeout: float) -> None:
        concurrency = dispatcher.flow.concurrency
        assert receiver.transaction is not None
        self.queue: CommitQueue[HandOver] = CommitQueue(concurrency, timeout)
        self.handed_back: dict[Delivery, Job] = {}
        """The jobs that have failed, and wait for any unit to resolve them."""
        self.answered = Event()
        """Clear while a commit is under way. A refusal can bring its messages back before it has been recorded."""
        self.answered.set()
        self.error: BaseException | None = None
        remove_guard(receiver.session)  # a single task sends, so the check for concurrent use is needless
        self._client = client
        self._receiver = receiver
        self._transaction = receiver.transaction
        self._timeout = timeout
        # This session stands in for those of all units, so it may keep more than one of theirs.
        units_share = min(MIN_CACHED_PRODUCERS * concurrency, _MAX_PRODUCERS)
        self._producers = CachingSession(receiver.session, max(units_share, MAX_CACHED_PRODUCERS))
        self._wakeup = Event()
        self._is_closing = False
        self._follow_ups = TaskPool(self._follow_up, concurrency, "jmsish shared commit follow-up")
        self._task = Task(self._run, f"jmsish {dispatcher.default_listener.name} commit")

    def add(self, ticket: HandOver) -> bool:
        """Queue a job for the next commit, and give it a ``done`` event if its unit must wait.

        Return False if the shared transaction has ended.
        """
        if ticket.is_awaited:
            ticket.done = Event()
        is_added = self.queue.add(ticket)
        if not self._wakeup.is_set():
            self._wakeup.set()
        return is_added

    def list_jobs(self) -> list[Job]:
        """Return the unfinished messages that no unit has in hand."""
        handed_back = [job for job in list(self.handed_back.values()) if self._receiver.held.holds(job.delivery)]
        return list(dict.fromkeys([ticket.job for ticket in self.queue.tickets] + handed_back))

    async def stop(self) -> None:
        """Limit the waits for full queues, and let other processes have the messages that no unit will handle."""
        self.queue.is_stopping = True
        await self._receiver.release_early()

    async def close(self) -> None:
        """Commit the jobs that have been added, and end. The distributor takes over those that cannot be committed."""
        self._is_closing = self.queue.is_stopping = True
        self._wakeup.set()
        await self._task.join()

    async def _run(self) -> None:
        """Commit one batch after another, until the close or an error. Then give up the uncommitted jobs."""
        queue = self.queue
        try:
            while self.error is None:
                wakeup = self._wakeup = Event()
                # Read the flag before taking a batch. Otherwise a job could be added between an empty batch and the
                # close.
                is_last = self._is_closing
                if batch := queue.take(monotonic()):
                    await self._commit(batch)
                elif queue.retry_at != math.inf:  # postponed jobs are waiting
                    await wakeup.wait(max(queue.retry_at - monotonic(), 0))
                elif is_last:
                    break
                else:
                    await wakeup.wait()
        except BaseException as error:
            self._fail(error)
        queue.close()
        self._abandon([ticket for ticket in queue.tickets if not ticket.job.is_committed])
        await self._follow_ups.close()

    def _fail(self, error: BaseException) -> None:
        """End the shared transaction and the consumer. The last unit to leave raises the error."""
        self.error = self.error or error
        self._receiver.interrupt()
        self._wakeup.set()

    # Sends

    async def _commit(self, offered: list[HandOver]) -> None:
        """Send a batch's output, and commit. After a failed send, roll back, and arrange what follows for each job."""
        # A pre-settled send has no outcome, and only the outcomes show whose send was refused.
        self._transaction.presettles = False
        started_at = monotonic()
        confirm_seconds = self.queue.choose_confirm_seconds(offered)
        pending: _Pending = []
        failures: _Failures = {}
        batch: list[HandOver] = []
        for ticket in offered:
            if self._may_send(ticket):
                batch.append(ticket)
                await self._send(ticket, confirm_seconds, pending, failures)
        if not batch:
            return
        # Usually the broker soon accepts every send, so first try to wait for the outcomes and commit in one step.
        if not failures:
            with suppress(Unconfirmed):
                return await self._end_transaction(batch, [outcome for _, _, outcome in pending], confirm_seconds)
        if await self._confirm(pending, confirm_seconds, failures) and not failures:
            return await self._end_transaction(batch, (), 0)
        await self._receiver.roll_back()
        # A failure counts against a job only if the job was alone, so the failed jobs of a larger batch are repeated
        # singly. Without any failure, a refused send has been dropped as unwanted, and the batch is repeated without
        # it.
        if len(batch) > 1 or not failures:
            self.queue.set_apart(batch, failures)
            return
        [(ticket, (send, error))] = failures.items()
        if isinstance(error, OperationTimeoutError):
            self.queue.on_unconfirmed(ticket, send.destination, started_at, monotonic())
            self._postpone(ticket, send)
        else:
            self._blame(ticket, error)

    def _may_send(self, ticket: HandOver) -> bool:
        """Return whether a job can join the transaction.

        If not, abandon the job because its message has gone back to the broker, or postpone it because a destination is
        full.
        """
        if not self._receiver.held.holds(ticket.job.delivery):
            self._abandon([ticket])
            return False
        for send in ticket.job.unsent:
            if self._producers.lacks_credit(send.destination) or self.queue.must_wait(ticket, send.destination):
                self._postpone(ticket, send)
                return False
        return True

    async def _send(self, ticket: HandOver, confirm_seconds: float, pending: _Pending, failures: _Failures) -> None:
        """Start a job's sends. Add each to ``pending``, and stop at the first error, which goes into ``failures``."""
        for index, send in enumerate(tuple(ticket.job.unsent)):
            try:
                # The job's own earlier sends may have used up the credit, and may still be on their way. Let the broker
                # read them first, so that a slow link is not taken for a full queue.
                if index and self._producers.lacks_credit(send.destination):
                    await wait_until_read(self._receiver.session, self._timeout)
                producer = await self._producers.producer(send.destination)
                # All other jobs wait meanwhile, so even a long probe waits only briefly for credit.
                limit_wait_for_credit(producer, min(confirm_seconds, CONFIRM_SECONDS))
                if ticket.variables is None:
                    outcome = await start_send(producer, send)
                else:
                    outcome = await call_in(ticket.variables, start_send, producer, send)
                assert outcome is not None
                pending.append((ticket, send, outcome))
            except Exception as error:
                if isinstance(error, OperationTimeoutError) or not drop_unwanted(ticket.job, send, error):
                    failures[ticket] = send, error
                    break

    async def _confirm(self, pending: _Pending, confirm_seconds: float, failures: _Failures) -> bool:
        """Wait for as long as outcomes keep arriving, add the failures, and return whether all sends were accepted."""
        missing = [outcome for _, _, outcome in pending]
        # A large message may still be on its way, so the time for its outcome starts once the broker has read it.
        if not all(outcome.done() for outcome in missing):
            with suppress(JMSError):
                await wait_until_read(self._receiver.session, self._timeout)
        count = math.inf
        while 0 < len(missing) < count:  # until all outcomes are in, or a whole wait has brought none
            count = len(missing)
            with suppress(JMSError):
                await wait_for_outcome(self._receiver.session, missing[-1], confirm_seconds)
            missing = [outcome for outcome in missing if not outcome.done()]
        are_accepted = True
        for ticket, send, outcome in pending:
            if not outcome.done():
                self._client.abandon_send(outcome)
                failures.setdefault(ticket, (send, create_blocked_error(send, is_transacted=True)))
            elif (error := outcome.exception() or error_for_outcome(outcome.result())) is not None:
                assert isinstance(error, JMSError)
                are_accepted = False
                if not drop_unwanted(ticket.job, send, error):
                    failures.setdefault(ticket, (send, error))
        return are_accepted

    def _postpone(self, ticket: HandOver, send: OutgoingMessage) -> None:
        """Have a job with a blocked send tried again later. After ``timeout``, hand the job back, so that it pauses."""
        if not self.queue.postpone(ticket, send.destination, monotonic()):
            error = create_blocked_error(send, is_transacted=True)
            if drop_unwanted(ticket.job, send, error):
                self.queue.set_apart([ticket], ())
            else:
                self._hand_back(ticket, error)

    # The commit

    async def _end_transaction(
        self, batch: list[HandOver], sends: Sequence[Future[Any]], confirm_seconds: float
    ) -> None:
        """Accept the batch's messages and commit. If the commit fails, arrange what follows for each job.

        Raises:
            Unconfirmed: The broker has not accepted all ``sends`` in time. The transaction is still open.
        """
        receiver = self._receiver
        taken: list[HandOver] = []  # the tickets whose messages the broker takes back at a failed commit
        refusal: JMSError | None
        answered = self.answered = Event()
        deliveries = [ticket.job.delivery for ticket in batch]
        try:
            if await receiver.commit(deliveries, False, sends, confirm_seconds, lambda _: self.queue.is_stopping):
                answered.set()
                return await self._on_commit(batch)
            # No commit was sent: the messages are gone, or the transaction had already failed.
            refusal = self._transaction.failure or self._transaction.rollback_reason
            await receiver.replace_transaction()
        except (TransactionRolledBackError, TransactionInDoubtError) as error:
            refusal = error if isinstance(error, TransactionRolledBackError) else None
            if refusal is None and (self.queue.is_stopping or not receiver.must_stay_open):
                raise
            taken = [ticket for ticket in batch if not receiver.held.holds(ticket.job.delivery)]
            if taken and error.__cause__ is not None and not receiver.held.has_link(taken[0].job.delivery):
                # The transaction was lost with the connection, and not refused, so no message is to blame.
                raise
            for ticket in taken:
                ticket.job.record_refused_commit(refusal if len(batch) == 1 else None)
            if taken:
                receiver.returned.on_loss()
        finally:
            answered.set()
        # Artemis takes the messages back. Their handlers run again on the redeliveries, and each is then committed
        # alone. The bundled broker leaves the messages held, so halving the batch finds the cause without any new call.
        if taken:
            self.queue.bisect([ticket for ticket in batch if ticket not in taken])
            await receiver.put_back([ticket.job.delivery for ticket in taken])
            self._release(taken)
        elif len(batch) == 1 and refusal is not None:
            self._blame(batch[0], refusal)
        else:
            self.queue.bisect(batch)

    def _blame(self, ticket: HandOver, error: Exception) -> None:
        """Hand back a job that has failed alone, and keep it out of batches from now on."""
        ticket.job.progress.goes_alone = True
        self._hand_back(ticket, error)

    def _hand_back(self, ticket: HandOver, error: Exception) -> None:
        """Return a failed job to its own unit if that unit waits, and otherwise to the next free unit."""
        job = ticket.job
        ticket.error = error
        if not ticket.is_awaited:
            job.record_send_error(error)
            self.handed_back[job.delivery] = job
            self._receiver.hand_back(job.delivery)
        self._release([ticket])

    def _abandon(self, tickets: Sequence[HandOver]) -> None:
        """Give up jobs that cannot be committed. The distributor returns their messages to the broker."""
        self._receiver.give_up([ticket.job.delivery for ticket in tickets])
        self._release(tickets)

    def _release(self, tickets: Sequence[HandOver]) -> None:
        """Remove tickets from the queue, and wake the units that wait for those tickets or for room."""
        admitted = [ticket for ticket in self.queue.remove(tickets) if not ticket.is_awaited]
        for ticket in (*tickets, *admitted):
            if ticket.done is not None:
                ticket.done.set()

    # After the commit

    async def _on_commit(self, batch: list[HandOver]) -> None:
        """Finish the jobs of a committed batch: in the pool if they have a reply or observers, and otherwise here."""
        self.queue.on_commit(batch)
        for ticket in batch:
            ticket.job.record_commit(is_confirmed=True)
        await self._follow_ups.submit([ticket for ticket in batch if ticket.has_follow_up])
        await self._finish([ticket for ticket in batch if not ticket.has_follow_up])
        await self._producers.trim()

    async def _follow_up(self, ticket: HandOver) -> None:
        await self._finish([ticket])

    async def _finish(self, tickets: Sequence[HandOver]) -> None:
        """Do what follows each job's commit, and then let the job's group go on."""
        try:
            for ticket in tickets:
                await ticket.finish(ticket.job)
        except BaseException as error:  # an observer has ended the worker
            self._fail(error)
        self._receiver.finish([ticket.job.delivery for ticket in tickets])
        self._release(tickets)
