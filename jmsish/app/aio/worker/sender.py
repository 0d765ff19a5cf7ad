"""The session on which all units of a worker send outside a transaction.

Brokers limit the sessions of a connection, RabbitMQ to 64. So the units use one *common* session. Each destination has
its own lock, so that a blocked destination holds up no other.

RabbitMQ ends a session that uses a forbidden destination, which would leave the other units' sends in doubt. The first
send to each destination is therefore a *trial* on a spare session. A send whose session has ended is repeated on a
spare session too.
"""

from __future__ import annotations

from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from jmsish.aio.producer import MessageProducer
from jmsish.aio.session import Session
from jmsish.app.aio.concurrency import Lock, Semaphore
from jmsish.app.aio.pool import MAX_CACHED_PRODUCERS, ManagedConnection, SessionPool
from jmsish.app.aio.worker.client import Client, awaits_outcome, start_send, wait_for_outcome
from jmsish.app.context import OutgoingMessage
from jmsish.destination import Destination
from jmsish.errors import JMSError, OperationTimeoutError, ResourceAllocationError

_SPARE_SESSIONS = 4
_TRIAL_SECONDS = 1.0


class _ProducerSlot:
    """The producer for one destination, and its lock."""

    def __init__(self) -> None:
        self.producer: MessageProducer | None = None
        self.lock = Lock()
        self.is_permitted = False
        """Whether a trial send to the destination has left its session open."""


class NonTransactedSender:
    """Sends for any number of units at once. The connection's close ends its sessions."""

    def __init__(self, connection: ManagedConnection) -> None:
        self.spare_sessions = SessionPool(connection, _SPARE_SESSIONS)
        self.has_spare_sessions = True
        self._connection = connection
        self._timeout = connection.settings.target.options.send_timeout or connection.settings.timeout
        self._session: Session | None = None
        self._opening = Semaphore(1)
        self._targets: dict[Destination, _ProducerSlot] = {}

    def limit_spare_sessions(self, free: int) -> None:
        """Allow at most ``free`` spare sessions, so that listeners get theirs. Call this before the first send."""
        self.has_spare_sessions = free > 0
        self.spare_sessions = SessionPool(self._connection, min(max(free, 1), _SPARE_SESSIONS))

    async def open(self) -> Session:
        """Return the common session. Create it first if there is none, or if it has ended."""
        if not await self._opening.acquire(self._connection.settings.timeout):
            raise OperationTimeoutError("the broker has not begun a session for the worker's sends")
        try:
            if self._session is None or self._session.is_closed:
                if self._session is not None:
                    with suppress(JMSError):
                        await self._session.close()
                self._session = await Client(await self._connection.get()).create_unguarded_session()
            return self._session
        finally:
            self._opening.release()

    async def send(self, send: OutgoingMessage) -> Future[Any]:
        """Start a send, and return the future of its outcome."""
        destination = send.destination
        while True:
            target = self._targets.get(destination) or self._targets.setdefault(destination, _ProducerSlot())
            if not await target.lock.acquire(self._timeout):
                raise OperationTimeoutError(f"earlier sends to {destination} are blocked; nothing was sent")
            try:
                if self._targets.get(destination) is not target:  # the slot was evicted during the wait for its lock
                    continue
                producer = target.producer
                if producer is None or producer.is_closed:
                    if not target.is_permitted and (outcome := await self._try_on_spare_session(target, send)):
                        return outcome
                    producer = await self._attach(target, destination)
                outcome = await start_send(producer, send)
                assert outcome is not None
                return outcome
            finally:
                target.lock.release()

    async def _attach(self, target: _ProducerSlot, destination: Destination) -> MessageProducer:
        await self._detach(target)
        await self._evict_idle()
        target.is_permitted = False  # if this link ends too, the permission may have changed
        target.producer = await (await self.open()).create_producer(destination)
        return target.producer

    async def _try_on_spare_session(self, target: _ProducerSlot, send: OutgoingMessage) -> Future[Any] | None:
        """Make a trial send on a spare session, and return its outcome. Return None if no trial can be made."""
        # Trials would slow down a worker that keeps meeting new destinations, such as the temporary queues of
        # requesters.
        if send.destination.is_temporary or len(self._targets) > MAX_CACHED_PRODUCERS or not self.has_spare_sessions:
            return None
        # Wait only briefly. A trial is short, so a spare session that stays in use is waiting for a blocked
        # destination.
        try:
            spare = await self.spare_sessions.acquire(min(self._timeout, 2 * _TRIAL_SECONDS))
        except OperationTimeoutError, ResourceAllocationError:
            return None
        try:
            outcome = await start_send(await spare.producer(send.destination), send)
            assert outcome is not None
            with suppress(JMSError):  # the caller reads the outcome
                await wait_for_outcome(spare.session, outcome, min(self._timeout, _TRIAL_SECONDS))
            target.is_permitted = not spare.session.is_closed
            return outcome
        finally:
            self.spare_sessions.release(spare)

    async def _evict_idle(self) -> None:
        """Close the oldest producers above the limit, except those that are in use or await a confirmation."""
        for destination, target in dict(self._targets).items() if len(self._targets) > MAX_CACHED_PRODUCERS else ():
            if len(self._targets) > MAX_CACHED_PRODUCERS and await target.lock.acquire(0):
                try:
                    if self._targets.get(destination) is target and not awaits_outcome(target.producer):
                        del self._targets[destination]
                        await self._detach(target)
                finally:
                    target.lock.release()

    @staticmethod
    async def _detach(target: _ProducerSlot) -> None:
        producer, target.producer = target.producer, None
        if producer is not None:
            with suppress(JMSError):
                await producer.close()
