"""Applies an access policy's ``sources`` and ``targets`` to RabbitMQ's bindings and wildcards.

A policy lists addresses, but a binding has only names. Any address of the exchange or the queue therefore permits it.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import quote

from jmsish.broker.config.acl import AddressPredicate
from jmsish.broker.config.bindings import FANOUT, HEADERS
from jmsish.broker.config.exchanges import AMQ_TOPIC
from jmsish.broker.emulation.rabbitmq_arguments import SUBSCRIPTION
from jmsish.broker.emulation.rabbitmq_queue import declaration_of
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.links.authorization import may_receive_key, may_send
from jmsish.broker.management.interfaces import ManagedConnection
from jmsish.broker.queues.queue import Queue

_ENCODED_HASH: Final = re.compile(r"(?<=[./])%23(?![^.])")


def hides_wildcard(sources: AddressPredicate, address: str) -> bool:
    """Return whether an address has an encoded ``#`` where the policy allows any one word, but not several."""
    return sources(_ENCODED_HASH.sub("*", address)) and not sources(_ENCODED_HASH.sub("*.#", address))


def may_read_exchange(connection: ManagedConnection, exchange: Exchange, key: str) -> bool:
    """Return whether a connection may receive what an exchange routes with a binding key."""
    if may_receive_key(connection, exchange, key):
        return True
    # These types ignore the key, so the policy must allow every key.
    if exchange.type in (FANOUT, HEADERS):
        key = "#"
    whole = _list_addresses(["/exchanges", "/exchange"], exchange.name)
    addresses = whole + _list_addresses(whole, key)
    if exchange.name == AMQ_TOPIC:
        addresses += _list_addresses(["/topic"], key)
    sources = connection.permissions.sources
    return any(sources(address) and not hides_wildcard(sources, address) for address in addresses)


def may_write_queue(connection: ManagedConnection, queue: Queue) -> bool:
    """Return whether a connection may route messages to a queue."""
    addresses = [queue.name, *_list_addresses(["/queues", "/queue", "/amq/queue"], queue.name)]
    if queue.owner is connection or any(may_send(connection, address) for address in addresses):
        return True
    # As on the bundled broker, a subscriber needs nothing in targets.
    return SUBSCRIPTION in declaration_of(queue).arguments and any(map(connection.permissions.sources, addresses))


def _list_addresses(prefixes: list[str], name: str) -> list[str]:
    """Append a name to each prefix, both with and without percent-encoding of its punctuation."""
    spellings = {quote(name, safe=safe) for safe in ("", "!$&'()*+,;=:@", "!$&'()*+,;=:@#")}
    return [f"{prefix}/{spelling}" for prefix in prefixes for spelling in spellings]
