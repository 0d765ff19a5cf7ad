"""Receives several messages in one call.

A batch has three steps. It waits for one message, as `receive` does, but leaves that unread. It then fills the buffer.
Its last step delivers all the messages without a wait, so a call that ends early has taken none.

One bad message fails its whole batch, and a crash counts against every message that has arrived. Two rules keep that
from condemning the others:

    A redelivered message comes alone.
    No further message is requested until the first is known to be new.
"""

from __future__ import annotations

from contextlib import suppress

from jmsish.client.consumer import KEEP_UNREAD, ClientConsumer
from jmsish.client.operations import Interrupted, Procedure
from jmsish.client.receive import FINAL_POLL_SECONDS, receive
from jmsish.client.requeue import drain_and_requeue
from jmsish.engine.delivery import Delivery
from jmsish.errors import OperationTimeoutError
from jmsish.modes import AcknowledgeMode
from jmsish.profiles.profile import DRAIN


class Batch:
    """One call of ``receive_many``."""

    def __init__(self, size: int, linger: float) -> None:
        self.deliveries: list[Delivery] = []
        """What has been delivered. The caller can still find it here if an interrupt follows the last step."""
        self._size = size
        self._linger = linger
        self._is_kept = False
        """Whether the latest message has been left unread."""

    def receive(self, consumer: ClientConsumer, deadline: float | None, wait: bool) -> Procedure[None]:
        """Deliver the batch. `deadline` and `wait` apply to its first message, as for `receive.receive`."""
        if consumer.user is not None and consumer.user.adopt_batch_prefetch():
            yield from _return_prefetched(consumer, deadline)
        first = yield from receive(consumer, deadline, wait, self._keep_if_batch_is_short)
        if not self._is_kept:
            self._deliver(consumer, first)
            return
        try:
            yield from _fill_buffer(consumer, self._size, consumer.session.connection.now + self._linger)
            # Anything can have happened to the first message meanwhile, such as its expiry or a lost connection.
            if not consumer.closing:
                self._deliver(consumer, (yield from receive(consumer, deadline, wait)))
        except GeneratorExit:
            raise
        except BaseException:
            consumer.credit.end_reservation()
            raise
        consumer.credit.end_reservation()

    def _deliver(self, consumer: ClientConsumer, first: Delivery | None) -> None:
        """Add the first message, and the buffered ones that may accompany it."""
        if first is None:
            return
        self.deliveries.append(first)
        if not _may_start_batch(first):
            return
        self._is_kept = False
        for _ in range(self._size - 1):
            delivery = consumer.deliver_next(self._keep_if_alone)
            if delivery is None or self._is_kept:
                return
            self.deliveries.append(delivery)

    def _keep_if_batch_is_short(self, first: Delivery) -> object:
        is_short = len(first.link.context.buffer) + 1 < self._size
        self._is_kept = is_short and _may_start_batch(first)
        return KEEP_UNREAD if self._is_kept else None

    def _keep_if_alone(self, delivery: Delivery) -> object:
        if _may_share_batch(delivery):
            return None
        self._is_kept = True
        return KEEP_UNREAD


def _may_share_batch(delivery: Delivery) -> bool:
    """Return False for a redelivery, an unreadable message (whose count is 0), or a body that the next would end."""
    return bool(delivery.context.delivery_count == 1) and delivery.stream is None


def _may_start_batch(delivery: Delivery) -> bool:
    # Artemis does not count the deliveries of a large message, which would so form the same batch after every crash.
    # The margin is there because the broker measures a message as it was sent.
    limit = delivery.link.context.session.connection.vendor.max_counted_bytes
    is_counted = limit is None or len(delivery.payload) <= limit * 7 // 8
    return is_counted and _may_share_batch(delivery)


def _fill_buffer(consumer: ClientConsumer, size: int, until: float) -> Procedure[None]:
    """Wait until the buffer has `size` messages, or until `until` has passed and the broker has no more."""
    session = consumer.session
    connection = session.connection
    link = consumer.link
    assert link is not None
    if link.stream_threshold:
        return  # Any wait would read a streamed body into memory.
    # The estimate of the messages' size is refined only while it limits the credit.
    consumer.credit.budget.set_prefetch(max(consumer.prefetch, size))
    session.siblings.note_prefetching(consumer)

    def count_room() -> int:
        is_delivering = connection.started and session.is_ready and not (consumer.closing or consumer.is_blocked)
        may_get_credit = consumer.link is link and not consumer.drain.withholds_credit
        return consumer.credit.count_room(size) if is_delivering and may_get_credit else 0

    def drain() -> Procedure[bool]:
        count = len(consumer.buffer)
        if (room := count_room()) > 0:
            if not connection.profile.has(DRAIN):  # The request that replaces a drain grants nothing.
                consumer.credit.ask_for(size)
            yield from consumer.credit.drain_once(limit, credit=room)
        return len(consumer.buffer) > count or count_room() <= 0

    def catch_up() -> Procedure[None]:
        consumer.credit.ask_for(size)
        yield session.round_trip(), limit

    while count_room() > 0 and not connection.has_passed(until):
        consumer.credit.ask_for(size)
        yield from consumer.wait_for_delivery(until, has_demand=False)

    # The drain fetches a backlog, and takes back the credit that is left. A slow broker only makes the batch shorter.
    limit = connection.request_deadline(FINAL_POLL_SECONDS)
    try:
        with suppress(OperationTimeoutError):
            while count_room() > 0:
                earlier_empty_drain = link.empty_drain
                has_fetched = yield from consumer.drain.fetch(drain, catch_up)
                has_emptied = link.empty_drain != earlier_empty_drain and not connection.vendor.answers_drains_early
                if has_emptied or not has_fetched:
                    return  # A further drain would follow a sender.
    finally:
        consumer.credit.replenish()


def _return_prefetched(consumer: ClientConsumer, deadline: float | None) -> Procedure[None]:
    """Give back what was prefetched before the first batch. Where that would harm the messages, batches use them up."""
    session = consumer.session
    connection = session.connection
    link = consumer.link
    if link is None or not consumer.may_hold_unread or consumer.drain.withholds_credit:
        return
    # The broker has deleted a pre-settled message, and a router may have no queue to return one to.
    if session.mode is AcknowledgeMode.NONE or (connection.behind_router and session.transaction is None):
        return
    if consumer.closing or session.streamed_body is not None:
        return
    at_most = None if deadline is None else max(deadline - connection.now, FINAL_POLL_SECONDS)
    limit = connection.request_deadline(at_most)
    with suppress(OperationTimeoutError, Interrupted):  # The receive that follows knows how to treat an outage.
        if consumer.redelivery.can_release and not connection.vendor.closes_without_release:
            # An oversized message ends the link once the buffer is empty, so the earlier ones would never be received.
            if link.max_message_size:
                yield from consumer.credit.drain_once(limit)
            if consumer.link is link and not consumer.is_blocked:
                yield from drain_and_requeue(session, [consumer], limit)
        elif _may_replace_link(consumer):
            yield from connection.vendor.replace_link(consumer, link, limit)


def _may_replace_link(consumer: ClientConsumer) -> bool:
    """Return whether a detach would return the unread messages in order and uncounted, and affect nothing else."""
    vendor = consumer.session.connection.vendor
    if consumer.has_unfinished or not consumer.attached.done():
        return False
    # A subscription that is not durable could end with the link.
    if consumer.subscription is not None and (not consumer.is_durable or vendor.counts_subscription_stops):
        return False
    return vendor.closes_without_release or consumer.can_release_by_detaching
