"""Returns messages to the broker, and ends the drains that this needs however the call ends.

A requeue has three steps, which preserve the order. It drains the affected consumers so that nothing is in flight,
returns all messages in arrival order, and only then grants credit again. Commit, rollback, recover and close all work
this way. They differ in how the messages that the application has received go back: by a disposition, or by rolling
back the transaction. `redelivery` lists the brokers that need another algorithm.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from jmsish.client.consumer import ClientConsumer
from jmsish.client.operations import Procedure
from jmsish.engine.delivery import Delivery

if TYPE_CHECKING:
    from jmsish.client.session import ClientSession


class RequeueOperation:
    """One requeue, as a context manager. Its exit returns the messages if `finish` has not, and ends the drains."""

    def __init__(self, session: ClientSession, consumers: list[ClientConsumer]) -> None:
        self._session = session
        self._consumers = consumers
        self.failed: Sequence[Delivery] = ()
        """The messages that the application has received. Only these have their delivery count raised."""
        self._has_returned = False

    def __enter__(self) -> RequeueOperation:
        return self

    def __exit__(self, *exc_info: object) -> None:
        if not self._has_returned and (self._consumers or self.failed):
            self._return_messages()
        for consumer in self._consumers:
            consumer.end_drain()

    def drain(self, deadline: float | None) -> Procedure[None]:
        """Wait until nothing is in flight to the consumers. They get no credit until the requeue ends."""
        drains = [(consumer.drain, consumer.start_requeue()) for consumer in self._consumers]
        for drain, future in drains:
            yield from drain.wait(future, deadline)

    def confirm_drains(self, deadline: float | None) -> Procedure[None]:
        """Make sure that the broker has read the drains, if it needs that. A discharge has the same effect."""
        if any(consumer.redelivery.needs_round_trip for consumer in self._consumers):
            yield self._session.round_trip(), deadline

    def finish(self, deadline: float | None) -> Procedure[None]:
        """Return the messages after the drains. This waits only if the drains may have left messages behind."""
        self._return_messages()
        if (order := self._session.deliveries.order) is not None:
            yield from order.free_stranded(self._consumers, deadline)

    def _return_messages(self) -> None:
        self._has_returned = True
        # Last to first, because a message that its consumer keeps goes to the front of the buffer.
        returned = [each for each in reversed(self.failed) if not each.link.context.redelivery.keep_failed(each)]
        self._session.deliveries.return_to_broker(self._consumers, returned[::-1])
