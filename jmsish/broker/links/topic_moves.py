"""Move the subscriptions and publishers of a topic from ``amq.topic`` to the exchange that the topic has been given.

The addresses ``NAME`` and ``NAME/KEY`` are keys of ``amq.topic`` until there is an exchange ``NAME``. A subscription
that stayed behind would miss new messages, and its returning subscriber would replace it as one to another topic.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from jmsish.broker.common.errors import Rejection
from jmsish.broker.config.bindings import TOPIC
from jmsish.broker.links.authorization import LinkDenied, check_bindings, record_link_denied
from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.links.outgoing import OutgoingLink
from jmsish.broker.links.prefixes import read_terminus
from jmsish.broker.nodes.filters import Filters
from jmsish.broker.nodes.registry import NodeRegistry, Topic
from jmsish.broker.nodes.subscriptions import Subscription, SubscriptionSpec
from jmsish.broker.queues.queue import Queue


def move_topics(nodes: NodeRegistry) -> None:
    """Move whatever uses ``amq.topic`` through an address that now leads to another exchange."""
    default = nodes.exchanges.topic
    previous: dict[Queue, SubscriptionSpec] = {}
    for subscription in list(nodes.subscriptions):
        spec = subscription.spec
        if spec.exchange is default and (topic := _find_moved(nodes, subscription.source.address, spec.topic)):
            previous[subscription.queue] = spec
            _move_subscription(subscription, topic)
    for link in list(default.publishers):
        if isinstance(link, IncomingLink) and link.topic is not None:
            if topic := _find_moved(nodes, read_terminus(nodes, link.target).address, link.topic.key):
                link.move_to(topic)
    # Unbind last. A blocked publisher would get credit if its exchange led to no queue for a moment.
    for queue, spec in previous.items():
        nodes.freezes.write(default, partial(_unbind, queue, spec))
    nodes.exchanges.routes_changed()


def _find_moved(nodes: NodeRegistry, address: str | None, key: str | None) -> Topic | None:
    """Return the new meaning of an address that stood for a key of ``amq.topic``, or None if it still does."""
    if address is None or key is None or nodes.exchanges.get(key.partition("/")[0]) is None:
        return None
    try:
        topic = nodes.resolve(address, TOPIC)
    except Rejection:
        return None
    return topic if isinstance(topic, Topic) and topic.exchange is not nodes.exchanges.topic else None


def _move_subscription(subscription: Subscription, topic: Topic) -> None:
    """Give a subscription the bindings that its subscriber would get now."""
    _, bindings = Filters.parse(subscription.source.filter).for_exchange(topic.exchange.type, topic.key)
    subscription.spec = replace(subscription.spec, exchange=topic.exchange, bindings=bindings)
    subscription.queue.definition_changed()
    subscription.bind()
    # The new bindings can match more than a consumer may receive, since some exchanges ignore keys.
    for consumer in list(subscription.queue.consumers.values()):
        if isinstance(consumer, OutgoingLink) and not (consumer.by_name or consumer.ended):
            try:
                check_bindings(consumer.connection, topic, bindings)
            except LinkDenied as denied:
                record_link_denied(consumer.connection, consumer.link, denied)
                consumer.detach(denied.error)
                consumer.connection.schedule_output()


def _unbind(queue: Queue, spec: SubscriptionSpec) -> None:
    if not queue.deleted:
        for binding in spec.bindings:
            spec.exchange.unbind(queue, binding.key)
