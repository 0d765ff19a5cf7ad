"""Finds the queue for the dead letter of a worker's listener whose source or subscription is ``EXCHANGE/KEY``.

Such a listener sends to the queue ``EXCHANGE/KEY.dead``, but that address leads to the exchange too. A client cannot
choose a better name, because it cannot tell an exchange from the first part of a topic such as ``sensors/room``.

    The exchange would route the letter to                 It goes to
    the listener itself, as a fanout does                  the queue ``EXCHANGE/KEY.dead``
    no queue, or only subscribers that also get ``KEY``    the same
    any other queue                                        the exchange, since a binding collects such letters

The same goes for a listener on ``NAME`` if there is an exchange ``NAME.dead``. It applies only to a dead letter, and
only if a queue or subscription has that name or topic. Otherwise the address is an ordinary one.
"""

from __future__ import annotations

from jmsish.broker.common.header_match import property_reader
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.exchanges.traversal import Traversal
from jmsish.broker.nodes.registry import NodeRegistry, Topic
from jmsish.broker.nodes.subscriptions import Subscriber
from jmsish.broker.queues.message_parser import address_of, subject_of
from jmsish.broker.queues.queue import Queue

_SUFFIX = ".dead"
_read_origin = property_reader(frozenset({"jmsish_original_destination"}))


def find_dead_letter_queue(nodes: NodeRegistry, topic: Topic, payload: bytes, sender: Subscriber) -> Queue | None:
    """Return the queue for a message to an exchange, or None if the exchange is to route the message.

    Raises:
        Rejection: The queue is missing, and may not be created.
        GateClosed: An exchange on the route is frozen.
    """
    exchange = topic.exchange
    if topic.published or not (topic.key or exchange.name).endswith(_SUFFIX) or not _is_dead_letter(payload):
        return None
    name = exchange.name if topic.key is None else f"{exchange.name}/{topic.key}"
    own = _find_sources(nodes, sender, name.removesuffix(_SUFFIX))
    if not _read_origin(payload):  # other clients send ordinary messages without an address too
        own = {queue for queue in own if _receives_from(sender, queue)}
    if not own:
        return None
    reached = _find_targets(exchange, topic.key or subject_of(payload), payload, sender)
    would_loop = any(queue in own or queue.destination in own for queue in reached)
    if not would_loop and reached - _find_bystanders(nodes, topic, payload, sender):
        return None
    return nodes.queues.get(name) or nodes.auto_create(name, sender.permissions)


def _is_dead_letter(payload: bytes) -> bool:
    """Return whether a message names its origin or, like the smallest form of a dead letter, has no address."""
    address, _ = address_of(payload)
    return address is None or bool(_read_origin(payload))


def _find_sources(nodes: NodeRegistry, connection: Subscriber, name: str) -> set[Queue]:
    """Return the queues whose dead letters a worker on this connection would send to ``NAME.dead``."""
    queues = {queue for queue in nodes.queues.values() if _is_called(queue.name, name)}
    for each in nodes.subscriptions:
        if each.origin in (None, connection) and (each.name == name or _is_called(each.source.address, name)):
            queues.add(each.queue)
    return queues


def _receives_from(connection: Subscriber, queue: Queue) -> bool:
    return any(getattr(consumer, "connection", None) is connection for consumer in queue.consumers.values())


def _is_called(address: str | None, name: str) -> bool:
    """Return whether an address is this name, apart from the qualifiers that a worker leaves out of ``NAME.dead``."""
    if address is None or not address.endswith(name):
        return False
    return address == name or address.removesuffix(name).lower().endswith(("::", "/subscriptions/"))


def _find_bystanders(nodes: NodeRegistry, topic: Topic, payload: bytes, sender: Subscriber) -> set[Queue]:
    """Return the subscriptions' queues that would take the letter for another event with the source's key."""
    if topic.key is None:
        return set()
    queues = _find_targets(topic.exchange, topic.key.removesuffix(_SUFFIX), payload, sender)
    # A subscription with a selector may have asked for just such letters.
    return {each.queue for each in map(nodes.subscriptions.of, queues) if each is not None and each.selects is None}


def _find_targets(exchange: Exchange, key: str, payload: bytes, sender: Subscriber) -> set[Queue]:
    """Return the queues that a message would reach, without counting it."""
    traversal = Traversal(key, payload, 0, sender)
    traversal.follow(exchange)
    return traversal.queues
