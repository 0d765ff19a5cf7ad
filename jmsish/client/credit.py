"""How many messages a consumer asks the broker for: its credit, and the drains that take credit back.

The *window* is the most messages that may be buffered or in flight. It is normally the consumer's `prefetch`, as far as
`prefetch_bytes` allows. Two kinds of consumer get credit only on *demand*, while a receive or a listener waits:

- A consumer without prefetch *reserves* one message for each wait, and gives back what arrives after the wait.
- *Siblings* share a session and a queue, so an idle one must not hold messages that another is waiting for. A sibling's
  window starts at one, doubles whenever the application empties the buffer, and returns to one when unread messages
  are released.
"""

from __future__ import annotations

from concurrent.futures import Future

from jmsish.client.operations import Procedure
from jmsish.client.prefetch import ByteBudget
from jmsish.engine.delivery import Delivery
from jmsish.engine.link import ReceiverLink
from jmsish.errors import MessageFormatError
lazy from jmsish.client.consumer import ClientConsumer


class ConsumerCredit:
    """Grants and revokes the credit of one consumer's link."""

    def __init__(self, consumer: ClientConsumer) -> None:
        self._consumer = consumer
        self._session = consumer.session
        self.budget = ByteBudget(consumer.session.connection.options.prefetch_bytes, consumer.prefetch)
        self.has_demand = False
        """Whether a receive has found the buffer empty, and waits."""
        self.is_idle = False
        """Whether `end_reservation` has run since the consumer last got credit."""
        self.link_replaced = False
        """Whether a reconnect or reattach has replaced the link since the last drain started.

        If so, the buffer holds messages from the new link, which has not been drained.
        """
        self._prepared_link: ReceiverLink | None = None
        """The link whose attach the consumer has handled. A newer link gets no credit before that."""
        self._sibling_window = 1
        self._release_after: Future[None] | None = None
        """The latest round trip that the release of an unwanted message waits for."""

    def on_link_prepared(self, link: ReceiverLink) -> None:
        self._prepared_link = link

    def on_interrupted(self) -> None:
        self._prepared_link = None
        self.link_replaced = True
        self.reset_window()

    def on_flow(self) -> None:
        """Handle a flow frame from the broker."""
        consumer = self._consumer
        if consumer.drain.withholds_credit:
            consumer.drain.update(consumer.link)
            return
        self.replenish()  # The response to a cancelled drain may have used up credit that is still needed.
        if self.is_idle:
            self.release_unwanted()

    # The window

    @property
    def max_prefetched(self) -> int:
        """How many unread messages `prefetch` and `prefetch_bytes` allow."""
        return min(self._consumer.prefetch, self.budget.max_messages)

    @property
    def has_waiting_listener(self) -> bool:
        """Whether the consumer has a listener that is not running at the moment."""
        return self._consumer.listening and self._session.listeners.running is not self._consumer

    def set_prefetch(self, prefetch: int) -> None:
        """Change the prefetch. Lowering it leaves the buffer and the granted credit."""
        self._consumer.prefetch = prefetch
        self.is_idle = False
        self.budget.set_prefetch(prefetch)
        self.replenish()

    def record_size(self, delivery: Delivery) -> None:
        """Adapt the window to the size of a message that has arrived."""
        self.budget.record(len(delivery.payload))
        if not delivery.link.credit or not self.budget.is_limiting:
            self._session.connection.needs_credit.add(self)

    def widen_window(self) -> None:
        """Double a sibling's window, because the application has emptied the buffer."""
        self._sibling_window = min(self._sibling_window * 2, self._consumer.prefetch or 1)

    def reset_window(self) -> None:
        self._sibling_window = 1

    def compute_window(self) -> int:
        """Return how many messages may currently be buffered or in flight."""
        consumer = self._consumer
        session = self._session
        if consumer.closing or consumer.drain.withholds_credit:
            return 0
        if not session.connection.was_started or consumer.link is not self._prepared_link:
            return 0
        if self.is_paused:
            return 0
        has_sibling = session.siblings.has_sibling(consumer)
        prefetch = consumer.redelivery.limit_prefetch(self.max_prefetched, has_sibling)
        forgoes_prefetch = session.transaction is not None and session.transaction.forgoes_prefetch
        if forgoes_prefetch and not consumer.browsing:
            prefetch = 0
        if consumer.check_delivery is not None and prefetch > 1:
            prefetch = 1  # If the check ends the link, that would count against other messages in flight.
        if prefetch <= 0:
            is_waiting = self.has_demand or self.has_waiting_listener
            return 1 if is_waiting and session.connection.started else 0
        if has_sibling:
            return min(self._sibling_window, prefetch) if self.has_demand or consumer.listening else 0
        return prefetch

    # Granting

    def replenish(self) -> None:
        """Top up the link's credit to fill the window.

        To keep flow frames rare, this does nothing until a quarter of the window is free.
        """
        consumer = self._consumer
        link = consumer.link
        if link is None or consumer.is_blocked:
            consumer.fail_if_oversized_is_due()
            return
        outstanding = link.credit + len(consumer.buffer)
        # The window is at most `prefetch`, so most calls need not compute it.
        if outstanding > consumer.prefetch - (consumer.prefetch >> 2) or not link.remote_attached:
            return
        window = self.compute_window()
        free = window - outstanding
        if free > 0 and free >= window >> 2:
            connection = self._session.connection
            if connection.is_handling_events:  # Later events can bring deliveries that have used credit already.
                connection.needs_credit.add(self)
                return
            link.flow(window - len(consumer.buffer))
            self.is_idle = False
            self._session.siblings.note_prefetching(consumer)
        elif link.current is not None and link.drain:
            consumer.drain.resume_delivery(link)

    def replace(self) -> None:
        """Make up for a delivery that has used credit, possibly the only one, but will never be received."""
        self._session.connection.needs_credit.add(self)
        if self._consumer.holder is not None:
            self._consumer.wake_receiver()  # The holder may grant the credit itself.

    def ask_for(self, count: int) -> None:
        """Grant credit once for messages that will be received at once, so that only `prefetch_bytes` limits it."""
        consumer = self._consumer
        link = consumer.link
        if link is None or link is not self._prepared_link:
            return
        is_stopped = consumer.closing or consumer.drain.withholds_credit or consumer.is_blocked
        if not is_stopped and (credit := self.count_room(count)) > link.credit:
            self.is_idle = False
            link.flow(credit)

    def count_room(self, count: int) -> int:
        """Return how many more messages may be requested, for a buffer that is to hold `count`."""
        limit = self.budget.max_messages if self._consumer.check_delivery is None else 1
        return min(count, limit) - len(self._consumer.buffer)

    def grant_once(self) -> None:
        """Grant the credit of a waiting receive, without renewing it when it is used."""
        self.has_demand = True
        self.replenish()
        self.has_demand = False

    def grant_with_drain(self, link: ReceiverLink) -> None:
        """Start a drain of a link without credit, whose own frame grants one credit to a waiting receive."""
        consumer = self._consumer
        self.has_demand = True
        has_room = link.remote_attached and self.compute_window() > len(consumer.buffer)
        self.has_demand = False
        if has_room:
            self.is_idle = self.link_replaced = False
            consumer.drain.start(link, credit=1)
            self._session.siblings.note_prefetching(consumer)

    # Draining

    def start_drain(self, credit: int = 0) -> Future[None]:
        """Start a drain, or join the one in progress."""
        drain = self._consumer.drain
        if drain.future is not None:
            return drain.future
        self.link_replaced = False
        return drain.start(self._consumer.link, credit=credit)

    def start_requeue(self) -> Future[None]:
        """Start the drain that precedes a requeue. If an unread message is still streaming in, discard its body."""
        consumer = self._consumer
        consumer.drain.announce_requeue()
        arriving = None if consumer.link is None else consumer.link.current
        if arriving is not None and arriving in consumer.buffer:
            self._session.deliveries.discard_body(arriving)
        return self.start_drain()

    def drain_once(self, deadline: float | None = None, credit: int = 0) -> Procedure[None]:
        """Fetch what the broker has for the link's credit, or `credit`. Wait until `deadline` or `request_timeout`."""
        drain = self._consumer.drain
        future = self.start_drain(credit)
        try:
            yield from drain.wait(future, deadline or self._session.connection.request_deadline())
        finally:
            drain.end()

    def end_drain(self) -> None:
        """Grant credit again, or detach a closed consumer that only the drain has kept attached."""
        consumer = self._consumer
        consumer.drain.end()
        self.replenish()
        # While a closed consumer is still listed, its close is running, and will detach it.
        if consumer.closed and consumer not in self._session.consumers:
            consumer.detach_if_unused()

    @property
    def is_paused(self) -> bool:
        """Whether an unattended drain of the consumer's queue stops its deliveries."""
        return bool(self._session.unattended_drains) and self.find_pause() is not None

    def find_pause(self) -> Future[None] | None:
        """Return a future for the end of an unattended drain of the consumer's queue, if any; see `requeue`."""
        source = self._consumer.source_key
        return next((end for other, end in self._session.unattended_drains.items() if other.source_key == source), None)

    # Without prefetch

    @property
    def _wants_message(self) -> bool:
        return self._session.connection.started and (self.has_demand or self._consumer.listening)

    def receive_on_demand(self, receive: Procedure[Delivery | None]) -> Procedure[Delivery | None]:
        """Run a receive, and end its reservation if it returns no message."""
        try:
            delivery = yield from receive
        except GeneratorExit, MessageFormatError:  # `receive_body` keeps a message of another type first in line.
            raise
        except BaseException:
            self.has_demand = False
            self.end_reservation()
            raise
        if delivery is None:
            self.end_reservation()
        return delivery

    def end_reservation(self) -> None:
        """Give back the credit or the message that a consumer without prefetch got for a wait that has ended.

        This does not wait for the broker, so a message may still arrive. The consumer then calls `release_unwanted`.
        """
        consumer = self._consumer
        link = consumer.link
        reserves_on_demand = not (consumer.prefetch or consumer.browsing or consumer.closing)
        if not reserves_on_demand or link is None:
            return
        if self._wants_message:
            return
        self.is_idle = True
        has_credit = link.credit > 0 and link.attached
        is_draining = link.drain or consumer.drain.withholds_credit
        if has_credit and not is_draining:
            consumer.drain.request(link)
        self.release_unwanted()

    def release_unwanted(self) -> None:
        """Return the messages of an idle consumer without prefetch, so that another consumer can get them."""
        consumer = self._consumer
        if self._wants_message or not consumer.buffer:
            return
        has_own_queue = consumer.source_key is consumer  # No other consumer could get the message.
        if has_own_queue or not consumer.redelivery.can_release:
            return
        if self._session.connection.behind_router:
            return  # The router may have no queue to return it to, and would fail its send.
        if consumer.redelivery.needs_round_trip:
            round_trip = self._release_after = self._session.round_trip()
            round_trip.add_done_callback(self._release_if_idle)
        else:
            self._release_if_idle(self._release_after)

    def _release_if_idle(self, round_trip: Future[None] | None) -> None:
        consumer = self._consumer
        if round_trip is not self._release_after:
            return  # The release waits for a later round trip.
        if not self.is_idle or self._wants_message:
            return
        link = consumer.link
        if link is not None and (link.credit or link.current is not None):
            return  # The rest of a batch is in flight, and would overtake the released messages.
        # A pre-settled message would be lost, and a streamed one could be released only after its last frame.
        can_release_all = all(each.complete and not each.remote_settled for each in consumer.buffer)
        if can_release_all and not consumer.drain.withholds_credit:
            self.link_replaced = False
            self._session.deliveries.return_to_broker([consumer])
