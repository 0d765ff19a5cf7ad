"""The redelivery workaround for Artemis."""

from __future__ import annotations

from jmsish.client.operations import Procedure
from jmsish.client.redelivery import Requeue


class DrainTwice(Requeue):
    """Drains again with one credit, to fetch a message that the first drain may have left behind.

    Artemis can respond to a drain after it has assigned a large message to the link, but before the first frame. It
    sends that message when it next gets credit, ahead of any that were requeued in the meantime.
    """

    def after_drain(self, deadline: float | None) -> Procedure[None]:
        drain = self.consumer.drain
        link = drain.link
        # A closing consumer can skip this: when its link detaches, Artemis requeues that message in order.
        if self.consumer.closing or drain.used_all_credit:
            return
        if link is not None and link.attached and link.remote_attached:
            link.flow(1)
            yield from drain.wait(drain.start(link), deadline)
