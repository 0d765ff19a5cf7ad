"""Keeps a changed listener from discarding or stranding the messages of its subscription.

In JMS, subscribing with another topic or selector deletes the old subscription with its backlog (JMS 3.1, 8.3.3).
"""

from __future__ import annotations

import logging
import re
from contextlib import suppress

from jmsish._api.dead_letters import name_on_broker
from jmsish.app.aio.worker.client import Client, read_link_name
from jmsish.app.routing import Listener, Source
from jmsish.client.subscriptions import Subscription
from jmsish.client.vendors.subscription_lookup import StoredSubscription, look_up_subscription
from jmsish.destination import Destination, Queue
from jmsish.errors import IllegalStateError, JMSError, UnsupportedFeatureError
from jmsish.message import ObjectMessage
from jmsish.profiles.profile import SELECTORS

_log = logging.getLogger("jmsish.app")

# A quoted string or name, a word or number, or any other character.
_TOKEN = re.compile(r"""'(?:[^']|'')*'|"(?:[^"]|"")*"|[\w$.]+|\S""")


class BacklogAtRisk(IllegalStateError):
    """Subscribing would discard messages."""


def name_subscription(client: Client, source: Source) -> str | None:
    """Return a subscription's name on the broker, if the source has one."""
    if not source.subscription:
        return source.subscription
    subscription = Subscription(source.subscription, durable=source.durable, shared=source.shared)
    return name_on_broker(client.core, subscription)


async def protect_backlog(client: Client, source: Source) -> str | None:
    """Return the selector with which to attach to a durable subscription.

    Raises:
        BacklogAtRisk: The subscription has another topic or selector, and holds messages.
    """
    name = source.subscription
    assert name is not None
    if source.selector is not None and not client.profile.has(SELECTORS):
        return source.selector  # the subscription will be refused anyway, so it can discard nothing

    def is_same(stored: StoredSubscription) -> bool:
        has_same_selector = _TOKEN.findall(stored.selector or "") == _TOKEN.findall(source.selector or "")
        return has_same_selector and stored.topic == source.destination and not stored.no_local

    try:
        stored = await client.run(look_up_subscription(client.core, name, source.destination, is_same))
    except UnsupportedFeatureError as error:
        _log.warning(
            "cannot check the subscription %r, so a changed topic or selector discards its messages: %s", name, error
        )
        return source.selector
    if stored is None:
        return source.selector
    if is_same(stored):
        return stored.selector  # the broker compares the text, so even other spacing would replace the subscription
    old = "another topic" if stored.topic is None else Source(stored.topic, stored.selector).describe()
    if stored.has_messages:
        raise BacklogAtRisk(
            f"the subscription {name!r} to {old} holds messages, which subscribing to {source.describe()} would "
            "discard: give the new listener another subscription name, keep the old listener until its backlog is "
            f"empty, and then unsubscribe {name!r}"
        )
    _log.warning(
        "the subscription %r to %s has no message to deliver, so one to %s replaces it", name, old, source.describe()
    )
    return source.selector


async def warn_of_stranded_retries(client: Client, listener: Listener) -> None:
    """Warn if a listener without ``retry="requeue"`` has a retry queue, left from a time when it had that setting."""
    queue = listener.facts.retry_queue
    assert queue is not None
    is_stranded = False
    with suppress(JMSError):  # the user may lack the permission to ask
        if client.declares:  # retries may be in the delay queues, so even an empty queue matters
            info = await client.declare(lambda declarer: declarer.queues.find(queue.name))
            is_stranded = info is not None
        elif client.vendor.has_own_management and client.core.is_direct:
            is_stranded = await _has_messages(client, queue)
    if is_stranded:
        _log.warning(
            "%s does not read %s, where retry='requeue' may have left messages: run it with that setting until no "
            "retry is left, and then delete the queue",
            *(listener.name, queue),
        )


async def _has_messages(client: Client, queue: Destination) -> bool:
    """Return whether a queue has messages. Ask the management node, because a consumer would create the queue."""
    async with await client.connection.create_session() as session:
        node = Queue("$management")
        request = ObjectMessage({})
        consumer = await session.create_consumer(node)
        if (link_name := read_link_name(consumer)) is None:
            return False
        request.jms_reply_to = Queue(link_name)  # the link's name is also its target address
        producer = await session.create_producer(node)
        await producer.send(request, properties={"operation": "READ", "type": "queue", "name": queue.name})
        response = await consumer.receive(client.options.request_timeout)
        return response is not None and isinstance(response.body, dict) and bool(response.body.get("depth"))
