"""Enforce a connection's permissions on links: their number, their addresses and the messages they carry.

Most checks run once, at attach. Two run per message, and only if the permissions require it: the check of the address
in a message sent on an anonymous link, and the check of a message's user-id.

Addresses are checked exactly as the peer wrote them (``orders``, ``prices``, ``prices/eu.fr``). Coordinator links
are always allowed and not counted. The management node has its own permission, ``may_manage``. A connection may
always use the temporary nodes that it created.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Any, Final

from jmsish.broker.common.errors import Rejection
from jmsish.broker.common.log_limiter import shortened
from jmsish.broker.common.names import MANAGEMENT
from jmsish.broker.config.acl import AddressPredicate
from jmsish.broker.config.bindings import FANOUT, HEADERS
from jmsish.broker.config.exchanges import AMQ_TOPIC
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.queues.message_parser import MessageParser
from jmsish.broker.queues.queue import Arrival
from jmsish.codec.conditions import INVALID_FIELD, RESOURCE_LIMIT_EXCEEDED, UNAUTHORIZED_ACCESS
from jmsish.codec.message import USER_ID, bare_offset, property_at
from jmsish.codec.message.sections import check_order
from jmsish.codec.states import AmqpError
from jmsish.codec.termini import Coordinator, Source, Target
lazy from jmsish.broker.links.interfaces import AddressSubject, PolicySubject
lazy from jmsish.broker.nodes.dynamic import NodeOptions
lazy from jmsish.broker.nodes.filters import SubscriptionBinding
lazy from jmsish.broker.nodes.registry import Topic
lazy from jmsish.broker.nodes.subscriptions import SubscriptionSpec
lazy from jmsish.broker.security.permissions import Permissions
lazy from jmsish.engine.link import Link

LINK_DISALLOWED: Final = "link disallowed by local policy"
SESSION_DISALLOWED: Final = AmqpError(RESOURCE_LIMIT_EXCEEDED, "session disallowed by local policy")
ALWAYS_LOGGED: Final = 10
"""How many denials of a connection are logged before logging becomes less frequent."""
_log = logging.getLogger("jmsish.broker")


class LinkDenied(Rejection):
    """Policy denies a link. The peer gets a generic description; the reason goes to the log."""

    def __init__(self, reason: str, condition: str = UNAUTHORIZED_ACCESS, description: str = LINK_DISALLOWED) -> None:
        super().__init__(condition, description)
        self.reason = reason


def should_log(denials: int) -> bool:
    """Return whether to log a connection's nth denial: the first ten, then the 100th, the 1,000th and so on."""
    return denials <= ALWAYS_LOGGED or 10 ** (len(str(denials)) - 1) == denials


def record_link_denied(connection: PolicySubject, link: Link, denied: Rejection) -> None:
    """Count and log a denied link. To keep a peer from flooding the log, shorten names and log only some denials."""
    permissions = connection.permissions
    connection.broker.denials.link_denied(permissions.vhost, sender=not link.is_sender)
    connection.links_denied = denials = connection.links_denied + 1
    if not should_log(denials):
        return
    role = "receiver" if link.is_sender else "sender"
    reason = denied.reason if isinstance(denied, LinkDenied) else denied
    _log.warning(
        "denied the %s %r from %s (%s): %s%s",
        role, shortened(link.name), connection.peer, _describe_user(permissions), shortened(str(reason)),
        _count_suffix("links", denials),
    )  # fmt: skip


def record_session_denied(connection: PolicySubject, count: int) -> None:
    """Count and log a session that was denied because the connection already has ``count`` sessions."""
    permissions = connection.permissions
    connection.broker.denials.session_denied(permissions.vhost)
    connection.sessions_denied = denials = connection.sessions_denied + 1
    if should_log(denials):
        _log.warning(
            "denied a session from %s (%s): the connection has %d sessions; the limit is %d%s",
            connection.peer, _describe_user(permissions), count, permissions.max_sessions,
            _count_suffix("sessions", denials),
        )  # fmt: skip


def _describe_user(permissions: Permissions) -> str:
    return f"user {shortened(permissions.user)!r}, group {permissions.group!r}, vhost {permissions.vhost!r}"


def _count_suffix(role: str, denials: int) -> str:
    if denials < ALWAYS_LOGGED:
        return ""
    return f" ({denials} {role} denied on this connection; further denials are counted but rarely logged)"


def check_link_limits(connection: PolicySubject, link: Link) -> None:
    """Reject a link that exceeds the limits on link count or name length."""
    limits = connection.broker.config.limits
    if limits.max_links and connection.engine.remote_link_count > limits.max_links:
        # A broker limit rather than a policy decision. It is not logged, because a flood would log every frame.
        connection.broker.denials.link_denied(connection.permissions.vhost, sender=not link.is_sender)
        raise Rejection(
            RESOURCE_LIMIT_EXCEEDED, f"a connection may have at most {limits.max_links} links (limits.max_links)"
        )
    length = len(link.name.encode())
    if length > limits.max_name_length:
        text = f"the link name has {length} bytes; the limit is {limits.max_name_length} (limits.max_name_length)"
        raise Rejection(INVALID_FIELD, text, {"field": "name"})
    permissions = connection.permissions
    limit = permissions.max_receivers if link.is_sender else permissions.max_senders
    if limit is None or isinstance(link.remote_target, Coordinator):
        return
    if connection.engine.remote_link_count <= limit:
        return  # skip counting, which is slow with thousands of links
    count = connection.count_links(receivers=link.is_sender)
    if count >= limit:
        role = "receivers" if link.is_sender else "senders"
        raise LinkDenied(f"the connection has {count} {role}; the limit is {limit}", RESOURCE_LIMIT_EXCEEDED)


def check_source(connection: AddressSubject, source: Source) -> None:
    """Require permission to receive from a source."""
    permissions = connection.permissions
    if source.dynamic:
        _check_dynamic(permissions)
    elif source.address is not None and not permissions.sources(source.address):
        if not connection.temporaries.owns(source.address):
            raise LinkDenied(f"not permitted to receive from {source.address!r}")


def check_bindings(connection: AddressSubject, topic: Topic, bindings: Sequence[SubscriptionBinding]) -> None:
    """Require permission for the bindings that a subscription's filters add to its address.

    Permission for a whole exchange (``prices``) covers any binding. Fanout and headers exchanges ignore routing keys,
    so even an address with a key (``prices/eu``) can receive all their messages. It therefore needs permission for the
    whole exchange.
    """
    exchange, sources = topic.exchange, connection.permissions.sources
    if topic.key is None or sources(exchange.name) or connection.temporaries.owns(exchange.name):
        return
    if exchange.type in (FANOUT, HEADERS):
        raise LinkDenied(f"not permitted to receive from all of {exchange.name!r}, which ignores keys")
    for binding in bindings[1:]:  # the first is the address itself
        if not _allows_key(sources, exchange, binding.key):
            raise LinkDenied(f"not permitted to receive from {exchange.name}/{binding.key}, as the filter requests")


def check_superseded(connection: AddressSubject, name: str, spec: SubscriptionSpec) -> None:
    """Require permission to replace a subscription, which discards its messages.

    Subscription names are scoped by container id, which any client can choose, so the subscription may be another
    user's. The client must therefore be allowed to receive the messages that would be lost. ``spec`` describes the
    existing subscription.
    """
    if not all(may_receive_key(connection, spec.exchange, binding.key) for binding in spec.bindings):
        raise LinkDenied(f"not permitted to replace the subscription {name!r} to {spec}")


def may_receive_key(connection: AddressSubject, exchange: Exchange, key: str) -> bool:
    """Return whether the connection may receive the messages that an exchange routes with this binding key."""
    sources = connection.permissions.sources
    if sources(exchange.name) or connection.temporaries.owns(exchange.name):
        return True
    return exchange.type not in (FANOUT, HEADERS) and _allows_key(sources, exchange, key)


def _allows_key(sources: AddressPredicate, exchange: Exchange, key: str) -> bool:
    return sources(f"{exchange.name}/{key}") or (exchange.name == AMQ_TOPIC and sources(key))


def check_node_options(connection: AddressSubject, options: NodeOptions) -> None:
    """Require permission to send to the alternate exchange of a dynamic node."""
    if options.alternate is not None and not may_send(connection, options.alternate):
        raise LinkDenied(f"not permitted to send to the alternate exchange {options.alternate!r}")


def check_target(connection: AddressSubject, target: Target) -> None:
    """Require permission to send to a target."""
    permissions = connection.permissions
    if target.dynamic:
        _check_dynamic(permissions)
    elif target.address is None:
        if not permissions.allow_anonymous_sender:
            raise LinkDenied("not permitted to send without a target (allow_anonymous_sender)")
    elif not may_send(connection, target.address):
        raise LinkDenied(f"not permitted to send to {target.address!r}")


def check_management(connection: AddressSubject, *, receives: bool) -> None:
    """Require permission to use the management node."""
    permissions = connection.permissions
    if not permissions.may_use_management(permissions.sources if receives else permissions.targets):
        raise LinkDenied("not permitted to use management (may_manage)")


def may_send(connection: AddressSubject, address: str) -> bool:
    """Return whether the connection may send to an address."""
    permissions = connection.permissions
    if address == MANAGEMENT:
        return permissions.may_use_management(permissions.targets)
    return permissions.targets(address) or connection.temporaries.owns(address)


def _check_dynamic(permissions: Permissions) -> None:
    if not permissions.allow_dynamic_source:
        raise LinkDenied("not permitted to create dynamic nodes (allow_dynamic_source)")
    if not permissions.may_create:
        raise LinkDenied("not permitted to create queues (may_create)")


class UserCheckingParser(MessageParser):
    """A parser that rejects messages whose user-id differs from the authenticated user."""

    __slots__ = ("_user",)

    def __init__(self, now: Callable[[], float], user: str) -> None:
        super().__init__(now)
        self._user = user.encode()

    def read(self, payload: bytes) -> int | Arrival:
        bare = bare_offset(payload)
        user: Any = property_at(payload, bare, USER_ID)
        if user is not None and user != self._user:
            raise Rejection(UNAUTHORIZED_ACCESS, "the user-id of the message does not match the authenticated user")
        check_order(payload, bare)
        return super().read(payload)
