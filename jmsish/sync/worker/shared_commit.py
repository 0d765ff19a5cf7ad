# Generated from jmsish/aio/worker/shared_commit.py by python -m tests.support.generate_sync. Do not edit.
"""A unit's part in a shared commit: it hands a finished message to the ``SharedTransaction``, and takes the next."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import copy_context
from dataclasses import dataclass
from time import time_ns

from jmsish.app.history import FIRST_DELIVERY
from jmsish.app.job import Job
from jmsish.client.shared_consumer import Distributor
from jmsish.engine.delivery import Delivery
from jmsish.message import Message
from jmsish.sync.worker.committer import Committer
from jmsish.sync.worker.receiver import Abandoned, DistributedReceiver, Receiver
from jmsish.sync.worker.shared_transaction import HandOver, SharedTransaction


class SharedCommitReceiver(DistributedReceiver):
    """Also receives the messages that have failed after another unit handed them over."""

    def __init__(self, owner: Receiver, distributor: Distributor, commits: SharedTransaction) -> None:
        super().__init__(owner, distributor)
        self.commits = commits

    def receive(self) -> tuple[Message, Delivery] | None:
        # The commits notice a lost connection soon enough, so a message that has arrived needs no look at the socket.
        received = self.receive_now(time_ns()) or super().receive()
        if received is not None and received[0].delivery_count > 1:
            self.commits.answered.wait()  # a redelivery can overtake the refusal that explains it
        return received

    def poll(self) -> tuple[Message, Delivery] | None:
        received = super().poll()
        self.commits.answered.wait()
        return received

    def _read(self, delivery: Delivery | None, started: int) -> tuple[Message, Delivery] | None:
        if delivery in self.commits.handed_back:
            return self.commits.handed_back[delivery].message, delivery
        return super()._read(delivery, started)

    def reclaim(self, delivery: Delivery) -> Job | None:
        return self.commits.handed_back.pop(delivery, None)

    def _close_consumer(self) -> bool:
        """Commit what has finished, and raise the error that has ended the transactions, if any."""
        self.commits.close()
        has_responded = super()._close_consumer()
        if self.commits.error is not None:
            raise self.commits.error
        return has_responded


@dataclass
class SharedCommitter(Committer):
    """Hands over one message at a time. The unit waits only after trouble, or if too many are uncommitted.

    Args:
        commits: What the listener's units share.
        in_hand: The unit's messages, from which this takes one, and to which it returns one that fails while it waits.
        finish: Replies, calls the observers and counts, after a message's commit.
        has_observers: Whether the worker has any.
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
        # Another crash would make a redelivery a suspect, so it does not stay uncommitted beside its unit's next call.
        ticket.is_careful = careful or job.history is not FIRST_DELIVERY
        return True

    def commit(self, requests_next: bool) -> Exception | None:
        ticket, self._ticket = self._ticket, None
        if ticket is None:
            return None
        self.in_hand.remove(ticket.job)
        if not self.commits.add(ticket):
            self.in_hand.append(ticket.job)
            raise Abandoned
        if ticket.done is not None:
            ticket.done.wait()
        if not ticket.is_careful:
            return None
        if ticket.error is not None:
            self.in_hand.append(ticket.job)
        elif not ticket.job.is_committed and self.receiver.has_ended:
            raise Abandoned
        return ticket.error
