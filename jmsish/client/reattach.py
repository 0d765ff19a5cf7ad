"""Decides whether to reattach a link that the broker has detached.

Some brokers detach idle links (Azure Service Bus does so after ten minutes). Reattaching has the same effects as a
reconnect: prefetched messages are redelivered, and the outcome of a send in flight is unknown.

A link redirect (Part 2, 2.8.17) is followed only within the same broker, because a link cannot leave its connection.
"""

from __future__ import annotations

from jmsish.client.interfaces import ConnectionContext
from jmsish.codec.conditions import DETACH_FORCED
from jmsish.codec.states import AmqpError

REDIRECT = "amqp:link:redirect"

MIN_IDLE_SECONDS = 1.0
"""A link that is detached again within this many seconds was probably not detached for being idle."""

MAX_RAPID_REATTACHES = 8
"""The most consecutive detaches, each within `MIN_IDLE_SECONDS` of the last, after which a link is still reattached.

A few are tolerated because advancing a test broker's virtual clock can cause real idle detaches in quick succession.
"""

MAX_REDIRECTS = 8


class ReattachPolicy:
    """Tracks the redirects and idle detaches of one producer or consumer."""

    def __init__(self, connection: ConnectionContext) -> None:
        self._connection = connection
        self._redirects = 0
        self._last_detach = float("-inf")
        self._rapid_detaches = 0
        self.redirect_address: str | None = None
        """The address that replaces the destination's after a redirect."""

    def forget_redirects(self) -> None:
        """Start from the destination's own address again, because a reconnect may reach another broker."""
        self.redirect_address, self._redirects = None, 0

    def should_reattach(self, error: AmqpError | None, was_attached: bool) -> bool:
        """Record a detach, and return whether to attach the link again.

        `was_attached` is false if the broker refused the attach, in which case only a redirect is followed. An
        established link is reattached only after a forced detach, which is how brokers end idle links.
        """
        if error is None:
            return False
        if was_attached:
            return error.condition == DETACH_FORCED and self._accept_idle_detach()
        return error.condition == REDIRECT and self._accept_redirect(error)

    def _accept_idle_detach(self) -> bool:
        connection = self._connection
        enabled = connection.options.reattach_idle_links
        if enabled is None:
            enabled = connection.profile.idle_detach is not None
        is_rapid = connection.now - self._last_detach < MIN_IDLE_SECONDS
        self._rapid_detaches = self._rapid_detaches + 1 if is_rapid else 1
        self._last_detach = connection.now
        return enabled and self._rapid_detaches <= MAX_RAPID_REATTACHES

    def _accept_redirect(self, error: AmqpError) -> bool:
        info = error.info or {}
        address, host, port = info.get("address"), info.get("network-host"), info.get("port")
        is_other_broker = host is not None and self._connection.peer != f"{host}:{port or 5672}"
        if not isinstance(address, str) or not address:
            return False
        if is_other_broker or self._redirects >= MAX_REDIRECTS:
            return False
        self._redirects += 1
        self.redirect_address = str(address)
        return True


def redirect_hint(error: AmqpError) -> str:
    """Describe the target of a redirect for an error message. Return "" for other errors."""
    if error.condition != REDIRECT:
        return ""
    info = error.info or {}
    host = info.get("network-host") or info.get("hostname")
    port = f":{info['port']}" if info.get("port") else ""
    return f" (redirected to {host}{port}, address {info.get('address')!r})"
