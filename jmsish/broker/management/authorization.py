"""Checks address permissions for management requests that reroute or reveal messages.

Bindings, queue redirects, alternate exchanges and dead-letter addresses move messages without a link, so the checks
made at attach never see them. Without the checks here, a user could use them to get around the ``sources`` and
``targets`` lists of the user's group. Administrators (``may_manage = true``) are exempt, since they can change those
lists.
"""

from __future__ import annotations

from collections.abc import Iterable

from jmsish.broker.links.authorization import may_receive_key, may_send
from jmsish.broker.management.request import FORBIDDEN, ManagementError
lazy from jmsish.broker.exchanges.exchange import Exchange
lazy from jmsish.broker.management.interfaces import ManagedConnection
lazy from jmsish.broker.queues.queue import Queue


def check_targets(connection: ManagedConnection | None, addresses: Iterable[str]) -> None:
    """Require permission to send to each address."""
    if connection is None or connection.permissions.may_administer:
        return
    for address in addresses:
        if not may_send(connection, address):
            raise _forbidden(connection, f"to route messages to {address!r}", "send there")


def check_may_bind(connection: ManagedConnection | None) -> None:
    """Require ``may_bind`` for the binding changes of an operation that does not otherwise need it."""
    if connection is not None and not connection.permissions.may_bind:
        raise _forbidden(connection, "to change bindings", "bind (needs may_bind)")


def check_binding(connection: ManagedConnection | None, exchange: Exchange, key: str, target: str) -> None:
    """Require permission to receive from the exchange with this binding key, and to send to the bound ``target``."""
    if connection is None or connection.permissions.may_administer:
        return
    if not may_receive_key(connection, exchange, key):
        raise _forbidden(connection, f"to bind {exchange.name!r} with the key {key!r}", "receive from it")
    check_targets(connection, (target,))


def check_redirect(connection: ManagedConnection | None, *queues: str) -> None:
    """Require permission to send to and receive from both queues of a redirect, which swaps their incoming messages."""
    if connection is None or connection.permissions.may_administer:
        return
    for queue in queues:
        if not connection.permissions.sources(queue):
            raise _forbidden(connection, f"to redirect {queue!r}", "receive from it")
    check_targets(connection, queues)


def check_browse(connection: ManagedConnection | None, queue: Queue) -> None:
    """Require the same access as a browser's link, even from an administrator, because the response holds bodies."""
    if connection is None or connection.temporaries.owns(queue.name):
        return
    if queue.owner is not None and queue.owner is not connection:
        raise ManagementError(FORBIDDEN, f"only the connection that created {queue.name!r} may browse it")
    if not connection.permissions.sources(queue.name):
        raise _forbidden(connection, f"to browse {queue.name!r}", "receive from it")


def _forbidden(connection: ManagedConnection, action: str, permission: str) -> ManagementError:
    permissions = connection.permissions
    return ManagementError(
        FORBIDDEN,
        f"the user {permissions.user!r} is not allowed {action}: the group {permissions.group!r} may not {permission}",
    )
