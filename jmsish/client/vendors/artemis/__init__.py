"""The workarounds for Artemis. `order` has those that span a session."""

from __future__ import annotations

from jmsish.client.connection import ClientConnection
from jmsish.client.redelivery import Requeue
from jmsish.client.vendor import Vendor
from jmsish.client.vendors.artemis.admin import ArtemisAdmin
from jmsish.client.vendors.artemis.order import ArtemisOrder


class ConfirmDrains(Requeue):
    """Makes sure that Artemis has read a drain before messages go back."""

    strands_messages = True

    @property
    def needs_round_trip(self) -> bool:
        # Artemis applies all frames of one read before it acts on the first. A drain that shares a read with the
        # outcomes and the new credit would use that credit to send a later message ahead of the returned ones.
        return self.consumer.drain.may_be_unread and not self.consumer.closing

    def limit_prefetch(self, prefetch: int, has_sibling: bool) -> int:
        order = self.consumer.session.deliveries.order
        return 0 if order is not None and order.limits_prefetch(self.consumer) else prefetch


def _wake_for_idle_consumers(connection: ClientConnection) -> None:
    """Wake each receive or listener that may be waiting for a message that is stranded at an idle consumer."""
    for consumer in connection.list_consumers():
        session, order = consumer.session, consumer.session.deliveries.order
        is_waiting = consumer.listening or consumer.waiter is not None
        if not is_waiting or order is None or not order.has_due_fetch(consumer, is_poll=False):
            continue
        consumer.wake_receiver()
        if consumer.listening and consumer not in session.held_up_listeners:
            session.held_up_listeners.append(consumer)
            session.wake_dispatcher()


VENDOR = Vendor(
    redelivery=ConfirmDrains,
    order_keeper=ArtemisOrder,
    on_tick=_wake_for_idle_consumers,
    queue_admin=ArtemisAdmin,
    answers_pipelined_close=False,
    limits_deliveries=True,
    max_counted_bytes=102_400,
    stalls_on_groups=True,
    shares_commits=True,
    refuses_before_rollback=True,
)
