# Generated from jmsish/app/aio/worker/receiver.py by python -m tests.support.generate_sync. Do not edit.
"""Where a unit gets its messages, and how it accepts or returns them.

With transactions, each unit has a session and a consumer of its own, and uses a ``Receiver``. Without transactions,
nothing ties a message to a session, so the units of a listener have one consumer between them. Its ``Distributor``
hands out the messages, and each unit uses a ``DistributedReceiver``. A shared commit uses a distributor too.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, nullcontext, suppress
from time import time_ns
from typing import Any

from jmsish._api.dead_letters import reads_exchange
from jmsish.app.job import Job
from jmsish.app.oversize import MAX_QUICK_RETURNS
from jmsish.app.read_ahead import GroupReadAhead
from jmsish.app.returns import ReturnedMessages
from jmsish.app.routing import Dispatcher, Source
from jmsish.app.shared_consumer import Distributor, Redelivery
from jmsish.app.sync.worker.client import close_session, wait_for_outcome
from jmsish.client.commit import commit
from jmsish.client.consumer import ClientConsumer
from jmsish.client.errors import error_for_outcome, typed_error
from jmsish.client.held import HeldDeliveries
from jmsish.client.operations import Procedure, StepFuture
from jmsish.client.requeue import drain_and_requeue
from jmsish.client.vendors.rabbitmq.dead_letters import dead_letters_within
from jmsish.codec.conditions import MESSAGE_SIZE_EXCEEDED
from jmsish.codec.states import Accepted, Rejected
from jmsish.engine.delivery import Delivery
from jmsish.errors import JMSError, OperationTimeoutError, TransactionInDoubtError, TransactionRolledBackError
from jmsish.message import Message
from jmsish.sync.consumer import MessageConsumer
from jmsish.sync.session import Session

_STOP_POLL_SECONDS = 0.5  # how often the wait for a late commit checks for a stop


class Abandoned(Exception):
    """Makes a unit give up the messages in hand: at a stop, or because it can no longer commit one of them."""


class Unconfirmed(Exception):
    """The commit was not attempted, because a send of the transaction has failed or has no outcome yet."""


class Receiver:
    """A consumer and its session, which one unit has to itself.

    Args:
        session: The session.
        consumer: The consumer, which starts without prefetch.
        held: Keeps the received messages unsettled until the unit accepts them.
        returned: The rules for messages that have gone back to a quorum queue.
        source: What the consumer reads.
    """

    def __init__(
        self,
        session: Session,
        consumer: MessageConsumer,
        held: HeldDeliveries,
        returned: ReturnedMessages,
        source: Source,
    ) -> None:
        self.session = session
        self.consumer = consumer
        self.prefetch = 0
        self.held = held
        self.transaction = session._core.transaction
        self.reads_stream = consumer._core.redelivery.reads_stream
        self.returned = returned
        self.source = source
        self.reads_exchange = reads_exchange(consumer._core)
        self.is_private = self.reads_exchange or _reads_plain_topic(consumer._core, source)
        """Whether the consumer has a queue of its own. Unlike ``Source.is_private``, this allows for the broker."""
        self.has_transient_source = self.is_private or (source.shared and not source.durable)
        """Whether the source is known to lose its messages, and to miss new ones, while no consumer is attached."""
        self._core = consumer._core
        self._address = consumer._core.queue_address or consumer._core.address
        self._driver = session._driver
        self.is_traced = session._core.connection.telemetry is not None

    @staticmethod
    def create(session: Session, consumer: MessageConsumer, dispatcher: Dispatcher, source: Source) -> Receiver:
        consumer.include_unreadable = True  # so that the worker can dead-letter a malformed message
        # After a lost connection, the unit subscribes again by itself. If a failover restored this consumer too, it
        # would take messages, or the place of a single active consumer, that no unit reads.
        session._core.ends_with_connection = True
        returned = ReturnedMessages(consumer._core, dispatcher)
        held = HeldDeliveries(consumer._core, returned.on_loss)
        receiver = Receiver(session, consumer, held, returned, source)
        # Classic redelivers the messages of a refused commit only after a close, which a private queue does not
        # survive. Such a queue cannot repeat a message after a crash either, so only the sends need the transaction.
        held.accepts_after_commit = receiver.is_private and session._core.connection.vendor.requeues_out_of_order
        return receiver

    def pass_on_position(self, session: Session) -> None:
        """If this consumer has read a RabbitMQ stream, have the new session's consumer resume at the same position."""
        if (position := self._core.resume_point) is not None:
            session._core.resume_points[self._core.destination] = position

    def create_distributor(self, extra_waiting: int, inspect: Callable[[Delivery], Redelivery]) -> Distributor:
        return Distributor(self._core, self.held, extra_waiting, inspect)

    def join(self, distributor: Distributor) -> bool:
        """Add a unit to the distributor. Return False if the distributor has closed."""
        return self._driver.call(distributor.join)

    def receive(self) -> tuple[Message, Delivery] | None:
        """Wait for a message. Only a ``DistributedReceiver`` returns None, after another unit's ``make_unread``.

        Raises:
            Abandoned: ``interrupt`` has been called, or the consumer has closed.
        """
        if (message := self.consumer.receive()) is None:
            raise Abandoned
        return message, self.held.received.popleft()

    def poll(self) -> tuple[Message, Delivery] | None:
        """Ask the broker for the next message, and return None if the broker has none."""
        message = self.consumer.receive_no_wait()
        return None if message is None else (message, self.held.received.popleft())

    def receive_arrived(self) -> tuple[Message, Delivery] | None:
        """Return a message that has already arrived, which costs no round trip, or None."""
        return self.poll() if self._core.buffer else None

    def receive_last(self) -> tuple[Message, Delivery] | None:
        """Stop receiving. Return a message that was already asked for and must not go back, or None."""
        started = time_ns()
        self.interrupt()
        return self._read(self._driver.run(self.returned.receive_last()), started)

    def withdraw_credit(self) -> None:
        """Stop receiving, and wait for the messages that are on their way."""
        self.interrupt()
        self._driver.run(self.returned.withdraw_credit())

    def take_unread(self) -> tuple[Message, Delivery] | None:
        """Return the next message that has arrived, even after ``interrupt``, or None."""
        return self._read(self._driver.call(self.held.take_unread), time_ns())

    def ask_for(self, count: int) -> None:
        """Grant credit for the rest of a list, even where the broker's rules keep the prefetch lower."""
        self._driver.call(self._core.credit.ask_for, count)
        self._driver.flush()

    def fill_prefetch(self) -> None:
        """Grant the rest of the usual credit, which a consumer otherwise leaves until a quarter of it is free."""
        self._driver.call(lambda: self._core.credit.ask_for(self._core.credit.compute_window()))
        self._driver.flush()

    def call_on_arrival(self, callback: Callable[[], None] | None) -> None:
        """Call ``callback`` once there is an unread message. None cancels. The callback must not use the connection."""
        self._driver.call(self.held.call_on_arrival, callback)

    def discard_if_expired(self, delivery: Delivery) -> bool:
        if is_discarded := self._driver.call(self.held.discard_if_expired, delivery):
            self._driver.flush_soon()
        return is_discarded

    def trace_list(self, messages: list[Message]) -> AbstractContextManager[object]:
        return self.consumer._processing_list(messages)

    @property
    def marks_releases(self) -> bool:
        """Whether the broker marks even those messages as redelivered that go back unread at a clean stop."""
        counts_stops = self._core.is_durable and self._core.session.connection.vendor.counts_subscription_stops
        return self.returned.applies or counts_stops

    @property
    def closes_uncounted(self) -> bool:
        """Whether a close returns the unread messages without raising their counts, as on a queue of Classic."""
        return self._core.redelivery.releases_by_detaching and not self.marks_releases

    def _read(self, delivery: Delivery | None, started: int) -> tuple[Message, Delivery] | None:
        """Decode a delivery, and trace its receive. ``started`` is when the receive began, from ``time_ns``."""
        if delivery is None:
            return None
        message = self.session._to_message(delivery)
        if self.is_traced:
            self.consumer._record_receive(started, message, None)
        return message, delivery

    def reclaim(self, delivery: Delivery) -> Job | None:
        """Return the existing job of a delivery that a shared commit has handed back, or None."""
        return None

    @property
    def has_backlog(self) -> bool:
        return bool(self._core.buffer)

    @property
    def reads_ahead(self) -> bool:
        """Whether unread messages have arrived or may still arrive. Lowering the prefetch does not withdraw credit."""
        return bool(self.prefetch) or self._core.may_hold_unread

    def set_prefetch(self, prefetch: int) -> None:
        if prefetch != self.prefetch:
            self.prefetch = prefetch
            self._driver.call(self._core.credit.set_prefetch, prefetch)

    def create_read_ahead(self) -> GroupReadAhead:
        return GroupReadAhead(self._core, self.held)

    def make_room(self, read_ahead: GroupReadAhead, is_allowed: Callable[[], bool]) -> None:
        """From another task, ask for one more message if ``is_allowed``.

        The check and the request are one call of the driver, so the unit cannot return its unread messages in between.
        """
        self._driver.call(lambda: read_ahead.make_room() if is_allowed() else None)
        self._driver.flush_soon()

    def fetch_returned(self, delivery: Delivery) -> None:
        """Make a message unread again, and fetch the other returned messages, some of which may belong before it."""
        self._make_unread([delivery], self.returned.fetch())

    def stop_prefetching(self) -> None:
        """Stop reading ahead, and release the unread messages to other consumers where that is possible."""
        self.set_prefetch(0)
        # Release nothing on a quorum queue. The buffer may hold a message that ``fetch_returned`` has made unread
        # again, and a release would put that message behind its successors.
        if self.reads_ahead and not self.returned.applies:
            self._driver.run(self._release_unread())
        self._driver.flush()

    def return_unread(self, suspect: Delivery, is_kept: bool) -> None:
        """Release the unread messages, so that a suspect's crash does not count against them.

        Returned messages that were fetched for the sake of a group's order stay, as long as the suspect must keep its
        place among them.

        Args:
            suspect: The suspect's delivery.
            is_kept: Whether the unit keeps the suspect. Otherwise the suspect is released too.

        Raises:
            Abandoned: The broker takes unread messages back only at a close, which returns the suspect too.
        """
        self.set_prefetch(0)
        self.returned.are_held &= self.returned.must_keep(suspect)
        self._make_unread([] if is_kept else [suspect], self._release_unread())
        self._driver.flush()  # write the releases before the suspect's handler can kill the process
        if self._core.buffer and self._core.keeps_unread and not (self.returned.are_held or self.has_transient_source):
            raise Abandoned

    def put_back(self, unfinished: Sequence[Delivery]) -> None:
        """Have unfinished messages come again on this same consumer.

        If the broker has taken back any of them, release the others, with the unread and waiting messages. Those would
        otherwise be handled before the redeliveries, out of order.
        """
        with self._outlasting_timeout():
            self._make_unread(unfinished, self._release_behind(unfinished))
        self._driver.flush()

    def _release_behind(self, unfinished: Sequence[Delivery]) -> Procedure[None]:
        if not all(map(self.held.holds, unfinished)):
            self.held.confirm_taken_back(unfinished)
            yield from self._release_unread()

    def _make_unread(self, deliveries: Sequence[Delivery], steps: Procedure[None]) -> None:
        """Make received messages unread again, and run ``steps``, which release or reorder the unread messages."""
        self._driver.call(self.held.mark_unread, deliveries)
        self._driver.run(steps)

    def _release_unread(self) -> Procedure[None]:
        session = self._core.session
        if self._core.may_hold_unread and not self.returned.are_held:
            yield from drain_and_requeue(session, [self._core], session.connection.request_deadline())

    def interrupt(self) -> None:
        """End a receive that is waiting, without waiting for the broker. Messages in hand can still be committed."""
        self._driver.call(self._core.begin_close)

    @property
    def has_ended(self) -> bool:
        """Whether the consumer has failed, or its distributor has closed. The unit must then leave."""
        return self._core.failure is not None

    @property
    def has_lost_connection(self) -> bool:
        failure = self._core.session.failure
        return failure is not None and failure.scope == "connection"

    @property
    def must_stay_open(self) -> bool:
        """Whether the consumer still works, and its close would delete the backlog."""
        return self.has_transient_source and not (self.has_ended or self._core.closing)

    def stays_open_after(self, error: Exception) -> bool:
        """Return whether to go on with this consumer after a failure. Otherwise a close brings the messages back."""
        connection = self._core.session.connection
        # Any queue may be set to end with its consumer, so avoid a close that the broker is known not to need.
        is_requeued = connection.is_direct and connection.vendor.redelivers_after_refusal
        is_refusal = isinstance(error, TransactionRolledBackError) and not self.has_ended
        return self.must_stay_open or (is_refusal and is_requeued)

    def _outlasting_timeout(self) -> AbstractContextManager[None]:
        """Ignore a timeout if the consumer must stay open. The session's next request waits for the broker again."""
        return suppress(OperationTimeoutError) if self.must_stay_open else nullcontext()

    @property
    def is_blocked(self) -> bool:
        """Whether a message above ``max_message_size`` will end the consumer once the earlier ones are finished."""
        return self._core.is_blocked

    @property
    def has_oversized_message(self) -> bool:
        """Whether a message above ``max_message_size`` has ended the consumer."""
        failure = self._core.failure
        has_limit = self._core.session.connection.options.max_message_size is not None
        return has_limit and failure is not None and failure.condition == MESSAGE_SIZE_EXCEEDED

    def dead_letters_soon(self) -> bool:
        """Return whether RabbitMQ will soon dead-letter a message that keeps coming back. This works after a close."""
        connection = self._core.session.connection
        return self._driver.run(dead_letters_within(connection, self._address, MAX_QUICK_RETURNS))

    @property
    def largest_send(self) -> int:
        return self._core.session.sends.largest_send

    @property
    def has_oversized_send(self) -> bool:
        return self._core.session.sends.has_oversized_send

    def read_awaited_arrival(self) -> object:
        """Return the future for which ``receive`` waits, or None if ``receive`` is not waiting."""
        return self._driver.call(lambda: self._core.waiter)

    def commit(
        self,
        deliveries: Sequence[Delivery],
        requests_next: bool,
        sends: Sequence[Future[Any]],
        confirm_seconds: float,
        on_late: Callable[[JMSError], bool],
    ) -> bool:
        """Accept messages in the transaction, and commit.

        Return False, and do neither, if the messages are no longer held or the transaction has already failed.

        Args:
            deliveries: The messages.
            requests_next: Whether to ask for one more message in the same write.
            sends: The outcomes of the sends that the caller has not checked yet.
            confirm_seconds: How long to wait for those outcomes.
            on_late: Called regularly after the commit's timeout, if the consumer must stay open. Returns whether to
                stop waiting for the response.

        Raises:
            Unconfirmed: The caller must check those outcomes itself. Nothing has been done.
            TransactionRolledBackError: The commit has failed. The messages are held again, unless the broker has taken
                them back.
        """
        try:
            if not self.is_traced:
                steps = self._commit(deliveries, requests_next, sends, self._driver.time() + confirm_seconds)
                delegates = bool(sends) and not sends[-1].done()
                is_committed = self._driver.run(steps, delegates=delegates)
            elif sends:  # a traced commit goes through the public API, so the caller must wait for the outcomes
                is_committed = None
            elif is_committed := self._driver.call(self._accept, deliveries, requests_next):
                self.session.commit()  # the public method adds the span
        except JMSError as error:
            outcome = self._wait_for_late_outcome(error, on_late)
            is_committed = isinstance(outcome, Accepted)
            if not is_committed:
                self._driver.call(self.held.restore, deliveries)
                if isinstance(outcome, Rejected):
                    text = "the broker rolled the transaction back"
                    raise typed_error(TransactionRolledBackError, text, outcome.error, "transaction") from None
                raise
        if is_committed is None:
            raise Unconfirmed
        if is_committed and self.held.accepts_after_commit:
            self._driver.call(self.held.accept_committed, deliveries)
            self._driver.flush_soon()
        return is_committed

    def _wait_for_late_outcome(self, error: JMSError, on_late: Callable[[JMSError], bool]) -> object:
        """Return the outcome of a commit that has timed out, if a close must not end the doubt. Otherwise None."""
        controller = self._core.session.controller
        assert controller is not None
        response = controller.last_discharge
        # Any doubt other than a timeout has a cause.
        if response is None or not isinstance(error, TransactionInDoubtError) or error.__cause__ is not None:
            return None
        while self.must_stay_open:
            if response.done():
                return response.exception() or response.result()
            if on_late(error):
                break
            with suppress(JMSError):
                wait_for_outcome(self.session, response, _STOP_POLL_SECONDS)
        return None

    def _commit(
        self, deliveries: Sequence[Delivery], requests_next: bool, sends: Sequence[Future[Any]], deadline: float
    ) -> Procedure[bool | None]:
        """Wait for the sends, accept the messages and commit, in one procedure. Return None at an unconfirmed send."""
        for send in reversed(sends):  # the last send is usually confirmed last, so only its outcome needs a wait
            try:
                outcome = send.result() if send.done() else (yield send, deadline)
            except JMSError:
                return None
            if error_for_outcome(outcome) is not None:
                return None
        if is_accepted := self._accept(deliveries, requests_next):
            yield from commit(self._core.session)
        return is_accepted

    def _accept(self, deliveries: Sequence[Delivery], requests_next: bool) -> bool:
        if requests_next:
            self._core.credit.set_prefetch(1)
            self._core.credit.set_prefetch(0)  # the credit for one message has been granted, and stays
            self.prefetch = 0
        return self.held.accept(deliveries)

    def roll_back(self) -> None:
        with self._outlasting_timeout():
            self.session.rollback()

    def replace_transaction(self) -> None:
        """Roll back a transaction that cannot commit, and wait until the session has a new transaction."""
        self.roll_back()
        with self._outlasting_timeout():
            self._driver.run(self._core.session.wait_for_transaction())

    def acknowledge(self, jobs: Sequence[Job]) -> bool:
        """Acknowledge messages outside a transaction. Return False if they have gone back to the broker."""
        if not self._driver.call(self.held.accept, [job.delivery for job in jobs]):
            return False
        jobs[-1].message.acknowledge()  # in CLIENT mode, this acknowledges all accepted messages
        return True

    def leave_locked(self, delivery: Delivery) -> None:
        self._driver.call(self.held.leave_locked, delivery)

    def close(self, unfinished: Sequence[Delivery]) -> bool:
        """Release the unfinished messages and close. Return False if the broker did not respond in time."""
        self._driver.call(self.held.release, unfinished)
        self._driver.call(self._core.begin_close)
        self._driver.run(self.returned.prepare_close(unfinished))
        return close_session(self.session, waits=not self.returned.has_timed_out)


class DistributedReceiver(Receiver):
    """One unit's use of a distributor. ``prefetch`` is this unit's part of the distributor's prefetch."""

    def __init__(self, owner: Receiver, distributor: Distributor) -> None:
        super().__init__(owner.session, owner.consumer, owner.held, owner.returned, owner.source)
        self._arrival: Future[Delivery | None] | None = None
        self._distributor = distributor

    def receive(self) -> tuple[Message, Delivery] | None:
        started = time_ns()
        self._driver.refresh()
        if (received := self.receive_now(started)) is not None:
            return received
        self._arrival = StepFuture()
        delivery = self._driver.run(self._distributor.receive(self._arrival))
        if delivery is None and self._distributor.is_closed:
            self._core.check()
            raise Abandoned
        return self._read(delivery, started)

    def receive_now(self, started: int) -> tuple[Message, Delivery] | None:
        """Return a message that has already arrived and need not wait for its group, or None."""
        if not self._distributor.has_backlog or (delivery := self._driver.call(self._distributor.receive_now)) is None:
            return None
        if self._core.session.connection.output_size:  # with threads, even an empty flush costs system calls
            self._driver.flush_soon()
        return self._read(delivery, started)

    def poll(self) -> tuple[Message, Delivery] | None:
        started = time_ns()
        return self._read(self._driver.run(self.session._request(self._distributor.poll())), started)

    def receive_arrived(self) -> tuple[Message, Delivery] | None:
        started = time_ns()
        self._driver.refresh()
        return self._read(self._driver.call(self._distributor.receive_now), started)

    @property
    def has_backlog(self) -> bool:
        return self._distributor.has_backlog

    def set_prefetch(self, prefetch: int) -> None:
        if prefetch != self.prefetch:
            self._driver.call(self._distributor.add_prefetch, prefetch - self.prefetch)
            self.prefetch = prefetch

    def stop_prefetching(self) -> None:
        self.set_prefetch(0)  # release nothing: the unread messages belong to all units

    def _make_unread(self, deliveries: Sequence[Delivery], steps: Procedure[None]) -> None:
        self._driver.run(self._distributor.make_unread(deliveries, steps))

    def interrupt(self) -> None:
        self._driver.call(self._distributor.close)

    @property
    def has_ended(self) -> bool:
        return self._distributor.is_closed

    def read_awaited_arrival(self) -> object:
        return self._driver.call(lambda: self._arrival if self._distributor.awaits(self._arrival) else None)

    def acknowledge(self, jobs: Sequence[Job]) -> bool:
        deliveries = [job.delivery for job in jobs]
        if not all(map(self.held.holds, deliveries)):
            return False
        if self.is_traced and self._driver.call(self.held.accept, deliveries):
            for job in jobs:
                job.message.acknowledge()  # the public method adds the span
        self._driver.call(self._distributor.acknowledge, deliveries)
        self._driver.flush_soon()
        return True

    def leave_locked(self, delivery: Delivery) -> None:
        super().leave_locked(delivery)
        self.finish([delivery])

    def finish(self, deliveries: Sequence[Delivery]) -> None:
        """Let the groups of these messages go on."""
        if self._driver.call(self._distributor.finish, deliveries):
            self._driver.flush_soon()

    def hand_back(self, delivery: Delivery) -> None:
        self._driver.call(self._distributor.hand_back, delivery)
        self._driver.flush_soon()

    def give_up(self, deliveries: Sequence[Delivery]) -> None:
        self._driver.call(self._distributor.give_up, deliveries)
        self._driver.flush_soon()

    def release_early(self) -> None:
        """Stop receiving, and release each message as soon as it is clear that no unit will handle it."""
        with suppress(JMSError):  # after a failure, the last unit's close returns the messages
            self._driver.run(self._distributor.release_early())
            self._driver.flush()

    def close(self, unfinished: Sequence[Delivery]) -> bool:
        """Leave the distributor. The last unit to leave closes the consumer, and releases what all units have left."""
        is_last = self._driver.call(self._distributor.leave, unfinished)
        self._driver.flush()  # write this unit's last acknowledgements
        return not is_last or self._close_consumer()

    def _close_consumer(self) -> bool:
        return super().close(self._driver.call(self._distributor.take_unfinished))


def _reads_plain_topic(consumer: ClientConsumer, source: Source) -> bool:
    if source.is_fully_qualified:
        return not consumer.session.connection.vendor.has_qualified_queues
    # A composite destination of Classic can include a queue.
    return source.is_private and "queue://" not in consumer.address
