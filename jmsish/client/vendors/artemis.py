"""The redelivery workaround for Artemis."""

from __future__ import annotations

from contextlib import suppress

from jmsish.client.operations import Procedure, StepFuture
from jmsish.client.redelivery import Requeue
from jmsish.errors import OperationTimeoutError

SETTLE_SECONDS = 0.01
"""How long to wait after a drain that Artemis did not answer, because messages used up the credit.

Artemis works on that drain in the background. Credit that arrives meanwhile can fetch a later message ahead of the
returned ones. No frame marks the end of that work. A transaction needs no pause, because its discharge comes between.
"""


class DrainTwice(Requeue):
    """Drains again with one credit, to fetch a message that the first drain may have left behind.

    Artemis can respond to a drain after it has assigned a large message to the link, but before the first frame. It
    sends that message when it next gets credit, ahead of any that were requeued in the meantime.
    """

    counts_unsettled = False  # Two of its threads race to close the consumer, and only one of them counts.

    def after_drain(self, deadline: float | None) -> Procedure[None]:
        drain, session = self.consumer.drain, self.consumer.session
        link = drain.link
        # A closing consumer can skip this: when its link detaches, Artemis requeues that message in order.
        if self.consumer.closing or link is None or not (link.attached and link.remote_attached):
            return
        if not drain.used_all_credit:
            link.flow(1)
            yield from drain.wait(drain.start(link), deadline)
        if drain.used_all_credit and session.controller is None:
            with suppress(OperationTimeoutError):
                yield StepFuture(), session.connection.request_deadline(SETTLE_SECONDS)
