"""The workarounds for how ActiveMQ Classic treats returned messages.

Classic does not requeue a message that is released or rolled back. It sends the message to the same link again, behind
any others that it has already assigned to that link. With a backlog, returning messages therefore reorders them.

Since they would come back to the same consumer anyway, the client does not return them until the consumer closes. It
keeps its prefetch buffer and puts failed messages back at the front. A message that was accepted in a transaction can
no longer be kept, so a transacted session sends its acceptances only at the commit.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from jmsish.client.redelivery import Requeue
from jmsish.engine.delivery import Delivery
from jmsish.profiles.profile import REQUEUES

if TYPE_CHECKING:
    from jmsish.client.consumer import ClientConsumer


class RedeliverLocally(Requeue):
    """Keeps the buffer until the consumer closes, and puts failed messages back into it."""

    keeps_buffer = True
    can_release = False
    accepts_at_commit = True

    def __init__(self, consumer: ClientConsumer) -> None:
        super().__init__(consumer)
        self._failed_ids: set[int] = set()

    @property
    def releases_by_detaching(self) -> bool:
        """A release changes the order of unread messages, and the end of a session counts against them.

        A failed message needs that count, because Classic has not heard of its failure.
        """
        return not any(delivery.id in self._failed_ids for delivery in self.consumer.buffer)

    def keep_failed(self, delivery: Delivery) -> bool:
        if not self.consumer.can_buffer_again(delivery):
            return False
        buffer = self.consumer.buffer
        if not buffer or buffer[0].id not in self._failed_ids:  # Failed messages come first, so none is left.
            self._failed_ids.clear()
        self._failed_ids.add(delivery.id)
        self.consumer.buffer_again(delivery)
        return True

    def limit_prefetch(self, prefetch: int, has_sibling: bool) -> int:
        return 0 if has_sibling else prefetch  # Unread messages could not be handed over to the sibling.


def choose_redelivery(consumer: ClientConsumer) -> Requeue:
    """Redeliver locally, unless bodies may be streamed, which can be read only once, or the broker does requeue."""
    link = consumer.link
    assert link is not None
    if link.stream_threshold or REQUEUES in link.remote_offered_capabilities:
        return Requeue(consumer)
    return RedeliverLocally(consumer)
