"""Ends a queue's direct delivery for a consumer that closes, and so cannot look ahead for what it has returned.

The next session knows nothing of the returned messages, so a new one could overtake them. A detach ends direct
delivery, but only if its link has a message. A link without one therefore fetches one first.
"""

from __future__ import annotations

from jmsish.client.consumer import ClientConsumer
from jmsish.client.operations import Procedure
from jmsish.client.vendors.artemis.sweep import may_read_ahead


def can_fetch_for_detach(consumer: ClientConsumer) -> bool:
    """Return whether a link has no message for its detach, and may fetch one."""
    if consumer.buffer or not consumer.session.connection.vendor.closes_without_release:
        return False
    return may_read_ahead(consumer)


def fetch_for_detach(consumer: ClientConsumer, deadline: float | None) -> Procedure[None]:
    """Fetch a message for the detach that must follow."""
    consumer.drain.announce_requeue()
    yield from consumer.drain.wait(consumer.drain.start(consumer.link, credit=1), deadline)
