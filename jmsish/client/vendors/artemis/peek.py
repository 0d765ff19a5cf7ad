"""Finds the next message that an Artemis queue has for a consumer, without using that consumer's link.

Another consumer's drain cannot show that, because a non-destructive queue keeps every message for every consumer. A
fetch and a release would put a second copy into such a queue.

A queue is browsed. A subscription cannot be, since the name of its queue depends on the broker's settings. It gets a
further consumer instead, whose detach returns a message without a count, a delay or a copy.
"""

from __future__ import annotations

from collections.abc import Callable

from jmsish.client.consumer import ClientConsumer
from jmsish.client.operations import Procedure
from jmsish.client.vendors.artemis.spare import SpareLink
from jmsish.errors import JMSError, JMSSecurityError

Deadlines = Callable[[], float | None]
"""Returns the deadline for the next response of the broker."""


def peek_first(consumer: ClientConsumer, deadlines: Deadlines) -> Procedure[list[bytes] | None]:
    """Return a list with the first message, if any, that a new consumer like this would get. None means a failure."""
    connection, queue = consumer.session.connection, consumer.destination
    if consumer.link is None or queue in connection.unbrowsable:
        return None
    spare = SpareLink(consumer)
    spare.browsing = consumer.subscription is None
    try:
        spare.request_link()
        yield spare.attached, deadlines()
        if (link := spare.link) is None:
            return None
        spare.drain.announce_requeue()  # This discards a body that would be streamed.
        yield from spare.fetch_one(deadlines())
        return [each.payload for each in spare.buffer] if spare.link is link else None
    except JMSError as error:
        if isinstance(error, JMSSecurityError) and spare.browsing:
            connection.unbrowsable.add(queue)
        return None
    finally:
        spare.abandon()
