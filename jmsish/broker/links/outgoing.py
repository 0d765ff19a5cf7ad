"""Outgoing links: deliver the messages of one queue to one receiver, and apply the receiver's dispositions.

An ``Entry`` is a message in a queue, and *archiving* it removes it as consumed. A delivery is *enlisted* in a
transaction if the receiver gave its outcome in that transaction, or asked for the link's messages to be sent within it
(the link's *acquiring transaction*, AMQP 4.4.3).
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from sys import maxsize
from typing import Any

from jmsish.broker.common.annotations import annotation_limit_error, for_delivery, head_for_delivery, unsettled_limit
from jmsish.broker.common.selectors import selector_cost
from jmsish.broker.links.transactions import ROLLBACK, UNKNOWN_ID, Enlistment, Transaction
from jmsish.broker.queues.dispatch import Consumer, add_consumer, remove_consumer, request_messages
from jmsish.broker.queues.entries import ACQUIRED, Entry, History
from jmsish.broker.queues.pause import DispatchPause
from jmsish.broker.queues.queue import Queue
from jmsish.broker.queues.selection import MessageFilter
from jmsish.broker.queues.settlement import Settlement
from jmsish.codec.states import (
    RELEASED,
    Accepted,
    AmqpError,
    DeliveryState,
    Modified,
    Rejected,
    Released,
    TransactionalState,
)
from jmsish.codec.termini import Source
from jmsish.engine.delivery import UNSENT
lazy from jmsish.broker.exchanges.exchange import Exchange
lazy from jmsish.broker.links.interfaces import LinkHost
lazy from jmsish.broker.nodes.subscriptions import Subscription
lazy from jmsish.engine.delivery import Delivery
lazy from jmsish.engine.link import Link, SenderLink
lazy from jmsish.engine.session import EngineSession

FRAME_OVERHEAD = 64
"""Approximate bytes of a transfer frame besides the payload."""
LARGE_MESSAGE = 1 << 20
"""Messages above this many bytes are not copied when their header is rewritten."""


class OutgoingLink(Consumer):
    """A link on which the broker sends."""

    __slots__ = (
        "_first_delivery_id", "_max_size", "_max_unsettled", "_output_set", "_returned", "_selector_size",
        "_unsettled_at_detach", "by_name", "connection", "created_node", "default_outcome", "ended", "link",
        "presettled", "subscription", "transaction",
    )  # fmt: skip

    def __init__(
        self,
        connection: LinkHost,
        link: SenderLink,
        queue: Queue,
        *,
        copies: bool,
        number: int,
        selects: MessageFilter | None = None,
        priority: int = 0,
    ) -> None:
        self._max_size = link.remote.max_message_size or maxsize
        predicate = _with_size_limit(self._max_size, selects)
        super().__init__(number, queue, copies=copies, selects=predicate, priority=priority)
        self.session = link.session
        self.connection = connection
        self._output_set = connection.output_set()
        self.link = link
        self.presettled = link.snd_settle_mode == 1
        source = link.remote_source
        self.default_outcome: DeliveryState | None = source.default_outcome if isinstance(source, Source) else None
        self.transaction: Transaction | None = None
        """The transaction in which the link acquires messages (AMQP 4.4.3)."""
        self.created_node: Queue | Exchange | None = None
        """The dynamic node that this link created."""
        self.subscription: Subscription | None = None
        """The subscription that owns the queue, if any."""
        self.by_name = False
        """Whether the link's address is the queue's own name. Closing such a link never deletes a subscription."""
        self._max_unsettled = unsettled_limit(self.default_outcome, connection.broker.config.limits.max_unsettled)
        self.ended = False
        """The link or session has ended, so no more frames can be sent."""
        self._returned: list[Entry] | None = None
        """Pre-settled messages that the default outcome requeued. This link skips them until its next flow."""
        self._selector_size = 0
        self._first_delivery_id = link.session.next_delivery_id
        """Lower bound for the ids of this link's deliveries."""
        self._unsettled_at_detach: list[Delivery] | None = None
        add_consumer(self)

    def extra_capabilities(self) -> tuple[str, ...]:
        """Return the link capabilities to offer even if the peer did not ask for them."""
        return ()

    def charge_selector(self, size: int) -> None:
        """Count the link's selector toward the connection's limit on total selector size, until the link ends."""
        self._selector_size = size
        self.connection.selector_size += size
        self.weight = selector_cost(size)

    # --- sending

    def can_take(self) -> bool:
        link = self.link
        if link.credit <= 0:
            return False
        session = link.session
        if (
            self.connection.output_space > 0
            and not (session.backlog and session.blocks(link))
            and len(session.outgoing) < self._max_unsettled
        ):
            return True
        self.connection.stalled.append(self)
        return False

    @property
    def spare_credit(self) -> int:
        """How many more messages the queue may hand to this link."""
        return max(self.link.credit, 0)

    def is_output_blocked(self) -> bool:
        link = self.link
        if link.credit <= 0 or self.is_full:
            return False
        return self.connection.output_space <= 0 or link.session.blocks(link)

    @property
    def is_full(self) -> bool:
        """Whether the session has reached its limit of unsettled messages.

        A drain does not wait for the session to fall below the limit, because a receiver that settles only after
        draining would deadlock.
        """
        return len(self.link.session.outgoing) >= self._max_unsettled

    def deliver(self, entry: Entry) -> None:
        payload = entry.payload
        history = entry.history
        if history is not None:
            if len(payload) > LARGE_MESSAGE:
                self._deliver_large(entry, payload, history)
                return
            payload = for_delivery(payload, history.count, history.expires, self.connection.broker.now())
        size = len(payload)
        if size > self._max_size:
            entry.bar(self.id, self.queue.consumers)  # too large for this receiver
            self.queue.requeue(entry)
            return
        connection = self.connection
        self._output_set[connection] = None
        connection.output_space -= size + FRAME_OVERHEAD
        if self.transaction is not None:
            self._deliver_in_transaction(self.transaction, payload, entry)
        elif not self.presettled:
            self.link.send(payload, context=entry)
        else:
            self.presettled_sent(self.link.send(payload, settled=True, context=entry), entry)

    def _deliver_large(self, entry: Entry, payload: bytes, history: History) -> None:
        """Deliver a message with a rewritten header without copying its body."""
        head, start = head_for_delivery(payload, history.count, history.expires, self.connection.broker.now())
        size = len(head) + len(payload) - start
        if size > self._max_size:
            entry.bar(self.id, self.queue.consumers)  # too large for this receiver
            self.queue.requeue(entry)
            return
        self._output_set[self.connection] = None
        self.connection.output_space -= size + FRAME_OVERHEAD
        transaction = self.transaction
        state = None if transaction is None else TransactionalState(transaction.id)
        delivery = self.link.send_with_prefix(head, payload, start, state=state, settled=self.presettled, context=entry)
        if transaction is not None:
            transaction.acquire(self, delivery, entry)
            transaction.record_activity()
        elif self.presettled:
            self.presettled_sent(delivery, entry)

    def deliver_copy(self, payload: bytes, count: int, expires: float) -> bool:
        if count or expires:
            payload = for_delivery(payload, count, expires, self.connection.broker.now())
        if len(payload) > self._max_size:
            return False
        self._output_set[self.connection] = None
        self.connection.output_space -= len(payload) + FRAME_OVERHEAD
        self.link.send(payload, settled=self.presettled)
        return True

    def presettled_sent(self, delivery: Delivery | None, entry: Entry) -> None:
        """Call :meth:`settle_sent` for a pre-settled message as soon as its last frame has been sent.

        For a message sent in an acquiring transaction, this method is called at the commit.
        """
        if delivery is not None and self.link.session.blocks(self.link):
            self.connection.half_sent.append((self, delivery, entry))
        else:
            self.settle_sent(entry)

    def settle_sent(self, entry: Entry) -> None:
        """Apply the default outcome to a pre-settled message that has been sent (AMQP 3.5.3)."""
        default = self.default_outcome
        if default is None or isinstance(default, Accepted):
            self.queue.archive(entry)
            return
        if entry.state != ACQUIRED:
            return
        # The default outcome may requeue the message, which this link would then be sent again for as long as its
        # credit lasts. Bar it from this link until the next flow, or permanently for undeliverable-here. Other
        # consumers can still get it.
        entry.bar(self.id, self.queue.consumers)
        if not (isinstance(default, Modified) and default.undeliverable_here):
            if self._returned is None:
                self._returned = []
            self._returned.append(entry)
        settlement = self.connection.broker.settlement
        settlement.apply_default(self, entry, default, seen=True)

    def _deliver_in_transaction(self, transaction: Transaction, payload: bytes, entry: Entry) -> None:
        state = TransactionalState(transaction.id)
        delivery = self.link.send(payload, state=state, settled=self.presettled, context=entry)
        transaction.acquire(self, delivery, entry)
        transaction.record_activity()

    def release_sent(self) -> bool:
        """Free the stored bodies that have been sent, and return whether others are still being sent."""
        return False

    def drained(self) -> None:
        self._output_set[self.connection] = None
        self.link.drained()

    # --- flow and settlement

    def flowed(self, properties: Mapping[Any, Any] | None) -> None:
        """Handle a change of credit, drain flag or acquiring transaction."""
        link = self.link
        if properties is not None and not self._update_transaction(properties):
            return
        if self._returned:
            returned, self._returned = self._returned, None
            self.queue.unbar(returned, self)
        if link.credit > 0 or link.drain:
            request_messages(self, drain=link.drain)

    def _update_transaction(self, properties: Mapping[Any, Any]) -> bool:
        """Set or clear the acquiring transaction from flow properties (AMQP 4.4.3). Return False if it is unknown."""
        txn_id = properties.get("txn-id")
        transaction = self.connection.transactions.get(txn_id) if isinstance(txn_id, bytes) else None
        if txn_id is not None and transaction is None:
            self.detach(AmqpError(UNKNOWN_ID, "the flow names a transaction that this connection does not have"))
            return False
        if transaction is not self.transaction:
            if self.transaction is not None:
                self.transaction.acquirers.remove(self)
            self.transaction = transaction
            if transaction is not None:
                transaction.acquirers.append(self)
        return True

    def apply_settled_without_state(self, settlement: Settlement, entry: Entry) -> None:
        """Apply the default outcome to a delivery that was settled without an outcome.

        If the link has no default, requeue the message, or consume it if the link is pre-settled.
        """
        if self.presettled and self.default_outcome is None:
            self.queue.archive(entry)
        elif self.default_outcome is not None:
            settlement.apply_default(self, entry, self.default_outcome, seen=True)
        else:
            self.queue.requeue(entry)

    def confirm(self, delivery: Delivery | None, outcome: DeliveryState) -> None:
        """Settle a delivery with its committed outcome, unless the receiver has already settled it."""
        if delivery is not None and not delivery.remote_settled and not delivery.settled and not self.ended:
            self.link.session.disposition(delivery, outcome, settled=True)

    def withdraw(self, delivery: Delivery | None) -> None:
        """Take back a delivery whose acquiring transaction rolled back: abort it if partly sent, else release it."""
        if delivery is not None and not self.ended and self.is_partly_sent(delivery):
            self.link.abort(delivery)
        else:
            self.confirm(delivery, RELEASED)

    def is_partly_sent(self, delivery: Delivery) -> bool:
        """Return whether frames of the delivery are still waiting to be sent.

        Dispatch stops while frames are waiting, so the lists searched here are short.
        """
        return any(item.delivery is delivery for item in (*self.link.session.backlog, *self.link.held))

    # --- closing

    def detach(self, error: AmqpError) -> None:
        """Close the link from this side and apply the default outcome to its unsettled deliveries."""
        self.link.detach(closed=True, error=error)
        self.leave_queue()
        self.abandon_unsettled()
        if self.subscription is not None:
            self.subscription.detached(False)

    def queue_deleted(self) -> None:
        self.leave_queue()
        self.ended = True
        if self.connection.ended:
            return  # the peer gets the connection's close, with no detach for its temporary nodes
        subscription = self.subscription
        node = f"the queue {self.queue.name!r}"
        if subscription is not None and subscription.spec.exchange.deleted:
            node = f"the exchange {subscription.spec.exchange.name!r}"
        error = AmqpError("amqp:resource-deleted", f"{node} was deleted")
        self.link.detach(closed=True, error=error)
        self.connection.schedule_output()

    def detached(self, closed: bool) -> None:
        """Handle the receiver's detach.

        The receiver can still settle its deliveries through the session, but only briefly if it closed the link.
        """
        # A link that was stolen (replaced by an attach with the same name) was ended by the engine, not closed by its
        # receiver, so its subscription stays.
        unsubscribes = closed and self.link.error is None and not self.by_name
        if self.ended and self.subscription is not None and self.subscription.durable:
            # The broker closed the link first, and the receiver must answer with a close too (AMQP 2.6.6).
            unsubscribes = False
        error = self.subscription.close_error() if unsubscribes and self.subscription is not None else None
        self.leave_queue()
        self.link.detach(closed=closed, error=error)
        self.ended = True
        self.requeue_unsent()
        if self.subscription is not None:
            self.subscription.detached(unsubscribes)
        if closed:
            if self.created_node is not None:
                self.connection.temporaries.release(self.created_node)
            self._unsettled_at_detach = self._unsettled()
            if self._unsettled_at_detach:
                self.connection.start_grace_period(self)

    def leave_queue(self) -> None:
        """Stop consuming and leave the acquiring transaction."""
        remove_consumer(self)
        self.connection.selector_size -= self._selector_size
        self._selector_size = 0
        self.connection.broker.nodes.lifetimes.link_ended(self.queue)
        if self.transaction is not None:
            self.transaction.acquirers.remove(self)
            self.transaction = None

    def abandon_unsettled(self) -> None:
        """Apply the default outcome to all unsettled deliveries and forget them."""
        session = self.link.session
        deliveries = self._unsettled() if self._unsettled_at_detach is None else self._unsettled_at_detach
        self._unsettled_at_detach = []
        self.ended = True
        self.requeue_unsent()
        broker = self.connection.broker
        broker.jobs.start(AbandonJob(broker.settlement, deliveries, {self.link: self}, session))

    def _unsettled(self) -> list[Delivery]:
        """Return the link's unsettled deliveries, without scanning the session's older ones, which can be many."""
        link, session = self.link, self.link.session
        sent = (session.next_delivery_id - self._first_delivery_id) & 0xFFFFFFFF
        deliveries = [
            delivery for delivery in islice(reversed(session.outgoing.values()), sent) if delivery.link is link
        ]
        deliveries.reverse()
        return deliveries

    def requeue_unsent(self) -> None:
        """Requeue messages that were not fully sent, whatever the default outcome.

        The receiver may have read part of an interrupted transfer, so a ``modified`` default still applies to it.
        """
        for delivery in self.link.unsent:
            entry, default = delivery.context, self.default_outcome
            if not isinstance(entry, Entry) or entry.state != ACQUIRED:
                continue
            if delivery.id != UNSENT and isinstance(default, Modified):
                self.connection.broker.settlement.apply_default(self, entry, default, seen=False)
            else:
                self.queue.requeue(entry)

    def abandon(self, settlement: Settlement, delivery: Delivery) -> None:
        """Apply the default outcome to a delivery that will get no disposition, unless a transaction holds it."""
        entry = delivery.context
        if not isinstance(entry, Entry) or entry.state != ACQUIRED:
            return
        work = entry.enlistment
        if isinstance(work, Enlistment):
            work.settled = True
            work.delivery = None
        else:
            settlement.apply_default(self, entry, self.default_outcome, seen=False)


class ResponseLink(OutgoingLink):
    """A link for the responses of a node such as ``$management``. Its private queue is deleted with the link."""

    __slots__ = ()

    def leave_queue(self) -> None:
        super().leave_queue()
        if not self.queue.deleted:
            self.connection.broker.nodes.delete(self.queue)


class AbandonJob:
    """Applies the default outcome, in order, to deliveries that will get no disposition.

    Pass ``session`` if it is still open. The job then skips deliveries that the receiver settles in the meantime.
    """

    __slots__ = ("_consumers", "_deliveries", "_pause", "_session", "_settlement")

    def __init__(
        self,
        settlement: Settlement,
        deliveries: list[Delivery],
        consumers: Mapping[Link, OutgoingLink],
        session: EngineSession | None = None,
    ) -> None:
        self._settlement = settlement
        self._deliveries = deliveries[::-1]  # popped from the end, so that each is freed once processed
        self._consumers = consumers
        self._session = session
        self._pause = DispatchPause(consumer.queue for consumer in consumers.values())

    def run_batch(self, budget: int) -> int:
        settlement, session, deliveries = self._settlement, self._session, self._deliveries
        count = min(budget, len(deliveries))
        for _ in range(count):
            delivery = deliveries.pop()
            if session is not None and session.outgoing.get(delivery.id) is not delivery:
                continue
            consumer = self._consumers.get(delivery.link)
            if consumer is not None:
                consumer.abandon(settlement, delivery)
            if session is not None:
                session.forget(delivery)
        if not count:
            self._pause.lift()
        return count


def _with_size_limit(max_size: int, selects: MessageFilter | None) -> MessageFilter | None:
    """Return a filter that combines the receiver's maximum message size with its selector.

    Dispatch limits the filtering work per step, so skipping many oversize messages does not stall the broker. A
    redelivered message can have a slightly longer header, so ``deliver`` checks the final size again.
    """
    if max_size == maxsize:
        return selects
    if selects is None:
        return lambda payload, count: len(payload) <= max_size
    return lambda payload, count: len(payload) <= max_size and selects(payload, count)


_TERMINAL = (Accepted, Released, Modified, Rejected)


def apply_disposition(
    connection: LinkHost,
    session: EngineSession,
    deliveries: list[Delivery],
    state: DeliveryState | None,
    settled: bool,
) -> None:
    """Apply a receiver's disposition to previously unsettled deliveries."""
    if settled and session.backlog and not isinstance(state, TransactionalState):
        _stop_sending(session, deliveries)
    if type(state) is Accepted and settled:
        _accept(connection, deliveries, state)
        return
    deliveries = [delivery for delivery in deliveries if not _is_decided(delivery)]
    if not deliveries:
        return
    rest = session.engine.pending_disposition
    excess = annotation_limit_error(state, len(deliveries) if rest is None else len(deliveries) + len(rest))
    if excess is not None:
        _abandon(connection, deliveries)
        session.fail(excess)
        return
    if isinstance(state, TransactionalState):
        transaction = connection.transactions.get(state.txn_id)
        if transaction is None:
            _refuse_unknown(connection, deliveries, settled)
        else:
            _retire(connection, transaction, deliveries, state.outcome, settled)
    else:
        _apply(connection, session, deliveries, state, settled)


def may_requeue(state: DeliveryState | None, settled: bool) -> bool:
    """Return whether a disposition can requeue or dead-letter a message."""
    if isinstance(state, (Accepted, TransactionalState)):
        return False
    return settled or isinstance(state, _TERMINAL)


def _abandon(connection: LinkHost, deliveries: list[Delivery]) -> None:
    """Apply the default outcome to the deliveries of an invalid disposition.

    The caller then ends the session with an error, which does the same to its other deliveries.
    """
    for delivery in deliveries:
        consumer = delivery.link.context
        if isinstance(consumer, OutgoingLink):
            consumer.abandon(connection.broker.settlement, delivery)


def _stop_sending(session: EngineSession, deliveries: list[Delivery]) -> None:
    """Abort transfers that the receiver settled before they were complete.

    Transactional dispositions are exempt, because a streaming receiver settles those at the start.
    """
    partly_sent = [item.delivery for item in session.backlog]
    for delivery in deliveries:
        if delivery in partly_sent:
            session.abort(delivery)


def _is_decided(delivery: Delivery) -> bool:
    """Return whether a delivery's outcome is already final, so that a disposition for it must be ignored.

    The cause can be an earlier frame in the same input, which the broker had not handled when the engine read this one.
    """
    entry = delivery.context
    if not isinstance(entry, Entry):
        return delivery.settled
    return entry.state != ACQUIRED or (isinstance(entry.enlistment, Enlistment) and entry.enlistment.delivery is None)


def _accept(connection: LinkHost, deliveries: list[Delivery], state: DeliveryState) -> None:
    """Handle the common case: accepted and settled."""
    for delivery in deliveries:
        entry = delivery.context
        if entry is None:
            continue
        if entry.enlistment is not None:
            if _is_decided(delivery):
                continue
            _abort_enlisting_transaction(entry)
        delivery.link.context.queue.archive(entry)


def _apply(
    connection: LinkHost,
    session: EngineSession,
    deliveries: list[Delivery],
    state: DeliveryState | None,
    settled: bool,
) -> None:
    settlement = connection.broker.settlement
    for delivery in deliveries:
        consumer, entry = delivery.link.context, delivery.context
        if not isinstance(entry, Entry):
            # A browser's copy acquired nothing. Just settle it if the receiver is waiting for that.
            if not settled and state is not None:
                session.disposition(delivery, state, settled=True)
            continue
        if isinstance(entry.enlistment, Enlistment):
            if not isinstance(state, _TERMINAL):
                # Without a new outcome the transactional one stands (AMQP 2.7.6), and settling makes it final.
                entry.enlistment.settled = entry.enlistment.settled or settled
                continue
            _abort_enlisting_transaction(entry)
        if entry.state != ACQUIRED:
            continue
        if state is not None and settlement.apply(consumer, entry, state):
            if not settled:
                session.disposition(delivery, state, settled=True)
        elif settled:
            consumer.apply_settled_without_state(settlement, entry)


def _abort_enlisting_transaction(entry: Entry) -> None:
    """Roll back the transaction of an enlisted delivery that has now been given an outcome outside it.

    This is a protocol violation, so the link to the transaction coordinator is closed. The caller then applies the new
    outcome as usual.
    """
    work = entry.enlistment
    if isinstance(work, Enlistment):
        _end_control(work.transaction, "a delivery of the transaction was given an outcome outside of it")


def _end_control(transaction: Transaction, description: str) -> None:
    transaction.control.terminate(AmqpError(ROLLBACK, description))


def _retire(
    connection: LinkHost,
    transaction: Transaction,
    deliveries: list[Delivery],
    outcome: DeliveryState | None,
    settled: bool,
) -> None:
    conflict = False
    for delivery in deliveries:
        consumer, entry = delivery.link.context, delivery.context
        if not isinstance(entry, Entry) or entry.state != ACQUIRED:
            continue
        work = entry.enlistment
        if isinstance(work, Enlistment) and work.transaction is not transaction:
            conflict = True
            work.settled = work.settled or settled
            continue
        transaction.retire(consumer, delivery, entry, outcome, settled)
    transaction.record_activity()
    if conflict:
        # A delivery must not be in two transactions: "the control link MUST be terminated" (AMQP 4.4.2). The other
        # deliveries of this disposition roll back with it.
        _end_control(transaction, "a delivery of another transaction was given an outcome in this one")


def _refuse_unknown(connection: LinkHost, deliveries: list[Delivery], settled: bool) -> None:
    """Handle an outcome in an unknown transaction: requeue the messages and close their links with the error."""
    settlement = connection.broker.settlement
    links: dict[OutgoingLink, None] = {}
    for delivery in deliveries:
        consumer, entry = delivery.link.context, delivery.context
        if isinstance(entry, Entry) and entry.state == ACQUIRED and settled:
            if isinstance(entry.enlistment, Enlistment):
                entry.enlistment.settled = True
            else:
                default = consumer.default_outcome
                settlement.apply_default(consumer, entry, None if isinstance(default, Accepted) else default, seen=True)
        if isinstance(consumer, OutgoingLink):
            links[consumer] = None
    error = AmqpError(UNKNOWN_ID, "the disposition names a transaction that this connection does not have")
    for consumer in links:
        if consumer.ended:
            consumer.abandon_unsettled()
        else:
            consumer.detach(error)
