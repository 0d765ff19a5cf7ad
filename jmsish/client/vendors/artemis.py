"""The redelivery workaround for Artemis."""

from __future__ import annotations

from jmsish.client.operations import Procedure
from jmsish.client.redelivery import Requeue
from jmsish.client.vendor import Vendor
from jmsish.client.vendors.artemis_admin import ArtemisAdmin


class DrainTwice(Requeue):
    """Drains again with one credit, to fetch a message that the first drain may have left behind.

    Artemis can respond to a drain after it has assigned a large message to the link, but before the first frame. It
    sends that message when it next gets credit, ahead of any that were requeued in the meantime.
    """

    strands_messages = True

    @property
    def needs_round_trip(self) -> bool:
        # Artemis applies all frames of one read before it acts on the first. A drain that shares a read with the
        # outcomes and the new credit would use that credit to send a later message ahead of the returned ones.
        return self.consumer.drain.may_be_unread and not self.consumer.closing

    def after_drain(self, deadline: float | None) -> Procedure[None]:
        drain = self.consumer.drain
        link = drain.link
        # A closing consumer can skip this: when its link detaches, Artemis requeues that message in order.
        if self.consumer.closing or link is None or not (link.attached and link.remote_attached):
            return
        if not drain.may_be_unread:
            link.flow(1)
            yield from drain.wait(drain.start(link), deadline)


VENDOR = Vendor(
    redelivery=DrainTwice,
    queue_admin=ArtemisAdmin,
    limits_deliveries=True,
    max_counted_bytes=102_400,
    stalls_on_groups=True,
    shares_commits=True,
    refuses_before_rollback=True,
)
