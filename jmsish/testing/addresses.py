"""The names under which ``sent`` finds a message. One queue or topic can have several addresses."""

from __future__ import annotations

from contextlib import suppress
from copy import copy
from typing import NoReturn

from jmsish.broker.common.errors import Rejection
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.exchanges.gates import GateClosed
from jmsish.broker.nodes.registry import KINDS, NodeRegistry
from jmsish.broker.nodes.registry import Topic as ResolvedTopic
from jmsish.client.vendors import vendor_of
from jmsish.codec.conditions import NOT_FOUND
from jmsish.destination import Destination, Prefixes, Queue, Topic, name_on_wire, wire_name
from jmsish.profiles.table import PROFILES


def name_topic(exchange: str, key: str | None) -> Topic:
    """Return the usual name of an exchange and a routing key."""
    if not key:
        return Topic(exchange)
    return Topic(key if exchange == "amq.topic" else f"{exchange}/{key}")


def list_names(nodes: NodeRegistry, destination: Destination) -> set[Destination]:
    """Return a destination with and without the profile's prefix, and as the broker resolves it. Hold its lock."""
    kind = Topic if destination.is_topic else Queue  # a temporary one is recorded as an ordinary one
    prefixes = _read_prefixes(nodes)
    address = wire_name(destination, prefixes)
    plain_name = name_on_wire(address, destination.kind_byte, prefixes)
    names: set[Destination] = {kind(destination.name), kind(address), kind(plain_name)}
    with suppress(Rejection, GateClosed):
        node = _copy_for_lookup(nodes).resolve(_encode_target(nodes, address), KINDS[destination.capability])
        names.add(name_topic(node.exchange.name, node.key) if isinstance(node, ResolvedTopic) else Queue(node.name))
    return names


def _encode_target(nodes: NodeRegistry, address: str) -> str:
    if not isinstance(nodes, EmulatedNodes):
        return address
    return vendor_of(PROFILES[nodes.emulation.name]).encode_target(address)


def _read_prefixes(nodes: NodeRegistry) -> Prefixes:
    if not isinstance(nodes, EmulatedNodes):
        return "", ""
    profile = PROFILES[nodes.emulation.name]
    queue, topic = nodes.emulation.prefixes or (profile.queue_prefix, profile.topic_prefix)
    return (queue, topic, profile.encoded) if profile.encoded else (queue, topic)


def _copy_for_lookup(nodes: NodeRegistry) -> NodeRegistry:
    """Return a registry that has the profile's own rules for addresses, but creates and remembers nothing."""
    lookup = copy(nodes)
    tables = {name: value.copy() for name, value in vars(nodes).items() if isinstance(value, dict)}
    vars(lookup).update(tables, _create=_refuse, _bind=_refuse)
    return lookup


def _refuse(*arguments: object) -> NoReturn:
    raise Rejection(NOT_FOUND, "a look-up changes nothing")
