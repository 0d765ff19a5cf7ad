# Generated from jmsish/app/aio/worker/shared_commit.py by python -m tests.support.generate_sync. Do not edit.
"""A unit's side of a shared commit.

When a handler has succeeded, its unit hands the job over to the ``SharedTransaction``, and takes the next message. If
the job's sends or its commit then fail, the job is *handed back*: any unit receives it again, ahead of new messages,
and applies the retry policy. A unit that waits for its own job's commit takes the job back itself.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import copy_context
from dataclasses import dataclass
from time import time_ns

from jmsish.app.history import FIRST_DELIVERY
from jmsish.app.job import Job
from jmsish.app.shared_consumer import Distributor
from jmsish.app.sync.worker.committer import Committer
from jmsish.app.sync.worker.receiver import Abandoned, DistributedReceiver, Receiver
from jmsish.app.sync.worker.shared_transaction import HandOver, SharedTransaction
from jmsish.engine.delivery import Delivery
from jmsish.message import Message


class SharedCommitReceiver(DistributedReceiver):
    """Receives new messages, and also the jobs that the shared transaction has handed back after a failure."""

    def __init__(self, owner: Receiver, distributor: Distributor, commits: SharedTransaction) -> None:
        super().__init__(owner, distributor)
        self.commits = commits

    def receive(self) -> tuple[Message, Delivery] | None:
        # Take a message that has arrived without first reading the socket. The commits notice a lost connection soon
        # enough.
        received = self.receive_now(time_ns()) or super().receive()
        if received is not None and received[0].delivery_count > 1:
            # A broker that refuses a commit can redeliver its messages before the refusal is recorded. Wait for that
            # record, or the higher delivery count would be taken for a crash.
            self.commits.answered.wait()
        return received

    def poll(self) -> tuple[Message, Delivery] | None:
        received = super().poll()
        self.commits.answered.wait()  # as in ``receive``
        return received

    def _read(self, delivery: Delivery | None, started: int) -> tuple[Message, Delivery] | None:
        if delivery in self.commits.handed_back:  # the job already has the decoded message
            return self.commits.handed_back[delivery].message, delivery
        return super()._read(delivery, started)

    def reclaim(self, delivery: Delivery) -> Job | None:
        return self.commits.handed_back.pop(delivery, None)

    def _close_consumer(self) -> bool:
        """Commit the jobs that were handed over, and close. Raise any error that has ended the shared transaction."""
        self.commits.close()
        has_responded = super()._close_consumer()
        if self.commits.error is not None:
            raise self.commits.error
        return has_responded


@dataclass
class SharedCommitter(Committer):
    """Hands over one job at a time. ``send`` only prepares the ticket, and ``commit`` hands the ticket over.

    The unit waits for the commit only after a retry or a redelivery. It also waits while too many jobs are uncommitted.

    Args:
        commits: The transaction that the listener's units share.
        in_hand: The unit's own list of jobs. A hand-over removes the job, and a failure for which the unit has waited
            puts the job back.
        finish: Sends the reply, calls the observers and counts the message, after its commit.
        has_observers: Whether the worker has observers.
    """

    commits: SharedTransaction
    in_hand: list[Job]
    finish: Callable[[Job], None]
    has_observers: bool

    def __post_init__(self) -> None:
        super().__post_init__()
        self._ticket: HandOver | None = None

    def send(self, job: Job, *, pipelined: bool, careful: bool) -> bool:
        ticket = self._ticket = HandOver(job, self.finish)
        ticket.has_follow_up = self.has_observers or job.reply is not None
        if self.receiver.is_traced:
            ticket.variables = copy_context()
        # A crash counts against every uncommitted message, and a redelivery may have one against it already. Wait for
        # its commit, so that a crash in the next handler cannot make it a suspect.
        ticket.is_awaited = careful or job.history is not FIRST_DELIVERY
        return True

    def start_over(self) -> None:
        self._ticket = None
        self._is_abandoned = False

    def commit(self, requests_next: bool) -> Exception | None:
        ticket, self._ticket = self._ticket, None
        if ticket is None:  # the attempt has failed before ``send``, or there was no attempt
            return None
        self.in_hand.remove(ticket.job)
        if not self.commits.add(ticket):  # the shared transaction has ended
            self.in_hand.append(ticket.job)
            raise Abandoned
        if ticket.done is not None:
            ticket.done.wait()
        if not ticket.is_awaited:  # a later failure goes to whichever unit is free
            return None
        if ticket.error is not None:
            self.in_hand.append(ticket.job)
        elif not ticket.job.is_committed and self.receiver.has_ended:
            raise Abandoned
        return ticket.error
