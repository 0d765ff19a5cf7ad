"""Finds the next message that an Artemis queue has for a consumer, without using that consumer's link.

Another consumer's drain cannot show that, because a non-destructive queue keeps every message for every consumer. A
fetch and a release would put a second copy into such a queue.

A queue is browsed. A subscription cannot be, since the name of its queue depends on the broker's settings. It gets a
further consumer instead, whose detach returns a message without a count, a delay or a copy.
"""

from __future__ import annotations

from collections.abc import Callable

from jmsish.client.consumer import ClientConsumer
from jmsish.client.operations import Interrupted, Procedure
from jmsish.errors import JMSError, JMSSecurityError

Deadlines = Callable[[], float | None]
"""Returns the deadline for the next response of the broker."""


def peek_first(consumer: ClientConsumer, deadlines: Deadlines) -> Procedure[list[bytes] | None]:
    """Return a list with the first message, if any, that a new consumer like this would get. None means a failure."""
    connection, queue = consumer.session.connection, consumer.destination
    has_ended = consumer.link is None or not consumer.session.is_active
    if has_ended or queue in connection.unbrowsable:
        return None
    peek = _Peek(consumer)
    try:
        return (yield from peek.fetch_first(deadlines))
    except JMSError as error:
        if isinstance(error, JMSSecurityError) and peek.browsing:
            connection.unbrowsable.add(queue)
        return None
    finally:
        peek.abandon()


class _Peek(ClientConsumer):
    """A link for one drain. The application never hears of it, and a reconnect does not restore it."""

    def __init__(self, model: ClientConsumer) -> None:
        super().__init__(
            model.session, model.destination, prefetch=0, selector=model.selector, subscription=model.subscription
        )
        self.browsing = model.subscription is None

    def fetch_first(self, deadlines: Deadlines) -> Procedure[list[bytes] | None]:
        self.request_link()
        yield self.attached, deadlines()
        if (link := self.link) is None:
            return None
        self.drain.announce_requeue()  # This discards a body that would be streamed.
        yield from self.drain.wait(self.drain.start(link, credit=1), deadlines())
        return [each.payload for each in self.buffer] if self.link is link else None

    def fail_and_report(self, error: JMSError) -> None:
        self.fail(error)

    def on_interrupted(self, interruption: Interrupted) -> None:
        self.fail(interruption)
