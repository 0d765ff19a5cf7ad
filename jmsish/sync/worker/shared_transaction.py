# Generated from jmsish/aio/worker/shared_transaction.py by python -m tests.support.generate_sync. Do not edit.
"""Sends and commits what the units of a listener have finished, as ``jmsish.app.commit_queue`` decides.

One task owns the transaction. Replies and observers follow a commit in other tasks, so that they do not delay the next
one. A message's group goes on only after that.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from typing import Any

from jmsish._util.time import monotonic
from jmsish.app.commit_queue import CONFIRM_SECONDS, CommitQueue, Ticket
from jmsish.app.context import OutgoingMessage
from jmsish.app.job import Job
from jmsish.app.routing import Dispatcher
from jmsish.client.errors import error_for_outcome
from jmsish.engine.delivery import Delivery
from jmsish.errors import JMSError, OperationTimeoutError, TransactionRolledBackError
from jmsish.sync.concurrency import Event, Task, call_in
from jmsish.sync.pool import MAX_CACHED_PRODUCERS, CachingSession
from jmsish.sync.worker.client import (
    Client,
    limit_wait_for_credit,
    remove_guard,
    start_send,
    wait_for_outcome,
    wait_until_read,
)
from jmsish.sync.worker.committer import create_blocked_error, drop_unwanted
from jmsish.sync.worker.receiver import DistributedReceiver, Unconfirmed
from jmsish.sync.worker.task_pool import TaskPool

_MAX_PRODUCERS = 1024


class HandOver(Ticket):
    """A ticket, and how it reaches its unit again."""

    variables: Context | None = None
    """The context variables for its sends, if they are traced."""
    has_follow_up = False
    """Whether ``finish`` sends a reply or calls an observer."""
    done: Event | None = None
    """Present if the unit waits."""
    is_careful = False
    """Whether it waits for the outcome, and takes the message back if it fails. Otherwise it waits only for room."""
    error: Exception | None = None

    def __init__(self, job: Job, finish: Callable[[Job], None]) -> None:
        self.job = job
        self.finish = finish


_Pending = list[tuple[HandOver, OutgoingMessage, Future[Any]]]
_Failures = dict[HandOver, tuple[OutgoingMessage, Exception]]


class SharedTransaction:
    """The transactions of one shared consumer, until its last unit has left or an error has ended them.

    Args:
        client: The connection.
        receiver: The consumer, for which this does not count as a unit.
        dispatcher: The listeners.
        timeout: Seconds after which a send counts as blocked.
    """

    def __init__(self, client: Client, receiver: DistributedReceiver, dispatcher: Dispatcher, timeout: float) -> None:
        concurrency = dispatcher.flow.concurrency
        assert receiver.transaction is not None
        self.queue: CommitQueue[HandOver] = CommitQueue(concurrency, timeout)
        self.handed_back: dict[Delivery, Job] = {}
        """The messages that have failed, and wait for any unit to resolve them."""
        self.answered = Event()
        """Clear while a commit is under way, whose refusal could bring its messages back before that is recorded."""
        self.answered.set()
        self.error: BaseException | None = None
        remove_guard(receiver.session)  # only one task sends, so the check would only cost time
        self._client = client
        self._receiver = receiver
        self._controller = receiver.transaction
        self._timeout = timeout
        self._producers = CachingSession(receiver.session, min(MAX_CACHED_PRODUCERS * concurrency, _MAX_PRODUCERS))
        self._wakeup = Event()
        self._is_closing = False
        self._crowded: deque[Event] = deque()  # of the units that wait for room
        self._follow_ups = TaskPool(self._follow_up, concurrency, "jmsish shared commit follow-up")
        self._task = Task(self._run, f"jmsish {dispatcher.default_listener.name} commit")

    def add(self, ticket: HandOver) -> bool:
        """Return False if nothing can be committed any more."""
        if ticket.is_careful:
            ticket.done = Event()
        elif self.queue.is_full:
            ticket.done = Event()
            self._crowded.append(ticket.done)
        is_added = self.queue.add(ticket)
        if not self._wakeup.is_set():
            self._wakeup.set()
        return is_added

    def list_jobs(self) -> list[Job]:
        """Return the unfinished messages that no unit has in hand."""
        handed_back = [job for job in list(self.handed_back.values()) if self._receiver.held.holds(job.delivery)]
        return list(dict.fromkeys([ticket.job for ticket in self.queue.tickets] + handed_back))

    def stop(self) -> None:
        """Limit the waits for full queues, and let other processes have the messages that no unit will handle."""
        self.queue.is_stopping = True
        self._receiver.release_early()

    def close(self) -> None:
        """Commit what has been added. The consumer takes over the messages that cannot be committed."""
        self._is_closing = self.queue.is_stopping = True
        self._wakeup.set()
        self._task.join()

    def _run(self) -> None:
        queue = self.queue
        try:
            while self.error is None:
                wakeup = self._wakeup = Event()
                is_last = self._is_closing  # read first, so that nothing can be added behind the last batch
                if batch := queue.take(monotonic()):
                    self._commit(batch)
                elif queue.retry_at != math.inf:
                    wakeup.wait(max(queue.retry_at - monotonic(), 0))
                elif is_last:
                    break
                else:
                    wakeup.wait()
        except BaseException as error:
            self._fail(error)
        queue.close()
        self._abandon([ticket for ticket in queue.tickets if not ticket.job.is_committed])
        self._follow_ups.close()

    def _fail(self, error: BaseException) -> None:
        self.error = self.error or error
        self._receiver.interrupt()
        self._wakeup.set()

    # Sends

    def _commit(self, offered: list[HandOver]) -> None:
        self._controller.presettles = False  # only its outcome shows which send has been refused
        started_at = monotonic()
        confirm_seconds = self.queue.choose_confirm_seconds(offered)
        pending: _Pending = []
        failures: _Failures = {}
        batch: list[HandOver] = []
        for ticket in offered:
            if self._may_send(ticket):
                batch.append(ticket)
                self._send(ticket, confirm_seconds, pending, failures)
        if not batch:
            return
        if not failures:
            with suppress(Unconfirmed):  # usually, every send is soon accepted
                return self._end_transaction(batch, [outcome for _, _, outcome in pending], confirm_seconds)
        if self._confirm(pending, confirm_seconds, failures) and not failures:
            return self._end_transaction(batch, (), 0)
        self._receiver.session.rollback()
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
        """Return False, and put the message aside, if it has gone back to the broker or one of its targets is full."""
        if not self._receiver.held.holds(ticket.job.delivery):
            self._abandon([ticket])
            return False
        for send in ticket.job.unsent:
            if self._producers.lacks_credit(send.destination) or self.queue.must_wait(ticket, send.destination):
                self._postpone(ticket, send)
                return False
        return True

    def _send(self, ticket: HandOver, confirm_seconds: float, pending: _Pending, failures: _Failures) -> None:
        for index, send in enumerate(tuple(ticket.job.unsent)):
            try:
                if index and self._producers.lacks_credit(send.destination):  # the earlier ones may be on their way
                    wait_until_read(self._receiver.session, self._timeout)
                producer = self._producers.producer(send.destination)
                limit_wait_for_credit(producer, min(confirm_seconds, CONFIRM_SECONDS))
                if ticket.variables is None:
                    outcome = start_send(producer, send)
                else:
                    outcome = call_in(ticket.variables, start_send, producer, send)
                assert outcome is not None
                pending.append((ticket, send, outcome))
            except Exception as error:
                if isinstance(error, OperationTimeoutError) or not drop_unwanted(ticket.job, send, error):
                    failures[ticket] = send, error
                    break

    def _confirm(self, pending: _Pending, confirm_seconds: float, failures: _Failures) -> bool:
        """Wait for as long as outcomes keep arriving, add the failures, and return whether all sends were accepted."""
        missing = [outcome for _, _, outcome in pending]
        if not all(outcome.done() for outcome in missing):  # a large message may still be on its way
            with suppress(JMSError):
                wait_until_read(self._receiver.session, self._timeout)
        count = math.inf
        while 0 < len(missing) < count:
            count = len(missing)
            with suppress(JMSError):
                wait_for_outcome(self._receiver.session, missing[-1], confirm_seconds)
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
        if not self.queue.postpone(ticket, send.destination, monotonic()):
            error = create_blocked_error(send, is_transacted=True)
            if drop_unwanted(ticket.job, send, error):
                self.queue.set_apart([ticket], ())
            else:
                self._hand_back(ticket, error)

    # The commit

    def _end_transaction(self, batch: list[HandOver], sends: Sequence[Future[Any]], confirm_seconds: float) -> None:
        """Commit. Raise ``Unconfirmed``, and do nothing, unless the broker soon accepts ``sends``."""
        receiver = self._receiver
        taken: list[HandOver] = []
        refusal: JMSError | None
        answered = self.answered = Event()
        try:
            if receiver.commit([ticket.job.delivery for ticket in batch], False, sends, confirm_seconds):
                answered.set()
                return self._on_commit(batch)
            refusal = self._controller.loss or self._controller.rollback_reason
            receiver.replace_transaction()
        except TransactionRolledBackError as error:
            refusal = error
            taken = [ticket for ticket in batch if not receiver.held.holds(ticket.job.delivery)]
            if taken and error.__cause__ is not None and not receiver.held.has_link(taken[0].job.delivery):
                raise  # it was lost, and not refused
            for ticket in taken:
                ticket.job.record_refused_commit(error if len(batch) == 1 else None)
            if taken:
                receiver.returned.on_loss()
        finally:
            answered.set()
        if taken:  # as on Artemis: their handlers run again, and each is then committed alone
            self.queue.bisect(list(set(batch).difference(taken)))
            receiver.forget_taken_back([ticket.job.delivery for ticket in taken])
            self._release(taken)
        elif len(batch) == 1 and refusal is not None:
            self._blame(batch[0], refusal)
        else:
            self.queue.bisect(batch)

    def _blame(self, ticket: HandOver, error: Exception) -> None:
        ticket.job.progress.goes_alone = True
        self._hand_back(ticket, error)

    def _hand_back(self, ticket: HandOver, error: Exception) -> None:
        job = ticket.job
        ticket.error = error
        if not ticket.is_careful:
            job.record_send_error(error)
            self.handed_back[job.delivery] = job
            self._receiver.hand_back(job.delivery)
        self._release([ticket])

    def _abandon(self, tickets: Sequence[HandOver]) -> None:
        self._receiver.give_up([ticket.job.delivery for ticket in tickets])
        self._release(tickets)

    def _release(self, tickets: Sequence[HandOver]) -> None:
        self.queue.remove(tickets)
        for ticket in tickets:
            if ticket.done is not None:
                ticket.done.set()
        with suppress(IndexError):  # another task may take the last one
            while self._crowded and not self.queue.is_full:
                self._crowded.popleft().set()

    # After the commit

    def _on_commit(self, batch: list[HandOver]) -> None:
        self.queue.on_commit(batch)
        for ticket in batch:
            ticket.job.record_commit(is_confirmed=True)
        self._follow_ups.submit([ticket for ticket in batch if ticket.has_follow_up])
        self._finish([ticket for ticket in batch if not ticket.has_follow_up])
        self._producers.trim()

    def _follow_up(self, ticket: HandOver) -> None:
        self._finish([ticket])

    def _finish(self, tickets: Sequence[HandOver]) -> None:
        try:
            for ticket in tickets:
                ticket.finish(ticket.job)
        except BaseException as error:  # an observer has ended the worker
            self._fail(error)
        self._receiver.finish([ticket.job.delivery for ticket in tickets])
        self._release(tickets)
