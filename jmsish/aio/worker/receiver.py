"""Where a unit gets its messages.

With transactions, each unit has a session and a consumer of its own. Without them, nothing ties a message to a session,
so the units of a listener share one consumer (see ``jmsish.client.shared_consumer``).
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from time import time_ns

from jmsish._api.deadline import Deadline
from jmsish.aio.concurrency import Semaphore
from jmsish.aio.connection import Connection
from jmsish.aio.consumer import MessageConsumer
from jmsish.aio.session import Session
from jmsish.aio.worker.subscription import protect_backlog
from jmsish.app.batching import limit_redeliveries
from jmsish.app.job import Job
from jmsish.app.routing import Dispatcher, Source
from jmsish.client.errors import copy_error
from jmsish.client.held import HeldDeliveries
from jmsish.client.shared_consumer import Redelivery, SharedConsumer
from jmsish.client.vendors.rabbitmq_streams import StreamPosition
from jmsish.engine.delivery import Delivery
from jmsish.errors import JMSError, UnsupportedFeatureError
from jmsish.message import Message
from jmsish.modes import AcknowledgeMode

_LOCK_POLL_SECONDS = 60.0
_MIN_UNGROUPED_REDELIVERIES = 4  # so that one paused message does not stop the listener
_WAITING_PER_SLOT, _MIN_WAITING = 4, 32


class Abandoned(Exception):
    """The messages in hand go back to the broker, because the worker is stopping or the consumer has failed."""


class Receiver:
    """A consumer and its session, which one unit has to itself."""

    def __init__(self, session: Session, consumer: MessageConsumer, held: HeldDeliveries) -> None:
        self.session = session
        self.consumer = consumer
        self.held = held
        self.prefetch = consumer._core.prefetch
        self._core = consumer._core
        self._driver = session._driver

    async def receive(self) -> tuple[Message, Delivery] | None:
        """Wait for a message. Return None if another unit has found a suspect, and ``poll`` must be used instead.

        Raises:
            Abandoned: ``interrupt`` has been called, or the consumer has closed.
        """
        if (message := await self.consumer.receive()) is None:
            raise Abandoned
        return message, self.held.received.popleft()

    async def poll(self) -> tuple[Message, Delivery] | None:
        """Return the next message, or None if the broker has none."""
        message = await self.consumer.receive_no_wait()
        return None if message is None else (message, self.held.received.popleft())

    async def receive_arrived(self) -> tuple[Message, Delivery] | None:
        """Return a message that has already arrived, which costs no round trip, or None."""
        message = await self.consumer.receive_no_wait() if self._core.buffer else None
        return None if message is None else (message, self.held.received.popleft())

    @property
    def has_backlog(self) -> bool:
        return bool(self._core.buffer)

    @property
    def reads_ahead(self) -> bool:
        """Whether unread messages have arrived or may arrive. Lowering the prefetch does not take them back."""
        link = self._core.link
        return bool(self.prefetch or self._core.buffer or (link is not None and link.credit))

    def set_prefetch(self, prefetch: int) -> None:
        if prefetch != self.prefetch:
            self.prefetch = prefetch
            self._driver.call(self._core.set_prefetch, prefetch)

    def request_one(self) -> None:
        """Ask for one message without waiting for it."""
        self.set_prefetch(1)
        self.set_prefetch(0)  # lowering the prefetch leaves the credit that has been granted

    async def stop_prefetching(self) -> None:
        """Take no message unasked, and let other consumers have the unread ones where that is possible."""
        if self.reads_ahead:
            self.set_prefetch(0)
            session = self._core.session
            await self._driver.run(session.requeue([self._core], session.connection.request_deadline()))
        self._driver.flush()  # before a handler can kill the process

    async def return_unread(self, suspect: Delivery | None = None) -> None:
        """Leave nothing here that a crash could count against, except the messages in hand other than ``suspect``.

        Raises:
            Abandoned: The broker takes the messages back only when the consumer closes.
        """
        if suspect is not None:
            self._driver.call(self.held.mark_unread, [suspect])
        await self.stop_prefetching()
        if self._core.buffer:
            raise Abandoned

    def interrupt(self) -> None:
        """End a receive that is waiting, without waiting for the broker. Messages in hand can still be committed."""
        self._driver.call(self._core.begin_close)

    @property
    def is_left_by_others(self) -> bool:
        """Whether other units have left a shared consumer, and their messages go back only when this one does too."""
        return False

    async def acknowledge(self, jobs: Sequence[Job]) -> bool:
        """Acknowledge messages outside a transaction. Return False if they have gone back to the broker."""
        if not self._driver.call(self.held.accept, [job.delivery for job in jobs]):
            return False
        await jobs[-1].message.acknowledge()
        return True

    async def close(self, unfinished: Sequence[Delivery]) -> bool:
        """Release the unfinished messages and close. Return False if the broker did not respond in time."""
        self._driver.call(self.held.release, unfinished)
        return await _close(self.session)


class SharedReceiver(Receiver):
    """One unit's use of a shared consumer. Its ``prefetch`` is this unit's part of the whole."""

    def __init__(self, owner: Receiver, shared: SharedConsumer) -> None:
        super().__init__(owner.session, owner.consumer, owner.held)
        self._shared = shared
        self._is_traced = self._core.session.connection.telemetry is not None

    async def receive(self) -> tuple[Message, Delivery] | None:
        started = time_ns()
        await self._driver.refresh()
        delivery = self._driver.call(self._shared.receive_now) if self._shared.has_backlog else None
        if delivery is not None:
            self._driver.flush_soon()
        else:
            delivery = await self._driver.run(self._shared.receive(), cancellable=True)
        if delivery is None and self._shared.is_closed:
            self._core.check()
            raise Abandoned
        return self._read(delivery, started)

    async def poll(self) -> tuple[Message, Delivery] | None:
        started = time_ns()
        return self._read(await self._driver.run(self.session._request(self._shared.poll())), started)

    async def receive_arrived(self) -> tuple[Message, Delivery] | None:
        started = time_ns()
        await self._driver.refresh()
        return self._read(self._driver.call(self._shared.receive_now), started)

    def _read(self, delivery: Delivery | None, started: int) -> tuple[Message, Delivery] | None:
        if delivery is None:
            return None
        message = self.session._to_message(delivery)
        if self._is_traced:
            self.consumer._record_receive(started, message, None)
        return message, delivery

    @property
    def has_backlog(self) -> bool:
        return self._shared.has_backlog

    def set_prefetch(self, prefetch: int) -> None:
        if prefetch != self.prefetch:
            self._driver.call(self._shared.add_prefetch, prefetch - self.prefetch)
            self.prefetch = prefetch

    async def stop_prefetching(self) -> None:
        self.set_prefetch(0)  # the unread messages are not this unit's

    async def return_unread(self, suspect: Delivery | None = None) -> None:
        self.set_prefetch(0)
        await self._driver.run(self._shared.return_unread(suspect))
        self._driver.flush()

    def interrupt(self) -> None:
        self._driver.call(self._shared.close)

    @property
    def is_left_by_others(self) -> bool:
        return self._shared.is_closed

    async def acknowledge(self, jobs: Sequence[Job]) -> bool:
        deliveries = [job.delivery for job in jobs]
        if not all(map(self.held.holds, deliveries)):
            return False
        if self._is_traced and self._driver.call(self.held.accept, deliveries):
            for job in jobs:
                await job.message.acknowledge()  # this adds the span
        self._driver.call(self._shared.acknowledge, deliveries)
        self._driver.flush_soon()
        return True

    async def close(self, unfinished: Sequence[Delivery]) -> bool:
        returned = self._driver.call(self._shared.leave, unfinished)
        self._driver.flush()  # the last acknowledgements
        return returned is None or await super().close(returned)


class Subscriber:
    """Opens the receivers for the units that read one source.

    The first unit goes ahead alone. It learns whether the broker has transactions, and checks a durable subscription.

    Args:
        dispatcher: The listeners.
        source: What to consume: the dispatcher's source, or the retry queue of its subscription.
        lock: Shared by all subscribers of the source, because the check needs the subscription's link name.
        has_peers: Whether other processes run the same listeners.
    """

    def __init__(self, dispatcher: Dispatcher, source: Source, lock: Semaphore, has_peers: bool) -> None:
        self.dispatcher = dispatcher
        self.source = source
        self.transacted = False
        self.has_suspects = source.outlives_consumer
        """Whether the next message may be one that has killed a process. Only a look at it can rule that out."""
        self._flow = dispatcher.flow
        self._lock = lock
        self._has_peers = has_peers
        self._selector = source.selector
        self._first: Receiver | None = None
        self._shared: SharedConsumer | None = None
        self._error: JMSError | None = None

    @property
    def reads_retries(self) -> bool:
        """Whether the source is a subscription's retry queue."""
        return self.source != self.dispatcher.source

    async def open(self, connection: Connection) -> Receiver:
        """Subscribe one unit, without prefetch. Callers that wait for the first one share its failure."""
        earlier_error = self._error
        while not await self._lock.acquire(_LOCK_POLL_SECONDS):
            pass
        try:
            if self._error is not None and self._error is not earlier_error:
                raise copy_error(self._error)
            receiver = await self._open_first_or_join(connection)
        finally:
            self._lock.release()
        return receiver or await self._subscribe(connection, is_first=False)

    async def _open_first_or_join(self, connection: Connection) -> Receiver | None:
        """Return None if the unit can subscribe by itself, beside the others."""
        first, shared = self._first, self._shared
        if self.transacted and first is not None and not first.consumer.is_closed:
            return None
        while first is None or shared is None or not first._driver.call(shared.join):
            self._shared = None
            try:
                first = self._first = await self._subscribe(connection, is_first=True)
            except JMSError as error:
                self._error = copy_error(error)
                raise
            if self.transacted or self._flow.concurrency == 1:
                return first
            shared = self._shared = self._share(first)
            if shared.is_closed:
                await first.close([])
        return SharedReceiver(first, shared)

    def _share(self, owner: Receiver) -> SharedConsumer:
        flow = self._flow
        extra_waiting = 0 if flow.prefetch is not None else max(_WAITING_PER_SLOT * flow.concurrency, _MIN_WAITING)
        return SharedConsumer(owner._core, owner.held, extra_waiting, self._inspect)

    def _inspect(self, delivery: Delivery) -> Redelivery:
        """Judge a redelivery as its unit will, but at its arrival."""
        message, dispatcher = delivery.context, self.dispatcher
        job = Job(
            message,
            delivery,
            dispatcher.find_listener(message),
            delivery.link.context.session.connection,
            dispatcher.state,
        )
        max_held = 0 if job.is_suspect else limit_redeliveries(job.wear)
        # What follows a message with a group is likely to wait behind it, where it would only be worn out.
        minimum = _MIN_UNGROUPED_REDELIVERIES if job.group is None else 1
        return Redelivery(max(max_held, minimum), job.is_suspect, job.listener.policy.is_near_deletion(job))

    async def _subscribe(self, connection: Connection, is_first: bool) -> Receiver:
        session, source = await self._create_session(connection), self.source
        try:
            if is_first and source.durable:
                self._selector = await protect_backlog(connection, source)
            if (position := self._stream_position) is not None:
                session._core.stream_positions[source.destination] = position
            consumer = await self._create_consumer(session)
            if consumer._core.reads_stream and (self._flow.concurrency > 1 or self._has_peers):
                advice = "concurrency=1 and one process" if self._has_peers else "concurrency=1"
                raise UnsupportedFeatureError(
                    f"{source.destination} is a stream, where each consumer gets every message: use {advice}"
                )
        except BaseException:
            await _close(session)
            raise
        consumer.include_unreadable = True
        # A consumer that a failover restored would take messages, or a single active consumer's place, for no unit.
        session._core.ends_with_connection = True
        clock, state = connection._core.wall_milliseconds, self.dispatcher.state
        state.subscribed_at = state.subscribed_at or clock()
        return Receiver(session, consumer, HeldDeliveries(consumer._core, lambda: state.record_loss(clock())))

    @property
    def _stream_position(self) -> StreamPosition | None:
        """Where the next consumer must resume, if the last one has read a RabbitMQ stream."""
        return None if self._first is None else self._first._core.stream_position

    async def _create_session(self, connection: Connection) -> Session:
        """Create a session, which is transacted if the broker can do that."""
        try:
            session = await connection.create_session(transacted=True)
        except UnsupportedFeatureError:
            if self.transacted:  # never weaken the guarantee of a running worker
                raise
            mode = AcknowledgeMode.CLIENT if self._flow.concurrency == 1 else AcknowledgeMode.INDIVIDUAL
            return await connection.create_session(acknowledge_mode=mode)
        self.transacted = True
        return session

    async def _create_consumer(self, session: Session) -> MessageConsumer:
        source = self.source
        if source.subscription is None:
            return await session.create_consumer(source.destination, self._selector, prefetch=0)
        create = session.create_shared_durable_consumer if source.durable else session.create_shared_consumer
        if not source.shared:
            create = session.create_durable_consumer
        return await create(
            session.create_topic(source.destination.name), source.subscription, self._selector, prefetch=0
        )


async def _close(session: Session) -> bool:
    deadline = Deadline.for_close(session._core.connection)
    with suppress(JMSError):
        await session._close(deadline, callback_deadline=deadline)
    return deadline.remaining() != 0
