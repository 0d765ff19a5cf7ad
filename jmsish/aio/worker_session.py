"""A slot's dealings with the broker: it receives messages, sends their output, and commits both.

A received message is only *held* until the broker has accepted its sends (see ``jmsish.client.held``). A failed send or
commit therefore discards the sends and nothing else, and the slot can repeat them without calling the handler again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from time import monotonic
from typing import Any

from jmsish._api.deadline import Deadline
from jmsish.aio.concurrency import Event
from jmsish.aio.connection import Connection
from jmsish.aio.consumer import MessageConsumer
from jmsish.aio.pool import CachingSession
from jmsish.aio.producer import MessageProducer
from jmsish.app.context import OutgoingMessage
from jmsish.app.job import Job
from jmsish.app.policy import is_unwanted
from jmsish.app.routing import Source
from jmsish.client.errors import error_for_outcome
from jmsish.client.held import HeldDeliveries
from jmsish.client.vendors.rabbitmq_streams import StreamPosition
from jmsish.destination import Destination
from jmsish.engine.delivery import Delivery
from jmsish.errors import JMSError, OperationTimeoutError, TransactionRolledBackError, UnsupportedFeatureError
from jmsish.modes import AcknowledgeMode, DeliveryMode

_log = logging.getLogger("jmsish.app")

_ALL_MODES = tuple(DeliveryMode)
_STOP_POLL_SECONDS = 0.5


class Abandoned(Exception):
    """The messages in hand go back to the broker, because the worker is stopping or the consumer has failed."""


class WorkerSession:
    """A consumer and its session, from one subscription until it fails or the worker stops.

    Args:
        connection: An open connection.
        stopping: Set when the worker stops.
        timeout: Seconds after which an unconfirmed send counts as blocked.
        on_blocked: Called now and then while a send is blocked. It returns whether the message has waited too long.
    """

    consumer: MessageConsumer
    _main: CachingSession
    _held: HeldDeliveries

    def __init__(
        self, connection: Connection, stopping: Event, timeout: float, on_blocked: Callable[[Job, JMSError], bool]
    ) -> None:
        self.transacted = False
        self.core = connection._core
        self._connection = connection
        self._driver = connection._driver
        self._stopping = stopping
        self._timeout = self.core.options.send_timeout or timeout
        self._on_blocked = on_blocked
        # Non-transacted sends have their own session: RabbitMQ ends a session that uses a forbidden destination.
        self._direct: CachingSession | None = None
        self._sent: list[Job] = []  # those whose sends have all been started since the last commit
        self._outcomes: list[Future[Any]] = []  # a producer adds its send's outcome here
        self._pending: list[tuple[Job, OutgoingMessage, Future[Any]]] = []
        self._is_subscribed = self._is_presettled = False
        self._must_roll_back = self._is_abandoned = False

    # Receiving

    async def open(self, needs_transactions: bool) -> None:
        """Create the session, which is transacted if the broker can do that."""
        try:
            session = await self._connection.create_session(transacted=True)
        except UnsupportedFeatureError:
            if needs_transactions:
                raise
            session = await self._connection.create_session(acknowledge_mode=AcknowledgeMode.CLIENT)
        self._main = CachingSession(session)
        self._controller = session._core.controller
        self.transacted = session.transacted

    async def subscribe(self, source: Source, prefetch: int, position: StreamPosition | None) -> None:
        """Create the consumer. A RabbitMQ stream is read from ``position``, if there is one."""
        session = self._main.session
        if position is not None:
            session._core.stream_positions[source.destination] = position
        if source.subscription is None:
            consumer = await session.create_consumer(source.destination, source.selector, prefetch=prefetch)
        else:
            create = session.create_shared_durable_consumer if source.durable else session.create_shared_consumer
            if not source.shared:
                create = session.create_durable_consumer
            topic = session.create_topic(source.destination.name)
            consumer = await create(topic, source.subscription, source.selector, prefetch=prefetch)
        consumer.include_unreadable = True
        self.consumer = consumer
        self._held = HeldDeliveries(consumer._core)
        self._is_subscribed = True
        self.take_delivery: Callable[[], Delivery] = self._held.received.popleft
        """Returns the delivery of the message that the consumer has just returned."""

    @property
    def stream_position(self) -> StreamPosition | None:
        """Where the next consumer must resume, if this one has read a RabbitMQ stream."""
        return self.consumer._core.stream_position if self._is_subscribed else None

    async def check_requeue(self, queue: Destination) -> None:
        """Raise ``UnsupportedFeatureError`` unless the broker takes delayed copies for the queue."""
        try:
            if self.core.profile.name == "servicebus":
                raise UnsupportedFeatureError("Service Bus may drop a copy as a duplicate, because it has the same ID")
            (await self._producer(queue))._core.check_delay(queue)
        except UnsupportedFeatureError as error:
            raise UnsupportedFeatureError(f"cannot requeue to {queue}: {error}; use retry='hold'") from error

    def set_prefetch(self, prefetch: int) -> None:
        if prefetch != self.consumer._core.prefetch:
            self._driver.call(self.consumer._core.set_prefetch, prefetch)

    async def stop_prefetching(self) -> None:
        """Take no message unasked, and return the unread ones unless the broker would count that against them."""
        consumer = self.consumer._core
        if consumer.prefetch:
            self.set_prefetch(0)
            if self.core.profile.counts_releases:
                await self._driver.run(consumer.withdraw_surplus_credit())
            else:
                await self._driver.run(consumer.session.requeue([consumer], self.core.request_deadline()))
            self._driver.flush()  # before a handler can kill the process

    def interrupt(self) -> None:
        """End a receive that is waiting, without waiting for the broker. Messages in hand can still be committed."""
        self._driver.call(self.consumer._core.begin_close)

    def mark(self, job: Job) -> bool:
        """Have a crash count against this message. If this returns True, ``unmark`` must precede any send."""
        is_marked = self._driver.call(self._held.mark, job.delivery)
        if is_marked:
            self._driver.flush()
        return is_marked

    async def unmark(self, job: Job) -> None:
        await self._driver.run(self._held.unmark(job.delivery))

    def check(self, job: Job) -> None:
        """Raise ``Abandoned`` if the message can no longer be committed."""
        if self._is_abandoned or not self._held.holds(job.delivery):
            raise Abandoned

    # Sending

    async def send(self, job: Job, *, pipelined: bool, careful: bool) -> None:
        """Start a job's sends. Whether or not this raises, ``commit`` must follow.

        Args:
            job: The job, whose handler has succeeded or which has a replacement.
            pipelined: Whether, without a transaction, a send may start before the last one is confirmed.
            careful: Whether to learn each send's outcome even if the commit alone would report a refusal.
        """
        controller = self._controller
        if controller is not None and careful and controller.presettles:
            controller.presettles, self._is_presettled = False, True
        try:
            for send in tuple(job.unsent):
                try:
                    producer = await self._producer(send.destination)
                    producer._core.blocking_modes = () if controller and controller.presettles else _ALL_MODES
                    if controller is None:
                        send.options["delivery_mode"] = DeliveryMode.PERSISTENT
                    await producer.send(send.content, **send.options)
                except Exception as error:
                    # A send whose write timed out is still on its way, and has an outcome to wait for.
                    if not self._outcomes and not self._drop_unwanted(job, send, error):
                        raise
                if self._outcomes:
                    self._pending.append((job, send, self._outcomes.pop()))
                    if controller is None and not pipelined and (failure := await self._confirm()):
                        raise failure
        except Exception:
            self._must_roll_back = True
            raise
        self._sent.append(job)

    async def _producer(self, destination: Destination) -> MessageProducer:
        session = self._main if self.transacted else self._direct
        producer = None if session is None else session._producers.get(destination)
        if producer is not None and not producer.is_closed:
            return producer
        if not self.transacted:
            await self._confirm()  # a refused attach could end the session under the pending sends
            session = await self._direct_session()
        assert session is not None
        producer = await session.producer(destination)
        producer._pending_outcomes = self._outcomes
        return producer

    async def _direct_session(self) -> CachingSession:
        if self._direct is None or self._direct.session.is_closed:
            if self._direct is not None:
                await self._direct.close()
            self._direct = CachingSession(await self._connection.create_session())
        return self._direct

    async def send_reply(self, reply: OutgoingMessage) -> None:
        """Send a reply outside the transaction. A requester that has gone is no failure."""
        try:
            producer = await (await self._direct_session()).producer(reply.destination)
            producer._pending_outcomes = None
            try:
                await producer.send(reply.content, **reply.options)
            finally:
                producer._pending_outcomes = self._outcomes
        except (JMSError, ValueError) as error:
            _log.warning("could not reply to %s; the requester may have disconnected: %s", reply.destination, error)

    def _drop_unwanted(self, job: Job, send: OutgoingMessage, error: Exception) -> bool:
        """Drop a failed send, and return True, if no one is there to want it. A dead letter is always wanted."""
        if job.removal is not None or not is_unwanted(job.message, send.destination, error):
            return False
        job.unsent.remove(send)
        if send.destination.is_temporary or send.destination == job.message.jms_reply_to:
            _log.warning("could not reply to %s; the requester may have disconnected: %s", send.destination, error)
        return True

    async def _confirm(self) -> Exception | None:
        """Wait for the pending sends, and return the first error. Without a transaction, a confirmed send is done."""
        pending, self._pending = self._pending, []
        first: Exception | None = None
        has_given_up = False
        for job, send, outcome in pending:
            error: Exception | None
            if not outcome.done() and (has_given_up or not await self._wait_for(job, send, outcome)):
                has_given_up = True
                self._driver.call(self.core.abandon_send, outcome)
                error = self._blocked_error(send)
            else:
                try:
                    error = error_for_outcome(outcome.result())
                except JMSError as failure:
                    error = failure
            if error is not None:
                self._must_roll_back = True
                if not self._drop_unwanted(job, send, error):
                    first = first or error
            elif not self.transacted:
                job.unsent.remove(send)
        return first

    async def _wait_for(self, job: Job, send: OutgoingMessage, outcome: Future[Any]) -> bool:
        """Wait for as long as the connection lives, because a second copy would arrive too. Return False to give up."""
        blocked_at = monotonic() + self._timeout
        while True:
            try:
                await self._driver.wait(outcome, self._driver.time() + min(self._timeout, _STOP_POLL_SECONDS))
            except OperationTimeoutError:
                pass
            except JMSError:
                self._is_abandoned |= not outcome.done()
            if outcome.done():
                return True
            if monotonic() >= blocked_at:
                # Only a transaction can take a send back.
                if self._on_blocked(job, self._blocked_error(send)) and self.transacted:
                    return False
                self._is_abandoned |= self._stopping.is_set()
            if self._is_abandoned or not self._held.holds(job.delivery):
                self._is_abandoned = True
                return False

    def _blocked_error(self, send: OutgoingMessage) -> JMSError:
        text = f"the broker has not confirmed a send to {send.destination}: it is full, or the broker is in alarm"
        return OperationTimeoutError(text, outcome_unknown=not self.transacted)

    # Committing

    async def commit(self) -> Exception | None:
        """Commit or acknowledge the jobs whose sends succeed, and mark them. In a transaction, that is all or none.

        Return the error if it is certain to belong to a job, which is so only if that job was sent alone.
        """
        # A job whose last send raised is not in _sent, but its earlier sends may be pending.
        is_alone = len(self._sent) == 1 and (not self._pending or self._pending[-1][0] is self._sent[0])
        error = await self._confirm() if self._pending else None
        jobs, self._sent = self._sent, []
        must_roll_back, self._must_roll_back = self._must_roll_back, False
        if self._controller is None:
            await self._acknowledge([job for job in jobs if not job.unsent])
        elif must_roll_back:
            if not self._is_abandoned:
                await self._main.session.rollback()
        elif jobs:
            error = await self._commit_transaction(jobs)
        if self._is_presettled:
            assert self._controller is not None
            self._controller.presettles, self._is_presettled = True, False
        return error if is_alone else None

    async def _acknowledge(self, jobs: list[Job]) -> None:
        if not jobs or not self._driver.call(self._held.accept, [job.delivery for job in jobs]):
            return
        await jobs[-1].message.acknowledge()
        for job in jobs:
            job.is_committed = True

    async def _commit_transaction(self, jobs: list[Job]) -> JMSError | None:
        session, controller = self._main.session, self._controller
        assert controller is not None
        deliveries = [job.delivery for job in jobs]
        is_careful = not controller.presettles
        if not self._driver.call(self._held.accept, deliveries):
            reason = controller.loss or controller.rollback_reason
            self.check(jobs[0])
            await session.rollback()
            await self._driver.run(session._core.wait_for_transaction())
            return reason if is_careful else None
        try:
            # Session.commit adds the span. Its checks and its wait for sends are not needed here.
            await (self._driver.run(session._core.commit()) if self.core.telemetry is None else session.commit())
        except TransactionRolledBackError as error:
            self._driver.call(self._held.restore, deliveries)
            if not self._held.holds(deliveries[0]):
                raise
            return error if is_careful else None
        for job in jobs:
            job.is_committed = True
        await self._main.trim()
        return None

    async def close(self, unfinished: Sequence[Job]) -> bool:
        """Release the unfinished messages and close. Return False if the broker did not respond in time."""
        deadline = Deadline.for_close(self.core)
        for _, _, outcome in self._pending:
            self._driver.call(self.core.abandon_send, outcome)
        if self._is_subscribed:
            self._driver.call(self._held.release, [job.delivery for job in unfinished])
        for each in filter(None, (self._main, self._direct)):
            with suppress(JMSError):
                await each.session._close(deadline, callback_deadline=deadline)
        return deadline.remaining() != 0
