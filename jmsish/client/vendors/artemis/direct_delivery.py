"""Ends a queue's direct delivery for a consumer that closes, and so cannot look ahead for what it has returned.

The next session knows nothing of the returned messages, so a new one could overtake them. A detach ends direct
delivery, but only if its link has a message:

    The closing consumer's link                        What gives a detach that message
    detaches at once, and has unread messages          they stay on the link
    detaches at once, and has none                     the link fetches one
    stays attached, with messages that are tied to it  those stay on the link
    stays attached, without such messages              a spare link fetches one; see `spare`

A message is *tied* to a link if no other consumer could get it before the detach.
"""

from __future__ import annotations

from jmsish.client.consumer import ClientConsumer
from jmsish.client.operations import Procedure
from jmsish.client.vendors.artemis.awaited import AwaitedMessages
from jmsish.client.vendors.artemis.peek import peek_first
from jmsish.client.vendors.artemis.stranding import fetch_until
from jmsish.codec import DecodeError
from jmsish.codec.message import GROUP_ID, GROUP_SEQUENCE, peek_properties
from jmsish.engine.delivery import Delivery

_END_OF_GROUP = 0xFFFFFFFF
"""A JMSXGroupSeq of -1, with which a message frees its group for any consumer."""


def list_tied(consumer: ClientConsumer) -> list[Delivery]:
    """Return the unread messages of a closing consumer that are tied to its link."""
    session, subscription = consumer.session, consumer.subscription
    if not (session.connection.vendor.closes_without_release and _may_read_ahead(consumer)):
        return []
    if subscription is not None and not subscription.shared:
        return list(consumer.buffer)
    # Another consumer of the session keeps the order by itself, and `group-rebalance` can give it the groups.
    if session.siblings.of(consumer):
        return []
    try:
        groups = {each: peek_properties(each.payload, GROUP_ID, GROUP_SEQUENCE) for each in consumer.buffer}
    except DecodeError:
        return []
    ended = [group for group, sequence in groups.values() if sequence == _END_OF_GROUP]
    return [each for each, (group, _) in groups.items() if group is not None and group not in ended]


def can_fetch_for_detach(consumer: ClientConsumer) -> bool:
    """Return whether a link has no message for its detach, and may fetch one."""
    session = consumer.session
    if consumer.buffer or not session.connection.vendor.closes_without_release:
        return False
    # A successor keeps the order by itself, and would get the later messages while this link held the first.
    readers = session.siblings.consumers_of([consumer.source_key])
    if not session.closed and any(each is not consumer for each in readers):
        return False
    # Only a transacted session can read a special queue safely, so any other need not spare one.
    return _can_fetch_unasked(consumer) if session.transaction is None else _may_read_ahead(consumer)


def fetch_for_detach(consumer: ClientConsumer, returned: AwaitedMessages, deadline: float | None) -> Procedure[None]:
    """Fetch a message for the detach that must follow, unless another consumer has begun to take the returned ones.

    That consumer would get the fetched message behind later ones. Only a browser can show it without that harm.
    """
    if len(returned) > 1 and consumer.subscription is None:
        head = yield from peek_first(consumer, lambda: deadline)
        if head is not None and not any(map(returned.is_first, head)):
            return
    if can_fetch_for_detach(consumer):
        consumer.drain.announce_requeue()
        consumer.drain.expect_message()
        yield from fetch_until(consumer, lambda: bool(consumer.buffer), 1, lambda: deadline)


def _may_read_ahead(consumer: ClientConsumer) -> bool:
    """Return whether a consumer may fetch messages that nobody has asked for, from a queue that outlives it.

    A program without prefetch may be reading a queue that deletes or copies what a detach returns.
    """
    return consumer.prefetch > 0 and _can_fetch_unasked(consumer)


def _can_fetch_unasked(consumer: ClientConsumer) -> bool:
    """Return the same as `_may_read_ahead`, whatever the prefetch."""
    link = consumer.link
    if link is None or not link.attached or consumer.credit.link_replaced:
        return False
    if link.stream_threshold:  # A streamed body could outlast the call.
        return False
    # A holder, such as a worker, decides for itself what it reads ahead.
    return consumer.holder is None and not consumer.browsing and consumer.source_key is not consumer
