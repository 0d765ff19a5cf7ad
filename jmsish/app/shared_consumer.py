"""Distributes the messages of one consumer among several receivers, which finish them one by one.

A message goes to the receiver that has been idle longest. It *waits* instead while an earlier message of its
`JMSXGroupID` is unfinished. The distributor grants the credit itself, so the consumer's own prefetch is 0.

A lost connection or a crash counts against every message that is held, waiting or not. So the distributor inspects each
redelivery when it arrives, and that message's history decides how many more are asked for.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import NamedTuple

from jmsish.client.consumer import ClientConsumer
from jmsish.client.held import HeldDeliveries, has_returns, read_group
from jmsish.client.operations import Procedure, StepFuture
from jmsish.client.prefetch import ByteBudget
from jmsish.client.receive import receive
from jmsish.codec.states import ACCEPTED, RELEASED
from jmsish.engine.delivery import Delivery
from jmsish.errors import OperationTimeoutError

_MAX_STRANDED = 3
_QUIET_SECONDS = 0.25


class Redelivery(NamedTuple):
    """What an inspection has found out about a message that has been delivered before."""

    max_held: int
    """How many redeliveries may be held at once, for as long as this is the latest message."""
    is_exclusive: bool = False
    """Whether nothing else is handed out until the message's receiver has called `make_unread` or has finished it."""
    is_near_deletion: bool = False
    """Whether the receiver will dead-letter the message unhandled, which is too urgent to wait for its group."""


class Distributor:
    """Hands out the deliveries of a consumer.

    The distributor holds one delivery for each receiver, plus `prefetch`, plus `extra_waiting`.

    Args:
        consumer: An attached consumer.
        held: The consumer's held deliveries.
        extra_waiting: How many messages may wait for their group before they count against the prefetch.
        inspect: Examines a delivery that has been delivered before.
    """

    def __init__(
        self,
        consumer: ClientConsumer,
        held: HeldDeliveries,
        extra_waiting: int,
        inspect: Callable[[Delivery], Redelivery],
    ) -> None:
        self.prefetch = 0
        self._consumer = consumer
        held.share()
        self._held = held
        self._link = consumer.link
        self._extra_waiting = extra_waiting
        self._inspect = inspect
        self._budget = ByteBudget(consumer.session.connection.options.prefetch_bytes, 0)
        self._receiver_count = 0
        self._unfinished: list[Delivery] = []
        """The deliveries that receivers have given up, until they are released."""
        self._releases_early = False
        self._idle: deque[Future[Delivery | None]] = deque()
        """The futures on which idle receivers wait, longest idle first."""
        self._handed_back: deque[Delivery] = deque()
        self._draining: Future[None] | None = None
        """Completes when the poll or `make_unread` that is using the link has ended."""
        self._is_making_unread = False
        self._groups: dict[object, deque[Delivery]] = {}
        """For each group that has an unfinished delivery, the deliveries that wait behind it."""
        self._group_of: dict[Delivery, object] = {}
        """The groups of the deliveries that receivers have."""
        self._ready: deque[object] = deque()
        """The groups whose first waiting delivery can be handed out."""
        self._waiting_count = 0
        self._redeliveries: dict[Delivery, Redelivery] = {}
        """The redeliveries that wait or that receivers have."""
        # The inspection of the latest message, or None if that was a first delivery. Redeliveries come first and
        # together, so the latest message is the best guess at the next. Until a message has arrived, assume the worst.
        self._latest: Redelivery | None = Redelivery(max_held=1, is_exclusive=True)
        self._exclusive: Delivery | None = None
        """The exclusive redelivery that has stopped the hand-out. Otherwise a burst would reach all idle receivers."""

    @property
    def is_closed(self) -> bool:
        """Whether no more messages are handed out. If the link was replaced, the waiting messages went back with it."""
        consumer = self._consumer
        # Without a link from the start, nothing would wake the receivers when a reconnect brings one.
        has_link = self._link is not None and consumer.link is self._link
        return consumer.closing or consumer.failure is not None or not has_link

    @property
    def has_backlog(self) -> bool:
        return bool(self._ready or self._consumer.buffer or self._handed_back)

    # Receivers

    def join(self) -> bool:
        """Add a receiver. Return False if the distributor has closed."""
        if self.is_closed:
            return False
        self._receiver_count += 1
        return True

    def leave(self, unfinished: Sequence[Delivery]) -> bool:
        """Remove a receiver, and close. Return True for the last receiver, which must release `take_unfinished`."""
        self.close()
        self.give_up(unfinished)
        self._receiver_count -= 1
        return not self._receiver_count

    def give_up(self, deliveries: Sequence[Delivery]) -> None:
        """Take over deliveries that will not be finished. Their groups do not go on in this consumer."""
        self._unfinished += deliveries
        self._release_unneeded()

    def take_unfinished(self) -> list[Delivery]:
        """After `close`, remove and return what no receiver will finish. Releasing all at once keeps the order."""
        given_up = [*self._unfinished, *self._handed_back]
        self._unfinished.clear()
        self._handed_back.clear()
        for delivery in given_up:
            self._group_of.pop(delivery, None)
        return [*given_up, *self._take_waiting()]

    def close(self) -> None:
        """Stop handing out messages. The messages that receivers already have can still be acknowledged."""
        self._consumer.begin_close()
        self.replenish()

    def release_early(self) -> Procedure[None]:
        """Close and withdraw the credit. From then on, release messages without waiting for the last receiver."""
        self.close()
        yield from self._drain_alone(self._withdraw_credit())
        self._releases_early = True
        self._release_unneeded()
        for _ in range(_MAX_STRANDED if self._consumer.redelivery.strands_messages else 0):
            if not (yield from self._drain_alone(self._fetch_stranded())):
                break

    def _fetch_stranded(self) -> Procedure[bool]:
        """Grant one credit for a message that the drain may have left behind, and release what arrives.

        Another drain could leave a message behind in turn, so it follows only if the queue has been quiet for a while.
        Return whether a message has arrived.
        """
        consumer, link = self._consumer, self._link
        # Once the last receiver has left, the link's detach returns such a message.
        if not self._receiver_count or link is None or consumer.link is not link:
            return False
        link.flow(1)
        deadline = consumer.session.connection.request_deadline(_QUIET_SECONDS)
        with suppress(OperationTimeoutError):
            # The consumer also wakes its waiter for other events. Only used credit shows that a message has come.
            while link.credit and self._receiver_count and consumer.link is link:
                arrival: Future[None] = StepFuture()
                consumer.replace_waiter(arrival)
                yield arrival, deadline
        has_arrived = not link.credit
        if self._receiver_count:
            yield from self._withdraw_credit()
            self._release_unneeded()
        return has_arrived

    def _withdraw_credit(self) -> Procedure[None]:
        consumer = self._consumer
        if consumer.failure is None:
            yield from consumer.credit.drain_once(consumer.session.connection.close_deadline())

    def _release_unneeded(self) -> None:
        """After `release_early`, release every message that no receiver has, unless its group is still busy here."""
        consumer = self._consumer
        if not self._releases_early:
            return
        if consumer.failure is not None or consumer.link is not self._link:
            return  # The messages have gone back with the link.
        self._held.release(self.take_unfinished())
        # Keep the successors of an unfinished message. If this process died, a successor that it had released could
        # overtake that message.
        busy_groups = set(self._group_of.values())
        kept = [each for each in consumer.buffer if busy_groups and read_group(consumer, each) in busy_groups]
        for delivery in kept:
            consumer.buffer.remove(delivery)
        consumer.session.deliveries.return_to_broker([consumer])
        consumer.buffer += kept

    # Receiving

    def receive_now(self) -> Delivery | None:
        """Return a message that has arrived and need not wait, or None."""
        delivery = self._take()
        self._grant_credit()
        return delivery

    def receive(self, arrival: Future[Delivery | None]) -> Procedure[Delivery | None]:
        """Wait for a message on the new future `arrival`. Return None at a close, or after `make_unread`."""
        self._idle.append(arrival)
        self.replenish()
        try:
            delivery: Delivery | None = arrival.result() if arrival.done() else (yield arrival, None)
            return delivery
        finally:
            if not arrival.done():
                self._idle.remove(arrival)

    def awaits(self, arrival: Future[Delivery | None] | None) -> bool:
        return arrival in self._idle

    def poll(self) -> Procedure[Delivery | None]:
        """Ask the broker for at most one message. Return None if there is none, or if it must wait for its group."""
        return self._drain_alone(self._poll())

    def _drain_alone[T](self, steps: Procedure[T]) -> Procedure[T]:
        """Run `steps` once no other drain is under way.

        The end of a drain grants credit. During a second drain, that credit could bring messages which would overtake
        the messages of the second drain.
        """
        while self._draining is not None:
            yield self._draining, None
        draining = self._draining = StepFuture()
        try:
            return (yield from steps)
        finally:
            self._draining = None
            draining.set_result(None)

    def _poll(self) -> Procedure[Delivery | None]:
        if (delivery := self._take()) is not None:
            return delivery
        has_stopped = self.is_closed or self._exclusive is not None
        if has_stopped or self._limit_window(1 + self._room()) <= 0:
            return None
        try:
            delivery = yield from receive(self._consumer, None, wait=False)
            return self._hand_out(delivery) if delivery is not None and self._admit(delivery) else None
        finally:
            self.replenish()  # The poll has drained the credit of the idle receivers.

    def add_prefetch(self, change: int) -> None:
        self.prefetch += change
        self._grant_credit()

    def acknowledge(self, deliveries: Sequence[Delivery]) -> None:
        """Accept the deliveries that are still held, and finish them all."""
        for delivery in deliveries:
            if self._held.holds(delivery):
                self._consumer.session.deliveries.settle(delivery, ACCEPTED)
        self.finish(deliveries)

    def finish(self, deliveries: Iterable[Delivery]) -> bool:
        """Forget deliveries that are no longer held, and let their groups go on. Return whether to flush."""
        for delivery in deliveries:
            self._finish(delivery)
        # An idle receiver can go on if a group has become ready, or if a finished redelivery has made room for another.
        if has_news := bool(self._idle and (self._ready or self._latest is not None)):
            self.replenish()
        self._release_unneeded()
        return has_news or self._releases_early

    def hand_back(self, delivery: Delivery) -> None:
        """Give an unfinished delivery to the next receiver, ahead of all others. Its group goes on waiting."""
        self._handed_back.append(delivery)
        self.replenish()
        self._release_unneeded()

    def make_unread(self, given_back: Sequence[Delivery], steps: Procedure[None]) -> Procedure[None]:
        """Make `given_back` and the waiting messages unread again, and run `steps`, which release or reorder them.

        The idle receivers then get None, so that each checks again whether it may receive.
        """
        return self._drain_alone(self._make_unread(given_back, steps))

    def _make_unread(self, given_back: Sequence[Delivery], steps: Procedure[None]) -> Procedure[None]:
        if self.is_closed:
            self._unfinished += given_back
            return
        for delivery in given_back:
            self._group_of.pop(delivery, None)
        deliveries = [*given_back, *self._take_waiting()]
        for delivery in deliveries:
            self._redeliveries.pop(delivery, None)
        self._held.mark_unread(deliveries)
        self._is_making_unread = True
        try:
            yield from steps
        finally:
            self._is_making_unread = False
            self._exclusive = None
            while self._idle:
                self._idle.popleft().set_result(None)

    def _take_waiting(self) -> list[Delivery]:
        """Remove and return the waiting deliveries, which the caller must release."""
        waiting = [delivery for deliveries in self._groups.values() for delivery in deliveries]
        self._groups = {group: deque() for group in self._group_of.values()}
        self._ready.clear()
        self._waiting_count = 0
        return waiting

    def _on_wake_up(self, waiter: Future[None]) -> None:
        """React to a delivery or a close, while receivers are idle."""
        if self.is_closed:
            self.replenish()
        else:  # Replenish later: further deliveries may have used credit without being in the buffer yet.
            self._consumer.session.connection.needs_credit.add(self)

    def replenish(self) -> None:
        """Give the idle receivers what there is, grant credit, and arrange to be called again when more arrives."""
        idle = self._idle
        consumer = self._consumer
        # After a close, every idle receiver gets None, which ends its wait.
        while idle and ((delivery := self._take()) is not None or self.is_closed):
            idle.popleft().set_result(delivery)
        if idle and consumer.waiter is None:
            waiter: Future[None] = StepFuture()
            waiter.add_done_callback(self._on_wake_up)
            consumer.replace_waiter(waiter)
        self._grant_credit()

    def _take(self) -> Delivery | None:
        """Return the next delivery to hand out. Handed-back deliveries go first, then ready groups, then arrivals."""
        # Nothing may join an exclusive redelivery, or overtake the messages that `make_unread` has put back.
        if self.is_closed or self._exclusive is not None or self._is_making_unread:
            return None
        if self._handed_back:
            return self._handed_back.popleft()
        consumer = self._consumer
        while self._ready:
            group = self._ready.popleft()
            waited = self._groups[group].popleft()
            self._waiting_count -= 1
            self._group_of[waited] = group
            if not self._held.holds(waited):  # The broker has taken the message back while it waited.
                consumer.session.deliveries.settle(waited, RELEASED)
            elif consumer.session.deliveries.decode_or_discard(consumer, waited):  # Unless it has expired.
                return self._hand_out(waited)
            else:
                consumer.session.deliveries.adjust_unsettled(consumer, -1)
            self._finish(waited)
        while (delivery := consumer.receive_now()) is not None:
            if self._admit(delivery):
                return self._hand_out(delivery)
        return None

    def _admit(self, delivery: Delivery) -> bool:
        """Take over a delivery that the consumer has just received. Return False if it must wait for its group."""
        self._held.received.pop()
        self._budget.record(len(delivery.payload))
        message = delivery.context
        is_redelivered = message.delivery_count > 1 or has_returns(message)
        redelivery = self._latest = self._inspect(delivery) if is_redelivered else None
        if redelivery is not None:
            self._redeliveries[delivery] = redelivery
            if redelivery.is_near_deletion:
                return True
        if (group := message._read_group()) is None:
            return True
        if group in self._groups:
            self._groups[group].append(delivery)
            self._waiting_count += 1
            return False
        self._groups[group] = deque()
        self._group_of[delivery] = group
        return True

    def _hand_out(self, delivery: Delivery) -> Delivery:
        if delivery in self._redeliveries and self._redeliveries[delivery].is_exclusive:
            self._exclusive = delivery
            # The messages that have arrived since are about to be taken back, so this message counts as the latest
            # again.
            self._latest = self._redeliveries[delivery]
        return delivery

    def _finish(self, delivery: Delivery) -> None:
        """Forget a delivery that is no longer held, and let its group go on."""
        if self._redeliveries:
            self._redeliveries.pop(delivery, None)
            if delivery is self._exclusive:
                self._exclusive = None
        if (group := self._group_of.pop(delivery, None)) is None:
            return
        if self._groups[group]:
            self._ready.append(group)
        else:
            del self._groups[group]

    # Credit

    def _room(self) -> int:
        """Return how many more messages may be held, besides one for each idle receiver."""
        return min(self.prefetch + self._extra_waiting, self._budget.max_messages) - self._waiting_count

    def _limit_window(self, window: int) -> int:
        """Reduce a number of messages to ask for, if they are likely to be redeliveries."""
        return window if self._latest is None else min(window, self._latest.max_held - len(self._redeliveries))

    def _grant_credit(self) -> None:
        consumer = self._consumer
        link = None if consumer.is_blocked else self._link
        # The window is at most this large. While more than three quarters of that is granted or buffered, skip the
        # rest.
        largest = len(self._idle) + self.prefetch
        if link is None or link.credit + len(consumer.buffer) > largest - (largest >> 2):
            return
        # Ask for no message that `_take` would refuse, and leave a drain to end.
        if self._exclusive is not None or self._is_making_unread or self.is_closed or consumer.drain.withholds_credit:
            return
        prefetch = consumer.redelivery.limit_prefetch(min(self.prefetch, self._budget.max_messages), False)
        window = self._limit_window(len(self._idle) + min(prefetch, self._room()))
        if self._latest is not None and self._latest.is_exclusive:
            window = min(window, len(self._idle), 1)  # The next message must arrive alone, for its inspection.
        free = window - link.credit - len(consumer.buffer)
        if free > 0 and free >= window >> 2:  # Grant at least a quarter of the window, to keep flow frames rare.
            consumer.credit.set_prefetch(0)  # After an empty poll, the consumer would otherwise release what arrives.
            link.flow(window - len(consumer.buffer))
