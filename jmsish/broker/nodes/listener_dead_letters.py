"""Finds the queue for the dead letter of a worker's listener on ``EXCHANGE/KEY``.

Such a listener sends to the queue ``EXCHANGE/KEY.dead``, but that address leads to the exchange too. A client cannot
choose a better name, because it cannot tell an exchange from the first part of a topic such as ``sensors/room``.

    The exchange would route the letter to                 It goes to
    the listener itself, as a fanout does                  the queue ``EXCHANGE/KEY.dead``
    no queue, or only subscribers that also get ``KEY``    the same
    any other queue                                        the exchange, since a binding collects such letters

That applies only to a dead letter whose sender subscribes to ``EXCHANGE/KEY``. Otherwise the key is an ordinary one.
"""

from __future__ import annotations

from jmsish.broker.common.header_match import property_reader
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.exchanges.traversal import Traversal
from jmsish.broker.nodes.registry import NodeRegistry, Topic
from jmsish.broker.nodes.subscriptions import Subscriber
from jmsish.broker.queues.message_parser import address_of
from jmsish.broker.queues.queue import Queue

_SUFFIX = ".dead"
_read_origin = property_reader(frozenset({"jmsish_original_destination"}))


def find_dead_letter_queue(nodes: NodeRegistry, topic: Topic, payload: bytes, sender: Subscriber) -> Queue | None:
    """Return the queue for a message to an exchange, or None if the exchange is to route the message.

    Raises:
        Rejection: The queue is missing, and may not be created.
        GateClosed: An exchange on the route is frozen.
    """
    if topic.published or topic.key is None or not topic.key.endswith(_SUFFIX) or not _is_dead_letter(payload):
        return None
    exchange = topic.exchange
    source_key = topic.key.removesuffix(_SUFFIX)
    own = _find_subscriptions(nodes, sender, exchange, source_key)
    if not own:
        return None
    reached = _find_targets(exchange, topic.key, payload, sender)
    # These would take the letter for another event. One with a selector may have asked for just such letters.
    subscriptions = map(nodes.subscriptions.of, _find_targets(exchange, source_key, payload, sender))
    bystanders = {each.queue for each in subscriptions if each is not None and each.selects is None}
    if reached - bystanders and not reached & own:
        return None
    name = f"{exchange.name}/{topic.key}"
    return nodes.queues.get(name) or nodes.auto_create(name, sender.permissions)


def _is_dead_letter(payload: bytes) -> bool:
    """Return whether a message names its origin or, like the smallest form of a dead letter, has no address."""
    address, _ = address_of(payload)
    return address is None or bool(_read_origin(payload))


def _find_subscriptions(nodes: NodeRegistry, connection: Subscriber, exchange: Exchange, key: str) -> set[Queue]:
    """Return the queues of a connection's plain subscriptions to ``EXCHANGE/KEY``."""
    address = f"{exchange.name}/{key}"
    return {each.queue for each in nodes.subscriptions if each.origin is connection and each.source.address == address}


def _find_targets(exchange: Exchange, key: str, payload: bytes, sender: Subscriber) -> set[Queue]:
    """Return the queues that a message would reach, without counting it."""
    traversal = Traversal(key, payload, 0, sender)
    traversal.follow(exchange)
    return traversal.queues
